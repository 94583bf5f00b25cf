"""Applies the server's WAL to a reader's own state, when a read or a changefeed needs it.

Entries are applied in log order, by the same code as in the server, and only up to the server's published index.

A reader can switch to a newer checkpoint. Entries applied since it requested one are kept and replayed on the
checkpoint without notifications, because its feeds have already received them.
"""

from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Final

from rewinddb.model.clocks import MonotonicClock
from rewinddb.model.errors import NoSpace, Overloaded, RewindError
from rewinddb.operating_system.os_calls import monotonic_seconds
from rewinddb.server.readers.messages import RaftTerms
from rewinddb.storage.engine import Engine
from rewinddb.storage.machine import Machine
from rewinddb.storage.stored_state import StoredState
from rewinddb.wal.log_tail import Known, LogTail
from rewinddb.wal.record import FIRST_ENTRY_KIND

READ_BYTES: Final = 16 << 10
STEP_BYTES: Final = 256 << 10  # applied between yields
STUCK_S: Final = 10.0  # a switch blocks the reader, which had better be replaced after this time without progress


class LogFollower:
    """Feeds the log to a reader's `machine`. The last of `terms` is assumed to continue until `update_terms`."""

    def __init__(
        self, machine: Machine, log: Path, terms: RaftTerms, seconds: MonotonicClock = monotonic_seconds
    ) -> None:
        self._machine = machine
        self._seconds = seconds
        self._tail = LogTail(log, read_bytes=READ_BYTES)
        self.update_terms(terms)
        self.applied_index = machine.applied_index
        self._replay_buffer: list[tuple[int, bytes]] | None = None

    def update_terms(self, terms: RaftTerms) -> None:
        """Updates the Raft terms of the log, as reported by the server."""
        self.terms_version = terms[0]
        self._terms: Sequence[tuple[int, int]] = [(first, raft_term) for first, raft_term in terms[1]]

    def follow(self, up_to: int, max_bytes: int = STEP_BYTES) -> bool:
        """Applies about `max_bytes` of entries towards `up_to`. Returns whether it was reached.

        If the disk is full, a later call resumes. Raises EntriesGone if the log has been released, or OSError.
        """
        try:
            return self._follow(up_to, max_bytes)
        except NoSpace:
            self.applied_index = self._machine.applied_index
            return False

    def _follow(self, up_to: int, max_bytes: int = STEP_BYTES) -> bool:
        machine = self._machine
        try:
            if machine.has_partial_entry:
                machine.apply(())
            records = self._tail.read(machine.applied_index + 1, Known(0, up_to, self._terms), max_bytes)
            entries = [
                (record.log_index, record.payload if record.kind == FIRST_ENTRY_KIND else b"") for record in records
            ]
            if self._replay_buffer is not None:
                self._replay_buffer += entries
            if entries:
                machine.apply(entries)
        except Overloaded:  # the machine keeps the entries and writes them on the next call
            pass
        self.applied_index = machine.applied_index
        return self.applied_index >= up_to

    def begin_switch(self) -> None:
        """Starts keeping applied entries, because a newer checkpoint has been requested."""
        self._replay_buffer = []

    def switch(self, engine: Engine, is_gap: bool, state: StoredState | None = None) -> Engine:
        """Switches to a newer checkpoint. Returns the previous engine, which the caller must close.

        `is_gap` means that the log between the two states is gone and the feeds have been failed. Raises RewindError.
        """
        machine, replay = self._machine, self._replay_buffer or []
        if not is_gap:
            self._apply_until(engine.applied_index, partial(self._follow, engine.applied_index))
        self._replay_buffer = None
        old = machine.switch(engine, state, keeps_views=True)
        listeners = machine.on_changes, machine.on_catalog
        machine.on_changes = machine.on_catalog = None
        try:
            if replay:
                self._apply_until(replay[-1][0], partial(machine.apply, replay))
        finally:
            machine.on_changes, machine.on_catalog = listeners
        self.applied_index = machine.applied_index
        return old

    def _apply_until(self, log_index: int, step: Callable[[], object]) -> None:
        """Repeats `step` until that entry is applied. Raises RewindError if that makes no progress."""
        machine, progress_s = self._machine, self._seconds()
        while (before := machine.applied_index) < log_index:
            with suppress(Overloaded):  # the machine keeps the entries and writes them on the next call
                step()
            if machine.applied_index > before:
                progress_s = self._seconds()
            elif self._seconds() - progress_s >= STUCK_S:
                raise RewindError(f"log entry {before + 1} was not applied within {STUCK_S:.0f} seconds")

    def close(self) -> None:
        self._tail.close()
