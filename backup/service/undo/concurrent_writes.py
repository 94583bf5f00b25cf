"""Tracks the writes that others make while an undo runs, after the last entry that its worker process has read.

They are read from this server's log and folded per row into a scratch SQLite file, so memory is bounded however much is
written meanwhile.
"""

from __future__ import annotations

import sqlite3
from collections.abc import Callable, Iterable, Mapping
from pathlib import Path
from typing import Final, Protocol

import msgspec

from rewinddb.model.effect import payload_row_changes
from rewinddb.model.errors import RewindError
from rewinddb.model.undo_rules import LATEST, RowHistory, RowText, WriteRun
from rewinddb.reql.context.data import RetainedLog
from rewinddb.server.jobs.scratch import require_more_room

READ_BYTES: Final = 128 << 10  # bytes of log read between two yields

_Written = tuple[RowText, RowHistory]
"""The first version of a row that was written, and its later history."""

_DECODER: Final = msgspec.msgpack.Decoder(_Written)


class LogReleased(RewindError):
    """The server deleted log entries before the undo had read them."""


class RecentLog(Protocol):
    """The end of the leader's log (`server.data.replica.Replica`)."""

    @property
    def applied_index(self) -> int: ...
    @property
    def retained(self) -> RetainedLog: ...
    def unapplied_entries(self) -> list[tuple[int, bytes]]: ...


class ConcurrentWrites:
    """The writes after `log_index`, the last entry that the worker has read. `file` is created on demand.

    `written_tables` has the IDs of the undo's tables in which `catch_up` has seen a write.
    """

    def __init__(self, log: RecentLog, log_index: int, file: Path) -> None:
        self.written_tables: set[int] = set()
        self._log = log
        self._log_index = log_index
        self._file = file
        self._db: sqlite3.Connection | None = None

    def catch_up(self, pending_keys: Mapping[int, bytes], maybe_yield: Callable[[], object]) -> None:
        """Reads every write proposed so far. The result is complete until the fiber next yields.

        `pending_keys` maps each table ID to the key after which rows remain to be undone. Raises LogReleased.
        """
        log = self._log
        while self._log_index < log.applied_index:
            if log.retained.log_first_index() > self._log_index + 1:
                raise LogReleased("The log was written faster than the undo could read it.")
            self._add(log.retained.read_log(self._log_index + 1, log.applied_index, READ_BYTES), pending_keys)
            if self._log_index < log.applied_index:
                maybe_yield()
        self._add([entry for entry in log.unapplied_entries() if entry[0] > self._log_index], pending_keys)

    def extend(self, table_id: int, key: bytes, history: RowHistory) -> None:
        """Appends the writes to a row to its history."""
        found = self._get(table_id, key)
        if found is not None:
            first, rest = found
            history.runs.append(WriteRun(LATEST, LATEST, is_target=False))
            history.append(first, LATEST)
            history.runs += rest.runs
            history.row = rest.row

    def close(self) -> None:
        if self._db is not None:
            self._db.close()

    def _add(self, entries: Iterable[tuple[int, bytes]], pending_keys: Mapping[int, bytes]) -> None:
        rows: dict[tuple[int, bytes], _Written] = {}
        for log_index, payload in entries:
            for table_id, key, row in payload_row_changes(payload, pending_keys):
                self.written_tables.add(table_id)
                if key <= pending_keys[table_id]:
                    continue
                name = table_id, key
                written = rows.get(name) or self._get(*name)
                if written is None:
                    written = row, RowHistory([WriteRun(LATEST, LATEST, is_target=False)], row)
                else:
                    written[1].append(row, LATEST)
                rows[name] = written
            self._log_index = log_index
        if rows:
            values, db = [(*name, msgspec.msgpack.encode(written)) for name, written in rows.items()], self._open()
            size = sum(len(written) for _, _, written in values)
            require_more_room(self._file, "Tracking the writes during the undo", size, self._file.stat().st_size)
            db.executemany("REPLACE INTO rows VALUES (?, ?, ?)", values)

    def _get(self, table_id: int, key: bytes) -> _Written | None:
        if self._db is None:
            return None
        found = self._db.execute("SELECT written FROM rows WHERE table_id = ? AND key = ?", (table_id, key)).fetchone()
        return None if found is None else _DECODER.decode(found[0])

    def _open(self) -> sqlite3.Connection:
        if self._db is None:
            self._file.parent.mkdir(parents=True, exist_ok=True)
            self._db = sqlite3.connect(self._file)
            self._db.executescript(
                "PRAGMA journal_mode = OFF; PRAGMA synchronous = OFF;"
                "CREATE TABLE rows (table_id INTEGER, key BLOB, written BLOB, PRIMARY KEY (table_id, key))"
            )
        return self._db
