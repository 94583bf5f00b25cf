"""System documents that background services keep in the log: vaults, jobs, schedules, alerts and the event list.

A document is replaced as a whole, and a proposal is applied some time after it is made. To prevent lost updates, every
write goes through `SystemDocuments.change`, which holds the same lock as writes to system tables.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Mapping
from itertools import count
from typing import Final, Protocol

from twisted.internet.defer import Deferred, succeed
from twisted.python.failure import Failure

from rewinddb.backup.service.untyped_rows import ACTIVE, LOG, Row, time_at
from rewinddb.model.catalog import Catalog
from rewinddb.model.effect import Effect, Kind
from rewinddb.model.errors import RewindError

log = logging.getLogger("rewinddb.backup")

MAX_LOG_ROWS: Final = 2000
MAX_FINISHED_JOBS: Final = 500


class StaleDocument(RewindError):
    """A document changed between being read and being written, so the write was discarded."""


class Lock(Protocol):
    """The lock that every catalog change holds until it is applied (`server.data.catalog_lock`)."""

    def run(self, change: Callable[[], Deferred[None]], /) -> Deferred[None]: ...


class SystemDocuments:
    """Reads and writes the system documents. `propose(effects)` appends to the log and fires once applied."""

    def __init__(
        self,
        catalog: Callable[[], Catalog],
        propose: Callable[[list[Effect]], Deferred[None]],
        is_leader: Callable[[], bool],
        now_ms: Callable[[], int],
        changed: Callable[[], None],
        lock: Lock,
    ) -> None:
        self._catalog = catalog
        self._propose = propose
        self.is_leader = is_leader
        self.now_ms = now_ms
        self.changed = changed
        self._lock = lock
        self._numbers = count()

    def documents(self, collection: str) -> Mapping[str, Row]:
        return self._catalog().documents(collection)

    def change(self, make_effects: Callable[[], list[Effect]]) -> Deferred[None]:
        """Calls `make_effects` when all earlier catalog changes are applied, and commits what it returns.

        Fires when the effects are applied. A failure is logged and passed on.
        """

        def propose() -> Deferred[None]:
            effects = make_effects()
            return self._propose(effects) if effects else succeed(None)

        def log_failure(failure: Failure) -> Failure:
            if not isinstance(failure.value, RewindError):
                log.error("could not update system documents: %s", failure.getTraceback())
            elif not isinstance(failure.value, StaleDocument):
                log.warning("could not update system documents: %s", failure.value)
            return failure

        return self._lock.run(propose).addErrback(log_failure)

    def commit(self, effects: list[Effect]) -> Deferred[None]:
        """Commits effects that were just computed from the applied documents, for callers that retry periodically.

        Fails with StaleDocument, and writes nothing, if a change in flight alters a document that the effects write.
        """
        written = [effect[1:3] for effect in effects if effect[0] in (Kind.PUT_SYSTEM, Kind.DELETE_SYSTEM)]
        seen = [(collection, key, self.documents(collection).get(key)) for collection, key in written]

        def if_unchanged() -> list[Effect]:
            for collection, key, document in seen:
                if collection != LOG and self.documents(collection).get(key) != document:  # log rows are only trimmed
                    raise StaleDocument(f"`{key}` in `{collection}` was changed concurrently.")
            return effects

        return self.change(if_unchanged)

    def put(self, collection: str, key: str, document: Row) -> Deferred[None]:
        """`commit` for one document."""
        return self.commit([put_effect(collection, key, document)])

    def update(self, collection: str, key: str, changes: Row, expected: Row | None = None) -> Deferred[None]:
        """Sets fields of a document, unless it has been deleted or no longer has the `expected` field values."""

        def make_effects() -> list[Effect]:
            document = self.documents(collection).get(key)
            if document is None or not _has_fields(document, expected or {}) or _has_fields(document, changes):
                return []
            return [put_effect(collection, key, {**document, **changes})]

        return self.change(make_effects)

    def amend(self, collection: str, key: str, changes: Row, expected: Row | None = None) -> None:
        """`update` for callers that do not wait for the result."""
        self.update(collection, key, changes, expected).addErrback(ignore_logged_failure)

    def log_event(self, event: str, message: str, fields: Row) -> list[Effect]:
        """Returns the effects that add a row to `backup_log` and trim its oldest rows."""
        now_ms = self.now_ms()
        key = f"{now_ms:015d}-{next(self._numbers) % 1_000_000:06d}"
        row = {"id": key, "time": time_at(now_ms), "event": event, "message": message, **fields}
        oldest_first = sorted(
            self.documents(LOG), key=lambda old: (old <= key, old)
        )  # keys after now come from a clock that was ahead
        surplus = oldest_first[: max(len(oldest_first) + 1 - MAX_LOG_ROWS, 0)]
        return [put_effect(LOG, key, row), *(delete_effect(LOG, old) for old in surplus)]

    def trim_finished_jobs(self, collection: str) -> list[Effect]:
        """Returns the effects that delete the oldest finished jobs beyond KEPT_JOBS."""
        finished = [row for row in self.documents(collection).values() if row["state"] not in ACTIVE]
        now_s = self.now_ms() / 1000
        finished.sort(key=lambda row: (row["requested"]["epoch_time"] <= now_s, row["requested"]["epoch_time"]))
        return [
            delete_effect(collection, row["id"]) for row in finished[: max(len(finished) + 1 - MAX_FINISHED_JOBS, 0)]
        ]


def put_effect(collection: str, key: str, document: Row) -> Effect:
    return (int(Kind.PUT_SYSTEM), collection, key, document)


def delete_effect(collection: str, key: str) -> Effect:
    return (int(Kind.DELETE_SYSTEM), collection, key)


def ignore_logged_failure(failure: Failure) -> None:
    """An errback for the result of `SystemDocuments.change`, which has logged the failure already."""


def _has_fields(document: Row, fields: Row) -> bool:
    return all(document.get(name) == value for name, value in fields.items())
