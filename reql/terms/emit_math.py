"""Code emitters for comparisons, arithmetic and rounding in row functions (see `code_generator`).

Ordinary numbers are computed inline. Everything else calls the functions in `terms/math`.
"""

from math import ceil, floor
from typing import Any

from rewinddb.reql.runtime.code_generator import RUNTIME_GLOBALS, CannotGenerate, CodeGenerator, Expression, emitter
from rewinddb.reql.syntax.ids import Term
from rewinddb.reql.syntax.nodes import Node
from rewinddb.reql.terms import math

# ---- comparisons -----------------------------------------------------------------------------------------------


def _comparison(term: Term, sign: str, general_path: str) -> None:
    """Registers a comparison.

    Two numbers or two strings are compared inline; `general_path` handles all other datums.
    """

    @emitter(term)
    def emit(generator: CodeGenerator, node: Node) -> Expression:
        if len(node.arguments) < 2:
            raise CannotGenerate
        values = [generator.write(argument) for argument in node.arguments]
        if len(values) == 2:
            return pair(generator, *values)
        values = list(map(generator.assign, values))
        pairs = [pair(generator, *values[at : at + 2]).code for at in range(len(values) - 1)]
        return Expression(f"({(' or ' if term == Term.NE else ' and ').join(pairs)})", "bool")

    def pair(generator: CodeGenerator, left: Expression, right: Expression) -> Expression:
        if left.kind == right.kind and left.kind in ("number", "string"):
            return Expression(f"({left.code} {sign} {right.code})", "bool")
        a, b = generator.assign(left).code, generator.assign(right).code
        others = general_path.format(a=a, b=b, pace=generator.hoist("env.pace"))
        for known, other in ((left, b), (right, a)):
            if known.kind in ("number", "string"):
                classes = "in NUMBERS" if known.kind == "number" else "is str"
                return Expression(f"({a} {sign} {b} if {other}.__class__ {classes} else {others})", "bool")
        fits = f"{a}.__class__ is {b}.__class__ and {a}.__class__ in COMPARABLE"
        return Expression(f"({a} {sign} {b} if {fits} else {others})", "bool")


_comparison(Term.EQ, "==", "equal({a}, {b}, {pace})")
_comparison(Term.NE, "!=", "(not equal({a}, {b}, {pace}))")
_comparison(Term.LT, "<", "(compare({a}, {b}, {pace}) < 0)")
_comparison(Term.LE, "<=", "(compare({a}, {b}, {pace}) <= 0)")
_comparison(Term.GT, ">", "(compare({a}, {b}, {pace}) > 0)")
_comparison(Term.GE, ">=", "(compare({a}, {b}, {pace}) >= 0)")


# ---- arithmetic ------------------------------------------------------------------------------------------------


RUNTIME_GLOBALS["MAX_INLINE_STRING"] = 1 << 20  # longer concatenations take the general path, which checks their size


def _arithmetic(term: Term, sign: str, general_path: Any) -> None:
    """Registers an operator.

    Exact integer and fractional results are computed inline; `general_path` handles all others.
    """

    @emitter(term)
    def emit(generator: CodeGenerator, node: Node) -> Expression:
        if not node.arguments:
            raise CannotGenerate
        total = generator.write(node.arguments[0])
        for argument in node.arguments[1:]:
            total = binary(generator, generator.assign(total), generator.assign(generator.write(argument)))
        return total

    def binary(generator: CodeGenerator, left: Expression, right: Expression) -> Expression:
        a, b, result, general = left.code, right.code, generator.name(), generator.bind(general_path)
        call = f"{general}(env, {a}, {b})"
        if term == Term.ADD and "string" in (left.kind, right.kind):
            tests = [f"{value.code}.__class__ is str" for value in (left, right) if value.kind != "string"]
            tests.append(f"len({a}) + len({b}) < MAX_INLINE_STRING")
            return Expression(f"({a} + {b} if {' and '.join(tests)} else {call})", "" if len(tests) > 1 else "string")
        if not {left.kind, right.kind} <= {"", "number"}:
            return Expression(call)
        tests = [f"{value.code}.__class__ in NUMBERS" for value in (left, right) if value.kind != "number"]
        are_numbers = not tests
        if sign == "/":
            tests.append(b)
        generator.emit(
            f"{result} = {a} {sign} {b} if {' and '.join(tests)} else {call}" if tests else f"{result} = {a} {sign} {b}"
        )
        exact = f"{result} and " if sign == "*" else ""  # 0 * -1 is -0.0
        generator.emit(
            f"if {result}.is_integer() or {result} - {result} != 0 if {result}.__class__ is float else "
            f"{result}.__class__ is int and not ({exact}-MAX_INT <= {result} <= MAX_INT): {result} = {call}"
        )
        return Expression(result, "number" if are_numbers else "", is_name=True)


_arithmetic(Term.ADD, "+", math.add)
_arithmetic(Term.SUB, "-", math.subtract)
_arithmetic(Term.MUL, "*", math.multiply)
_arithmetic(Term.DIV, "/", math.divide)


@emitter(Term.MOD)
def _mod(generator: CodeGenerator, node: Node) -> Expression:
    if len(node.arguments) != 2:
        raise CannotGenerate
    whole = []
    for argument in node.arguments:
        whole.append(generator.assign(generator.write(argument)).code)
        generator.emit(f"if {whole[-1]}.__class__ is not int: raise Bailout")
    a, b = whole
    return Expression(f"({a} % {b} if {a} >= 0 < {b} else {generator.bind(math.mod)}(env, {a}, {b}))", "number")


# ---- rounding --------------------------------------------------------------------------------------------------


def _rounding(term: Term, rounded: str, general_path: Any) -> None:
    """Registers a rounding term. Zero, which has a sign, and inexact results are left to `general_path`."""

    @emitter(term)
    def emit(generator: CodeGenerator, node: Node) -> Expression:
        if len(node.arguments) != 1:
            raise CannotGenerate
        number = generator.assign(generator.guard(generator.write(node.arguments[0]), "number")).code
        result = generator.name()
        generator.emit(f"{result} = {rounded.format(number)}")
        call = f"{generator.bind(general_path)}(env, {number})"
        generator.emit(f"if not {result} or not -MAX_INT <= {result} <= MAX_INT: {result} = {call}")
        return Expression(result, "number", is_name=True)


def _nearest(value: float) -> int:
    below = floor(value)
    rest = value - below
    return below + 1 if rest > 0.5 or (rest == 0.5 and value > 0) else below


RUNTIME_GLOBALS.update(floor=floor, ceil=ceil, nearest=_nearest)
_rounding(Term.FLOOR, "floor({0})", math.floor)
_rounding(Term.CEIL, "ceil({0})", math.ceil)
_rounding(Term.ROUND, "nearest({0})", math.round_)
