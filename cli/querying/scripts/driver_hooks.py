"""Patches the driver's term classes while a script runs, to see its writes and their failures.

The driver has no extension point for this. Patching the classes also covers the modules that a script imports, and the
connections that it opens itself.

    source text                   hook                  purpose
    table.insert(row)             init                  lists the write as unsent
    any term with arguments       _recording_origin     records the call that built it, for `origins`
    query.run()                   run                   watches the result of a write for errors
    the driver serializes it      build                 takes each write in the query off that list
    if query:                     _to_bool              refuses, since the answer would always be true
    f"row-{query}", str(query)    _to_str               remembers the text, so that no write can store it
    repr(query)                   _to_repr              allows that text to be stored
    orjson.dumps(result)          _dumps                counts a failed result as read

The driver itself also calls some of these methods. No argument shows who is calling, so those hooks compare the code of
the calling frame with the driver's.
"""

from __future__ import annotations

import sys
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, ExitStack, contextmanager
from dataclasses import dataclass, field
from functools import partialmethod
from traceback import walk_stack
from typing import Any, Final

import orjson
from rethinkdb.ast import Func, MakeObj, RqlQuery, Var

from rewinddb.cli.querying.scripts.failures import Failures, raise_failures, unused_failures
from rewinddb.cli.querying.scripts.origins import record_origin
from rewinddb.cli.querying.scripts.refusals import NO_TRUTH_VALUE, current_line, refuse
from rewinddb.cli.querying.scripts.source_texts import SourceTexts
from rewinddb.cli.querying.scripts.terms import WRITES, contains, depends_on_row, is_always_true

_RUN: Final = RqlQuery.run
_STR: Final = RqlQuery.__str__
_REPR: Final = RqlQuery.__repr__
_DUMPS: Final = orjson.dumps
_FUNC_INIT: Final = Func.__init__


@dataclass(slots=True)
class Writes:
    """The line and name of each write that has not been sent, the number of queries that wrote, and their failures."""

    unsent: dict[object, tuple[int, str]] = field(default_factory=dict)
    sent: int = 0
    failures: Failures = field(default_factory=Failures)


def driver_hooks(writes: Writes, texts: SourceTexts) -> AbstractContextManager[None]:
    def init(write: RqlQuery, *args: Any, **options: Any) -> None:
        RqlQuery.__init__(write, *args, **options)
        write._token = object()  # copies of the term share it
        writes.unsent[write._token] = current_line(), write.statement

    def build(write: RqlQuery) -> Any:
        writes.unsent.pop(getattr(write, "_token", None), None)
        return RqlQuery.build(write)

    def run(query: RqlQuery, c: Any = None, **options: Any) -> Any:
        if not contains(query, WRITES):
            texts.mark_as_run(query)
            return _RUN(query, c, **options)
        writes.failures.check_before_write()
        texts.check(query)
        texts.mark_as_run(query)
        is_noreply = options.pop("noreply", False)  # only the reply shows a failure
        writes.sent += 1
        result = writes.failures.watch(_RUN(query, c, **options))
        if is_noreply:
            raise_failures(unused_failures(result))
        return None if is_noreply else result

    return _patched(
        (RqlQuery, "__bool__", _to_bool),
        (RqlQuery, "__str__", partialmethod(_to_str, texts)),
        (RqlQuery, "__repr__", partialmethod(_to_repr, texts)),
        (RqlQuery, "run", run),
        (orjson, "dumps", _dumps),
        # Functions and objects get their arguments after the constructor of the base class.
        *((kind, "__init__", _recording_origin(kind.__init__)) for kind in (RqlQuery, Func, MakeObj)),
        *((kind, "__init__", init) for kind in WRITES),
        *((kind, "build", build) for kind in WRITES),
    )


def is_building_function() -> bool:
    """Whether the caller runs inside a Python function that the driver is converting to ReQL."""
    # For `table.for_each(f)`, `Func.__init__` calls `f` once with a placeholder. `f` may call further functions, so
    # that frame can be anywhere on the stack.
    return any(frame.f_code is _FUNC_INIT.__code__ for frame, _ in walk_stack(sys._getframe()))


def _recording_origin(constructor: Callable[..., None]) -> Callable[..., None]:
    def init(term: RqlQuery, /, *args: Any, **options: Any) -> None:
        constructor(term, *args, **options)
        if args:
            record_origin(term)

    return init


@contextmanager
def _patched(*methods: tuple[object, str, object]) -> Iterator[None]:
    with ExitStack() as stack:
        for kind, name, method in methods:
            if name in vars(kind):
                stack.callback(setattr, kind, name, vars(kind)[name])
            else:
                stack.callback(delattr, kind, name)
            setattr(kind, name, method)
        yield


def _to_bool(term: RqlQuery) -> bool:
    # `rows[start:]` makes the driver evaluate `start or 0`, which is no mistake of the script. `Script.optional` sets
    # `_is_optional` to permit exactly one test.
    is_slice_bound = sys._getframe(1).f_code is RqlQuery.__getitem__.__code__  # the driver tests those
    if vars(term).pop("_is_optional", False) or is_slice_bound or is_always_true(term):
        return True
    raise refuse(*NO_TRUTH_VALUE)


def _to_str(term: RqlQuery, texts: SourceTexts) -> str:
    if depends_on_row(term, Var):
        raise refuse("Python cannot convert a field of a row to text.", 'Use .coerce_to("string") and +.')
    text = str(_STR(term))
    # The driver's `repr` is built on `str`, but whoever calls `repr` wants the source text.
    if sys._getframe(1).f_code is not _REPR.__code__:
        texts.record(term, text)
    return text


def _to_repr(term: RqlQuery, texts: SourceTexts) -> str:
    texts.allow(text := str(_REPR(term)))
    return text


def _dumps(value: object, /, *args: Any, **options: Any) -> bytes:
    """orjson, which every script can import, reads a failed result without calling any of its methods."""
    text = _DUMPS(value, *args, **options)
    for failure in unused_failures(value) if b'"first_error"' in text else ():
        failure.line.is_read = True
    return text
