"""Reads tables, their metadata, rows and users from a server, for dumps and exports.

If the server has views, all tables are read from one snapshot: inserting a row into the system table `views` takes a
snapshot, the run option `view` reads from it, and deleting the row releases it. RethinkDB has no such table, so its
tables are read at different times, and one that disappears meanwhile is an error.
"""

import queue
import re
import threading
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager, nullcontext, suppress
from dataclasses import dataclass, field
from functools import partial
from typing import Any

import orjson
from rethinkdb.errors import ReqlError, ReqlOpFailedError, ReqlPermissionError

from rewinddb.dump.driver_client import (
    CONNECTION_ERRORS,
    MAX_ATTEMPTS,
    RAW_FORMATS,
    ConnectionParams,
    DriverSession,
    PermissionDenied,
    r,
    read_rows,
    server_version,
    table_configs,
)
from rewinddb.dump.invalid_text import repair_batch
from rewinddb.dump.server_versions import has_write_hooks
from rewinddb.model.errors import NO_LEADER, STREAM_LOST, ToolFailed
from rewinddb.model.rethinkdb.surrogates import ChangedRows, replace_surrogates
from rewinddb.model.selection import DELETED_DATABASE, SYSTEM_DATABASE, Selection, TableName
from rewinddb.model.table_definition import dumped_fields

VIEW_RENEWAL_S = 60.0  # a tenth of the time after which a server releases an idle view
_QUEUED_BATCHES = 16
_ACCOUNTS_HINT = "Run the dump as admin, or select databases with --table to leave out users."


@dataclass
class SourceTable:
    """A table to read.

    `info`, `indexes` and `hook` are the server's results; `settings` holds durability and the like.
    """

    name: TableName
    id: str
    primary_key: str
    info: dict[str, Any]
    indexes: list[dict[str, Any]]
    hook: dict[str, Any] | None
    settings: dict[str, Any]
    changed: ChangedRows = field(default_factory=ChangedRows)

    def repair(self, row: dict[str, Any]) -> dict[str, Any]:
        replaced = replace_surrogates(row, self.primary_key)
        self.changed.add(replaced[self.primary_key])
        return replaced

    @property
    def rows_estimate(self) -> int:
        return int(sum(self.info.get("doc_count_estimates") or [0]))


@dataclass
class DumpSource:
    """The server being read. `view` is the snapshot's ID or None, `log_index` its log index or 0 if unknown."""

    target: ConnectionParams
    version: str
    session: DriverSession
    view: str | None
    options: dict[str, Any]
    log_index: int = 0
    tables: list[SourceTable] = field(default_factory=list)
    warnings: list[str] = field(default_factory=list)

    @property
    def notices(self) -> list[str]:
        """Names the rows that were changed when they were read."""
        return [notice for table in self.tables for notice in table.changed.notices(str(table.name))]

    def close(self) -> None:
        """Releases the view."""
        if self.view is not None:
            view, self.view = self.view, None
            release = r.db(SYSTEM_DATABASE).table("views").get(view).delete()
            with closing(DriverSession(self.target)) as last, suppress(ToolFailed):  # an idle view expires by itself
                is_outdated = "read_mode" in self.options  # then it is local, unless a balancer picks another member
                if not is_outdated or not last.run("release the view", release, read_mode="outdated")["deleted"]:
                    last.run("release the view", release)
        self.session.close()


@contextmanager
def open_source(
    target: ConnectionParams, selection: Selection, notify: Callable[[str], None], outdated: bool = False
) -> Iterator[DumpSource]:
    """Opens the selected tables of a server, in a view if it has views. `notify` receives notices.

    `outdated` reads that server's local data, which also works without a quorum.
    """
    with closing(DriverSession(target)) as session:
        version_text, version = server_version(session)
    options = {"read_mode": "outdated"} if outdated else {}
    view, log_index = _create_view(target, options)
    if view is None:
        notify("NOTE: this server has no snapshots, so the tables are not from one point in time.")
    else:
        options["view"] = view
    with (
        closing(DumpSource(target, version_text, DriverSession(target, options), view, options, log_index)) as source,
        nullcontext() if view is None else _renewing_view(target, options),
    ):
        _read_table_metadata(source, selection, version)
        yield source


@contextmanager
def _renewing_view(target: ConnectionParams, options: dict[str, str]) -> Iterator[None]:
    """Keeps the view in `options` from expiring while the block reads nothing, as when it waits for a slow pipe."""
    has_ended = threading.Event()

    def renew() -> None:
        while not has_ended.wait(VIEW_RENEWAL_S):
            # After a failure the next attempt may succeed. If the view is lost, the block's own reads report that.
            with closing(DriverSession(target, options)) as session, suppress(ToolFailed):
                session.run("renew the view", r.db_list())

    thread = threading.Thread(target=renew, name="renew view", daemon=True)
    thread.start()
    try:
        yield
    finally:
        has_ended.set()
        thread.join(timeout=5)


def _create_view(target: ConnectionParams, options: dict[str, str]) -> tuple[str | None, int]:
    """Creates a view and returns (ID, log index), or (None, 0) if the server has no views."""
    views = r.db(SYSTEM_DATABASE).table("views")
    connection = target.connect()
    try:
        result = views.insert({}).run(connection, **options)
        if result["errors"]:
            raise ToolFailed(f"Cannot take a snapshot: {result['first_error']}")
        view = result["generated_keys"][0]
        row = views.get(view).run(connection, **options) or {}
        return view, int(row.get("log_index", 0))
    except ReqlPermissionError as error:
        raise PermissionDenied(
            f"Cannot take a snapshot, which is a row in rethinkdb.views: {error.message}",
            f'As admin, run: r.db("rethinkdb").table("views").grant("{target.user}", {{"read": True, "write": True}})',
        ) from error
    except ReqlError as error:
        if _is_missing_table(error):
            return None, 0
        hint = "--read-outdated reads this server's own data, without a leader."
        hint = hint if NO_LEADER in error.message and not options else ""
        raise ToolFailed(f"Cannot take a snapshot: {error.message}", hint) from error
    finally:
        connection.close(noreply_wait=False)


def _is_missing_table(error: BaseException | None) -> bool:
    return isinstance(error, ReqlOpFailedError) and re.match(r"Table `.*` does not exist", error.message) is not None


def _read_table_metadata(source: DumpSource, selection: Selection, version: tuple[int, ...]) -> None:
    """Fills `source.tables` with the metadata of the selected tables."""
    session = source.session
    configs = session.run("list tables", r.db(SYSTEM_DATABASE).table("table_config"))
    databases = session.run("list dbs", r.db_list())
    by_name = {}
    for config in configs:
        name = TableName(config["db"], config["name"])
        if name.database != DELETED_DATABASE or name.database in databases:
            by_name[name] = config
        elif selection.is_everything:
            source.warnings.append(
                f"{name} is left out: its database was dropped, so no query can read it. To keep it, set `db` in the "
                f"row {config['id']} of rethinkdb.table_config."
            )
    for name in selection.choose(list(by_name), databases):
        table = r.db(name.database).table(name.table)
        info = session.run(f"table info: {name}", table.info())
        indexes = session.run(f"table index data {name}", table.index_status(), binary_format="raw")
        hook = None
        if has_write_hooks(version):
            hook = session.run(f"table write hook data {name}", table.get_write_hook(), binary_format="raw")
        config = by_name[name]
        settings = dumped_fields(config) | ({"data": config["data"]} if "data" in config else {})
        source.tables.append(SourceTable(name, config["id"], info["primary_key"], info, indexes, hook, settings))


def check_tables_not_replaced(source: DumpSource) -> None:
    """Raises ToolFailed if a table was dropped or replaced, which cannot happen within a view."""
    if source.view is not None:
        return
    configs = table_configs(source.session, "id")
    for table in source.tables:
        if configs.get(table.name, {}).get("id") != table.id:
            raise ToolFailed(
                f"The table {table.name} was dropped or replaced while it was read.",
                "Run the command again for a complete copy.",
            )


class TablePrefetcher:
    """Prefetches the tables of a source in order, over several connections.

    Memory is bounded by the number of batches queued per table.
    """

    def __init__(self, source: DumpSource, clients: int) -> None:
        self._source = source
        self._streams: list[queue.Queue[list[bytes] | Exception | None]] = [
            queue.Queue(_QUEUED_BATCHES) for _ in source.tables
        ]
        self._pending_indexes = iter(range(len(source.tables)))
        self._lock = threading.Lock()
        self._stopped = threading.Event()
        count = max(1, min(clients, len(source.tables)))
        self._threads = [threading.Thread(target=self._work, name="read tables", daemon=True) for _ in range(count)]
        for thread in self._threads:
            thread.start()

    def rows(self, index: int) -> Iterator[list[bytes]]:
        """Yields the batches of the table at `index`. Re-raises its reader's error."""
        stream = self._streams[index]
        while True:
            item = stream.get()
            if item is None:
                return
            if isinstance(item, Exception):
                raise item
            yield item

    def stop(self) -> None:
        """Stops the threads and discards unread rows."""
        self._stopped.set()
        for thread in self._threads:
            thread.join(timeout=5)

    def _work(self) -> None:
        with closing(DriverSession(self._source.target, self._source.options)) as session:
            while (index := self._next()) is not None:
                self._read(session, index)

    def _next(self) -> int | None:
        with self._lock:
            return None if self._stopped.is_set() else next(self._pending_indexes, None)

    def _read(self, session: DriverSession, index: int) -> None:
        stream = self._streams[index]
        try:
            for batch in table_rows(session, self._source, self._source.tables[index]):
                if not self._put(stream, batch):
                    return
            self._put(stream, None)
        except ReqlError as error:
            name = self._source.tables[index].name
            self._put(stream, ToolFailed(f"Reading {name} failed: {error.message}"))
        except Exception as error:  # re-raised in the consumer's thread
            self._put(stream, error)

    def _put(self, stream: queue.Queue[Any], item: Any) -> bool:
        while not self._stopped.is_set():
            try:
                stream.put(item, timeout=0.2)
                return True
            except queue.Full:
                continue
        return False


def table_rows(session: DriverSession, source: DumpSource, table: SourceTable) -> Iterator[list[bytes]]:
    """Yields all rows of a table in primary key order, in batches.

    With a view, reading resumes after the last row if the connection is lost. Without one that is an error, because the
    two parts would be from different times.
    """
    base = r.db(table.name.database).table(table.name.table)
    last: bytes | None = None
    failures, repair = 0, partial(repair_batch, str(table.name), table.repair)
    while True:
        selection = base
        if last is not None:
            key = orjson.loads(last)[table.primary_key]
            selection = base.between(key, r.maxval, left_bound="open")
        try:
            ordered = selection.order_by(index=table.primary_key)
            for batch in read_rows(session.connection, ordered, session.options, repair):
                last = batch[-1]
                failures = 0
                yield batch
            return
        except (*CONNECTION_ERRORS, ReqlOpFailedError) as error:
            if isinstance(error, ReqlOpFailedError) and error.message != STREAM_LOST:
                raise
            session.close()
            failures += 1
            if source.view is None or failures == MAX_ATTEMPTS:
                raise ToolFailed(f"The connection was lost while {table.name} was read: {error.message}") from error


def read_accounts(
    source: DumpSource, notify: Callable[[str], None], warn: Callable[[str], None]
) -> tuple[list[dict[str, Any]] | None, list[dict[str, Any]] | None]:
    """Returns the users, with their credentials, and permissions. Warns of what is denied. Raises ToolFailed.

    RewindDB's system table `user_credentials` holds {"id": name, "iterations", "salt", "stored_key", "server_key"}.
    RethinkDB only says whether a user has a password.
    """
    system = r.db(SYSTEM_DATABASE)
    try:
        users = source.session.run("list users", system.table("users"))
        permissions = source.session.run("list permissions", system.table("permissions"))
    except PermissionDenied as error:
        warn(f"The archive lacks users and permissions: {error} {_ACCOUNTS_HINT}")
        return None, None
    # A restore never changes `admin`, so it does not need that password.
    names = ", ".join(sorted(f"`{user['id']}`" for user in users if user["password"] and user["id"] != "admin"))
    rows = []
    try:
        rows = source.session.run("list credentials", system.table("user_credentials"), **RAW_FORMATS)
    except PermissionDenied:
        if names:
            warn(f"The archive lacks the passwords of {names}, which only admin can read. {_ACCOUNTS_HINT}")
    except ToolFailed as error:
        if not _is_missing_table(error.__cause__):
            raise
        if names:
            notify(f"NOTE: this server does not export passwords, so the archive lacks those of {names}.")
    credentials = {row["id"]: {key: value for key, value in row.items() if key != "id"} for row in rows}
    for user in users:
        if user["id"] in credentials:
            user["credentials"] = credentials[user["id"]]
    return users, permissions
