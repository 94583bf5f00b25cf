"""Starts following where this server leads, begins anew after failures, and says how it goes.

One rule: what is followed is a document in the log (the system table `sources`), so that the next leader goes on.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Iterable, Iterator, Sequence
from typing import Any, Final

from rewinddb.backup.service.untyped_rows import time_at
from rewinddb.migration.replication import comparisons
from rewinddb.migration.replication.comparisons import ComparisonScheduler
from rewinddb.migration.replication.configured_sources import apply_settings
from rewinddb.migration.replication.local_copy import Scan
from rewinddb.migration.replication.logins import delegated_users
from rewinddb.migration.replication.ownership import frozen_tables, is_owner, ownership
from rewinddb.migration.replication.progress import ReplicationProgress
from rewinddb.migration.replication.replicated_table import ReplicatedTable
from rewinddb.migration.replication.replicator import ReplicaData, Replicator
from rewinddb.migration.replication.schema import REPLICATED_TABLES, SOURCES, read_only_reasons
from rewinddb.migration.replication.sync_states import SyncStateRecorder, clear_sync_states
from rewinddb.migration.replication.users import detach_users
from rewinddb.model.catalog import Catalog
from rewinddb.model.effect import Effect, Kind
from rewinddb.model.errors import RewindError
from rewinddb.proxy.fibers import FiberPool
from rewinddb.server.jobs.documents import SystemDocuments
from rewinddb.server.jobs.launcher import WorkerLauncher

log = logging.getLogger("rewinddb.server")

FIRST_RETRY_S: Final = 1.0
MAX_RETRY_S: Final = 30.0
SCHEMA_RETRY_TICKS: Final = 5

CONNECTING: Final = "connecting"
REPLICATING: Final = "following"
FAILING: Final = "failing"
UNKNOWN: Final = "unknown here: the leader follows"

IN_SYNC: Final = "in step"
CATCHING_UP: Final = "catching up"
NOT_REPLICATED: Final = "not followed"
NOT_AT_SOURCE: Final = "not at the source"

INTERNAL_FIELDS: Final = (
    "databases",
    "configured",
    "compare",
    "replace",
)  # in a source's document; nothing begins anew with them

Row = dict[str, Any]


class ReplicationService:
    """At most one source is followed. configured: what the settings say, for when this server first leads."""

    def __init__(
        self,
        data: ReplicaData,
        scan: Scan,
        fibers: FiberPool,
        launcher: WorkerLauncher,
        records: SystemDocuments,
        server_ids: Callable[[], Sequence[str]],
        configured: Iterable[Row],
    ) -> None:
        self._data = data
        self._scan = scan
        self._fibers = fibers
        self._launcher = launcher
        self._records = records
        self._server_ids = server_ids
        self._configured = list(configured)
        self._states = SyncStateRecorder(records)
        self._comparisons = ComparisonScheduler(records)
        self._replicator: Replicator | None = None
        self._active_fields: Row | None = None  # what is followed, or tried to be
        self._failure = ""  # of the last attempt, until one is connected
        self._pause_s = FIRST_RETRY_S
        self._next_s = 0.0
        self._ticks = 0
        self._progress = ReplicationProgress()

    # -- life

    def tick(self) -> None:
        """Once per second."""
        if not self._records.is_leader():
            self.stop("This server does not lead any more.")
            return
        self._add_configured()
        source = self._desired_source()
        follower = self._replicator
        if follower is not None and follower.failure is None:
            follower.check_alive()
        self._states.tick(() if follower is None else follower.tables.values())
        if follower is not None and follower.failure is not None:
            self._failed(follower)
            follower = None
        if follower is None:
            if source is not None and self._launcher.seconds() >= self._next_s:
                self._start(source)
            return
        if follower.is_connected:
            self._failure, self._pause_s = "", FIRST_RETRY_S
        assert source is not None
        self._comparisons.tick(source, follower)
        self._ticks += 1
        if source.get("replace") or self._ticks % SCHEMA_RETRY_TICKS == 0:
            follower.retry_schema(source.get("replace", False))
        self._progress.tick(follower.tables)

    def sources_changed(self) -> None:
        """A new source is followed at once, and a deleted one no more. Any other change waits for the next tick."""
        if self._records.is_leader() and (self._active_fields is None or not self._records.documents(SOURCES)):
            source = self._desired_source()
            if source is not None:
                self._start(source)

    def _desired_source(self) -> Row | None:
        """The document of the source that is to be followed. Ends the following of another one."""
        source = next(iter(self._records.documents(SOURCES).values()), None)
        asked = None if source is None else _user_fields(source)
        if asked != self._active_fields:
            self.stop("What is followed was changed.")
            self._active_fields, self._failure, self._next_s, self._pause_s = asked, "", 0.0, FIRST_RETRY_S
        return source

    @property
    def replicator(self) -> Replicator | None:
        """What follows the source at the moment, if that can be reached."""
        return self._replicator if self._replicator is not None and self._replicator.is_connected else None

    def stop(self, why: str = "The server stops.") -> None:
        """Nothing is followed any more, until `tick` begins anew."""
        follower, self._replicator = self._replicator, None
        if follower is not None:
            follower.stop(why)

    def protect(self) -> None:
        """To be called when the catalog may have other copies: only following writes to them, and to nothing else."""
        catalog = self._data.catalog
        self._data.read_only.reasons = {**read_only_reasons(catalog), **frozen_tables(catalog)}
        if self._replicator is not None and self._replicator.source["id"] not in catalog.documents(SOURCES):
            self.stop("It is not followed any more.")

    def _start(self, source: Row) -> None:
        self._progress = ReplicationProgress()
        self._replicator = Replicator(
            source, self._data, self._scan, self._fibers, self._launcher, self._server_ids(), self._records.now_ms
        )

    def _failed(self, follower: Replicator) -> None:
        assert follower.failure is not None
        if follower.failure != self._failure:
            log.warning("following %s failed, and is tried again: %s", follower.source["url"], follower.failure)
        self._failure = follower.failure
        self._next_s = self._launcher.seconds() + self._pause_s
        self._pause_s = min(2 * self._pause_s, MAX_RETRY_S)
        self._replicator = None

    def _add_configured(self) -> None:
        configured, self._configured = self._configured, []
        for wanted in configured:
            if is_owner(ownership(self._data.catalog)):
                log.warning("%s is not followed: this cluster has taken its place", wanted["url"])
                continue
            present = next(iter(self._records.documents(SOURCES).values()), None)
            document = wanted if present is None else apply_settings(present, wanted)
            if document is None:
                log.warning("%s is not followed: another source is, and there can be one", wanted["url"])
            elif document != present:
                self._records.put(SOURCES, document["id"], document).addErrback(lambda failure: None)  # it was logged

    # -- how it goes

    def now_ms(self) -> int:
        return self._records.now_ms()

    def rows(self) -> Iterator[Row]:
        """The rows of the system table `sources`."""
        for document in self._records.documents(SOURCES).values():
            row = {**source_row(document), "users_without_password": delegated_users(self._data.catalog)}
            if not self._records.is_leader():
                yield {
                    **row,
                    "state": UNKNOWN,
                    "error": None,
                    "in_step": False,
                    "remaining_s": None,
                    "held_back": False,
                    "users_error": None,
                    "tables": [],
                }
                continue
            is_begun = self._active_fields == _user_fields(document)  # else the next tick does
            follower = self._replicator if is_begun else None
            failure = self._failure if is_begun else ""
            tables = [] if follower is None else [self._table_row(*item) for item in follower.tables.items()]
            is_connected = follower is not None and follower.is_connected
            is_reading = any(table["state"] == CATCHING_UP or table["comparing"] is not None for table in tables)
            yield {
                **row,
                "state": REPLICATING if is_connected else FAILING if failure else CONNECTING,
                "error": None if is_connected else failure or None,
                "in_step": is_connected and all(table["state"] == IN_SYNC for table in tables),
                "remaining_s": None if follower is None else self._progress.remaining_s(follower.tables),
                "held_back": follower is not None and follower.is_throttled and is_reading,
                "users_error": None if follower is None else follower.users_error,
                "tables": sorted(tables, key=lambda table: str(table["table"])),
            }

    def _table_row(self, key: str, table: ReplicatedTable) -> Row:
        state = CATCHING_UP if table.since_ms is None else IN_SYNC
        if table.table_id is None:
            state = NOT_REPLICATED if table.exists_at_source else NOT_AT_SOURCE
        checked = 0 if table.merge is None else table.merge.rows_checked
        return {
            "table": table.name,
            "state": state,
            "since": None if table.since_ms is None else time_at(table.since_ms),
            "percent": 100 if state == IN_SYNC else _percent(checked, table.rows),
            "rows_per_s": 0 if state == IN_SYNC else self._progress.rows_per_s(key),
            "remaining_s": self._progress.remaining_s({key: table}),
            "changes": table.changes,
            "changes_per_s": self._progress.changes_per_s(key),
            "delay_ms": table.delay_ms,
            "comparing": None if table.comparison is None else _percent(table.comparison.rows, table.rows),
            "compared": self._comparisons.last(table),
            "error": " ".join(filter(None, (_feed_error(table), table.problem))) or None,
        }


def _feed_error(table: ReplicatedTable) -> str:
    """What is wrong with a table's feed; or was, where it is open again."""
    return (
        f"Compared anew after this: {table.feed_error}"
        if table.feed_error and table.merge is not None
        else table.feed_error
    )


def _user_fields(source: Row) -> Row:
    """What of a source's document users say; the rest is kept by following itself."""
    return {name: value for name, value in source.items() if name not in INTERNAL_FIELDS}


def source_row(source: Row) -> Row:
    """What of a source's document its row shows."""
    wanted = source.get("compare")
    compare = None if wanted is None else wanted["names"]
    return {**_user_fields(source), "compare": compare, "replace": source.get("replace", False)}


def _percent(done: int, rows: int) -> float:
    return round(min(100 * done / max(rows, 1), 99.9), 1)


def stop_replication_effects(catalog: Catalog, source_id: str) -> list[Effect]:
    """The effects that end the following of a source: its copies become tables like any other."""
    followed = [key for key, row in catalog.documents(REPLICATED_TABLES).items() if row["source"] == source_id]
    return [
        (int(Kind.DELETE_SYSTEM), SOURCES, source_id),
        *((int(Kind.DELETE_SYSTEM), REPLICATED_TABLES, key) for key in followed),
        *clear_sync_states(catalog),
        *comparisons.clear_comparisons(catalog),
        *detach_users(catalog, source_id),
    ]


def check_single_source(catalog: Catalog, source_id: str) -> None:
    """Raises RewindError if another source is followed, or this cluster has taken the place of one."""
    if is_owner(ownership(catalog)):
        raise RewindError("This cluster has taken the place of the one that it followed, and owns the data.")
    for document in catalog.documents(SOURCES).values():
        if document["id"] != source_id:
            raise RewindError(
                f"{document['url']} is followed already, and there can be only one source.",
                "`rewinddb follow --stop` ends that, and leaves the copy as it is.",
            )
