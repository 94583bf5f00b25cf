"""The main loop of the worker process that reads the source RethinkDB cluster.

It polls the source's catalog, manages changefeeds, and dispatches the scan and cutover requests of `messages`.
It exits with an error when the source stops responding. The server then starts another, which resynchronizes.
"""

import threading
import time
from collections.abc import Iterable
from contextlib import suppress
from queue import Empty, SimpleQueue
from typing import Any, Final, NoReturn

from msgspec.structs import replace
from rethinkdb.errors import ReqlDriverError, ReqlError, ReqlPermissionError

from rewinddb.dump.driver_client import r
from rewinddb.migration.cutover.worker.messages import RunRequest
from rewinddb.migration.cutover.worker.request_handler import SourceRequestHandler
from rewinddb.migration.replication.worker import messages
from rewinddb.migration.replication.worker.catalog_reader import PERMISSION_HINT, CatalogReader
from rewinddb.migration.replication.worker.connect import find_reachable_server
from rewinddb.migration.replication.worker.feed_channel import FeedWaker
from rewinddb.migration.replication.worker.feeds import SourceFeed
from rewinddb.migration.replication.worker.foreign_load import CountingTarget
from rewinddb.migration.replication.worker.messages import ReadSource, ReplicationCommand, ReplicationEvent
from rewinddb.migration.replication.worker.outbox import EventOutbox
from rewinddb.migration.replication.worker.range_reader import RangeReader
from rewinddb.model.errors import RewindError, ToolFailed
from rewinddb.model.selection import SYSTEM_DATABASE
from rewinddb.server.jobs.pipe import WorkerPipe

CATALOG_POLL_S: Final = 1.0
SOURCE_TIMEOUT_S: Final = 15.0

Pipe = WorkerPipe[ReplicationEvent, ReplicationCommand]


def follow(request: ReadSource, pipe: Pipe) -> None:
    """Runs until standard input is closed."""
    target = find_reachable_server(request.url, request.password_file, request.tls_ca_file)
    try:
        worker = _ReplicationWorker(request, pipe, CountingTarget(**vars(target)))
    except ReqlDriverError as error:
        raise RewindError(_describe_loss(error)) from error
    worker.run()


def _describe_loss(error: ReqlDriverError) -> str:
    return f"The connection to the source was lost: {error.message}"


class _ReplicationWorker:
    def __init__(self, request: ReadSource, pipe: Pipe, target: CountingTarget) -> None:
        self._pipe = pipe
        self._target = target
        self._delays = request.delays
        self._outbox = EventOutbox(pipe.send)
        self._waker = FeedWaker()
        self._feeds: dict[str, SourceFeed] = {}
        self._reader = RangeReader(
            target,
            self._feeds,
            self._outbox,
            max_bytes_per_s=request.max_bytes_per_second,
            full_speed=request.full_speed,
        )
        self._requests = SourceRequestHandler(target, pipe.send, lambda: target.sent.ports)
        connection = target.connect()
        if not server_ids(connection).isdisjoint(request.local_servers):
            raise ToolFailed(
                "The source is this server, or another member of its cluster.",
                "If it is a proxy for a RethinkDB cluster, give the addresses of that cluster.",
            )
        self._catalog = CatalogReader(connection, request, notify=lambda text: pipe.send(messages.Notice(text)))
        self._polled_s = time.monotonic()
        self._failure = ""
        self._refreshes: SimpleQueue[int] = SimpleQueue()

    def run(self) -> None:
        threading.Thread(target=self._poll_catalog, name="poll catalog", daemon=True).start()
        try:
            self._serve_commands()
        finally:
            self._set_tables((), ())  # feeds reconnect until they are stopped

    def _serve_commands(self) -> NoReturn:
        while True:
            command = self._pipe.next_command(CATALOG_POLL_S)
            if self._failure:
                raise RewindError(self._failure)
            if time.monotonic() - self._polled_s > SOURCE_TIMEOUT_S:
                raise RewindError(f"The source has not responded for {SOURCE_TIMEOUT_S:.0f} seconds.")
            match command:
                case messages.Acknowledge(size):
                    self._outbox.acknowledge(size)
                case messages.Read():
                    self._reader.submit(command)
                case messages.SetTables(tables, unavailable):
                    self._set_tables(tables, unavailable)
                case messages.RequestBarrier(number, keys):
                    for key in self._feeds.keys() & keys:
                        self._feeds[key].barrier = number
                    self._waker.wake()
                case messages.RefreshCatalog(number):
                    self._refreshes.put(number)
                case RunRequest():
                    self._requests.submit(command)

    def _set_tables(self, tables: Iterable[messages.TableSchema], unavailable: Iterable[str]) -> None:
        by_id = {table.id: table for table in tables}
        for key in self._feeds.keys() - by_id.keys() - set(unavailable):
            self._feeds.pop(key).stop()
        for key, table in by_id.items():
            if key in self._feeds:
                self._feeds[key].table = table
            else:
                self._feeds[key] = SourceFeed(self._target, table, self._outbox, self._waker, self._delays)

    def _poll_catalog(self) -> None:
        """Sends the catalog when it has changed, and a heartbeat otherwise. Each poll also proves the source alive."""
        sent: messages.SourceCatalog | None = None
        refresh = 0
        try:
            while True:
                delivering = {key for key, feed in self._feeds.copy().items() if feed.number}
                is_urgent = sent is not None and sent.refresh != refresh
                catalog = replace(self._catalog.read(delivering, is_urgent), refresh=refresh)
                self._polled_s = time.monotonic()
                self._pipe.send(messages.Heartbeat() if catalog == sent else catalog)
                sent = catalog
                with suppress(Empty):
                    refresh = self._refreshes.get(timeout=CATALOG_POLL_S)
                    self._catalog.forget_indexes()
        except ToolFailed as error:
            self._failure = str(error)
        except ReqlDriverError as error:
            self._failure = _describe_loss(error)
        except ReqlPermissionError as error:
            self._failure = f"The source's tables cannot be listed: {error.message} {PERMISSION_HINT}"
        except ReqlError as error:
            self._failure = f"The source's tables cannot be listed: {error.message}"
        except Exception as error:  # the main thread exits with this message
            self._failure = f"The source's tables cannot be listed: {type(error).__name__}: {error}"


def server_ids(connection: Any) -> set[str]:
    """Returns the connected server's ID and, if it is a RewindDB, the IDs of all members of its cluster."""
    ids = {connection.server()["id"]}
    try:
        ids.update(r.db(SYSTEM_DATABASE).table("members")["server_id"].run(connection))
    except ReqlError:  # it is a RethinkDB, or this user may not read the table
        if not connection.is_open():
            raise
    return ids
