"""Inserts rows over several connections in parallel, for `restore` and `import`.

One thread submits batches to a bounded queue. A retry neither duplicates a row nor hides a key conflict.

Invariant: a row counts as written only when the server has acknowledged it with hard durability. Soft writes and a
final `sync` would not do: a server's crash can lose them without closing the connection, and `sync` then succeeds.
"""

import queue
import secrets
import threading
from collections.abc import Callable, Iterable, Iterator
from contextlib import suppress
from dataclasses import dataclass, field
from typing import Any

import orjson
from rethinkdb.errors import ReqlCompileError, ReqlError, ReqlOpIndeterminateError

from rewinddb.dump.driver_client import (
    CONNECTION_ERRORS,
    MAX_ATTEMPTS,
    ConnectionParams,
    DriverSession,
    r,
    run_with_rows,
)
from rewinddb.dump.formats.json_splitter import MAX_ROW_BYTES
from rewinddb.dump.progress import ProgressBar
from rewinddb.dump.write_order import BatchOrder, WriteOrder
from rewinddb.model.errors import RewindError, ToolFailed
from rewinddb.model.selection import Selection, TableName

BATCH_ROWS, BATCH_BYTES = 1000, 1 << 20
INTERRUPT_WAIT_S = 5
LABEL_OPTION = "query_label"
_UNKNOWN_OUTCOME = (*CONNECTION_ERRORS, ReqlOpIndeterminateError)


class DuplicateKey(ToolFailed):
    """Two rows have the same primary key."""


class InvalidKey(ToolFailed):
    """A row's primary key is too long, or of a type that cannot be one."""


@dataclass(frozen=True, kw_only=True)
class LoadOptions:
    """Options shared by `restore` and `import`.

    Attributes:
        force: replace rows with the same key instead of failing.
        keep_partial: keep the rows of a load that fails.
        create: options for new tables, such as `shards`.
    """

    target: ConnectionParams
    selection: Selection = field(default_factory=Selection)
    clients: int = 8
    force: bool = False
    keep_partial: bool = False
    with_indexes: bool = True
    create: dict[str, Any] = field(default_factory=dict)
    batch_rows: int = BATCH_ROWS
    row_bytes_max: int = MAX_ROW_BYTES
    show_progress: bool = True


@dataclass
class LoadedTable:
    """A table that is being loaded.

    Attributes:
        has_hook: writes must bypass a write hook.
        keeps_rows: a row that already exists stays as it is.
        has_generated_keys: some rows had no primary key, and would be duplicated by a second load.
    """

    name: TableName
    primary_key: str
    is_new: bool
    has_hook: bool = False
    has_generated_keys: bool = False
    keeps_rows: bool = False
    rows_read: int = 0
    rows_written: int = 0
    rows_replaced: int = 0
    lock: threading.Lock = field(default_factory=threading.Lock)


def bounded_batches[T](
    rows: Iterable[T], max_rows: int, max_bytes: int, size_of: Callable[[T], int]
) -> Iterator[list[T]]:
    """Splits rows into batches for one query each. Only a batch of one row can exceed `max_bytes`."""
    batch: list[T] = []
    size = 0
    for row in rows:
        row_size = size_of(row)
        if batch and (len(batch) >= max_rows or size + row_size > max_bytes):
            yield batch
            batch, size = [], 0
        batch.append(row)
        size += row_size
    if batch:
        yield batch


class RowLoader:
    """A pool of writer threads. Call `put` for each batch, then `finish`, or `stop` after an error."""

    def __init__(self, options: LoadOptions, bar: ProgressBar, job: str | None = None) -> None:
        """`job` and a random suffix label the queries, so that `writes` can show them separately."""
        clients = options.clients
        self._label = {} if job is None else {LABEL_OPTION: f"{job} {secrets.token_hex(3)}"}
        self._options = options
        self._bar = bar
        self._order = WriteOrder()
        self._queue: queue.Queue[tuple[LoadedTable, list[bytes], BatchOrder] | None] = queue.Queue(2 * clients)
        self._error: Exception | None = None
        self._threads = [threading.Thread(target=self._work, name="write rows", daemon=True) for _ in range(clients)]
        for thread in self._threads:
            thread.start()

    def put(self, table: LoadedTable, rows: list[bytes]) -> None:
        """Queues rows in batches of bounded size. Re-raises a writer's error."""
        table.rows_read += len(rows)
        for batch in bounded_batches(rows, self._options.batch_rows, BATCH_BYTES, len):
            order = self._order.add(table.name, table.primary_key, batch) if self._options.force else BatchOrder()
            self._enqueue((table, batch, order))

    def finish(self) -> None:
        """Waits until every row is written. Re-raises a writer's error."""
        for _ in self._threads:
            self._enqueue(None)
        for thread in self._threads:
            thread.join()
        self._raise_error()

    def stop(self, keep: bool = False) -> None:
        """Stops the writers after an error. With `keep`, first tries to write the queued rows."""
        if keep:
            with suppress(RewindError, ReqlError):
                self.finish()
        # After a writer's error, the batches in flight are awaited, so that the count of written rows is exact.
        timeout_s = INTERRUPT_WAIT_S if self._error is None else None
        self._error = self._error or ToolFailed("Interrupted")
        for thread in self._threads:
            thread.join(timeout_s)

    def _raise_error(self) -> None:
        if self._error is not None:
            raise self._error

    def _enqueue(self, item: tuple[LoadedTable, list[bytes], BatchOrder] | None) -> None:
        while True:
            self._raise_error()
            try:
                self._queue.put(item, timeout=0.2)
                return
            except queue.Full:
                continue

    def _work(self) -> None:
        session = DriverSession(self._options.target, retry_first_connect=True)
        try:
            while self._error is None:
                try:
                    item = self._queue.get(timeout=0.2)
                except queue.Empty:
                    continue
                if item is None:
                    return
                table, rows, order = item
                while not all(written.wait(0.2) for written in order.after):
                    if self._error is not None:
                        return
                self._write(session, table, rows)
                order.written.set()
        except Exception as error:  # the producer must learn of anything that stops a writer
            self._error = self._error or error
        finally:
            session.close()

    def _write(self, session: DriverSession, table: LoadedTable, rows: list[bytes]) -> None:
        conflict: Any = "replace" if self._options.force else "error"
        for attempt in range(MAX_ATTEMPTS):
            try:
                result = self._insert(session, table, rows, conflict)
                break
            except _UNKNOWN_OUTCOME as error:
                session.close()
                if attempt == MAX_ATTEMPTS - 1:
                    raise ToolFailed(f"Connection error while writing to {table.name}: {error.message}") from error
                conflict = self._retry_conflict_option(table, rows, error)
            except ReqlError as error:
                raise ToolFailed(f"Error when importing into table '{table.name}': {error.message}") from error
        done = result["inserted"] + result["replaced"] + result["unchanged"]
        with table.lock:  # the other rows of a batch with errors are written, too
            table.rows_written += done
            table.rows_replaced += result["replaced"] + result["unchanged"]
            table.has_generated_keys |= bool(result.get("generated_keys"))
        self._bar.add(rows=done)
        if result["errors"]:
            first_error = str(result.get("first_error"))
            kind: type[ToolFailed] = InvalidKey if first_error.startswith("Primary key") else ToolFailed
            if first_error.startswith("Duplicate primary key"):
                kind = DuplicateKey
            raise kind(f"Error when importing into table '{table.name}': {first_error}")
        if done != len(rows):
            raise ToolFailed(f"The server accepted {done} of {len(rows)} rows for table '{table.name}'.")

    def _insert(self, session: DriverSession, table: LoadedTable, rows: list[bytes], conflict: Any) -> Any:
        options: dict[str, Any] = {"durability": "hard", "conflict": conflict}
        if table.keeps_rows:
            options["conflict"] = lambda key, old, new: old
        if table.has_hook:
            options["ignore_write_hook"] = True
        into = r.db(table.name.database).table(table.name.table)
        label = self._label
        try:
            return run_with_rows(
                session.connection, lambda placeholder: into.insert(placeholder, **options), rows, **label
            )
        except ReqlCompileError as error:
            if not label or LABEL_OPTION not in error.message:
                raise
            self._label = {}  # RethinkDB rejects the option before writing anything
            return self._insert(session, table, rows, conflict)

    def _retry_conflict_option(self, table: LoadedTable, rows: list[bytes], cause: ReqlError) -> Any:
        """Returns the conflict option for a retry, which tolerates rows that the first attempt wrote."""
        try:
            have_keys = all(table.primary_key in orjson.loads(row) for row in rows)
        except orjson.JSONDecodeError as error:  # possibly the cause of the failure
            raise ToolFailed(f"A row for {table.name} has a value that no server accepts: {error}.") from error
        if not have_keys:
            raise ToolFailed(
                f"Connection error while importing. A row for {table.name} does not have the primary key "
                f"({table.primary_key}), so a retry could duplicate it. The error was: {cause.message}"
            )
        if self._options.force:
            return "replace"
        return lambda key, old, new: r.branch(old.eq(new), old, r.error("Duplicate primary key"))
