"""Tracks whether a script reads the results of its failed writes."""

from collections.abc import Callable
from dataclasses import dataclass
from functools import partialmethod
from typing import Any

from rethinkdb.errors import ReqlRuntimeError

from rewinddb.cli.querying.scripts.refusals import ScriptStopped, current_line
from rewinddb.cli.querying.scripts.terms import walk
from rewinddb.model.errors import ToolFailed
from rewinddb.model.text.formatting import plural


@dataclass(slots=True)
class _FailedLine:
    """The failed results of one line. Reading one is enough, since `any(...)` stops at the first."""

    number: int
    first_error: str
    errors: int = 0
    is_read: bool = False


class FailedWrite(dict[str, Any]):
    """The result of a write with errors. `is_used`: the script has accessed its fields, so no statement raises it."""

    def __init__(self, result: dict[str, Any], line: _FailedLine) -> None:
        super().__init__(result)
        self.line = line
        self.message = _describe(result["errors"], result["first_error"])
        self.is_used = False

    def _use(self, method: Callable[..., Any], *arguments: Any) -> Any:
        self.is_used = True
        return self._read(method, *arguments)

    def _read(self, method: Callable[..., Any], *arguments: Any) -> Any:
        for result in (self, *arguments):  # a comparison reads both sides
            if isinstance(result, FailedWrite):
                result.line.is_read = True
        return method(self, *arguments)


for _name in ("__getitem__", "__contains__", "__iter__", "__repr__", "get", "pop", "items", "values"):
    setattr(FailedWrite, _name, partialmethod(FailedWrite._use, getattr(dict, _name)))
for _name in ("__eq__", "__ne__", "__or__", "__ror__", "__reversed__", "copy", "keys", "popitem", "setdefault"):
    setattr(FailedWrite, _name, partialmethod(FailedWrite._read, getattr(dict, _name)))


def _describe(errors: int, first_error: str) -> str:
    return f"{plural(errors, 'write')} failed. The first error: {first_error}"


def unused_failures(value: object) -> list[FailedWrite]:
    return [item for item in walk(value) if isinstance(item, FailedWrite) and not item.is_used]


def raise_failures(failures: list[FailedWrite]) -> None:
    """Raises an error that the script can catch, unless the list is empty."""
    for failure in failures:
        failure.line.is_read = True
    if failures:
        raise ReqlRuntimeError(failures[0].message)


class Failures:
    """The failed writes of one script."""

    def __init__(self) -> None:
        self._lines: dict[int, _FailedLine] = {}
        self._abandoned: list[FailedWrite] = []

    def watch(self, result: Any) -> Any:
        """Returns the result of a query that writes, with a FailedWrite in place of each failure."""
        if not isinstance(result, dict):
            return list(map(self.watch, result)) if isinstance(result, list) else result
        if not result.keys() >= {"errors", "inserted"}:
            return {name: self.watch(item) for name, item in result.items()}
        if not result["errors"] or "first_error" not in result:
            return result
        number = current_line()
        line = self._lines.setdefault(number, _FailedLine(number, result["first_error"]))
        line.errors += result["errors"]
        return FailedWrite(result, line)

    def abandon(self, value: object) -> None:
        """Receives the value of a variable that the script's text never reads."""
        self._abandoned += unused_failures(value)

    def check_before_write(self) -> None:
        if failures := unused_failures(self._abandoned):
            raise ScriptStopped(ToolFailed(failures[0].message), failures[0].line.number)
        self._abandoned.clear()

    def check_at_end(self) -> None:
        self.check_before_write()
        for line in self._lines.values():
            if not line.is_read:
                message = f"The script has ended without reading that {_describe(line.errors, line.first_error)}"
                raise ScriptStopped(ToolFailed(message), line.number)
