"""Finds the parts of a row that a function, or the terms after a `get`, can read. If in doubt, they read all of it.

    row["cards"].slice(5, 9)      ("cards", Span(5, 9))
    row["cards"].count()          ("cards", LENGTH)
    row.has_fields("cards")       ("cards", Test.PRESENCE)
    row["cards"].ne(None)         ("cards", Test.TRUTH)

A compiled query serves all values of its literals, so a path has `Parameter`s until it is resolved for one query.
"""

from collections.abc import Sequence
from typing import Any, Final, NamedTuple

from rewinddb.model.index_function import Fields
from rewinddb.model.values.lazy_row import (
    LENGTH,
    MAX_PATHS,
    FieldPath,
    LazyRow,
    PathTree,
    Span,
    Step,
    Test,
    has_needed_members,
    path_tree,
)
from rewinddb.reql.runtime.values import Func
from rewinddb.reql.syntax.ids import Term
from rewinddb.reql.syntax.nodes import MISSING, Consumer, Parameter
from rewinddb.reql.syntax.query_parser import iter_terms
from rewinddb.reql.syntax.registry import has_trait
from rewinddb.reql.syntax.traits import NAMES_FIELDS

NO_FIELDS: Final[Fields] = frozenset()
_ROW: Final = (int(Term.VAR), int(Term.IMPLICIT_VAR))
_FIELD_ACCESS: Final = (int(Term.BRACKET), int(Term.GET_FIELD))
_ELEMENT_ACCESS: Final = (int(Term.BRACKET), int(Term.NTH))


class _Compared(NamedTuple):
    """The last step of a path whose value is compared with a literal. It is a test if that is null."""

    literal: Any


class _ReadsWholeRow(Exception):
    """The function does more with its row than getting fields by name."""


class _FieldsWithPaths(frozenset[str]):
    """The fields that a function reads, with its paths into them, provided that the `nulls` are null."""

    paths: list[tuple[Any, ...]]
    nulls: list[Any]  # the literals with which the whole row is compared


def fields_read(func: Func, at: int = 0, arity: int = 1) -> Fields | None:
    """Returns the fields that a function of `arity` arguments reads from argument `at`; None for all or unknown."""
    if not func.slots and func.arity == 0:
        return NO_FIELDS
    raw, body = func.raw, func.compiled_body
    if len(func.slots) != arity or raw.__class__ is not list or raw[:1] != [Term.FUNC]:
        return None
    if body is None or arity != 1:
        fields = _fields_in(raw, at)
    elif (fields := body.fields) is MISSING:
        fields = body.fields = _fields_in(raw, at)
    if fields is not None and fields.nulls and any(_value(one, func.env.params) is not None for one in fields.nulls):
        return None
    return fields


def paths_read(func: Func) -> list[FieldPath] | None:
    """Returns the paths that a function of one row reads, such as ("a", "b") for `row["a"]["b"]`; None for all."""
    fields = fields_read(func)
    if not isinstance(fields, _FieldsWithPaths):
        return None if fields is None else []
    return [_resolved(path, func.env.params) for path in fields.paths] if len(fields.paths) <= MAX_PATHS else None


def path_after(consumers: Sequence[Consumer], parameters: Sequence[Any]) -> FieldPath:
    """Returns the path that a chain of terms reads of the value at its start."""
    steps: tuple[Any, ...] = ()
    for term, arguments, has_optargs in reversed(consumers[:MAX_PATHS]):
        is_plain = not has_optargs and (term == Term.BRANCH or len(arguments) <= 2)
        steps = _steps_into(term, [node.raw for node in arguments[:2]], steps) if is_plain else ()
    return _resolved(steps, parameters)


def _value(literal: Any, parameters: Sequence[Any]) -> Any:
    return parameters[literal[1]] if literal.__class__ is Parameter else literal


def _resolved(path: tuple[Any, ...], parameters: Sequence[Any]) -> FieldPath:
    """Fills in the literals of a path. It ends before one that does not fit its term."""
    steps: list[Step] = []
    for step in path:
        if step.__class__ is _Compared:
            return (*steps, Test.TRUTH) if _value(step.literal, parameters) is None else tuple(steps)
        if step.__class__ is Span:
            span = Span(_value(step.start, parameters), _value(step.stop, parameters))
            is_valid = all(one.__class__ is int for one, given in zip(span, step, strict=True) if given is not None)
            return (*steps, span) if is_valid else tuple(steps)
        if step.__class__ is int or step.__class__ is Parameter:
            if (step := _value(step, parameters)).__class__ is not int:
                break
            if step < 0:  # it may be the element that another path reads by its position from the start
                return *steps, Span(step, step + 1 or None)
        steps.append(step)
    return tuple(steps)


def tree_read(func: Func, row: LazyRow) -> PathTree | None:
    """Returns what a function reads of a row, or None if it needs all of it.

    That includes a row that lacks one of the fields: the error shows the row, and `default` can return its message.
    """
    paths = paths_read(func)
    tree = None if paths is None else path_tree(paths)
    return tree if tree is not None and has_needed_members(row.members, tree) else None


def _fields_in(raw: list[Any], at: int) -> _FieldsWithPaths | None:
    try:
        variables, body = raw[1]
        found: list[tuple[Any, ...]] = []
        _walk(body, variables[1][at], found)
    except _ReadsWholeRow, LookupError, TypeError, ValueError:
        return None
    paths = [path for path in found if path[0].__class__ is str]
    fields = _FieldsWithPaths(path[0] for path in paths)
    fields.paths, fields.nulls = paths, [path[0].literal for path in found if path[0].__class__ is _Compared]
    return fields


def _walk(raw: Any, variable: Any, found: list[tuple[Any, ...]], steps: tuple[Any, ...] = ()) -> None:
    """Collects the paths read from the row, also in nested functions. Only `steps` are read of this term's value."""
    kind = raw.__class__
    if kind is dict:
        for value in raw.values():
            _walk(value, variable, found)
        return
    if kind is not list:
        if kind is str or kind is int or kind is float or kind is bool or raw is None or isinstance(raw, list):
            return  # a literal or a Parameter
        raise _ReadsWholeRow
    term, arguments = raw[0], raw[1] if len(raw) > 1 else []
    if term in _ROW:
        if term == Term.IMPLICIT_VAR or arguments[0] == variable:
            if not steps or steps[0].__class__ not in (Test, _Compared):
                raise _ReadsWholeRow
            found.append(steps)
        return
    if term == Term.DATUM:
        return
    if term == Term.DEFAULT and _has_function(arguments[1:]) and _has_row(arguments[0], variable):
        raise _ReadsWholeRow  # the function receives the message of an error, which may show the row
    names_fields = has_trait(term, NAMES_FIELDS) and arguments.__class__ is list
    if names_fields and is_row(arguments[0], variable) and len(raw) == 2:
        names = arguments[1:]
        if any(name.__class__ is not str for name in names):
            raise _ReadsWholeRow
        later = steps if term in _FIELD_ACCESS else (Test.PRESENCE,) if term == Term.HAS_FIELDS else ()
        found += [(name, *later) for name in names]
        return
    has_only_arguments = len(raw) == 2 and arguments.__class__ is list
    if has_only_arguments and arguments and (inner := _steps_into(term, arguments[1:], steps)):
        _walk(arguments[0], variable, found, inner)
        for other in arguments[1:]:
            _walk(other, variable, found)
        return
    for part in raw[1:]:
        for value in part.values() if part.__class__ is dict else part:
            _walk(value, variable, found)


def _has_function(raw: Any) -> bool:
    return any(term[0] in (Term.FUNC, Term.JAVASCRIPT) for term in iter_terms([Term.MAKE_ARRAY, raw]))


def _has_row(raw: Any, variable: Any) -> bool:
    return any(is_row(term, variable) for term in iter_terms(raw))


def _steps_into(term: Any, others: list[Any], steps: tuple[Any, ...]) -> tuple[Any, ...]:
    """Returns the path that a term reads of its first argument, given the `others`. It is empty for the whole value."""
    if term in (Term.BRANCH, Term.NOT):
        return (Test.TRUTH,)
    kinds = tuple(map(type, others))
    if not others:
        return (LENGTH,) if term in (Term.COUNT, Term.IS_EMPTY) else ()
    if kinds == (str,):
        if term in _FIELD_ACCESS:
            return (others[0], *steps)
        return (others[0], Test.PRESENCE) if term == Term.HAS_FIELDS else ()
    if term in (Term.EQ, Term.NE):
        return (_Compared(others[0]),) if others == [None] or kinds == (Parameter,) else ()
    if not {int, Parameter}.issuperset(kinds):
        return ()
    if len(others) == 2:
        return (Span(*others),) if term == Term.SLICE else ()
    if len(others) == 1 and term in (Term.SLICE, Term.SKIP, Term.LIMIT):
        return (Span(None, others[0]) if term == Term.LIMIT else Span(others[0], None),)
    return (others[0], *steps) if len(others) == 1 and term in _ELEMENT_ACCESS else ()


def is_row(raw: Any, variable: Any) -> bool:
    """Whether a raw term is the function's row: `r.row`, or the variable with this ID."""
    if raw.__class__ is not list or raw[0] not in _ROW:
        return False
    return bool(raw[0] == Term.IMPLICIT_VAR or raw[1][0] == variable)
