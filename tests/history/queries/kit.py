"""A log with the expected versions of each row, and a reader of row histories."""

import random
import sys
from pathlib import Path
from typing import Any

from rewinddb.backup.recovery.restore.chunk_transfer import ChunkReady, ChunksTaken, chunk_file
from rewinddb.consensus.logstore import LogStore
from rewinddb.consensus.messages import ConfState, Entry, Snapshot
from rewinddb.history.queries.row_histories import decode_history
from rewinddb.history.rules.undo_rules import HistoryBuilder, RowHistory
from rewinddb.model.log.effect import DELETE_ROW, PUT_ROW, Effect, Kind
from rewinddb.model.log.origin import WritingQuery
from rewinddb.model.log.packed_rows import decode_rows
from rewinddb.model.values.keys import primary_key_bytes
from tests.backup.history_requests import as_json, read_row_histories
from tests.backup.random_history import CLUSTER, History
from tests.windowed_marks import WindowedMarks

Versions = dict[tuple[int, bytes], list[tuple[bytes | None, Any]]]
ANNA, BOB = ("anna", "10.0.0.1"), ("bob", "10.0.0.2")


def unplaced(history: RowHistory) -> RowHistory:
    """A history without its log positions, for comparisons."""
    for run in history.runs:
        run.first = run.last = 0
    return history


def history_from(before: bytes | None, versions: list[tuple[bytes | None, bool]]) -> RowHistory:
    """From the first targeted version on."""
    while versions and not versions[0][1]:
        (before, _), *versions = versions
    builder = HistoryBuilder(before)
    for row, is_target in versions:
        builder.add(row, 0, is_target)
    return builder.history


def changes_something(history: RowHistory) -> bool:
    return any(run.before != run.after for run in history.runs)


class Server(History):
    """Two tables, a log with origins, and the expected versions of each row."""

    def __init__(self, folder: Path, seed: int = 1) -> None:
        super().__init__(folder, random.Random(seed))
        self.marks = WindowedMarks()
        self.versions: Versions = {}
        self.write((int(Kind.CREATE_DATABASE), "d", "shop"))
        for table_id in (1, 2):
            self.write((int(Kind.CREATE_TABLE), table_id, f"t{table_id}", "d", f"table{table_id}", "id", {}))

    def entry(self, *parts: tuple[WritingQuery | None, list[Effect]]) -> int:
        """Writes of several queries in one entry."""
        effects: list[Effect] = []
        for query, own in parts:
            mark = self.marks.mark(query, 0) if query else 0
            if query:
                query.began(self.last_index + 1, len(effects))
            effects += [(*own[0], mark), *own[1:]]
            for effect in own:
                row = effect[3] if effect[0] == PUT_ROW else None
                self.versions.setdefault((effect[1], effect[2]), []).append((row, query))
        return self.write(*effects)

    def some_rows(self) -> list[Effect]:
        effects: list[Effect] = []
        for _ in range(self.rng.randrange(1, 5)):
            table_id, number = self.rng.randrange(1, 3), self.rng.randrange(12)
            if self.rng.random() < 0.2:
                effects.append((DELETE_ROW, table_id, primary_key_bytes(number)))
            else:
                row = b'{"id":%d,"n":%d}' % (number, self.rng.randrange(4))
                effects.append((PUT_ROW, table_id, primary_key_bytes(number), row))
        return effects

    def expected(self, *targeted: WritingQuery) -> dict[tuple[int, bytes], RowHistory]:
        found = {}
        for name, versions in self.versions.items():
            own = [at for at, (_, query) in enumerate(versions) if query in targeted]
            if own:
                before = versions[own[0] - 1][0] if own[0] else None
                found[name] = history_from(before, [(row, query in targeted) for row, query in versions[own[0] :]])
        return {name: changes for name, changes in found.items() if changes_something(changes)}

    def own_log(self, folder: Path, first: int = 1) -> dict[str, Any]:
        """Stores the log from entry `first` on, and returns its description for `log_info`."""
        term = self.log[first - 2][1] if first > 1 else 1
        store = LogStore(folder, first - 1, installed=Snapshot(first - 1, term, ConfState(voters=(1,))))
        store.append([Entry(index, term, data=data) for index, term, _, data in self.log[first - 1 :]], None, None)
        store.close()
        databases = [("d", "shop")]
        return {
            "folder": str(folder),
            "last_index": self.last_index,
            "databases": databases,
            "now_ms": self.time_ms(self.last_index),
            "cluster_id": CLUSTER,
        }


class Reader:
    """The server's end of the pipe. Takes every chunk at once."""

    def __init__(self, scratch: Path) -> None:
        self.scratch = scratch
        self.events: dict[str, Any] = {}
        self.rows: dict[tuple[int, bytes], RowHistory] = {}
        self.taken = 0
        self.chunks: list[int] = []

    def send(self, event: Any) -> None:
        fields = as_json(event)
        self.events[fields.pop(event.__struct_config__.tag_field)] = fields
        if isinstance(event, ChunkReady):
            keys, rows = decode_rows(chunk_file(self.scratch, fields["number"]).read_bytes()[: event.plain_bytes])
            found = {
                (fields["table_id"], key): unplaced(decode_history(row)) for key, row in zip(keys, rows, strict=True)
            }
            assert not self.rows.keys() & found.keys(), "each row is sent once"
            assert list({**self.rows, **found}) == sorted({**self.rows, **found})
            self.rows.update(found)
            self.chunks.append(len(keys))
            self.taken = fields["number"] + 1

    def latest_command(self, timeout_s: float) -> ChunksTaken:
        return ChunksTaken(self.taken)

    def step(self, what: str, done: int, total: int) -> None:
        assert 0 <= done <= total


def read(folder: Path, log: dict[str, Any], *queries: Any, **fields: Any) -> Reader:
    reader = Reader(folder / "scratch")
    who = {"user": None, "address": None, "from_ms": 0, "to_ms": sys.maxsize}
    job = {"queries": list(map(str, queries)), **who, "done": None, "scratch": str(reader.scratch), "log": log}
    read_row_histories({**job, **fields}, reader)
    return reader
