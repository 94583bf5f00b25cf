"""Compiles row functions to generated Python: one loop per chunk instead of a closure call per term.

Invariant: generated code returns exactly what the closures would, or bails out on a row (`Bailout`, or any error). The
closures, which handle every case and error path, then reevaluate that row. Terms with side effects are therefore never
generated.

Query content enters the generated source only as the `repr` of a string, number, boolean or null.
"""

from collections.abc import Callable, Iterator
from functools import cached_property
from typing import Any, Final

from rewinddb.reql.context.env import Env
from rewinddb.reql.runtime.code_generator import RUNTIME_GLOBALS, CannotGenerate, CodeGenerator
from rewinddb.reql.syntax.nodes import Node

MIN_ROWS: Final = 64  # rows a function must see to justify generating code, which takes a millisecond

ROWS_PER_YIELD: Final = 32
FIRST_ROWS: Final = 8  # before the time per row is known

Fallback = Callable[[Any], Any]
"""Evaluates a row with the closures after the generated code has bailed out."""

USE_FALLBACK: Final = object()
"""As `on_missing`: fall back to the closures on a non-existence error."""

Loop = Callable[[list[Any], Any, Fallback, Any], tuple[list[Any], int]]
"""(rows, env, fallback, on_missing) -> (results, the number of rows that fell back)."""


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
        _ = self.each  # raises CannotGenerate now if the function is unsupported

    @cached_property
    def each(self) -> Loop:
        """The map loop. A non-existence error produces `on_missing`, unless that is USE_FALLBACK."""
        return self._loop("add({value})", "add(fallback({row}))", "add(on_missing)", is_condition=False)

    @cached_property
    def keep(self) -> Loop:
        """The filter loop. A non-existence error keeps the row if `on_missing` is true."""
        return self._loop(
            "if {value}: add({row})", "if fallback({row}): add({row})", "if on_missing: add({row})", is_condition=True
        )

    def _loop(self, step: str, fall_back: str, missing: str, is_condition: bool) -> Loop:
        generator = CodeGenerator(level=3, row_slot=self._slot)
        row = generator.declare(self._slot)
        value = generator.root(self._body, is_condition, self._streams)
        code = generator.truth(value) if is_condition else value.code
        self.needs_yields |= generator.needs_yields
        lines = "\n".join(generator.lines)
        parts = [part.format(row=row, value=code) for part in (step, fall_back, missing)]
        each, rows = row, "rows"
        if generator.columns:
            each, rows = ", ".join([row, *generator.columns]), f"zip(rows, {', '.join(generator.columns.values())})"
        loop: Loop = compile_source(
            generator,
            _LOOP,
            row=row,
            each=each,
            rows=rows,
            lines=lines,
            step=parts[0],
            fall_back=parts[1],
            missing=parts[2],
        )
        return loop


_LOOP: Final = """
def run(rows, env, fallback, on_missing):
    params, slots, limit = env.params, env.slots, env.array_limit
    out, fallback_count = [], 0
    add = out.append
    try:
        {prologue}
    except BAILOUTS:
        for {row} in rows:
            {fall_back}
        return out, len(rows)
    for {each} in {rows}:
        try:
{lines}
            {step}
        except NON_EXISTENCE:
            if on_missing is USE_FALLBACK:
                fallback_count += 1
                {fall_back}
            else:
                {missing}
        except BAILOUTS:
            fallback_count += 1
            {fall_back}
    return out, fallback_count
"""

_REDUCE: Final = """
def run(rows, env, fallback, {left}):
    params, slots, limit = env.params, env.slots, env.array_limit
    try:
        {prologue}
    except BAILOUTS:
        for {right} in rows:
            {left} = fallback({left}, {right})
        return {left}
    for {right} in rows:
        try:
{lines}
            {left} = {value}
        except (*BAILOUTS, *NON_EXISTENCE):
            {left} = fallback({left}, {right})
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
    code: RowCode, loop: Loop, rows: list[Any], env: Env, fallback: Fallback, on_missing: Any = USE_FALLBACK
) -> tuple[list[Any], bool]:
    """Runs a generated loop. Returns its results, and whether at most half of the rows fell back."""
    if not code.needs_yields or len(rows) <= FIRST_ROWS:
        out, fallback_count = loop(rows, env, fallback, on_missing)
    else:
        out, fallback_count = [], 0
        for row_slice in yielding_slices(env, rows):
            more, failed = loop(row_slice, env, fallback, on_missing)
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
            generator = CodeGenerator(level=3)
            names = [generator.declare(slot) for slot in (left, right)]
            value = generator.root(body)
            body.code = compile_source(
                generator, _REDUCE, left=names[0], right=names[1], value=value.code, lines="\n".join(generator.lines)
            )
        except CannotGenerate:
            body.is_not_generatable = True
    code: Callable[..., Any] | None = body.code
    return code


def compile_source(generator: CodeGenerator, template: str, **parts: str) -> Any:
    """Compiles the generator's source. The module docstring states how query content may enter it."""
    source = template.format(prologue="; ".join(generator.prologue) or "pass", **parts)
    names = {**RUNTIME_GLOBALS, "USE_FALLBACK": USE_FALLBACK, **generator.names}
    try:
        exec(compile(source, "<row code>", "exec"), names)
    except SyntaxError:  # blocks are nested too deeply for Python
        raise CannotGenerate from None
    return names["run"]
