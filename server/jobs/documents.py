"""Typed system documents: the state that background services keep in the log, such as jobs and their settings.

A document is replaced as a whole, and a proposal is applied some time after it is made. To prevent lost updates, a new
version must be computed while holding the catalog lock: in `SystemDocuments.change`, or in a write to a system table.

Members of different versions share the documents during a rolling upgrade. A write therefore keeps the fields that this
version does not know, and every field that a released version did not store needs a default.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Iterable, Mapping
from itertools import count
from typing import TYPE_CHECKING, Any, Final, Generic, NamedTuple, Protocol, TypeVar

import msgspec
from twisted.internet.defer import Deferred, succeed
from twisted.python.failure import Failure

from rewinddb.model.catalog import Catalog
from rewinddb.model.effect import Effect, Kind
from rewinddb.model.errors import RewindError
from rewinddb.model.pseudo_time import make_time

if TYPE_CHECKING:  # type checkers validate the keyword arguments only of this one
    from dataclasses import replace as replace
else:
    from msgspec.structs import replace as replace

log = logging.getLogger("rewinddb.backup")

EVENT_LOG: Final = "backup_log"  # the collection that lists the outcomes of all jobs
MAX_LOG_ROWS: Final = 2000

Row = dict[str, Any]
Number = int | float
"""A ReQL number. Unlike `float`, it decodes without converting integers."""


class Document(msgspec.Struct, frozen=True, kw_only=True):
    """Base class of system documents and of the objects nested in them."""


DocumentT = TypeVar("DocumentT", bound=Document)


class Timestamp(Document, tag_field="$reql_type$", tag="TIME", frozen=True, kw_only=True):
    """A ReQL time."""

    epoch_time: Number
    timezone: str = "+00:00"

    @classmethod
    def at(cls, time_ms: float) -> Timestamp:
        return cls(epoch_time=time_at(time_ms)["epoch_time"])


def time_at(time_ms: float) -> Row:
    """Returns a ReQL time in UTC as a datum."""
    return make_time(time_ms / 1000)


def to_datum(value: object) -> Any:
    """Converts a value that contains structs to the form in which the log stores it."""
    return msgspec.msgpack.decode(msgspec.msgpack.encode(value))


class Collection(Generic[DocumentT]):
    """A named set of system documents of one type."""

    def __init__(self, name: str, document_type: type[DocumentT]) -> None:
        self.name = name
        self._type = document_type
        self._cache: dict[str, tuple[Row, DocumentT]] = {}  # valid while the catalog has the identical stored object

    def get(self, catalog: Catalog, key: str) -> DocumentT | None:
        stored = catalog.documents(self.name).get(key)
        return None if stored is None else self._decode(key, stored)

    def all(self, catalog: Catalog) -> Mapping[str, DocumentT]:
        cache = {key: (stored, self._decode(key, stored)) for key, stored in catalog.documents(self.name).items()}
        self._cache = cache
        return {key: document for key, (_, document) in cache.items()}

    def row(self, catalog: Catalog, key: str, document: DocumentT) -> Row:
        """Returns the stored document with the changes that turn it into `document`."""
        stored, new = catalog.documents(self.name).get(key), to_datum(document)
        row: Row = new if stored is None else _merge(stored, to_datum(self._decode(key, stored)), new)
        return row

    def put(self, catalog: Catalog, key: str, document: DocumentT) -> Effect:
        """Returns the effect that stores a document. The caller must hold the catalog lock."""
        return put_effect(self.name, key, self.row(catalog, key, document))

    def delete(self, key: str) -> Effect:
        return delete_effect(self.name, key)

    def _decode(self, key: str, stored: Row) -> DocumentT:
        cached = self._cache.get(key)
        if cached is not None and cached[0] is stored:
            return cached[1]
        return msgspec.convert(stored, self._type, builtin_types=(bytes,))


def _merge(stored: Any, old: Any, new: Any) -> Any:
    """Applies the difference between `old` and `new` to `stored`, of which `old` is this version's view."""
    if isinstance(stored, dict) and isinstance(old, dict) and isinstance(new, dict):
        merged = {name: value for name, value in stored.items() if name in new or name not in old}
        for name, value in new.items():
            if name in stored:
                merged[name] = _merge(stored[name], old.get(name), value)
            elif name not in old or old[name] != value:
                merged[name] = value
        return merged
    if isinstance(stored, list) and isinstance(old, list) and isinstance(new, list) and stored != old:
        if len(old) == len(new):
            return list(map(_merge, stored, old, new))
        return [stored[old.index(item)] if item in old else item for item in new]
    return new


def put_effect(collection: str, key: str, document: Row) -> Effect:
    return (int(Kind.PUT_SYSTEM), collection, key, document)


def delete_effect(collection: str, key: str) -> Effect:
    return (int(Kind.DELETE_SYSTEM), collection, key)


class LogEvent(NamedTuple):
    """A row for the event log. `fields` may contain structs."""

    event: str
    message: str
    fields: Mapping[str, object]


class Lock(Protocol):
    """The lock that every catalog change holds until it is applied (`server.data.catalog_lock`)."""

    def run(self, change: Callable[[], Deferred[None]], /) -> Deferred[None]: ...


class SystemDocuments:
    """Reads and writes the system documents of a running server.

    Args:
        catalog: returns the applied catalog.
        propose: appends effects to the log, and fires once they are applied.
        now_ms: the log's clock.
        changed: wakes the changefeeds on system tables.
    """

    def __init__(
        self,
        catalog: Callable[[], Catalog],
        propose: Callable[[list[Effect]], Deferred[None]],
        is_leader: Callable[[], bool],
        now_ms: Callable[[], int],
        changed: Callable[[], None],
        lock: Lock,
    ) -> None:
        self.catalog = catalog
        self.is_leader = is_leader
        self.now_ms = now_ms
        self.changed = changed
        self._propose = propose
        self._lock = lock
        self._event_numbers = count()

    def get(self, collection: Collection[DocumentT], key: str) -> DocumentT | None:
        return collection.get(self.catalog(), key)

    def all(self, collection: Collection[DocumentT]) -> Mapping[str, DocumentT]:
        return collection.all(self.catalog())

    def change(self, make_effects: Callable[[Catalog], Iterable[Effect]]) -> Deferred[None]:
        """Calls `make_effects` when all earlier catalog changes are applied, and commits what it returns.

        Fires when the effects are applied. A failure is logged and passed on; see `ignore_logged_failure`.
        """

        def propose() -> Deferred[None]:
            effects = list(make_effects(self.catalog()))
            return self._propose(effects) if effects else succeed(None)

        def log_failure(failure: Failure) -> Failure:
            if not isinstance(failure.value, RewindError):
                log.error("could not update system documents: %s", failure.getTraceback())
            else:
                log.warning("could not update system documents: %s", failure.value)
            return failure

        return self._lock.run(propose).addErrback(log_failure)

    def update(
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
        row = {"id": key, "time": time_at(now_ms), "event": event, "message": message, **to_datum(fields)}
        # Keys after the new one come from a clock that was ahead, and are deleted first.
        oldest_first = sorted(self.catalog().documents(EVENT_LOG), key=lambda old: (old <= key, old))
        surplus = oldest_first[: max(len(oldest_first) + 1 - MAX_LOG_ROWS, 0)]
        return [put_effect(EVENT_LOG, key, row), *(delete_effect(EVENT_LOG, old) for old in surplus)]


def ignore_logged_failure(failure: Failure) -> None:
    """An errback for callers that do not wait for `SystemDocuments.change`, which has logged the failure."""
