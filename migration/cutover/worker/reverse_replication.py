"""The worker of reverse replication, which applies the log to the source after a cutover.

Commands run in order, so a request sees the source exactly as of the entries that were announced before it. An entry
counts as applied once the source has all of it on disk. Any failure ends the worker; the server reports the error and
starts another, which retries the same entry.
"""

from collections import deque
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from typing import Final

from rethinkdb.errors import ReqlError

from rewinddb.dump.driver_client import RAW_FORMATS, ConnectionParams, DriverSession, r, run_with_rows, server_version
from rewinddb.dump.loader import bounded_batches
from rewinddb.dump.server_versions import has_write_hooks
from rewinddb.migration.cutover.worker import messages
from rewinddb.migration.cutover.worker.identity import VerifiedTarget
from rewinddb.migration.cutover.worker.messages import ReplicateToSource, ReverseCommand, ReverseEvent
from rewinddb.migration.cutover.worker.request_handler import SourceRequestHandler
from rewinddb.migration.cutover.worker.schema_replay import SchemaReplay, SourceTable, is_schema_change
from rewinddb.migration.cutover.worker.user_replay import apply_user_change, is_user_change
from rewinddb.migration.digest_queries import rows_with_keys
from rewinddb.migration.replication.worker.connect import find_reachable_server
from rewinddb.model.errors import ToolFailed
from rewinddb.model.log.effect import Effect, decode
from rewinddb.model.log.effect_types import DropTable, PutRow, SingleRowEffect
from rewinddb.model.selection import SYSTEM_DATABASE
from rewinddb.server.jobs.pipe import WorkerPipe
from rewinddb.wal.log_tail import LogTail
from rewinddb.wal.record import FIRST_ENTRY_KIND, Record

CLIENTS: Final = 8
READ_BYTES: Final = 4 << 20  # of the log per read
MAX_BATCH_ROWS: Final = 200  # per query
MAX_BATCH_BYTES: Final = 1 << 20
COMMAND_POLL_S: Final = 60.0

LatestRows = dict[bytes, bytes | None]
"""The newest versions of rows by key; None deletes the row."""


Pipe = WorkerPipe[ReverseEvent, ReverseCommand]


def write_back(request: ReplicateToSource, pipe: Pipe) -> None:
    """Runs until standard input is closed."""
    known_ids = {*request.state.servers, *request.state.databases.values()}
    target = find_reachable_server(request.url, request.password_file, request.tls_ca_file)
    ReverseReplication(request, pipe, VerifiedTarget(**vars(target), known_ids=known_ids)).run()


class ReverseReplication:
    def __init__(self, request: ReplicateToSource, pipe: Pipe, target: ConnectionParams) -> None:
        self._pipe = pipe
        self._index = request.state.index  # the last entry that the source has
        self._rows = 0  # written since the last report
        self._unsaved = 0  # reported states that the server has not acknowledged
        self._postponed: deque[ReverseCommand] = deque()  # received while waiting for that
        self._passwords: dict[str, str] = {}
        self._tail = LogTail(request.log_directory)
        session = DriverSession(target, dict(RAW_FORMATS))
        _, version = server_version(session)
        self._options = {"durability": "hard", **({"ignore_write_hook": True} if has_write_hooks(version) else {})}
        self._replay = SchemaReplay(
            request.state,
            session,
            version=version,
            address=request.address,
            local=request.catalog,
            checkpoint=lambda: self._checkpoint(self._index),
        )
        self._requests = SourceRequestHandler(target, pipe.send, set)
        self._writers = [DriverSession(target) for _ in range(CLIENTS)]
        self._pool = ThreadPoolExecutor(CLIENTS)

    def run(self) -> None:
        while True:
            match self._postponed.popleft() if self._postponed else self._next_command():
                case messages.ApplyLog(log):
                    while records := self._tail.read(self._index + 1, log, READ_BYTES):
                        self._write_records(records)
                        self._report(records[-1].log_index)
                case messages.RunRequest() as command:
                    self._requests.run(command)
                case messages.Audit():
                    self._audit()
                case messages.AddPasswords(by_salt):
                    self._passwords |= by_salt

    def _next_command(self) -> ReverseCommand | None:
        command = self._pipe.next_command(COMMAND_POLL_S)
        if isinstance(command, messages.StateSaved):
            self._unsaved -= 1
            return None
        return command

    def _audit(self) -> None:
        replay = self._replay
        audit_error = replay.audit()
        servers = dict.fromkeys(replay.run("list servers", r.db(SYSTEM_DATABASE).table("server_config")["id"]), True)
        if not servers.keys() <= replay.state.servers.keys():
            replay.state.servers.update(servers)
            replay.is_changed = True
        self._report(self._index, audit_error)

    def _report(self, index: int, audit_error: str | None = None) -> None:
        """Reports that the source has all entries up to `index`."""
        self._index = index
        self._unsaved += self._replay.is_changed
        state = self._replay.state if self._replay.is_changed else None
        self._pipe.send(messages.Applied(index, self._rows, state, audit_error))
        self._rows, self._replay.is_changed = 0, False

    def _checkpoint(self, index: int) -> None:
        """Waits until the log has the state, so that at most one catalog change is repeated after a crash.

        Repeating several would be unsafe: an index that is dropped again may be a newer one with the same name.
        """
        if self._replay.is_changed:
            self._report(index)
        while self._unsaved:
            if (command := self._next_command()) is not None:
                self._postponed.append(command)

    def _write_records(self, records: Sequence[Record]) -> None:
        rows: dict[int, LatestRows] = {}
        for record in records:
            if record.kind != FIRST_ENTRY_KIND or not record.payload:  # a Raft entry without effects
                continue
            for effect in decode(record.payload).effects:
                if write := SingleRowEffect.of(effect):
                    rows.setdefault(write.table_id, {})[write.key] = write.row if isinstance(write, PutRow) else None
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
        if drop := DropTable.of(effect):
            self._replay.remember_layout(drop.table_id)
        self._index = index - 1
        self._checkpoint(self._index)
        if is_user_change(effect):
            apply_user_change(self._replay, effect, self._passwords)
        else:
            self._replay.apply(effect)

    def _write_rows(self, rows: dict[int, LatestRows]) -> None:
        batches = [
            (table, dict(batch))
            for table_id, versions in rows.items()
            if not self._replay.local.is_dropped(table_id) and (table := self._replay.table(table_id)) is not None
            for batch in bounded_batches(versions.items(), MAX_BATCH_ROWS, MAX_BATCH_BYTES, lambda v: len(v[1] or b""))
        ]
        shares = [batches[first::CLIENTS] for first in range(min(CLIENTS, len(batches)))]
        list(self._pool.map(self._write_share, self._writers, shares))
        self._rows += sum(len(batch) for _, batch in batches)

    def _write_share(self, session: DriverSession, batches: Sequence[tuple[SourceTable, LatestRows]]) -> None:
        """Writes rows over one connection. Raises ToolFailed."""
        for table, versions in batches:
            rows = [row for row in versions.values() if row is not None]
            keys = [key for key, row in versions.items() if row is None]
            results = []
            try:
                if rows:
                    insert = partial(table.term.insert, conflict="replace", **self._options)
                    results.append(run_with_rows(session.connection, insert, rows, **RAW_FORMATS))
                if keys:
                    delete = rows_with_keys(table.term, keys).delete(**self._options)
                    results.append(delete.run(session.connection, **RAW_FORMATS))
            except ReqlError as error:
                raise ToolFailed(f"{table.label} cannot be written to: {error.message}") from error
            for result in results:
                if result["errors"]:
                    raise ToolFailed(f"{table.label} refuses rows: {result['first_error']}")
