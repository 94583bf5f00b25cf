"""Tracks each write of a script, from its construction to its result.

Invariant: no write is sent while an earlier one is known to be discarded, or has an unhandled failure.
"""

from __future__ import annotations

import weakref
from dataclasses import dataclass
from typing import Any

from rethinkdb.ast import RqlQuery
from rethinkdb.errors import ReqlRuntimeError

from rewinddb.cli.scripts.parser import current_line
from rewinddb.cli.scripts.terms import ERROR_FIELDS, subterms
from rewinddb.model.errors import BadSetting, RewindError, ToolFailed
from rewinddb.model.formatting import plural


class ScriptStopped(BaseException):
    """Ends a script. It concerns an earlier statement, so the `except Exception` of a later one must not catch it."""

    def __init__(self, error: RewindError, line: int) -> None:
        self.error = error
        self.line = line


class FailedWrite(dict[str, Any]):
    """The result of a write with errors. Reading `errors` or `first_error` handles it."""

    def __init__(self, result: dict[str, Any]) -> None:
        super().__init__(result)
        self.line = current_line()
        self.message = f"{plural(result['errors'], 'write')} failed. The first error: {result['first_error']}"
        self.is_handled = False

    def __getitem__(self, key: str) -> Any:
        self.is_handled |= key in ERROR_FIELDS
        return super().__getitem__(key)

    def __contains__(self, key: object) -> bool:
        self.is_handled |= key == "first_error"
        return super().__contains__(key)

    def get(self, key: str, default: Any = None) -> Any:
        self.is_handled |= key in ERROR_FIELDS
        return super().get(key, default)


@dataclass(frozen=True, slots=True)
class _UnsentWrite:
    name: str
    line: int
    reference: weakref.ref[RqlQuery]


class WriteTracker:
    def __init__(self) -> None:
        self._unsent: dict[int, _UnsentWrite] = {}  # by the term's `id`
        self._unused: dict[int, _UnsentWrite] = {}  # those that are in a variable which the script never uses
        self._failures: list[FailedWrite] = []
        self._stopped: ScriptStopped | None = None

    def add(self, write: RqlQuery) -> None:
        """Registers a new write. It is discarded if it is freed before it is released."""
        key = id(write)
        reference = weakref.ref(write, lambda _: self._discard(self._unsent.pop(key)))
        self._unsent[key] = _UnsentWrite(write.statement, current_line(), reference)

    def release(self, value: object) -> None:
        """Ends the tracking of the writes in `value`."""
        for term in subterms(value) if self._unsent else ():
            self._unsent.pop(id(term), None)
            self._unused.pop(id(term), None)

    def mark_unused(self, value: object) -> None:
        for key in map(id, subterms(value) if self._unsent else ()):
            if key in self._unsent:
                self._unused[key] = self._unsent[key]

    def watch(self, result: Any) -> Any:
        """Returns the result of a query that writes, with a FailedWrite in place of each failure."""
        if isinstance(result, list):
            return list(map(self.watch, result))
        if not isinstance(result, dict):
            return result
        if not result.keys() >= {"errors", "inserted"}:
            return {name: self.watch(item) for name, item in result.items()}
        if not result["errors"] or "first_error" not in result:
            return result
        self._failures.append(FailedWrite(result))
        return self._failures[-1]

    def raise_failure_in(self, value: object) -> None:
        """Raises an error that the script can catch, if the value of a statement has an unhandled failure."""
        if self._failures and (failures := _unhandled_failures(value)):
            for failure in failures:
                failure.is_handled = True
            raise ReqlRuntimeError(failures[0].message)

    def check_before_write(self) -> None:
        for write in self._unused.values():
            self._discard(write)
        self._check()

    def check_at_end(self, *, keeps_variables: bool) -> list[str]:
        """Returns the names of the writes that wait in variables. Unless these are kept, that is an error."""
        if not keeps_variables:
            for write in self._unsent.values():
                self._discard(write)
        self._check()
        return sorted({write.name for write in self._unsent.values()})

    def _discard(self, write: _UnsentWrite) -> None:
        error = BadSetting(f"The `{write.name}` would not run.", "Add .run(), or make it a statement of its own.")
        self._stopped = self._stopped or ScriptStopped(error, write.line)

    def _check(self) -> None:
        self._failures = [failure for failure in self._failures if not failure.is_handled]
        if self._failures and self._stopped is None:
            self._stopped = ScriptStopped(ToolFailed(self._failures[0].message), self._failures[0].line)
        if self._stopped is not None:
            raise self._stopped


def _unhandled_failures(value: object) -> list[FailedWrite]:
    if isinstance(value, FailedWrite):
        return [] if value.is_handled else [value]
    items = value.values() if isinstance(value, dict) else value if isinstance(value, list | tuple) else ()
    return [failure for item in items for failure in _unhandled_failures(item)]
