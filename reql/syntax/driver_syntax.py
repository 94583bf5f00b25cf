"""Writes queries as source code for the JavaScript and Python drivers, so that a user can paste them.

`model/rethinkdb/pretty_query` imitates RethinkDB's output, which is lossy and often not valid code. Here a function is
written out only if both drivers have all its terms in a known form. Any other is given as the binary value that
`index_status` returns.
"""

import json
import re
from abc import ABC, abstractmethod
from collections.abc import Iterable, Mapping
from typing import Any, Final

from rewinddb.model.rethinkdb.function_blob import encode_index_function, from_func_term
from rewinddb.model.selection import TableName
from rewinddb.model.table_definition import IndexDefinition
from rewinddb.model.values.pseudo_binary import make_binary
from rewinddb.reql.syntax.ids import Term

MAX_DEPTH: Final = 18  # the drivers refuse values that are nested more than 20 deep


def _terms(names: str) -> dict[int, str]:
    return {Term[name.upper()]: name for name in names.split()}


_METHODS: Final = _terms(
    """add and append ceil change_at coerce_to concat_map contains count date day day_of_week day_of_year default
    difference distinct div downcase eq filter floor ge get_field gt has_fields hours in_timezone is_empty keys le limit
    lt map match max merge min minutes mod month mul ne not nth or pluck prepend reduce round seconds set_difference
    set_insert set_intersection set_union skip slice split sub sum time_of_day to_epoch_time to_iso8601 type_of upcase
    values without year"""
)
_FUNCTIONS: Final = _terms("branch epoch_time error geojson iso8601 json object point time uuid")


class _NotWritable(Exception):
    """The function has a term whose syntax is not known."""


class DriverSyntax(ABC):
    @abstractmethod
    def name(self, snake_case: str) -> str: ...

    @abstractmethod
    def scalar(self, value: Any) -> str: ...

    @abstractmethod
    def function(self, parameters: Iterable[str], body: str) -> str: ...

    @abstractmethod
    def bracket(self, value: str, field: str) -> str: ...

    @abstractmethod
    def options(self, options: Iterable[str]) -> list[str]:
        """The arguments that set these options to true."""

    def index_name(self, name: str) -> str:
        return f"'{name}'" if re.fullmatch(r"[\w. -]+", name, re.ASCII) else self.scalar(name)

    def create_index(self, table_name: TableName, name: str, index: IndexDefinition) -> str:
        """The query that creates an index with its constraints."""
        table = f'r.db("{table_name.database}").table("{table_name.table}")'
        flags = {flag: bool(index.stored.get(flag)) for flag in ("multi", "geo")}
        try:
            function = self._term(index.stored["function"], None, 0)
        except _NotWritable:
            blob = encode_index_function(from_func_term(index.stored["function"], **flags))
            function = f"r.expr({self._term(make_binary(blob), None, 0)})"
        options = [flag for flag, is_set in (flags | {"unique": index.unique is not None}).items() if is_set]
        arguments = ", ".join([self.index_name(name), function, *self.options(options)])
        query = f"{table}.{self.name('index_create')}({arguments})"
        if index.expiry is None:
            return query
        changes = self._term({"expiry": {"index": name, "paused": index.expiry.paused}}, None, 0)
        return f"{query}.do({self.function(['created'], f'{table}.config().update({changes})')})"

    def _term(self, term: Any, row: str | None, depth: int) -> str:
        """`row` is the variable that `r.row` stands for."""
        if depth > MAX_DEPTH:
            raise _NotWritable

        def written(items: Iterable[Any]) -> list[str]:
            return [self._term(item, row, depth + 1) for item in items]

        def receiver(item: Any) -> str:
            is_term = isinstance(item, list) and item[0] not in (Term.MAKE_ARRAY, Term.FUNC)
            return written([item])[0] if is_term else f"r.expr({written([item])[0]})"

        if isinstance(term, Mapping):
            if "__proto__" in term:
                raise _NotWritable
            pairs = zip(map(self.scalar, term), written(term.values()), strict=True)
            return "{" + ", ".join(f"{key}: {value}" for key, value in pairs) + "}"
        if not isinstance(term, list):
            return self.scalar(term)
        kind, arguments = term[0], term[1] if len(term) > 1 else []
        if not isinstance(arguments, list) or any(term[2:]):
            raise _NotWritable
        match kind, arguments:
            case Term.MAKE_ARRAY, _:
                return f"[{', '.join(written(arguments))}]"
            case Term.VAR, [int(number)]:
                return _variable(number)
            case Term.IMPLICIT_VAR, [] if row is not None:
                return row
            case Term.FUNC, _:
                function = from_func_term(term)
                names = list(map(_variable, function.arg_ids))
                row = row or (names[0] if len(names) == 1 else None)
                return self.function(names, self._term(function.body, row, depth + 1))
            case Term.FUNCALL, [function, *values] if values:
                return f"r.do({', '.join(written([*values, function]))})"
            case Term.BRACKET, [value, field]:
                return self.bracket(receiver(value), *written([field]))
            case _, [value, *others] if kind in _METHODS:
                return f"{receiver(value)}.{self.name(_METHODS[kind])}({', '.join(written(others))})"
            case _ if kind in _FUNCTIONS:
                return f"r.{self.name(_FUNCTIONS[kind])}({', '.join(written(arguments))})"
        raise _NotWritable


def _variable(number: int) -> str:
    return f"var{number}".replace("-", "_")


class _JavaScript(DriverSyntax):
    def name(self, snake_case: str) -> str:
        camel_case = re.sub("_(.)", lambda found: found[1].upper(), snake_case)
        return re.sub("iso8601", "ISO8601", camel_case, flags=re.IGNORECASE)

    def scalar(self, value: Any) -> str:
        return json.dumps(value)

    def function(self, parameters: Iterable[str], body: str) -> str:
        return f"function({', '.join(parameters)}) {{ return {body}; }}"

    def bracket(self, value: str, field: str) -> str:
        return f"{value}({field})"

    def options(self, options: Iterable[str]) -> list[str]:
        fields = ", ".join(f"{option}: true" for option in options)
        return [f"{{{fields}}}"] if fields else []


class _Python(DriverSyntax):
    def name(self, snake_case: str) -> str:
        return f"{snake_case}_" if snake_case in ("and", "or", "not") else snake_case

    def scalar(self, value: Any) -> str:
        return ascii(value)

    def function(self, parameters: Iterable[str], body: str) -> str:
        return f"lambda {', '.join(parameters)}: {body}"

    def bracket(self, value: str, field: str) -> str:
        return f"{value}[{field}]"

    def options(self, options: Iterable[str]) -> list[str]:
        return [f"{option}=True" for option in options]


JAVASCRIPT: Final = _JavaScript()
PYTHON: Final = _Python()
