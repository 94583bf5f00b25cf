"""Tracks the writes that others make while an undo runs, after the last entry that its worker process has read.

They are read from this server's log and folded per row into a scratch SQLite file, so memory is bounded however much is
written meanwhile.
"""

import sqlite3
from collections.abc import Callable, Iterable, Mapping, Sequence
from pathlib import Path
from typing import Final

import msgspec

from rewinddb.backup.recovery.reading.erased_rows import logged_documents
from rewinddb.history.recent_writes import RecentEntries
from rewinddb.history.restore.request import RESTORES
from rewinddb.history.restore.writing import PipelinedData
from rewinddb.history.rules.undo_rules import LATEST, RowHistory, RowText, WriteRun
from rewinddb.model.errors import RewindError
from rewinddb.model.log.effect import payload_row_changes
from rewinddb.server.jobs.scratch import require_more_room

_Written = tuple[RowText, RowHistory]
"""The first version of a row that was written, and its later history."""

_DECODER: Final = msgspec.msgpack.Decoder(_Written)


class ConcurrentWrites:
    """The writes after `log_index`, the last entry that the worker has read. `file` is created on demand.

    `written_tables` has the IDs of the undo's tables in which `catch_up` has seen a write.
    """

    def __init__(self, log: PipelinedData, log_index: int, file: Path) -> None:
        self.written_tables: set[int] = set()
        self._recent = RecentEntries(log, log_index)
        self._file = file
        self._db: sqlite3.Connection | None = None

    def catch_up(self, pending_keys: Mapping[int, bytes], maybe_yield: Callable[[], object]) -> None:
        """Reads every write proposed so far. The result is complete until the fiber next yields.

        `pending_keys` maps each table ID to the key after which rows remain to be undone. Raises LogReleased.
        """
        for entries in self._recent.read(maybe_yield):
            self._add(entries, pending_keys)

    def extend(self, table_id: int, key: bytes, history: RowHistory) -> None:
        """Appends the writes to a row to its history."""
        found = self._get(table_id, key)
        if found is not None:
            first, rest = found
            history.runs.append(WriteRun(LATEST, LATEST, is_target=False))
            history.append(first, LATEST)
            history.runs += rest.runs
            history.row = rest.row

    def skip_own(self, log_index: int) -> None:
        """Saves reading an entry that holds only writes of the undo. It never returns to their rows."""
        self._recent.skip(log_index)

    def written_among(self, table_id: int, keys: Sequence[bytes]) -> set[bytes]:
        """Returns those of a batch's keys whose histories `extend` would change."""
        if self._db is None:
            return set()
        query = f"SELECT key FROM rows WHERE table_id = ? AND key IN ({','.join('?' * len(keys))})"
        return {key for (key,) in self._db.execute(query, (table_id, *keys))}

    def close(self) -> None:
        if self._db is not None:
            self._db.close()

    def _add(self, entries: Iterable[tuple[int, bytes]], pending_keys: Mapping[int, bytes]) -> None:
        rows: dict[tuple[int, bytes], _Written] = {}
        for _, payload in entries:
            is_restore = any(put.document.get("rewritten") for put in logged_documents(payload, RESTORES.name))
            for table_id, key, row in payload_row_changes(payload, pending_keys):
                if is_restore:
                    raise RewindError("A table was restored while the undo ran.", "Run the undo again.")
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
