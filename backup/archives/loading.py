"""Puts rows into tables over several connections at once: the writing half of restore and import.

One thread hands over batches; a bounded queue holds it back. One rule: a row counts as written only when the
server said so, and what is tried again after a lost connection can neither double a row nor hide another one.
"""

from __future__ import annotations

import queue
import secrets
import threading
from contextlib import suppress
from dataclasses import dataclass, field
from typing import Any

import orjson
from rethinkdb.errors import ReqlCompileError, ReqlError

from rewinddb.backup.archives.row_text import ROW_BYTES_MAX
from rewinddb.backup.driver_link import LOST, TRIES, Session, Target, r, run_with_rows
from rewinddb.backup.progress import Bar
from rewinddb.backup.selection import Selection, TableName
from rewinddb.model.errors import RewindError, ToolFailed

BATCH_ROWS, BATCH_BYTES = 1000, 1 << 20
LABEL = "query_label"


class DuplicateKey(ToolFailed):
    """Two rows have the same primary key."""


@dataclass(frozen=True, kw_only=True)
class LoadingOptions:
    """What `restore` and `import` have in common. create: settings of new tables, such as `shards`.

    force: rows replace those with the same key, which are an error otherwise. keep_partial: a load that fails keeps its
    rows.
    """

    target: Target
    selection: Selection = field(default_factory=Selection)
    clients: int = 8
    durability: str = "soft"
    force: bool = False
    keep_partial: bool = False
    with_indexes: bool = True
    create: dict[str, Any] = field(default_factory=dict)
    batch_rows: int = BATCH_ROWS
    row_bytes_max: int = ROW_BYTES_MAX
    show_bar: bool = True


@dataclass
class LoadedTable:
    """A table that is being filled. has_hook: whether rows must be kept from a write hook.

    makes_keys: whether there were rows without a primary key, which would come twice if they were loaded again.
    """

    name: TableName
    primary_key: str
    is_new: bool
    has_hook: bool = False
    makes_keys: bool = False
    rows_read: int = 0
    rows_written: int = 0
    rows_replaced: int = 0
    lock: threading.Lock = field(default_factory=threading.Lock)


class Loader:
    """Writers over several connections. Use: `put` batches, then `finish`; on an error `stop`."""

    def __init__(self, options: LoadingOptions, bar: Bar, job: str | None = None) -> None:
        """job: with a random number, it labels the queries, so that `writes` shows them apart from all others."""
        clients = options.clients
        self._label = {} if job is None else {LABEL: f"{job} {secrets.token_hex(3)}"}
        self._options = options
        self._bar = bar
        self._queue: queue.Queue[tuple[LoadedTable, list[bytes]] | None] = queue.Queue(2 * clients)
        self._error: Exception | None = None
        self._threads = [threading.Thread(target=self._work, name="write rows", daemon=True) for _ in range(clients)]
        for thread in self._threads:
            thread.start()

    def put(self, table: LoadedTable, rows: list[bytes]) -> None:
        """Hands rows over, in batches of bounded length. Raises what a writer raised."""
        table.rows_read += len(rows)
        batch: list[bytes] = []
        size = 0
        for row in rows:
            if batch and (len(batch) >= self._options.batch_rows or size + len(row) > BATCH_BYTES):
                self._hand_over((table, batch))
                batch, size = [], 0
            batch.append(row)
            size += len(row)
        if batch:
            self._hand_over((table, batch))

    def finish(self) -> None:
        """Returns when every row is written. Raises what a writer raised."""
        for _ in self._threads:
            self._hand_over(None)
        for thread in self._threads:
            thread.join()
        self._raise_error()

    def stop(self, keep: bool = False) -> None:
        """Ends the writers after an error. keep: what was handed over is written first, as far as it can be."""
        if keep:
            with suppress(RewindError, ReqlError):
                self.finish()
        self._error = self._error or ToolFailed("Interrupted")
        for thread in self._threads:
            thread.join(timeout=5)

    def _raise_error(self) -> None:
        if self._error is not None:
            raise self._error

    def _hand_over(self, item: tuple[LoadedTable, list[bytes]] | None) -> None:
        while True:
            self._raise_error()
            try:
                self._queue.put(item, timeout=0.2)
                return
            except queue.Full:
                continue

    def _work(self) -> None:
        session = Session(self._options.target, was_there=True)
        try:
            while self._error is None:
                try:
                    item = self._queue.get(timeout=0.2)
                except queue.Empty:
                    continue
                if item is None:
                    return
                self._write(session, *item)
        except (RewindError, ReqlError) as error:
            self._error = self._error or error
        except Exception as error:  # the one who hands over rows must hear of anything that ends a writer
            self._error = self._error or error
        finally:
            session.close()

    def _write(self, session: Session, table: LoadedTable, rows: list[bytes]) -> None:
        conflict: Any = "replace" if self._options.force else "error"
        for turn in range(TRIES):
            try:
                answer = self._insert(session, table, rows, conflict)
                break
            except LOST as error:
                session.close()
                if turn == TRIES - 1:
                    raise ToolFailed(f"Connection error while writing to {table.name}: {error.message}") from error
                conflict = self._conflict_when_repeated(table, rows)
            except ReqlError as error:
                raise ToolFailed(f"Error when importing into table '{table.name}': {error.message}") from error
        if answer["errors"]:
            first_error = str(answer.get("first_error"))
            kind = DuplicateKey if first_error.startswith("Duplicate primary key") else ToolFailed
            raise kind(f"Error when importing into table '{table.name}': {first_error}")
        done = answer["inserted"] + answer["replaced"] + answer["unchanged"]
        if done != len(rows):
            raise ToolFailed(f"The server took {done} of {len(rows)} rows for table '{table.name}'.")
        with table.lock:
            table.rows_written += done
            table.rows_replaced += answer["replaced"] + answer["unchanged"]
            table.makes_keys |= bool(answer.get("generated_keys"))
        self._bar.add(rows=done)

    def _insert(self, session: Session, table: LoadedTable, rows: list[bytes], conflict: Any) -> Any:
        options: dict[str, Any] = {"durability": self._options.durability, "conflict": conflict}
        if table.has_hook:
            options["ignore_write_hook"] = True
        into = r.db(table.name.database).table(table.name.table)
        label = self._label
        try:
            return run_with_rows(session.connection, lambda mark: into.insert(mark, **options), rows, **label)
        except ReqlCompileError as error:
            if not label or LABEL not in error.message:
                raise
            self._label = {}  # RethinkDB and earlier versions do not know the option, and have written nothing
            return self._insert(session, table, rows, conflict)

    def _conflict_when_repeated(self, table: LoadedTable, rows: list[bytes]) -> Any:
        """Some of the rows may be there already from the first try: those are fine, other ones are not."""
        try:
            have_keys = all(table.primary_key in orjson.loads(row) for row in rows)
        except orjson.JSONDecodeError as error:  # which may be why the server did not take them
            raise ToolFailed(f"A row for {table.name} has a value that no server takes: {error}.") from error
        if not have_keys:
            raise ToolFailed(
                f"Connection error while importing. A row for {table.name} does not have the primary key "
                f"({table.primary_key}), so repeating it could double it."
            )
        if self._options.force:
            return "replace"
        return lambda key, old, new: r.branch(old.eq(new), old, r.error("Duplicate primary key"))
