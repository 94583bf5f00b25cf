"""Arithmetic, bitwise, comparison and logic terms (terms/arith.cc, pred.cc).

Results are in canonical form and equal those of double arithmetic, even where Python computes with ints.
"""

import math
import operator
from collections.abc import Callable, Iterable, Iterator
from functools import reduce as fold_left
from typing import Any, Final

from rewinddb.model.errors import THE_TERM, Path, ReqlError
from rewinddb.model.pacing import MaybeYield, stepwise
from rewinddb.model.values import datum as d
from rewinddb.model.values import order
from rewinddb.model.values import pseudo_time as times
from rewinddb.model.values.json_size import check_size
from rewinddb.reql.compilation.compiler import Compiler
from rewinddb.reql.context.env import Env
from rewinddb.reql.runtime.values import DATUM_TYPES, as_bool, as_datum, as_integer, as_number, check_array_size
from rewinddb.reql.streams.row_sources import grouped_value, over_groups
from rewinddb.reql.syntax.ids import Term
from rewinddb.reql.syntax.nodes import Node, convert_value
from rewinddb.reql.syntax.registry import TermSpec, fail, special, term
from rewinddb.reql.syntax.traits import (
    ALL,
    CHEAP,
    CHEAP_SCALAR,
    INLINABLE,
    KEY_EXPRESSION,
    NEVER_FAILS,
    SIZE_OF_ALL,
    SIZE_SCALAR,
    SIZE_UNKNOWN,
    TESTS_FOR_NULL,
)

# ---- comparison and logic --------------------------------------------------------------------------------------


@term(Term.NOT, "not", "1", takes=(as_bool,), traits=NEVER_FAILS | TESTS_FOR_NULL | CHEAP_SCALAR, result_kind="bool")
def not_(env: Env, value: bool) -> bool:
    return not value


Loop = Callable[[Any, Any, Iterator[Any]], Any]
"""(env, first argument, lazily evaluated remaining arguments) -> result."""


def _chain(
    id: Term, args: str, loop: Loop, kinds: frozenset[type], fast: Callable[[Any, Any], Any], traits: int
) -> None:
    """Declares a variadic term. `fast` handles two arguments of the same Python type from `kinds`."""
    spec = TermSpec(
        id,
        id.name,
        int(args[0]),
        None,
        (as_datum,),
        body=lambda env, first, *others: loop(env, first, iter(stepwise(others, env.pace))),
    )

    @special(id, id.name, args, traits=INLINABLE | traits, lifts=ALL)
    def compile(compiler: Compiler, raw: list[Any], path: Path) -> Node:
        return compiler.compile_call(spec, raw, path, lambda nodes: _chain_runner(nodes, path, loop, kinds, fast))


def _chain_runner(
    nodes: list[Node], path: Path, loop: Loop, kinds: frozenset[type], fast: Callable[[Any, Any], Any]
) -> Callable[[Any], Any]:
    run_first = nodes[0].run

    def others(env: Env) -> Iterator[Any]:
        for node in nodes[1:]:
            yield convert_value(as_datum, env, node.run(env), node, path)

    def run_loop(env: Env, first: Any, rest: Iterator[Any]) -> Any:
        try:
            return loop(env, first, rest)
        except ReqlError as error:
            if error.path is None:
                error.path = path
            raise

    def from_first(env: Env, first: Any) -> Any:
        if first.__class__ not in DATUM_TYPES:
            grouped = grouped_value(env, first)
            if grouped is not None:
                return over_groups(env, grouped, lambda group_value: run_loop(env, group_value, others(env)))
            first = convert_value(as_datum, env, first, nodes[0], path)
        return run_loop(env, first, others(env))

    if len(nodes) != 2:
        return lambda env: from_first(env, run_first(env))
    run_second, second = nodes[1].run, nodes[1]

    def run(env: Env) -> Any:
        left = run_first(env)
        if left.__class__ not in kinds:
            return from_first(env, left)
        right = run_second(env)
        if right.__class__ is left.__class__:
            try:
                return fast(left, right)
            except ReqlError as error:
                error.path = path
                raise
        return run_loop(env, left, iter((convert_value(as_datum, env, right, second, path),)))

    return run


def _comparison(
    id: Term,
    holds: Callable[[Any, Any, MaybeYield], bool],
    fast: Callable[[Any, Any], Any],
    traits: int = 0,
    inverted: bool = False,
) -> None:
    """Declares a short-circuiting term that is true if `holds` is true for each adjacent pair."""

    def loop(env: Env, left: Any, others: Iterator[Any]) -> bool:
        for right in others:
            if not holds(left, right, env.pace):
                return inverted
            left = right
        return not inverted

    _chain(id, "2..*", loop, frozenset((int, float, str)), fast, traits | NEVER_FAILS | SIZE_SCALAR)


_comparison(Term.EQ, order.equal, operator.eq, TESTS_FOR_NULL)
_comparison(Term.NE, order.equal, operator.ne, TESTS_FOR_NULL, inverted=True)
_comparison(Term.LT, lambda left, right, pace: order.compare(left, right, pace) < 0, operator.lt)
_comparison(Term.LE, lambda left, right, pace: order.compare(left, right, pace) <= 0, operator.le)
_comparison(Term.GT, lambda left, right, pace: order.compare(left, right, pace) > 0, operator.gt)
_comparison(Term.GE, lambda left, right, pace: order.compare(left, right, pace) >= 0, operator.ge)

# ---- arithmetic ------------------------------------------------------------------------------------------------

_NUMBERS: Final = frozenset((int, float))


def _expect_numbers(left: Any, right: Any) -> None:
    d.expect(left, "NUMBER")
    d.expect(right, "NUMBER")


def add(env: Env, left: Any, right: Any) -> Any:
    if type(left) in _NUMBERS and type(right) in _NUMBERS:
        return d.number(left + right)
    if left.__class__ is str is right.__class__:
        check_size(len(left) + len(right))
        return left + right
    if d.is_ptype(left, d.TIME) or d.is_ptype(right, d.TIME):
        time, seconds = (left, right) if d.is_ptype(left, d.TIME) else (right, left)
        d.expect(seconds, "NUMBER")
        return times.add_seconds(time, seconds)
    if isinstance(left, str):
        d.expect(right, "STRING")
        check_size(len(left) + len(right))
        return left + str(right)
    if isinstance(left, list):
        d.expect(right, "ARRAY")
        check_array_size(env, len(left) + len(right))
        return [*left, *right]
    _expect_numbers(left, right)
    raise AssertionError("numbers were added above")


def _add_strings(env: Env, first: str, others: Iterable[Any]) -> Any:
    """Concatenates strings in one pass; repeated `add` would be quadratic."""
    parts = [first]
    size = len(first)
    for other in others:
        if other.__class__ is not str:
            return add(env, first, other)  # raises the type error
        size += len(other)
        check_size(size)
        parts.append(other)
    return "".join(parts)


def _add_arrays(env: Env, first: list[Any], others: Iterable[Any]) -> Any:
    """Like `_add_strings`, for arrays."""
    out = [*first]
    for other in others:
        if other.__class__ is not list:
            return add(env, first, other)
        check_array_size(env, len(out) + len(other))
        out += other
    return out


def subtract(env: Env, left: Any, right: Any) -> Any:
    if d.is_ptype(left, d.TIME):
        if d.is_ptype(right, d.TIME):
            return times.difference(left, right)
        d.expect(right, "NUMBER")
        return times.add_seconds(left, -right)
    _expect_numbers(left, right)
    return d.number(left - right)


def multiply(env: Env, left: Any, right: Any) -> Any:
    if left.__class__ is list or right.__class__ is list:
        array, count = (left, right) if left.__class__ is list else (right, left)
        d.expect(count, "NUMBER")
        copies = d.to_int(count)
        if copies < 0:
            fail("Cannot multiply an ARRAY by a negative number.")
        check_array_size(env, copies * len(array))
        env.has_copies = True
        return array * copies
    _expect_numbers(left, right)
    return _product(left, right)


def _product(left: int | float, right: int | float) -> int | float:
    product = left * right
    if product == 0:
        return d.number(float(left) * float(right))  # 0 * -1 is -0.0
    return d.number(product)


def divide(env: Env, left: Any, right: Any) -> Any:
    _expect_numbers(left, right)
    if right == 0:
        fail("Cannot divide by zero.")
    try:
        return d.number(left / right)
    except OverflowError:
        return d.number(math.copysign(math.inf, left) * math.copysign(1.0, right))


def _arithmetic(id: Term, apply: Callable[[Any, Any, Any], Any], traits: int) -> None:
    def loop(env: Env, total: Any, others: Iterator[Any]) -> Any:
        if apply is add and total.__class__ in _CONCATENATORS:
            return _CONCATENATORS[total.__class__](env, total, others)
        for other in others:
            total = apply(env, total, other)
        return total

    fast = _FAST.get(id)
    kinds = frozenset() if fast is None else _NUMBERS
    _chain(id, "1..*", loop, kinds, fast or operator.add, CHEAP | KEY_EXPRESSION | traits)


def _fast_add(left: Any, right: Any) -> Any:
    total = left + right
    return total if total.__class__ is int and -d.MAX_INT <= total <= d.MAX_INT else d.number(total)


def _fast_sub(left: Any, right: Any) -> Any:
    total = left - right
    return total if total.__class__ is int and -d.MAX_INT <= total <= d.MAX_INT else d.number(total)


_CONCATENATORS: Final[dict[type, Callable[[Any, Any, Iterable[Any]], Any]]] = {str: _add_strings, list: _add_arrays}
_FAST: Final[dict[Term, Callable[[Any, Any], Any]]] = {Term.ADD: _fast_add, Term.SUB: _fast_sub, Term.MUL: _product}
_arithmetic(Term.ADD, add, SIZE_OF_ALL)
_arithmetic(Term.SUB, subtract, SIZE_SCALAR)
_arithmetic(Term.MUL, multiply, SIZE_SCALAR | SIZE_UNKNOWN)
_arithmetic(Term.DIV, divide, SIZE_SCALAR)


@term(
    Term.MOD,
    "mod",
    "2",
    takes=(as_integer, as_integer),
    traits=KEY_EXPRESSION | CHEAP_SCALAR,
    lifts=ALL,
    result_kind="number",
)
def mod(env: Env, left: int, right: int) -> int:
    """The remainder with the sign of the dividend, as in C."""
    if right == 0:
        fail("Cannot take a number modulo 0.")
    rest = abs(left) % abs(right)
    return -rest if left < 0 else rest


# ---- rounding --------------------------------------------------------------------------------------------------


def _with_sign_of(result: int, value: float) -> int | float:
    """Returns the rounded result; a zero keeps the sign of the input."""
    return d.number(math.copysign(0.0, value) if result == 0 else float(result))


@term(Term.FLOOR, "floor", "1", takes=(as_number,), traits=CHEAP_SCALAR, result_kind="number")
def floor(env: Env, value: int | float) -> int | float:
    return value if value.__class__ is int else _with_sign_of(math.floor(value), value)


@term(Term.CEIL, "ceil", "1", takes=(as_number,), traits=CHEAP_SCALAR, result_kind="number")
def ceil(env: Env, value: int | float) -> int | float:
    return value if value.__class__ is int else _with_sign_of(math.ceil(value), value)


@term(Term.ROUND, "round", "1", takes=(as_number,), traits=CHEAP_SCALAR, result_kind="number")
def round_(env: Env, value: int | float) -> int | float:
    """To the nearest whole number; halves go away from zero."""
    if value.__class__ is int:
        return value
    below = math.floor(value)
    rest = value - below
    return _with_sign_of(below + 1 if rest > 0.5 or (rest == 0.5 and value > 0) else below, value)


# ---- bits ------------------------------------------------------------------------------------------------------


def _as_bits(env: Env, value: Any) -> int:
    """Converts to an integer for bit operations. 2**53 is rejected, since 2**53 + 1 rounds to it."""
    bits = as_integer(env, value)
    if bits >= d.MAX_INT:
        fail(f"Integer too large: {bits}", THE_TERM)
    return bits


def _bitwise(id: Term, apply: Callable[[int, int], int]) -> None:
    @term(id, id.name, "1..*", takes=(_as_bits,))
    def bitwise(env: Env, *values: int) -> int | float:
        return d.number(fold_left(apply, values))


_bitwise(Term.BIT_AND, lambda left, right: left & right)
_bitwise(Term.BIT_OR, lambda left, right: left | right)
_bitwise(Term.BIT_XOR, lambda left, right: left ^ right)


@term(Term.BIT_NOT, "BIT_NOT", "1", takes=(_as_bits,))
def bit_not(env: Env, value: int) -> int | float:
    return d.number(~value)


@term(Term.BIT_SAL, "BIT_SAL", "2", takes=(_as_bits, as_integer))
def bit_sal(env: Env, value: int, shift: int) -> int | float:
    """Shifts left; the result may go beyond 2**53 as a double."""
    _check_shift(shift)
    try:
        return d.number(math.ldexp(value, shift))
    except OverflowError:
        return d.number(math.inf if value > 0 or shift >= 4096 else -math.inf)


@term(Term.BIT_SAR, "BIT_SAR", "2", takes=(_as_bits, as_integer))
def bit_sar(env: Env, value: int, shift: int) -> int:
    """Shifts right, keeping the sign."""
    _check_shift(shift)
    return value >> min(shift, 64)


def _check_shift(shift: int) -> None:
    if shift < 0:
        fail("Cannot bit-shift by a negative value")
