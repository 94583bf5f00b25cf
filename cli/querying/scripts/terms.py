"""Inspects and rewrites the term trees of the official driver."""

from collections.abc import Iterator
from copy import copy
from typing import Any, Final

from rethinkdb import ast as reql
from rethinkdb import r
from rethinkdb.ast import RqlQuery

ROW_WRITES: Final = (reql.Insert, reql.Update, reql.Replace, reql.Delete, reql.ForEach)
WRITES: Final = (
    *ROW_WRITES,
    *(reql.DbCreate, reql.DbDrop, reql.TableCreate, reql.TableCreateTL, reql.TableDrop, reql.TableDropTL),
    *(reql.IndexCreate, reql.IndexDrop, reql.IndexRename, reql.SetWriteHook, reql.Grant, reql.GrantTL),
    *(reql.Reconfigure, reql.Rebalance, reql.Sync),
)
SEQUENCES: Final = (
    *(reql.Table, reql.GetAll, reql.Between, reql.Filter, reql.OrderBy, reql.Limit, reql.Skip, reql.Sample),
    *(reql.Map, reql.ConcatMap, reql.WithFields, reql.Distinct, reql.Union, reql.Group, reql.Ungroup, reql.MakeArray),
    *(reql.InnerJoin, reql.OuterJoin, reql.EqJoin, reql.Zip, reql.GetIntersecting, reql.GetNearest),
)
"""Terms whose result is a sequence, whatever their arguments are."""
ERROR_FIELDS: Final = ("errors", "first_error")


def walk(value: object) -> Iterator[Any]:
    """Yields a value and all that is in it, through terms, lists, tuples and dictionaries."""
    stack, seen = [value], set()
    while stack:
        yield (item := stack.pop())
        if isinstance(item, RqlQuery):
            stack += (*item._args, *item.optargs.values())
        elif isinstance(item, list | tuple | dict) and id(item) not in seen:
            seen.add(id(item))
            stack += reversed(dict.values(item) if isinstance(item, dict) else item)


def contains(value: object, kinds: type | tuple[type, ...]) -> bool:
    return any(isinstance(term, kinds) for term in walk(value))


def depends_on_row(term: RqlQuery, kinds: Any = (reql.Var, reql.ImplicitVar)) -> bool:
    """Whether the term uses `r.row`, or a parameter of a function around it."""
    parts = () if isinstance(term, reql.Func) else (*term._args, *term.optargs.values())
    return isinstance(term, kinds) or any(depends_on_row(part, kinds) for part in parts)


def stands_for_value(term: object) -> bool:
    """Whether a term is a field of a row, or reads a single value, so that a test of it is meant for that value."""
    if not isinstance(term, RqlQuery) or isinstance(term, SEQUENCES) or contains(term, WRITES):
        return False
    while isinstance(term, reql.Bracket | reql.GetField | reql.Nth | reql.Default):
        term = term._args[0]
    return isinstance(term, reql.ImplicitVar) or depends_on_row(term, reql.Var) or contains(term, reql.Table)


def is_always_true(term: RqlQuery) -> bool:
    """Whether Python and the server agree that the term is true, whatever the data is."""
    if isinstance(term, reql.Datum | reql.MakeArray | reql.MakeObj):
        return bool(getattr(term, "data", None) or term._args or term.optargs)
    return isinstance(term, reql.DB | reql.Table | reql.Asc | reql.Desc | type(r.minval))


def raise_hidden_failures(query: RqlQuery) -> RqlQuery:
    """Makes a write raise its first error if the query neither returns nor examines its result.

    Otherwise `insert(...)["inserted"]` and `insert(...).do(...)` would hide the failure from the client.
    """
    return query if any(map(_reads_errors, walk(query))) else _guard(query, is_seen=True)


def _reads_errors(term: RqlQuery) -> bool:
    return isinstance(term, reql.Bracket | reql.GetField | reql.Pluck | reql.HasFields) and any(
        isinstance(name, reql.Datum) and name.data in ERROR_FIELDS for name in term._args[1:]
    )


def _guard(term: RqlQuery, is_seen: bool) -> RqlQuery:
    """`is_seen`: the term's value reaches the client whole."""
    if not contains(term, ROW_WRITES):
        return term
    if isinstance(term, ROW_WRITES) and not is_seen:
        return _guard(term, is_seen=True).do(_raise_first_error)
    guarded = copy(term)
    guarded._args = [_guard_argument(term, position, is_seen) for position in range(len(term._args))]
    guarded.optargs = {name: _guard(value, is_seen) for name, value in term.optargs.items()}
    return guarded


def _guard_argument(term: RqlQuery, position: int, is_seen: bool) -> RqlQuery:
    argument = term._args[position]
    if isinstance(term, reql.Branch):
        is_condition = position % 2 == 0 and position < len(term._args) - 1
        return argument if is_condition else _guard(argument, is_seen)
    if isinstance(term, reql.FunCall) and position > 0:
        return argument if _branches_on_parameter(term._args[0]) else _guard(argument, is_seen=False)
    is_returned = isinstance(term, reql.MakeArray | reql.Func | reql.FunCall | reql.Default) or (
        isinstance(term, reql.ForEach) and position == 1
    )
    return _guard(argument, is_seen and is_returned)


def _branches_on_parameter(function: RqlQuery) -> bool:
    body = function._args[1] if isinstance(function, reql.Func) else None
    return isinstance(body, reql.Branch) and depends_on_row(body._args[0])


def _raise_first_error(result: Any) -> Any:
    return r.branch(result.has_fields("first_error"), r.error(result["first_error"]), result)
