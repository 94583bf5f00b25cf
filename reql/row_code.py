"""Compiles row functions to generated Python: one loop per chunk instead of a closure call per term.

Invariant: generated code returns exactly what the closures would, or bails out on a row (`Bailout`, or any error). The
closures, which handle every case and error path, then reevaluate that row. Terms with side effects are therefore never
generated.

Query content enters the generated source only as the `repr` of a string, number, boolean or null.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from functools import cached_property
from typing import Any, Final

from rewinddb.reql.code_generator import RUNTIME_GLOBALS, Bailout, CannotGenerate, CodeGenerator
from rewinddb.reql.env import Env
from rewinddb.reql.nodes import Node

MIN_ROWS: Final = 64  # rows a function must see to justify generating code, which takes a millisecond

ROWS_PER_YIELD: Final = 32
FIRST_ROWS: Final = 8  # before the time per row is known

Fallback = Callable[[Any], Any]
"""Evaluates a row with the closures after the generated code has bailed out."""

USE_FALLBACK: Final = object()
"""As `instead`: fall back to the closures on a non-existence error."""

Loop = Callable[[list[Any], Any, Fallback, Any], tuple[list[Any], int]]
"""(rows, env, slow, instead) -> (results, the number of rows that fell back)."""


class RowCode:
    """The generated loops of one function.

    `needs_yields` means that a row may be slow, so the caller must yield between rows. With `streams`, the function may
    return a stream, which is produced as a list.
    """

    def __init__(self, body: Node, slot: int, streams: bool = False) -> None:
        self._body = body
        self._slot = slot
        self._streams = streams
        self.needs_yields = False
        _ = self.each  # raises NoCode now if the function is unsupported

    @cached_property
    def each(self) -> Loop:
        """The map loop. A non-existence error produces `instead`, unless that is ASK. `slow` returns a value."""
        return self._loop("add({value})", "add(slow({row}))", "add(instead)", is_condition=False)

    @cached_property
    def keep(self) -> Loop:
        """The filter loop. A non-existence error keeps the row if `instead` is true. `slow` returns a boolean."""
        return self._loop("if {value}: add({row})", "if slow({row}): add({row})", "if instead: add({row})", True)

    def _loop(self, step: str, ask: str, absent: str, is_condition: bool) -> Loop:
        writer = CodeGenerator(level=3, row_slot=self._slot)
        row = writer.declare(self._slot)
        value = writer.root(self._body, is_condition, self._streams)
        code = writer.truth(value) if is_condition else value.code
        self.needs_yields |= writer.needs_yields
        lines = "\n".join(writer.lines)
        parts = [part.format(row=row, value=code) for part in (step, ask, absent)]
        each, rows = row, "rows"
        if writer.columns:
            each, rows = ", ".join([row, *writer.columns]), f"zip(rows, {', '.join(writer.columns.values())})"
        loop: Loop = compile_source(
            writer, _LOOP, row=row, each=each, rows=rows, lines=lines, step=parts[0], ask=parts[1], absent=parts[2]
        )
        return loop


_LOOP: Final = """
def run(rows, env, slow, instead):
    params, slots, limit = env.params, env.slots, env.array_limit
    out, given_up = [], 0
    add = out.append
    try:
        {prologue}
    except GIVEN_UP:
        for {row} in rows:
            {ask}
        return out, len(rows)
    for {each} in {rows}:
        try:
{lines}
            {step}
        except ABSENT:
            if instead is ASK:
                given_up += 1
                {ask}
            else:
                {absent}
        except GIVEN_UP:
            given_up += 1
            {ask}
    return out, given_up
"""

_REDUCE: Final = """
def run(rows, env, slow, {left}):
    params, slots, limit = env.params, env.slots, env.array_limit
    try:
        {prologue}
    except GIVEN_UP:
        for {right} in rows:
            {left} = slow({left}, {right})
        return {left}
    for {right} in rows:
        try:
{lines}
            {left} = {value}
        except (*GIVEN_UP, *ABSENT):
            {left} = slow({left}, {right})
    return {left}
"""


def yielding_slices(env: Env, rows: list[Any]) -> Iterator[list[Any]]:
    """Splits rows into slices and yields to the scheduler after each. Slow rows get a slice each."""
    maybe_yield = env.fibers.maybe_yield
    at, size = 0, FIRST_ROWS
    while at < len(rows):
        yield rows[at : at + size]
        at += size
        size = 1 if maybe_yield() else min(2 * size, ROWS_PER_YIELD)


def is_worth_generating(body: Node, rows: int) -> bool:
    """Counts `rows` more rows, and returns whether the function has seen enough to justify generated code."""
    if body.code is None:
        body.rows_seen += rows
    return body.code is not None or body.rows_seen >= MIN_ROWS


def run_loop(
    code: RowCode, loop: Loop, rows: list[Any], env: Env, slow: Fallback, instead: Any = USE_FALLBACK
) -> tuple[list[Any], bool]:
    """Runs a generated loop. Returns its results, and whether at most half of the rows fell back."""
    if not code.needs_yields or len(rows) <= FIRST_ROWS:
        out, fallback_count = loop(rows, env, slow, instead)
    else:
        out, fallback_count = [], 0
        for some in yielding_slices(env, rows):
            more, failed = loop(some, env, slow, instead)
            out += more
            fallback_count += failed
    return out, fallback_count * 2 <= len(rows)


def row_code(body: Node, slot: int, streams: bool = False) -> RowCode | None:
    """Returns the code for a function body whose only argument is in `slot`, or None if it is unsupported."""
    code: RowCode | None = body.code
    if code is None and not body.is_not_generatable:
        try:
            code = RowCode(body, slot, streams)
        except CannotGenerate:
            body.is_not_generatable = True
        body.code = code
    return code


def reduce_code(body: Node, left: int, right: int) -> Callable[..., Any] | None:
    """Returns the reduce loop for a function of two arguments, or None if it is unsupported."""
    if body.code is None and not body.is_not_generatable:
        try:
            writer = CodeGenerator(level=3)
            names = [writer.declare(slot) for slot in (left, right)]
            value = writer.root(body)
            body.code = compile_source(
                writer, _REDUCE, left=names[0], right=names[1], value=value.code, lines="\n".join(writer.lines)
            )
        except CannotGenerate:
            body.is_not_generatable = True
    code: Callable[..., Any] | None = body.code
    return code


def compile_source(writer: CodeGenerator, template: str, **parts: str) -> Any:
    """Compiles the writer's source. The module docstring states how query content may enter it."""
    source = template.format(prologue="; ".join(writer.prologue) or "pass", **parts)
    names = {**RUNTIME_GLOBALS, "ASK": USE_FALLBACK, **writer.names}
    try:
        exec(compile(source, "<row code>", "exec"), names)
    except SyntaxError:  # blocks are nested too deeply for Python
        raise CannotGenerate from None
    return names["run"]


__all__ = [
    "MIN_ROWS",
    "ROWS_PER_YIELD",
    "USE_FALLBACK",
    "Bailout",
    "CannotGenerate",
    "RowCode",
    "is_worth_generating",
    "reduce_code",
    "row_code",
    "run_loop",
    "yielding_slices",
]  # fmt: skip
