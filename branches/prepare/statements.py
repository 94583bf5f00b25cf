"""Parses `prepare`: a JSON list of [name, term] pairs, with terms in the drivers' wire format.

    [["mask.py:3", [53, [[15, ["users"]], {"email": ""}]]], ...]

Statements that change each row of a table independently are recognized, so that several can share one scan.
"""

import pathlib
from collections.abc import Iterator, Sequence
from itertools import groupby
from typing import Any, Final, NamedTuple

import orjson
from msgspec import Struct

from rewinddb.branches.accounts import Inheritance, ServerAccounts
from rewinddb.model.errors import BadSetting, Path, RewindError
from rewinddb.reql.context.permissions import SYSTEM_DB
from rewinddb.reql.syntax.ids import Term
from rewinddb.reql.syntax.query_parser import iter_terms
from rewinddb.server.jobs.messages import SimpleRequest

DEFAULT_DATABASE: Final = "test"
IGNORED_OPTIONS: Final = frozenset({"durability", "ignore_write_hook", "non_atomic"})  # no effect offline


class Statement(NamedTuple):
    """A raw query. `place` is its source location, such as `mask.py:3`."""

    place: str
    query: Any


class TableChange(NamedTuple):
    """An `update`, `replace` or `delete` of a table, optionally filtered.

    Attributes:
        change: the raw argument; None for `delete`.
        conditions: (raw condition, optargs) of each filter, innermost first.
    """

    place: str
    database: str
    table: str
    kind: Term
    change: Any
    conditions: tuple[tuple[Any, Any], ...]


def read_statements(text: str) -> list[Statement]:
    """Parses the JSON text. Raises BadSetting."""
    try:
        found = [Statement(place, query) for place, query in orjson.loads(text)]
    except (ValueError, TypeError) as error:
        raise BadSetting(f"`prepare` must be a JSON list of [name, term] pairs: {error}") from error
    if not all(isinstance(one.place, str) for one in found):
        raise BadSetting("The name of a statement in `prepare` must be a string.")
    return found


def plan_steps(statements: Sequence[Statement]) -> Iterator[Statement | list[TableChange]]:
    """Yields the steps in order. Consecutive table changes form one step."""
    for is_change, found in groupby(map(_classify, statements), lambda one: isinstance(one, TableChange)):
        if is_change:
            yield [one for one in found if isinstance(one, TableChange)]
        else:
            yield from (one for one in found if isinstance(one, Statement))


def _classify(statement: Statement) -> Statement | TableChange:
    """Returns a `TableChange` if the statement's functions depend only on the row, or else the statement."""
    kind, arguments, options = _split_term(statement.query)
    if kind not in (Term.UPDATE, Term.REPLACE, Term.DELETE) or not arguments:
        return statement
    # There are no concurrent writers, so non-deterministic functions are safe.
    statement = Statement(statement.place, [kind, arguments, {**options, "non_atomic": True}])
    if options.keys() - IGNORED_OPTIONS:
        return statement
    selection, *changes = arguments
    conditions: list[tuple[Any, Any]] = []
    while _split_term(selection)[0] == Term.FILTER and len(_split_term(selection)[1]) == 2:
        _, (selection, condition), filter_options = _split_term(selection)
        conditions.insert(0, (condition, filter_options))
    name = _table_name(selection)
    terms = [*changes, *(part for pair in conditions for part in pair)]
    is_alone = all(term[0] not in (Term.TABLE, Term.ARGS) for term in iter_terms([int(Term.MAKE_ARRAY), terms]))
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


def is_conditional(query: Any, path: Path) -> bool:
    """Whether the term at `path` is within an `r.branch`."""
    for frame in path:
        term, arguments, options = _split_term(query)
        if term == Term.BRANCH:
            return True
        children: Any = query if isinstance(query, dict) else {**dict(enumerate(arguments)), **options}
        query = children.get(frame)
    return False


def _table_name(raw: Any) -> tuple[str, str] | None:
    """Returns (database, table) if the term is a table with literal names."""
    kind, arguments, options = _split_term(raw)
    if kind != Term.TABLE or options or not arguments or not isinstance(arguments[-1], str):
        return None
    if len(arguments) == 1:
        return DEFAULT_DATABASE, arguments[0]
    kind, names, _ = _split_term(arguments[0])
    return (names[0], arguments[1]) if kind == Term.DB and names and isinstance(names[0], str) else None


def _split_term(raw: Any) -> tuple[Any, list[Any], dict[str, Any]]:
    """Returns (term type, arguments, optargs) of a raw term, or (None, [], {}) for anything else."""
    if not isinstance(raw, list) or not raw:
        return None, [], {}
    kind, *rest = raw
    arguments = next((part for part in rest if isinstance(part, list)), [])
    return kind, arguments, next((part for part in rest if isinstance(part, dict)), {})


class PrepareFailed(RewindError):
    """A statement failed, so there is no branch."""


class StatementReport(Struct, frozen=True, omit_defaults=True):
    """The outcome of one statement. `totals` has its row counts, unless `result` shows them."""

    statement: str
    result: Any
    totals: dict[str, int] = {}


class PrepareBranch(SimpleRequest[list[StatementReport]], tag="prepare_branch", frozen=True, kw_only=True):
    """Runs statements on the storage directory `folder`, and erases the values that they replace.

    The server's passwords and vault settings are erased too. For `accounts` and `start`, see `account_effects`.
    """

    folder: pathlib.Path
    prepare: str
    accounts: ServerAccounts
    start: Inheritance | None
    now_ms: int
