"""The child process that reads from a source for as long as it is followed.

    in    {"follow": [table, ...], "unavailable": ids} those to follow; {"ask": ...} (see `questions`);
          {"taken": bytes}; {"prove": number} (see `arrival`); {"question": ...} (see `cut_over.questions`);
          {"refresh": number} read the catalog now, without the cache of indexes, and send it with this number
    out   catalog, or alive if it is as before, each second; opened, changes, closed, arrived (of a table's feed);
          measured, told, answered, unread; pace, when the copy begins or ends to be held back; answer

One rule: it ends with an error when the source does not answer; the server starts another one, which compares anew.
"""

from __future__ import annotations

import threading
import time
from collections.abc import Iterable, Mapping
from contextlib import suppress
from queue import Empty, SimpleQueue
from typing import Any, Final, NoReturn

from rethinkdb.errors import ReqlDriverError, ReqlError, ReqlPermissionError

from rewinddb.dump.driver_client import enable_keepalive, r
from rewinddb.migration.cutover.worker.request_handler import SourceRequestHandler
from rewinddb.migration.replication.worker.catalog_reader import PERMISSION_HINT, CatalogReader
from rewinddb.migration.replication.worker.connect import find_reachable_server
from rewinddb.migration.replication.worker.feed_barrier import BarrierRounds
from rewinddb.migration.replication.worker.feeds import SourceFeed
from rewinddb.migration.replication.worker.foreign_load import CountingTarget
from rewinddb.migration.replication.worker.outbox import EventOutbox
from rewinddb.migration.replication.worker.range_reader import RangeReader
from rewinddb.model.errors import RewindError, ToolFailed
from rewinddb.model.selection import SYSTEM_DATABASE, Selection
from rewinddb.server.jobs.pipe import ServerPipe

CATALOG_POLL_S: Final = 1.0
SOURCE_TIMEOUT_S: Final = 15.0


def follow(job: Mapping[str, Any], pipe: ServerPipe) -> dict[str, Any]:
    """Follows until standard input ends.

    Fields: url, password_file, tls_ca_file, only, max_bytes_per_second, full_speed, and: servers, the ids of those that
    the copy is kept on, none of which may be the source; followed, databases, users, as `CatalogReader` takes them.
    """
    target = find_reachable_server(job["url"], job["password_file"], job["tls_ca_file"])
    return _ReplicationWorker(job, pipe, CountingTarget(**vars(target))).run()


class _ReplicationWorker:
    def __init__(self, job: Mapping[str, Any], pipe: ServerPipe, target: CountingTarget) -> None:
        self._pipe = pipe
        self._target = target
        self._outbox = EventOutbox(pipe)
        self._rounds = BarrierRounds()
        self._feeds: dict[str, SourceFeed] = {}
        self._reader = RangeReader(target, self._feeds, self._outbox, job["max_bytes_per_second"], job["full_speed"])
        self._questions = SourceRequestHandler(target, self._outbox.tell, lambda: target.sent.ports)
        self._connection = target.connect()
        enable_keepalive(self._connection)
        if _server_ids(self._connection) & {*job["servers"]}:
            raise ToolFailed(
                "The source is this very server, or another one of its cluster.",
                "If it passes connections on to a RethinkDB, name the servers of that.",
            )
        self._catalog = CatalogReader(
            self._connection, Selection.parse(job["only"]), job["followed"], job["databases"], job["users"]
        )
        self._heard_s = time.monotonic()
        self._failure = ""
        self._refreshes: SimpleQueue[int] = SimpleQueue()

    def run(self) -> dict[str, Any]:
        threading.Thread(target=self._look, name="look at tables", daemon=True).start()
        try:
            self._serve_orders()
        finally:
            self._follow({}, ())  # feeds reconnect until they are stopped

    def _serve_orders(self) -> NoReturn:
        while True:
            order = self._pipe.next_command(CATALOG_POLL_S)
            if self._failure:
                raise RewindError(self._failure)
            if time.monotonic() - self._heard_s > SOURCE_TIMEOUT_S:
                raise RewindError(f"The source has not answered for {SOURCE_TIMEOUT_S:.0f} seconds.")
            if order is None:
                continue
            if "taken" in order:
                self._outbox.acknowledge(order["taken"])
            elif "question" in order:
                self._questions.ask(order["question"])
            elif "prove" in order:
                self._rounds.request(order["prove"])
            elif "refresh" in order:
                self._refreshes.put(order["refresh"])
            elif "follow" in order:
                self._follow({table["id"]: table for table in order["follow"]}, order["unavailable"])
            else:
                self._reader.ask(order)

    def _follow(self, tables: dict[str, Any], unavailable: Iterable[str]) -> None:
        for key in self._feeds.keys() - tables.keys() - set(unavailable):
            self._feeds.pop(key).stop()
        for key, table in tables.items():
            if key in self._feeds:
                self._feeds[key].table = table
            else:
                self._feeds[key] = SourceFeed(self._target, table, self._outbox, self._rounds)

    def _look(self) -> None:
        """Tells of tables when something has changed; each look is also the proof that the source is there."""
        told, refresh = None, 0
        try:
            while True:
                found = {**self._catalog.read(), "refresh": refresh}
                self._heard_s = time.monotonic()
                if found == told:
                    self._outbox.tell("alive")
                else:
                    self._outbox.tell("catalog", **found)
                    told = found
                with suppress(Empty):
                    refresh = self._refreshes.get(timeout=CATALOG_POLL_S)
                    self._catalog.forget_indexes()
        except ToolFailed as error:
            self._failure = str(error)
        except ReqlDriverError as error:
            self._failure = f"The connection to the source was lost: {error.message}"
        except ReqlPermissionError as error:
            self._failure = f"The source's tables cannot be listed: {error.message} {PERMISSION_HINT}"
        except ReqlError as error:
            self._failure = f"The source's tables cannot be listed: {error.message}"
        except Exception as error:  # whatever it is, the process ends and says so
            self._failure = f"The source's tables cannot be listed: {type(error).__name__}: {error}"


def _server_ids(connection: Any) -> set[str]:
    """Of the server, and of a RewindDB's cluster, which may answer in front of it."""
    found = {connection.server()["id"]}
    try:
        found.update(r.db(SYSTEM_DATABASE).table("members")["server_id"].run(connection))
    except ReqlError:
        if not connection.is_open():
            raise  # else it is a RethinkDB, which has no such table, or this user may not read it
    return found
