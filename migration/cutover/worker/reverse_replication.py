"""The child process of reverse replication: applies the log to the source after a cutover.

    in    {"first_index", "last_index", "terms": [[first entry, raft_term], ...]}, {"audit": true}, {"question": ...},
          {"passwords": {salt: password}}, {"kept": true} (the log has one more `state`)
    out   written (up to which entry, how many rows, `state` if that has changed, `trouble` after an audit), answer

Orders run in sequence, so a question sees the source exactly as of the entries that were announced before it. An entry
counts as written once the source has all of it on disk. Any failure ends the process; the server reports the error and
starts another one, which retries the same entry.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterator, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any, Final

import msgspec
from rethinkdb.errors import ReqlError

from rewinddb.dump.driver_client import RAW_FORMATS, ConnectionParams, DriverSession, r, run_with_rows, server_version
from rewinddb.dump.server_versions import has_write_hooks
from rewinddb.migration.cutover.worker.identity import VerifiedTarget
from rewinddb.migration.cutover.worker.local_catalog import LocalCatalog
from rewinddb.migration.cutover.worker.request_handler import SourceRequestHandler
from rewinddb.migration.cutover.worker.schema_replay import SchemaReplay, SourceTable, is_schema_change
from rewinddb.migration.cutover.worker.user_replay import apply_user_change, is_user_change
from rewinddb.migration.replication.worker.connect import find_reachable_server
from rewinddb.model.effect import DELETE_ROW, PUT_ROW, Effect, Kind, decode
from rewinddb.model.errors import ToolFailed
from rewinddb.model.keys import key_from_bytes
from rewinddb.model.selection import SYSTEM_DATABASE
from rewinddb.server.jobs.pipe import ServerPipe
from rewinddb.wal.log_tail import Known, LogTail
from rewinddb.wal.record import FIRST_ENTRY_KIND, Record

CLIENTS: Final = 8
READ_BYTES: Final = 4 << 20  # of the log at once
MAX_BATCH_ROWS: Final = 200  # in one query
MAX_BATCH_BYTES: Final = 1 << 20
COMMAND_POLL_S: Final = 60.0

LatestRows = dict[bytes, bytes | None]
"""The newest versions of rows by key; None: to be deleted."""


def write_back(job: Mapping[str, Any], pipe: ServerPipe) -> dict[str, Any]:
    """Runs until standard input ends. Fields: url, password_file, tls_ca_file, log (a directory), document (see
    `replay.SchemaReplay`), catalog (`replay.LocalCatalog`) and where (the address that a fence names)."""
    known_ids = {*job["document"].get("servers", ()), *job["document"]["databases"].values()}
    target = find_reachable_server(job["url"], job["password_file"], job["tls_ca_file"])
    return ReverseReplication(job, pipe, VerifiedTarget(**vars(target), known_ids=known_ids)).run()


class ReverseReplication:
    def __init__(self, job: Mapping[str, Any], pipe: ServerPipe, target: ConnectionParams) -> None:
        self._pipe = pipe
        self._index = int(job["document"]["index"])  # up to this entry all is written
        self._rows = 0  # written since the last report
        self._unkept = 0  # states that were reported, and that the log may not have
        self._postponed: deque[dict[str, Any]] = deque()  # orders that came while it waited for the log
        self._passwords: dict[str, str] = {}
        self._tail = LogTail(Path(job["log"]))
        session = DriverSession(target, dict(RAW_FORMATS))
        _, version = server_version(session)
        self._options = {"durability": "hard", **({"ignore_write_hook": True} if has_write_hooks(version) else {})}
        local = msgspec.convert(job["catalog"], LocalCatalog)
        self._replay = SchemaReplay(
            job["document"], session, version, job["where"], local, lambda: self._checkpoint(self._index)
        )
        self._questions = SourceRequestHandler(target, pipe.send_event, set)
        self._writers = [DriverSession(target) for _ in range(CLIENTS)]
        self._pool = ThreadPoolExecutor(CLIENTS)

    def run(self) -> dict[str, Any]:
        while True:
            order = self._postponed.popleft() if self._postponed else self._next_order()
            if order is None:
                continue
            if "question" in order:
                self._questions.answer(order["question"])
            elif "audit" in order:
                self._audit()
            elif "passwords" in order:
                self._passwords |= order["passwords"]
            else:
                terms = [(int(first), int(term)) for first, term in order["terms"]]
                self._write(Known(order["first_index"], order["last_index"], terms))

    def _next_order(self) -> dict[str, Any] | None:
        order = self._pipe.next_command(COMMAND_POLL_S)
        if order is not None and "kept" in order:
            self._unkept -= 1
            return None
        return order

    def _audit(self) -> None:
        replay = self._replay
        trouble = replay.audit()
        servers = dict.fromkeys(replay.run("list servers", r.db(SYSTEM_DATABASE).table("server_config")["id"]), True)
        if not servers.keys() <= replay.state["servers"].keys():
            replay.state["servers"] |= servers
            replay.is_changed = True
        self._report(self._index, trouble=trouble)

    def _write(self, known: Known) -> None:
        """Applies all entries that there are."""
        while records := self._tail.read(self._index + 1, known, READ_BYTES):
            self._write_records(records)
            self._report(records[-1].log_index)

    def _report(self, index: int, **more: str) -> None:
        """All up to this entry is written."""
        self._index = index
        changed = {"state": self._replay.state} if self._replay.is_changed else {}
        self._unkept += len(changed)
        self._replay.is_changed = False
        self._pipe.send_event("written", index=index, rows=self._rows, **changed, **more)
        self._rows = 0

    def _checkpoint(self, index: int) -> None:
        """Waits until the log has the state, so that at most one catalog change is repeated after a crash.

        Several could not be: an index that is dropped again may be the one that has its name by now.
        """
        if self._replay.is_changed:
            self._report(index)
        while self._unkept:
            if (order := self._next_order()) is not None:
                self._postponed.append(order)

    def _write_records(self, records: Sequence[Record]) -> None:
        rows: dict[int, LatestRows] = {}
        for record in records:
            if record.kind != FIRST_ENTRY_KIND or not record.payload:  # it is about the cluster
                continue
            for effect in decode(record.payload).effects:
                if effect[0] in (PUT_ROW, DELETE_ROW):
                    rows.setdefault(effect[1], {})[effect[2]] = effect[3] if effect[0] == PUT_ROW else None
                elif is_schema_change(effect) or is_user_change(effect):
                    self._write_rows(rows)
                    rows = {}
                    self._change_catalog(effect, record.log_index)
            if self._replay.is_changed:
                self._write_rows(rows)
                rows = {}
                self._checkpoint(record.log_index)
        self._write_rows(rows)

    def _change_catalog(self, effect: Effect, index: int) -> None:
        self._replay.refresh()
        if effect[0] == Kind.DROP_TABLE:
            self._replay.remember_layout(effect[1])
        self._index = index - 1
        self._checkpoint(self._index)
        if is_user_change(effect):
            apply_user_change(self._replay, effect, self._passwords)
        else:
            self._replay.apply(effect)

    def _write_rows(self, rows: dict[int, LatestRows]) -> None:
        parts = [
            (place, part)
            for table_id, versions in rows.items()
            if not self._replay.local.is_dropped(table_id) and (place := self._replay.place(table_id)) is not None
            for part in _batches(versions)
        ]
        shares = [parts[first::CLIENTS] for first in range(min(CLIENTS, len(parts)))]
        list(self._pool.map(self._write_share, self._writers, shares))
        self._rows += sum(len(part) for _, part in parts)

    def _write_share(self, session: DriverSession, parts: Sequence[tuple[SourceTable, LatestRows]]) -> None:
        """Writes rows over one connection. Raises ToolFailed."""
        for place, versions in parts:
            rows = [row for row in versions.values() if row is not None]
            keys = [r.expr(key_from_bytes(key)) for key, row in versions.items() if row is None]
            answers = []
            try:
                if rows:
                    answers.append(run_with_rows(session.connection, self._insert_into(place), rows, **RAW_FORMATS))
                if keys:
                    delete = place.term.get_all(*keys).delete(**self._options)
                    answers.append(delete.run(session.connection, **RAW_FORMATS))
            except ReqlError as error:
                raise ToolFailed(f"{place.label} cannot be written to: {error.message}") from error
            for answer in answers:
                if answer["errors"]:
                    raise ToolFailed(f"{place.label} refuses rows: {answer['first_error']}")

    def _insert_into(self, place: SourceTable) -> Callable[[str], Any]:
        return lambda mark: place.term.insert(mark, conflict="replace", **self._options)


def _batches(versions: LatestRows) -> Iterator[LatestRows]:
    """The rows for one query each."""
    part: LatestRows = {}
    size = 0
    for key, row in versions.items():
        if part and (len(part) >= MAX_BATCH_ROWS or size + len(row or b"") > MAX_BATCH_BYTES):
            yield part
            part, size = {}, 0
        part[key] = row
        size += len(row or b"")
    if part:
        yield part
