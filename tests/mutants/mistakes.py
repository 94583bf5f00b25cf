"""Generates small random mutations of function bodies, reproducibly for a given seed.

The operators come from Cosmic Ray. It has none that omit code, so those are defined here.
"""

from __future__ import annotations

import ast
from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from itertools import islice
from pathlib import Path
from random import Random
from typing import Any

from cosmic_ray.ast import ast_nodes, get_ast
from cosmic_ray.mutating import mutate_code
from cosmic_ray.operators.operator import Example, Operator
from cosmic_ray.plugins import get_operator

Span = tuple[tuple[int, int], tuple[int, int]]
_FUNCTIONS = (ast.FunctionDef, ast.AsyncFunctionDef)


def _replaced(node: Any, code: str) -> Any:
    """A replacement for a node, with the node's leading whitespace."""
    return get_ast(node.get_first_leaf().prefix + code)


class DropStatement(Operator):
    """Omits a call, a `raise`, a bare `return`, or an assignment to an attribute or item."""

    def mutation_positions(self, node: Any) -> Iterator[Span]:
        if node.type == "simple_stmt" and self._can_go(node.children[0]):
            yield node.children[0].start_pos, node.children[0].end_pos

    def mutate(self, node: Any, index: int) -> Any:
        node.children[0] = _replaced(node.children[0], "pass")
        return node

    @staticmethod
    def _can_go(statement: Any) -> bool:
        if statement.type == "expr_stmt":  # omitting a local variable's assignment would fail trivially
            target, sign = statement.children[:2]
            return target.type == "atom_expr" or (sign.type == "operator" and sign.value != "=")
        is_call = statement.type == "atom_expr" and statement.children[-1].get_code().startswith("(")
        return (
            is_call
            or statement.type in ("raise_stmt", "del_stmt")
            or statement.get_code(include_prefix=False) == "return"
        )

    @classmethod
    def examples(cls) -> Iterable[Example]:
        return (
            Example("def f():\n    check(a)\n", "def f():\n    pass\n"),
            Example("if a:\n    raise ValueError(a)\n", "if a:\n    pass\n"),
            Example("a = 1\nself.a = 2\n", "a = 1\npass\n"),
        )


class DropCondition(Operator):
    """Leaves out one side of an `and` or `or`."""

    def mutation_positions(self, node: Any) -> Iterator[Span]:
        if node.type in ("and_test", "or_test"):
            for side in node.children[::2]:
                yield side.start_pos, side.end_pos

    def mutate(self, node: Any, index: int) -> Any:
        sides = [side.get_code(include_prefix=False) for side in node.children[::2]]
        del sides[index]
        return _replaced(node, f" {node.children[1].value} ".join(sides))

    @classmethod
    def examples(cls) -> Iterable[Example]:
        return (Example("a = b and c", "a = c"), Example("a = b or c or d", "a = b or d", occurrence=1))


_OTHER_END = {"min": "max", "max": "min"}


class SwapArguments(Operator):
    """Exchanges the first two arguments of a call."""

    def mutation_positions(self, node: Any) -> Iterator[Span]:
        if node.type == "arglist" and len(node.children) > 2:
            first, second = node.children[0], node.children[2]
            plain = all(each.type != "argument" for each in (first, second))
            if (
                plain
                and node.parent.get_previous_sibling().get_code(include_prefix=False) not in _OTHER_END
                and first.get_code(include_prefix=False) != second.get_code(include_prefix=False)
            ):
                yield first.start_pos, second.end_pos

    def mutate(self, node: Any, index: int) -> Any:
        first, second = (node.children[at].get_code(include_prefix=False) for at in (0, 2))
        node.children[0], node.children[2] = _replaced(node.children[0], second), _replaced(node.children[2], first)
        return node

    @classmethod
    def examples(cls) -> Iterable[Example]:
        return (Example("f(a, b, c)", "f(b, a, c)"),)


class SwapMinMax(Operator):
    """Swaps `min` and `max`."""

    def mutation_positions(self, node: Any) -> Iterator[Span]:
        if node.type == "name" and node.value in _OTHER_END and node.parent.type == "atom_expr":
            yield node.start_pos, node.end_pos

    def mutate(self, node: Any, index: int) -> Any:
        return _replaced(node, _OTHER_END[node.value])

    @classmethod
    def examples(cls) -> Iterable[Example]:
        return (Example("a = min(b, c)", "a = max(b, c)"),)


OWN = (DropStatement, DropCondition, SwapArguments, SwapMinMax)
"""Omissions and swaps, which are more common bugs than wrong operators."""

_COMPARISONS = ("Eq_NotEq", "NotEq_Eq", "Lt_LtE", "LtE_Lt", "Gt_GtE", "GtE_Gt", "Is_IsNot", "IsNot_Is")
_SIGNS = ("Add_Sub", "Sub_Add", "Mul_Add", "FloorDiv_Mul", "BitAnd_BitOr")
_OTHERS = ("AddNot", "ReplaceUnaryOperator_Delete_Not", "ReplaceAndWithOr", "ReplaceOrWithAnd", "ReplaceTrueWithFalse")
_OTHERS += ("ReplaceFalseWithTrue", "ReplaceBreakWithContinue", "ReplaceContinueWithBreak", "ExceptionReplacer")
_OTHERS += ("NumberReplacer", "ZeroIterationForLoop")
OPERATORS: tuple[Operator, ...] = (
    *(own() for own in OWN),
    *(get_operator(f"core/ReplaceComparisonOperator_{name}")() for name in _COMPARISONS),
    *(get_operator(f"core/ReplaceBinaryOperator_{name}")() for name in _SIGNS),
    *(get_operator(f"core/{name}")() for name in _OTHERS),
)


@dataclass(frozen=True, slots=True)
class Mutant:
    """One mutation of one file."""

    path: str
    """Relative to the project root."""
    first: int
    """The first line of the statement that it changes."""
    code: str
    """The whole mutated file."""
    text: str
    """The lines that differ, as `diff` shows them."""


@dataclass(frozen=True, slots=True)
class Statement:
    """A statement in a function, or the head of a block."""

    path: str
    first: int
    last: int
    function: range
    """The lines of the outermost function around it."""


def statements(root: Path, path: str) -> list[Statement]:
    """The statements of a file, without docstrings."""
    found: dict[int, Statement] = {}
    for function in ast.walk(ast.parse((root / path).read_text("utf-8"))):  # outer ones come first
        if not isinstance(function, _FUNCTIONS):
            continue
        lines = range(function.lineno, (function.end_lineno or function.lineno) + 1)
        for node in (inner for statement in function.body for inner in ast.walk(statement)):
            is_text = isinstance(node, ast.Expr) and isinstance(node.value, ast.Constant)
            if isinstance(node, ast.stmt) and not is_text and not isinstance(node, _FUNCTIONS):
                body = getattr(node, "body", None)
                last = (body[0].lineno - 1 if body else node.end_lineno) or node.lineno
                found.setdefault(node.lineno, Statement(path, node.lineno, max(node.lineno, last), lines))
    return [found[line] for line in sorted(found)]


def draw(root: Path, paths: Iterable[str], count: int, seed: int) -> Iterator[Mutant]:
    """Draws mutations, each in a different statement, so there may be fewer than requested."""
    random = Random(seed)
    places = [statement for path in paths for statement in statements(root, path)]
    random.shuffle(places)
    return islice((mutant for place in places for mutant in islice(mutants_in(root, place, random), 1)), count)


def mutants_in(root: Path, statement: Statement, random: Random) -> Iterator[Mutant]:
    """All mutations of a statement. Each operator is equally likely to come first."""
    source = (root / statement.path).read_text("utf-8")
    lines, function = source.split("\n"), statement.function
    # For speed, only the function is parsed. A preceding line accounts for its indentation.
    head = "if head:\n" if lines[function.start - 1].startswith(" ") else "\n"
    part = head + "\n".join(lines[function.start - 1 : function.stop - 1]) + "\n"
    nodes = list(ast_nodes(get_ast(part)))
    for operator in random.sample(OPERATORS, len(OPERATORS)):
        places = [function.start + start[0] - 2 for node in nodes for start, _ in operator.mutation_positions(node)]
        here = [at for at, line in enumerate(places) if statement.first <= line <= statement.last]
        for at in random.sample(here, len(here)):
            changed = mutate_code(part, operator, at)
            if changed is not None and changed.startswith(head) and _is_another_program(part, changed):
                code = "\n".join([*lines[: function.start - 1], changed[len(head) : -1], *lines[function.stop - 1 :]])
                yield Mutant(statement.path, statement.first, code, _difference(part, changed))


def _is_another_program(source: str, code: str) -> bool:
    """False for a mutant that differs only in annotations or does not parse."""
    try:
        return _without_types(source) != _without_types(code)
    except SyntaxError:
        return False


def _without_types(source: str) -> str:
    tree = ast.parse(source)
    for node in ast.walk(tree):
        for name in ("annotation", "returns"):
            if getattr(node, name, None) is not None:
                setattr(node, name, ast.Constant(None))
    return ast.dump(tree)


def _difference(source: str, code: str) -> str:
    before, after = source.splitlines(), code.splitlines()
    while before and after and before[0] == after[0]:
        del before[0], after[0]
    while before and after and before[-1] == after[-1]:
        del before[-1], after[-1]
    return "\n".join([f"- {line}" for line in before] + [f"+ {line}" for line in after])
