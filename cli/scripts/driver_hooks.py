"""Patches the driver's term classes while a script runs.

The driver has no extension point for this. Patching the classes also covers the modules that a script imports, and the
connections that it opens itself.
"""

from __future__ import annotations

import sys
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from traceback import walk_stack
from typing import Any, Final

from rethinkdb.ast import Changes, Func, RqlQuery
from rethinkdb.net import Cursor

from rewinddb.cli.scripts.parser import current_line
from rewinddb.cli.scripts.terms import WRITES, contains, depends_on_row, raise_hidden_failures
from rewinddb.cli.scripts.write_tracker import ScriptStopped, WriteTracker
from rewinddb.model.errors import BadSetting

_RUN: Final = RqlQuery.run
_STR: Final = RqlQuery.__str__


def refuse(message: str, hint: str) -> ScriptStopped:
    return ScriptStopped(BadSetting(message, hint), current_line())


def is_building_function() -> bool:
    """Whether the caller runs inside a Python function that the driver is converting to ReQL."""
    return any(frame.f_code is Func.__init__.__code__ for frame, _ in walk_stack(sys._getframe()))


def has_run(query: RqlQuery) -> bool:
    return getattr(query, "_has_run", False)


def is_feed(value: object) -> bool:
    return isinstance(value, Cursor) and contains(value.query.term, Changes)


@contextmanager
def driver_hooks(writes: WriteTracker) -> Iterator[None]:
    def init(write: RqlQuery, *args: Any, **options: Any) -> None:
        RqlQuery.__init__(write, *args, **options)
        writes.add(write)

    def build(write: RqlQuery) -> Any:
        writes.release(write)  # it may travel as text, as the `prepare` of a branch does
        return RqlQuery.build(write)

    def run(query: RqlQuery, c: Any = None, **options: Any) -> Any:
        if not contains(query, WRITES):
            return _RUN(query, c, **options)
        writes.release(query)
        writes.check_before_write()
        query._has_run = True
        is_noreply = options.pop("noreply", False)  # only the reply shows a failure
        result = writes.watch(_RUN(raise_hidden_failures(query), c, **options))
        return None if is_noreply else result

    with ExitStack() as stack:
        for kind, name, method in (
            (RqlQuery, "__bool__", _to_bool),
            (RqlQuery, "__str__", _to_str),
            (RqlQuery, "run", run),
            *((kind, "__init__", init) for kind in WRITES),
            *((kind, "build", build) for kind in WRITES),
        ):
            if name in vars(kind):
                stack.callback(setattr, kind, name, vars(kind)[name])
            else:
                stack.callback(delattr, kind, name)
            setattr(kind, name, method)
        yield


def _to_bool(term: RqlQuery) -> bool:
    if sys._getframe(1).f_code is RqlQuery.__getitem__.__code__:  # the driver tests the bounds of a slice
        return True
    raise refuse(
        "A ReQL term has no truth value, so `if`, `and`, `or`, `not`, `in` and `a < b < c` cannot be applied to it.",
        "In a query, use r.branch, &, |, ~ and r.expr([...]).contains(...). To test a result, call .run() first.",
    )


def _to_str(term: RqlQuery) -> str:
    if depends_on_row(term):
        raise refuse("Python cannot convert a field of a row to text.", 'Use .coerce_to("string") and +.')
    if not str(sys._getframe(1).f_globals.get("__name__")).startswith(("rethinkdb.", "rewinddb.")):
        raise refuse(
            "Python would convert this query to its source text, not to its result.",
            'Call .run() first, or use .coerce_to("string") and +. repr() shows the source text.',
        )
    return str(_STR(term))


def print_values(*values: object, **options: Any) -> None:
    """A script's `print`. It may show a term's source text, which cannot become data that way."""
    print(*values, **options)  # noqa: T201
