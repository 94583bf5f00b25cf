"""Keeps each query at one committed state, and takes a view only when that state is about to change.

A query reads the live store, and is merely listed here. Right before the state machine changes anything, all listed
queries get one shared view. So only a query that is suspended while an entry is applied pays for one:

    query A    hold ───── reads live ─────┬── reads the view of 41 ── release
    query B           hold ─ reads live ──┤── reads the view of 41 ───────────── release, which closes the view
    machine                               └── writes entry 42
    query C                                      hold ── reads live ── release

Invariant: a listed holder gets `read_from` or `fail` before the store shows any other state.
"""

from collections.abc import Callable
from functools import partial
from typing import Final, Protocol

from rewinddb.model.errors import ReqlError, transient_failure
from rewinddb.storage.engine import Engine, PinnedBytes

PRESENT: Final = 0  # in place of a log index

_REPLACED: Final = partial(transient_failure, "The server replaced its storage files while the query was reading them.")
_NOT_REACHED: Final = partial(transient_failure, "The server could not apply the writes that the query has to see.")


class _Rows(Protocol):
    @property
    def applied_index(self) -> int: ...
    def close(self) -> None: ...


class Holder[R](Protocol):
    def read_from(self, rows: R) -> None:
        """Continues on a view, because the live store is about to leave its state."""

    def fail(self, error: Callable[[], ReqlError]) -> None:
        """Releases the state, which is no longer available."""


class _Pinned[R: _Rows]:
    """A view, and the files that it reads."""

    __slots__ = ("engine", "files_version", "holder_count", "rows")

    def __init__(self, rows: R, engine: Engine) -> None:
        self.rows = rows
        self.engine = engine
        self.files_version = engine.files_version
        self.holder_count = 0


class ReadStates[R: _Rows]:
    """The states that the queries of one store read. `take` returns a view of the present one.

    Attributes:
        engine: The live engine.
        unpinned: The holders that read the live store, with the log indexes of their states.
        stops: The log indexes that some of them wait for. The machine must write these states separately.
    """

    def __init__(self, engine: Engine, applied_index: Callable[[], int], take: Callable[[], R]) -> None:
        self.engine = engine
        self.unpinned: dict[Holder[R], int] = {}
        self.stops: set[int] = set()
        self._applied_index = applied_index
        self._take = take
        self._pinned: dict[Holder[R], _Pinned[R]] = {}

    def hold(self, holder: Holder[R], log_index: int = PRESENT) -> None:
        """Keeps the state after an entry until `release`. Raises LookupError for a past one that nobody holds.

        Until a future state is reached, the holder may read only rows that no entry up to it changes.
        """
        if not log_index or log_index == self._applied_index():
            self.unpinned[holder] = PRESENT
        elif log_index > self._applied_index():
            self.unpinned[holder] = log_index
            self.stops.add(log_index)
        elif (pinned := self._find(log_index)) is not None:
            self._join(holder, pinned)
        else:
            raise LookupError(f"the state after log entry {log_index} is gone")

    def release(self, holder: Holder[R]) -> None:
        """Further calls do nothing."""
        if self.unpinned.pop(holder, None) is None and (pinned := self._pinned.pop(holder, None)) is not None:
            pinned.holder_count -= 1
            if not pinned.holder_count:
                pinned.rows.close()

    def rows_at(self, log_index: int) -> R | None:
        """The view that is held of a state, if any."""
        pinned = self._find(log_index)
        return None if pinned is None else pinned.rows

    def _find(self, log_index: int) -> _Pinned[R] | None:
        return next((one for one in reversed(self._pinned.values()) if one.rows.applied_index == log_index), None)

    def _join(self, holder: Holder[R], pinned: _Pinned[R]) -> None:
        self._pinned[holder] = pinned
        pinned.holder_count += 1
        holder.read_from(pinned.rows)

    # -- changes of the store

    def pin(self) -> None:
        """Gives a view to the holders of the present state. Must precede every change of the rows or the catalog."""
        applied_index = self._applied_index()
        if holders := [holder for holder, log_index in self.unpinned.items() if log_index <= applied_index]:
            pinned = _Pinned(self._take(), self.engine)
            for holder in holders:
                del self.unpinned[holder]
                self._join(holder, pinned)
        if self.stops:
            self.stops.intersection_update(self.unpinned.values())

    def fail_future(self) -> None:
        """Ends the states that are not reached yet, because their entries may never be applied."""
        applied_index = self._applied_index()
        for holder in [holder for holder, log_index in self.unpinned.items() if log_index > applied_index]:
            holder.fail(_NOT_REACHED)

    def fail_pinned(self) -> None:
        """Ends the states that have a view, because its engine is about to be closed."""
        for holder in list(self._pinned):
            holder.fail(_REPLACED)

    # -- what the views cost

    def pinned_bytes(self) -> PinnedBytes:
        """What would be freed if all views were closed."""
        engines = {pinned.engine for pinned in self._pinned.values()}
        sizes = [engine.pinned_bytes(is_retired=engine is not self.engine) for engine in engines]
        return PinnedBytes(sum(one.memory for one in sizes), sum(one.disk for one in sizes))

    def pinned_memory(self) -> int:
        return self.pinned_bytes().memory

    def is_outdated(self, holder: Holder[R], files_version: int | None = None) -> bool:
        """Whether its view may have memtables or files that the engine no longer had at that version, or has now."""
        pinned = self._pinned.get(holder)
        if pinned is None:
            return False
        if pinned.engine is not self.engine:
            return True
        return pinned.files_version < (self.engine.files_version if files_version is None else files_version)
