"""The statements of a file of ReQL, in the form that drivers send: a list of pairs, a name and a term.

    [["mask.py:3", [53, [[15, ["users"]], {"email": ""}]]], ...]

One rule: statements that change each row of a table by itself are told from all others. Several of them need one look
at the table.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from itertools import groupby
from typing import Any, Final, NamedTuple

import orjson

from rewinddb.model.errors import BadSetting, Path
from rewinddb.proxy.query_analysis import iter_terms
from rewinddb.reql.ids import Term
from rewinddb.reql.permissions import SYSTEM_DB

DEFAULT_DATABASE: Final = "test"
IGNORED_OPTIONS: Final = frozenset({"durability", "ignore_write_hook", "non_atomic"})  # options, where there is no log


class Statement(NamedTuple):
    """place: where it stands, such as `mask.py:3`."""

    place: str
    query: Any


class TableChange(NamedTuple):
    """`table.update(change)`, `replace` or `delete`, maybe behind filters.

    conditions: (raw condition, optargs) of each filter, from the table on. change: raw; None to delete.
    """

    place: str
    database: str
    table: str
    kind: Term
    change: Any
    conditions: tuple[tuple[Any, Any], ...]


def read_statements(text: str) -> list[Statement]:
    """Raises BadSetting."""
    try:
        found = [Statement(place, query) for place, query in orjson.loads(text)]
    except (ValueError, TypeError) as error:
        raise BadSetting(f"`prepare` is no list of pairs, a name and a term, as JSON: {error}") from error
    if not all(isinstance(one.place, str) for one in found):
        raise BadSetting("The name of a statement in `prepare` is text.")
    return found


def plan_steps(statements: Sequence[Statement]) -> Iterator[Statement | list[TableChange]]:
    """What to do one after the other. Neighbouring changes of tables are one step."""
    for is_change, found in groupby(map(_classify, statements), lambda one: isinstance(one, TableChange)):
        if is_change:
            yield [one for one in found if isinstance(one, TableChange)]
        else:
            yield from (one for one in found if isinstance(one, Statement))


def _classify(statement: Statement) -> Statement | TableChange:
    """A change of a table as such, if its functions look at nothing but the row."""
    kind, arguments, options = _split_term(statement.query)
    if kind not in (Term.UPDATE, Term.REPLACE, Term.DELETE) or not arguments:
        return statement
    # Nobody else writes meanwhile, so functions may be of any kind.
    statement = Statement(statement.place, [kind, arguments, {**options, "non_atomic": True}])
    if options.keys() - IGNORED_OPTIONS:
        return statement
    selection, *changes = arguments
    conditions: list[tuple[Any, Any]] = []
    while _split_term(selection)[0] == Term.FILTER and len(_split_term(selection)[1]) == 2:
        _, (selection, condition), filter_options = _split_term(selection)
        conditions.insert(0, (condition, filter_options))
    name = _table_name(selection)
    looked_at = [*changes, *(part for pair in conditions for part in pair)]
    is_alone = all(term[0] not in (Term.TABLE, Term.ARGS) for term in iter_terms([int(Term.MAKE_ARRAY), looked_at]))
    if name is None or name[0] == SYSTEM_DB or not is_alone or len(changes) != (kind != Term.DELETE):
        return statement
    if kind == Term.REPLACE and _split_term(changes[0])[0] != Term.FUNC:  # evaluated once, not for each row
        return statement
    return TableChange(statement.place, *name, Term(kind), changes[0] if changes else None, tuple(conditions))


def table_of_write(query: Any, path: Path) -> tuple[str, str] | None:
    """Returns the database and table of the write term at `path`, or None if their names are computed."""
    raw = query
    for frame in path:
        _, arguments, options = _split_term(raw)
        children: Any = raw if isinstance(raw, dict) else {**dict(enumerate(arguments)), **options}
        raw = children.get(frame)
    while (parts := _split_term(raw))[0] != Term.TABLE and parts[1]:
        raw = parts[1][0]
    return _table_name(raw)


def _table_name(raw: Any) -> tuple[str, str] | None:
    """The names of database and table, where the term is just that."""
    kind, arguments, options = _split_term(raw)
    if kind != Term.TABLE or options or not arguments or not isinstance(arguments[-1], str):
        return None
    if len(arguments) == 1:
        return DEFAULT_DATABASE, arguments[0]
    kind, names, _ = _split_term(arguments[0])
    return (names[0], arguments[1]) if kind == Term.DB and names and isinstance(names[0], str) else None


def _split_term(raw: Any) -> tuple[Any, list[Any], dict[str, Any]]:
    """(term, arguments, optargs) of a raw term; (None, [], {}) for anything else."""
    if not isinstance(raw, list) or not raw:
        return None, [], {}
    kind, *rest = raw
    arguments = next((part for part in rest if isinstance(part, list)), [])
    return kind, arguments, next((part for part in rest if isinstance(part, dict)), {})
