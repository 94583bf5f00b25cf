"""Reads and updates the system documents of a running server, such as jobs and their settings.

A document is replaced as a whole, and a proposal is applied some time after it is made. To prevent lost updates, a new
version must be computed while holding the catalog lock: in `SystemDocuments.change`, or in a write to a system table.
"""

import logging
from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass
from itertools import count
from typing import Final, NamedTuple, NotRequired, Protocol, TypedDict

from twisted.internet.defer import Deferred, succeed
from twisted.python.failure import Failure

from rewinddb.model.catalog import Catalog
from rewinddb.model.documents import Collection, Document, Number, Row, delete_effect, put_effect, to_datum
from rewinddb.model.errors import RewindError
from rewinddb.model.log.effect import Effect
from rewinddb.model.values.pseudo_time import make_time
from rewinddb.server.jobs.registry import QueueRegistry

log = logging.getLogger("rewinddb.backup")

EVENT_LOG: Final = "backup_log"  # the collection that lists the outcomes of all jobs
MAX_LOG_ROWS: Final = 2000


class Timestamp(Document, tag_field="$reql_type$", tag="TIME", frozen=True, kw_only=True):
    epoch_time: Number
    timezone: str = "+00:00"

    @classmethod
    def at(cls, time_ms: float) -> Timestamp:
        return cls(epoch_time=time_at(time_ms)["epoch_time"])


def time_at(time_ms: float) -> Row:
    return make_time(time_ms / 1000)


class LogEvent(NamedTuple):
    """A row for the event log. `fields` may contain structs."""

    event: str
    message: str
    fields: Mapping[str, object]


class EventRow(TypedDict):
    """A row of the event log. Of the fields that depend on the event, it names those that the console reads."""

    id: str
    time: Row
    event: str
    message: str
    rows: NotRequired[int]
    seconds: NotRequired[Number | None]
    error: NotRequired[str | None]
    databases: NotRequired[list[str]]
    tables: NotRequired[list[str]]


class Lock(Protocol):
    """The lock that every catalog change holds until it is applied (`server.data.catalog_lock`)."""

    def run(self, change: Callable[[], Deferred[None]], /) -> Deferred[None]: ...


@dataclass(eq=False, repr=False)
class SystemDocuments:
    """Reads and writes the system documents of a running server.

    Args:
        catalog: returns the applied catalog.
        propose: appends effects to the log, and fires once they are applied.
        now_ms: the log's clock.
        changed: wakes the changefeeds on system tables.
    """

    catalog: Callable[[], Catalog]
    propose: Callable[[list[Effect]], Deferred[None]]
    is_leader: Callable[[], bool]
    now_ms: Callable[[], int]
    changed: Callable[[], None]
    lock: Lock

    def __post_init__(self) -> None:
        self._event_numbers = count()
        self.queues = QueueRegistry()
        self.job_waiters: set[object] = set()  # the fibers of the queries that wait for a job

    def get[DocumentT: Document](self, collection: Collection[DocumentT], key: str) -> DocumentT | None:
        return collection.get(self.catalog(), key)

    def all[DocumentT: Document](self, collection: Collection[DocumentT]) -> Mapping[str, DocumentT]:
        return collection.all(self.catalog())

    def change(self, make_effects: Callable[[Catalog], Iterable[Effect]]) -> Deferred[None]:
        """Calls `make_effects` when all earlier catalog changes are applied, and commits what it returns.

        Fires when the effects are applied. A failure is logged and passed on; see `ignore_logged_failure`.
        """

        def propose() -> Deferred[None]:
            effects = list(make_effects(self.catalog()))
            return self.propose(effects) if effects else succeed(None)

        def log_failure(failure: Failure) -> Failure:
            if not isinstance(failure.value, RewindError):
                log.error("could not update system documents: %s", failure.getTraceback())
            else:
                log.warning("could not update system documents: %s", failure.value)
            return failure

        return self.lock.run(propose).addErrback(log_failure)

    def update[DocumentT: Document](
        self, collection: Collection[DocumentT], key: str, modify: Callable[[DocumentT], DocumentT]
    ) -> Deferred[None]:
        """`change` for one document. Writes nothing if it has been deleted or `modify` returns it unchanged."""

        def make_effects(catalog: Catalog) -> Iterable[Effect]:
            old = collection.get(catalog, key)
            if old is not None and (new := modify(old)) != old:
                yield collection.put(catalog, key, new)

        return self.change(make_effects)

    def log_event(self, event: str, message: str, fields: Mapping[str, object]) -> list[Effect]:
        """Returns the effects that add a row to the event log and trim its oldest rows."""
        now_ms = self.now_ms()
        key = f"{now_ms:015d}-{next(self._event_numbers) % 1_000_000:06d}"
        row = {**EventRow(id=key, time=time_at(now_ms), event=event, message=message), **to_datum(fields)}
        # Keys after the new one come from a clock that was ahead, and are deleted first.
        oldest_first = sorted(self.catalog().documents(EVENT_LOG), key=lambda old: (old <= key, old))
        surplus = oldest_first[: max(len(oldest_first) + 1 - MAX_LOG_ROWS, 0)]
        return [put_effect(EVENT_LOG, key, row), *(delete_effect(EVENT_LOG, old) for old in surplus)]


def ignore_logged_failure(failure: Failure) -> None:
    """An errback for callers that do not wait for `SystemDocuments.change`, which has logged the failure."""
