"""Finds the comparisons that a predicate requires of a row. The planner, feed routing and index advice all use them.

The analysis reads raw terms and evaluates nothing. `key_sets` turns its result into the keys that a row may have.

Invariant: every row that passes the predicate satisfies the condition. The predicate may require more.

A part that is not understood becomes UNKNOWN, which is always safe, because the predicate still tests each candidate:

    (row["a"] == 1) & (row["b"] > row["c"])     AllOf(a == 1, UNKNOWN)     an index on `a` finds the candidates
    (row["a"] == 1) | (row["b"] > row["c"])     AnyOf(a == 1, UNKNOWN)     any row may pass
"""

from collections.abc import Iterator, Sequence
from functools import lru_cache
from itertools import pairwise, takewhile
from typing import Any, Final, NamedTuple

import orjson

from rewinddb.model.catalog import Index
from rewinddb.model.values import datum as d
from rewinddb.reql.syntax.ids import Term
from rewinddb.reql.syntax.literals import literal
from rewinddb.reql.syntax.nodes import Parameter
from rewinddb.reql.syntax.registry import has_trait
from rewinddb.reql.syntax.traits import KEY_EXPRESSION

MAX_TERMS: Final = 5000  # a larger predicate is not analyzed, since the analysis does not yield
MAX_DEPTH: Final = 100

Subject = tuple[Any, ...]
"""An expression of the row in a normal form: ROW, or (term, *arguments), whose arguments are subjects or `Literal`s.

Two expressions with equal subjects have the same value for every row.
"""

ROW: Final[Subject] = ()

FieldPath = tuple[str, ...]
"""The names that lead to a field, through nested objects."""

_BRACKET: Final = int(Term.BRACKET)
_MAKE_ARRAY: Final = int(Term.MAKE_ARRAY)
_SPREAD: Final = [int(Term.ARGS)]
_CONVERSES: Final = ((Term.EQ, Term.EQ), (Term.LT, Term.GT), (Term.LE, Term.GE), (Term.GT, Term.LT), (Term.GE, Term.LE))
INEQUALITIES: Final = frozenset(operator for operator, converse in _CONVERSES if operator != converse)
_PSEUDO_FIELDS: Final = ("epoch_time", "timezone", "coordinates", "crs")
_GEOMETRY_TYPES: Final = ("Point", "LineString", "Polygon", "MultiPoint", "MultiLineString", "MultiPolygon")
_SCALARS: Final = (str, int, float, bool, type(None))


class Literal(NamedTuple):
    """A scalar in a subject. Its type is part of it, since Python equates `true` with 1."""

    kind: type
    value: Any


class Comparison(NamedTuple):
    """`subject operator operand`, where the operand is a raw term that does not depend on the row.

    The operator CONTAINS means that the operand is an array that contains the subject, and MATCH that it is a
    regular expression. HAS_FIELDS has no operand: the subject is present and not null.

    Attributes:
        may_be_equal: A run option may close this open bound.
        default: Holds the raw term that replaces a missing or null subject, if there is one.
    """

    subject: Subject
    operator: int
    operand: Any
    may_be_equal: bool = False
    default: tuple[Any, ...] = ()


class AllOf(NamedTuple):
    parts: tuple[Condition, ...]


class AnyOf(NamedTuple):
    """`equalities` repeats the parts if each equates the same subject with a value."""

    parts: tuple[Condition, ...]
    equalities: tuple[Comparison, ...] = ()


class Defaulted(NamedTuple):
    """One part, which must hold if the raw term `default` is false or null.

    With `is_null_test` it stands for `part != default`, where the part is a `match`, and only null counts.
    """

    parts: tuple[Condition]
    default: Any
    is_null_test: bool = False


Condition = Comparison | AllOf | AnyOf | Defaulted

UNKNOWN: Final = AllOf(())
"""Holds for every row."""


def field_subject(*path: str) -> Subject:
    subject = ROW
    for name in path:
        subject = (_BRACKET, subject, Literal(str, name))
    return subject


def field_path(subject: Subject) -> FieldPath | None:
    """Returns the path of a subject that is a field of the row, else None."""
    path: list[str] = []
    while subject:
        if len(subject) != 3 or subject[0] != Term.BRACKET or subject[2].__class__ is not Literal:
            return None
        if subject[2].kind is not str:
            return None
        path.append(subject[2].value)
        subject = subject[1]
    return tuple(reversed(path)) or None


def element_of(subject: Subject) -> Subject:
    """The subject that stands for some element of an array."""
    return (Term.CONTAINS, subject)


def components(subject: Subject) -> Sequence[Subject]:
    """The elements of a subject that builds an array, such as that of a compound index; empty for any other."""
    return subject[1:] if subject[0] == _MAKE_ARRAY else ()


def subject_term(subject: Subject) -> list[Any]:
    """The raw function of one row that computes a subject."""

    def body(part: Any) -> Any:
        if part.__class__ is Literal:
            return part.value
        return [int(part[0]), list(map(body, part[1:]))] if part else [int(Term.VAR), [1]]

    return [int(Term.FUNC), [[_MAKE_ARRAY, [1]], body(subject)]]


def array_subject(parts: Sequence[Subject]) -> Subject:
    return (_MAKE_ARRAY, *parts)


def has_scalars_only(subject: Any) -> bool:
    """Whether all literals of a bound subject are known, so that it has a `subject_term`."""
    return subject.kind in _SCALARS if subject.__class__ is Literal else all(map(has_scalars_only, subject[1:]))


def bind(subject: Any, parameters: Sequence[Any]) -> Any:
    """Replaces the parameters in a subject with the literals of one query."""
    if subject.__class__ is Parameter:
        value = parameters[subject[1]]
        return Literal(value.__class__, value if value.__class__ in _SCALARS else object())
    return tuple(bind(part, parameters) for part in subject) if subject.__class__ is tuple else subject


def has_parameters(subject: Any) -> bool:
    return subject.__class__ is Parameter or (subject.__class__ is tuple and any(map(has_parameters, subject)))


def comparisons(condition: Condition) -> Iterator[Comparison]:
    """Yields all comparisons in a condition, whether they are required or alternatives."""
    if isinstance(condition, Comparison):
        yield condition
    else:
        for part in condition.parts:
            yield from comparisons(part)


def operands(condition: Condition) -> Iterator[Any]:
    """Yields the raw terms whose values a condition needs."""
    if isinstance(condition, Comparison):
        yield from (condition.operand, *condition.default)
        return
    if isinstance(condition, Defaulted):
        yield condition.default
    for part in condition.parts:
        yield from operands(part)


def has_alternatives(condition: Condition) -> bool:
    if isinstance(condition, Comparison):
        return condition.operator in INEQUALITIES and bool(components(condition.subject))
    return isinstance(condition, AnyOf) or any(map(has_alternatives, condition.parts))


def pattern_condition(pattern: Any, subject: Subject = ROW) -> Condition:
    """The condition of an object that rows must match. Its operands are the object's own values."""
    if pattern.__class__ is not dict or d.PTYPE_KEY in pattern:
        return Comparison(subject, Term.EQ, pattern) if subject else UNKNOWN
    parts = [
        pattern_condition(value, (Term.BRACKET, subject, Literal(str, name)))
        for name, value in pattern.items()  # a nested object matches every object that has these fields
        if not subject or not _may_be_of_pseudo_type(name, value)
    ]
    return parts[0] if len(parts) == 1 else AllOf(tuple(parts))


def presence_condition(paths: Any, subject: Subject = ROW) -> Condition:
    """The condition of `has_fields`, given the value of an argument or a list of them.

    On an array that term is a filter, and always true. But the fields of an array are arrays, and so not null.
    """
    if paths.__class__ is str:
        return Comparison((_BRACKET, subject, Literal(str, paths)), Term.HAS_FIELDS, None)
    if paths.__class__ is list:
        return AllOf(tuple(presence_condition(one, subject) for one in paths))
    if paths.__class__ is not dict or d.PTYPE_KEY in paths:
        return UNKNOWN
    return AllOf(
        tuple(
            presence_condition(name, subject)
            if inner is True
            else presence_condition(inner, (_BRACKET, subject, Literal(str, name)))
            for name, inner in paths.items()
        )
    )


def _may_be_of_pseudo_type(name: str, value: Any) -> bool:
    """A pattern can match the fields of a time or geometry, but no function can select them."""
    return name in _PSEUDO_FIELDS or (name == "type" and value in _GEOMETRY_TYPES)


def function_condition(raw: Any, arity: int = 1) -> Condition:
    """The condition of a raw function whose last argument is the row."""
    function = _Function.of(raw, arity)
    return UNKNOWN if function is None else function.condition(function.body)


def is_analyzable(raw: Any) -> bool:
    """Whether a raw term is a function of one row that is small enough."""
    return _Function.of(raw) is not None


def preconditions(raw: Any, arity: int) -> list[Any]:
    """The raw terms that a function requires before it looks at the row, which is its last argument."""
    function = _Function.of(raw, arity)
    return [] if function is None else function.preconditions()


def function_subject(raw: Any) -> Subject | None:
    """The subject that a raw function of one row returns, such as that of an index. None if it has no normal form."""
    function = _Function.of(raw)
    return None if function is None else function.subject(function.body)


def index_subject(index: Index) -> Subject | None:
    """Returns what an index computes, or None if it is geospatial or its function has no normal form."""
    return None if index.definition.get("geo") else _subject_of(orjson.dumps(index.definition["function"]))


@lru_cache(maxsize=512)
def _subject_of(function: bytes) -> Subject | None:
    return function_subject(orjson.loads(function))


class _Function:
    """A raw function of one row."""

    def __init__(self, variable: int, body: Any, arity: int) -> None:
        self._binds_implicit_row = arity == 1 and variable >= 0  # the server's own functions have negative variables
        self.body = body
        self._variable = variable
        self._dependent: set[int] = set()  # the `id` of each part of the body that mentions the row
        self._terms_left = MAX_TERMS

    @classmethod
    def of(cls, raw: Any, arity: int = 1) -> _Function | None:
        arguments = plain_arguments(raw, Term.FUNC)
        variables = plain_arguments(arguments[0], Term.MAKE_ARRAY) if len(arguments) == 2 else []
        if len(variables) != arity or variables[-1].__class__ not in (int, float):
            return None
        function = cls(int(variables[-1]), arguments[1], arity)
        function._mark_dependent(function.body, 0)
        return function if function._terms_left >= 0 else None

    def _mark_dependent(self, raw: Any, depth: int) -> bool:
        if raw.__class__ in _SCALARS or raw.__class__ is Parameter:
            return False
        # A predicate that is too deep spends the whole budget, so that `of` rejects it like one that is too large.
        self._terms_left -= 1 if depth < MAX_DEPTH else MAX_TERMS
        parts: list[Any] = []
        if raw.__class__ is dict:
            is_dependent, parts = False, [*raw.values()]
        elif raw.__class__ is not list or not raw or self._terms_left < 0:
            is_dependent = True
        elif raw[0] in (Term.VAR, Term.IMPLICIT_VAR):
            is_dependent = _variable_of(raw) in (None, self._variable)
        elif raw[0] in (Term.AND, Term.OR) and (parts := chained_arguments(raw, raw[0])):
            is_dependent = False
        else:
            is_dependent = False
            for part in raw[1:] if raw[0] != Term.DATUM else ():  # the arguments and the optargs
                parts += part if part.__class__ is list else [part]
        for part in parts:
            is_dependent |= self._mark_dependent(part, depth + 1)
        if is_dependent:
            self._dependent.add(id(raw))
        return is_dependent

    def preconditions(self) -> list[Any]:
        body = (plain_arguments(self.body, Term.DEFAULT) or [self.body])[0]
        return list(takewhile(lambda part: id(part) not in self._dependent, chained_arguments(body, Term.AND)))

    def condition(self, raw: Any) -> Condition:
        if parts := chained_arguments(raw, Term.AND):
            return AllOf(tuple(map(self.condition, parts)))
        if parts := chained_arguments(raw, Term.OR):
            return _any_of(tuple(map(self.condition, parts)))
        if len(parts := plain_arguments(raw, Term.DEFAULT)) == 2 and id(parts[1]) not in self._dependent:
            return Defaulted((self.condition(parts[0]),), parts[1])
        if (parts := plain_arguments(raw, Term.HAS_FIELDS)) and (subject := self.subject(parts[0])) is not None:
            return presence_condition([literal(one) for one in parts[1:] if not _has_parameter(one)], subject)
        found: list[Condition] = []
        if len(parts := _unequal_terms(raw)) == 2:
            # `match` returns null if nothing matches, so `x.match(p) != None` requires the same as `x.match(p)`.
            if plain_arguments(parts[0], Term.MATCH) and id(parts[1]) not in self._dependent:
                return Defaulted((self.condition(parts[0]),), parts[1], is_null_test=True)
            found += self._compare(parts[0], Term.NE, parts[1]) + self._compare(parts[1], Term.NE, parts[0])
        if len(parts := plain_arguments(raw, Term.MATCH)) == 2:
            found += self._compare(parts[0], Term.MATCH, parts[1])
        # The row may be on either side, and comparisons chain: `r.lt(1, row["a"], 9)` gives a > 1 and a < 9.
        for operator, converse in _CONVERSES:
            for left, right in pairwise(plain_arguments(raw, operator)):
                found += self._compare(left, operator, right) + self._compare(right, converse, left)
        if sequence_and_values := plain_arguments(raw, Term.CONTAINS):
            sequence, *values = sequence_and_values
            # `r.expr([1, 2]).contains(row["a"])` lists the values of a field. `row["tags"].contains("x")` requires an
            # element, which a multi index can find.
            for value in values:
                found += self._compare(value, Term.CONTAINS, sequence)
                found += [
                    one._replace(subject=element_of(one.subject)) for one in self._compare(sequence, Term.EQ, value)
                ]
        found += self._during(raw)
        return found[0] if len(found) == 1 else AllOf(tuple(found))

    def _during(self, raw: Any) -> list[Comparison]:
        arguments = plain_arguments(raw[:2], Term.DURING) if raw.__class__ is list else []
        if len(arguments) != 3:
            return []
        time, start, end = arguments
        options = raw[2] if len(raw) > 2 and raw[2].__class__ is dict else {}
        after = Term.GT if options.get("left_bound") == "open" else Term.GE
        before = Term.LT if options.get("right_bound", "open") == "open" else Term.LE
        ends = [one._replace(may_be_equal="right_bound" not in options) for one in self._compare(time, before, end)]
        return self._compare(time, after, start) + ends

    def _compare(self, raw_subject: Any, operator: int, operand: Any) -> list[Comparison]:
        """An index may be on the whole expression, or on what is inside its `default`."""
        if id(operand) in self._dependent:
            return []
        found = [Comparison(subject, operator, operand)] if (subject := self.subject(raw_subject)) else []
        parts = plain_arguments(raw_subject, Term.DEFAULT)
        if len(parts) == 2 and id(parts[1]) not in self._dependent and (subject := self.subject(parts[0])):
            found.append(Comparison(subject, operator, operand, default=(parts[1],)))
        return found

    def subject(self, raw: Any) -> Subject | None:
        if id(raw) not in self._dependent or raw.__class__ is not list or not raw:
            return None
        if _variable_of(raw) == self._variable or (raw[0] == Term.IMPLICIT_VAR and self._binds_implicit_row):
            return ROW
        term = raw[0]
        if term.__class__ is not int or not has_trait(term, KEY_EXPRESSION):
            return None
        parts = [self._subject_argument(argument) for argument in plain_arguments(raw, term)]
        if not parts or any(part is None for part in parts):
            return None
        # An index on `row.get_field("a")` must also serve a filter on `row["a"]`.
        if term == Term.GET_FIELD and parts[-1].__class__ is Literal and parts[-1].kind is str:
            term = Term.BRACKET
        return (term, *parts)

    def _subject_argument(self, raw: Any) -> Any:
        if raw.__class__ is Parameter:
            return raw
        raw = _unwrapped(raw)
        return Literal(raw.__class__, raw) if raw.__class__ in _SCALARS else self.subject(raw)


def _any_of(parts: tuple[Condition, ...]) -> AnyOf:
    plain = tuple(one for one in parts if isinstance(one, Comparison) and one.operator == Term.EQ and not one.default)
    is_list = len(plain) == len(parts) and all(one.subject == plain[0].subject for one in plain)
    return AnyOf(parts, plain if is_list else ())


def _unequal_terms(raw: Any) -> list[Any]:
    """The arguments of `ne`, or of a negated `eq`."""
    negated = plain_arguments(raw, Term.NOT)
    return plain_arguments(negated[0], Term.EQ) if len(negated) == 1 else plain_arguments(raw, Term.NE)


def chained_arguments(raw: Any, term: int) -> list[Any]:
    """Like `plain_arguments`, but flattens `a.or(b).or(c)`, whatever its depth."""
    found: list[Any] = []
    pending = plain_arguments(raw, term)[::-1]
    while pending:
        if len(found) <= MAX_TERMS and (inner := plain_arguments(pending[-1], term)):
            pending[-1:] = inner[::-1]
        else:
            found.append(pending.pop())
    return found


def _has_parameter(raw: Any) -> bool:
    parts = raw.values() if raw.__class__ is dict else raw if raw.__class__ is list else ()
    return raw.__class__ is Parameter or any(map(_has_parameter, parts))


def _unwrapped(raw: Any) -> Any:
    """Returns a scalar that is written as a DATUM term, as in functions that come from RethinkDB."""
    is_wrapped = raw.__class__ is list and len(raw) == 2 and raw[0] == Term.DATUM and raw[1].__class__ in _SCALARS
    return raw[1] if is_wrapped else raw


def _variable_of(raw: Any) -> int | None:
    names = list(map(_unwrapped, plain_arguments(raw, Term.VAR)))
    return int(names[0]) if len(names) == 1 and names[0].__class__ in (int, float) else None


def plain_arguments(raw: Any, term: int) -> list[Any]:
    """Returns the arguments of a raw term of this type that has neither optargs nor `r.args`, else []."""
    if raw.__class__ is not list or len(raw) < 2 or raw[0] != term or any(raw[2:]) or raw[1].__class__ is not list:
        return []
    arguments: list[Any] = raw[1]
    return [] if _SPREAD in [one[:1] for one in arguments if one.__class__ is list] else arguments
