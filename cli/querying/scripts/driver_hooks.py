"""Patches the driver's term classes while a script runs, to see its writes and their failures.

The driver has no extension point for this. Patching the classes also covers the modules that a script imports, and the
connections that it opens itself.
"""

from __future__ import annotations

import sys
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass, field
from functools import partialmethod
from typing import Any, Final

from rethinkdb.ast import RqlQuery, Var
from rethinkdb.errors import ReqlRuntimeError

from rewinddb.cli.querying.scripts.parser import current_line
from rewinddb.cli.querying.scripts.terms import WRITES, contains, depends_on_row, is_always_true, walk
from rewinddb.model.errors import BadSetting, RewindError, ToolFailed
from rewinddb.model.formatting import plural

_RUN: Final = RqlQuery.run
_STR: Final = RqlQuery.__str__


@dataclass
class ScriptStopped(BaseException):
    """Ends a script. It reports a mistake in the script, so an `except Exception` there must not catch it."""

    error: RewindError
    line: int


def refuse(message: str, hint: str) -> ScriptStopped:
    return ScriptStopped(BadSetting(message, hint), current_line())


class FailedWrite(dict[str, Any]):
    """The result of a write with errors. A script that reads it is responsible for them."""

    def __init__(self, result: dict[str, Any]) -> None:
        super().__init__(result)
        self.line = current_line()
        self.message = f"{plural(result['errors'], 'write')} failed. The first error: {result['first_error']}"
        self.is_used = False

    def _read(self, method: Callable[..., Any], *arguments: Any) -> Any:
        self.is_used = True
        return method(self, *arguments)


for _name in ("__getitem__", "__contains__", "__iter__", "__repr__", "get", "pop", "items", "values"):
    setattr(FailedWrite, _name, partialmethod(FailedWrite._read, getattr(dict, _name)))


def _mark_failures(result: Any) -> Any:
    if not isinstance(result, dict):
        return list(map(_mark_failures, result)) if isinstance(result, list) else result
    if not result.keys() >= {"errors", "inserted"}:
        return {name: _mark_failures(item) for name, item in result.items()}
    return FailedWrite(result) if result["errors"] and "first_error" in result else result


def unused_failures(value: object) -> list[FailedWrite]:
    return [item for item in walk(value) if isinstance(item, FailedWrite) and not item.is_used]


@dataclass(slots=True)
class Writes:
    """The line and name of each write that has not been sent, and the failures under names that are not read."""

    unsent: dict[object, tuple[int, str]] = field(default_factory=dict)
    unread: list[FailedWrite] = field(default_factory=list)

    def check_unread(self) -> None:
        if failures := unused_failures(self.unread):
            raise ScriptStopped(ToolFailed(failures[0].message), failures[0].line)
        self.unread.clear()


@contextmanager
def driver_hooks(writes: Writes) -> Iterator[None]:
    def init(write: RqlQuery, *args: Any, **options: Any) -> None:
        RqlQuery.__init__(write, *args, **options)
        write._token = object()  # copies of the term share it
        writes.unsent[write._token] = current_line(), write.statement

    def build(write: RqlQuery) -> Any:
        writes.unsent.pop(getattr(write, "_token", None), None)
        return RqlQuery.build(write)

    def run(query: RqlQuery, c: Any = None, **options: Any) -> Any:
        if not contains(query, WRITES):
            return _RUN(query, c, **options)
        writes.check_unread()
        is_noreply = options.pop("noreply", False)  # only the reply shows a failure
        result = _mark_failures(_RUN(query, c, **options))
        if is_noreply and (failures := unused_failures(result)):
            raise ReqlRuntimeError(failures[0].message)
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
    is_slice_bound = sys._getframe(1).f_code is RqlQuery.__getitem__.__code__  # the driver tests those
    if vars(term).pop("_is_optional", False) or is_slice_bound or is_always_true(term):
        return True
    raise refuse(
        "A ReQL term has no truth value, so `if`, `and`, `or`, `not`, `in` and `a < b < c` cannot be applied to it.",
        "In a query, use r.branch, &, |, ~ and r.expr([...]).contains(...). To test a result, call .run() first. "
        "To test whether a variable is set, use `is None`.",
    )


def _to_str(term: RqlQuery) -> str:
    if depends_on_row(term, Var):
        raise refuse("Python cannot convert a field of a row to text.", 'Use .coerce_to("string") and +.')
    return str(_STR(term))
