"""Records which log entries may need a repair, so that every member keeps the checkpoint before them.

A large query writes far more log than the history's share of the disk holds, so it would evict its own way back. Its
protection is therefore unbroken from its first megabyte on:

    `RunningWrites`        while it runs, and it is not yet known whether it is destructive
    its finding            once it is large, until that has been judged (`destructive_queries`)
    `accident_effects`     for a day after that, unless it is routine

All three are in the log, so they survive a restart and a change of leader. `backup/service/checkpoints` obeys them.
"""

from collections.abc import Iterable, Iterator, Sequence
from typing import Final

from rewinddb.model.catalog import Catalog, KeptTable
from rewinddb.model.documents import Collection, Document
from rewinddb.model.log.effect import Effect

PROTECTION_MS: Final = 86_400_000
MINUTE_MS: Final = 60_000
IDLE_MS: Final = 60_000  # a query that fails does not report its end, so this long without a write counts as that
UPDATE_MS: Final = 5000  # so that a steady stream of large queries adds few entries to the log
RUNNING_KEY: Final = "running"


class Protection(Document, frozen=True, kw_only=True):
    """The state before the entry `first_index` was last found to be needed at `time_ms`.

    `drops` has the log index of each accident that is a drop.
    """

    first_index: int
    time_ms: int
    drops: Sequence[int] = ()

    def covers(self, kept: KeptTable) -> bool:
        return kept.log_index in self.drops


PROTECTIONS: Final = Collection("protected_history", Protection)


def accident_effects(catalog: Catalog, first_indexes: Iterable[int], now_ms: int) -> Iterator[Effect]:
    """Protects the queries that began at these entries, and deletes the protections that have expired.

    The accidents of one minute share a document, which bounds the collection.
    """
    stored, key = PROTECTIONS.all(catalog), str(now_ms // MINUTE_MS)
    if indexes := list(first_indexes):
        known = stored.get(key) or Protection(first_index=min(indexes), time_ms=now_ms)
        kept_indexes = {kept.log_index for kept in catalog.kept.values()}
        listed = sorted({*known.drops, *kept_indexes.intersection(indexes)})
        first_index = min(known.first_index, *indexes)
        yield PROTECTIONS.put(catalog, key, Protection(first_index=first_index, time_ms=now_ms, drops=listed))
    for old_key, one in stored.items():
        if old_key != RUNNING_KEY and now_ms - one.time_ms >= PROTECTION_MS:
            yield PROTECTIONS.delete(old_key)


class RunningWrites:
    """The leader's list of the queries that have overwritten many rows, and may overwrite more."""

    def __init__(self) -> None:
        self._written_ms: dict[int, int] = {}  # the time of each query's last write, by its first entry
        self._proposed: Protection | None = None

    def wrote(self, catalog: Catalog, first_index: int, now_ms: int) -> list[Effect]:
        """Notes a write of such a query. Returns the effects that must follow it, if it is not protected yet."""
        self._written_ms[first_index] = now_ms
        if self._proposed is not None and self._proposed.first_index <= first_index:
            return []
        return self._protect(catalog, now_ms)

    def ended(self, first_index: int) -> None:
        self._written_ms.pop(first_index, None)

    def update_effects(self, catalog: Catalog, now_ms: int) -> list[Effect]:
        """Moves the protection past the queries that have ended, and removes one that a former leader has left."""
        stored = PROTECTIONS.get(catalog, RUNNING_KEY)
        latest = self._proposed or stored
        if latest is None or 0 <= now_ms - latest.time_ms < UPDATE_MS:
            return []
        self._written_ms = {index: time_ms for index, time_ms in self._written_ms.items() if now_ms - time_ms < IDLE_MS}
        if not self._written_ms:
            self._proposed = None
            return [PROTECTIONS.delete(RUNNING_KEY)]
        is_current = stored is not None and stored.first_index == min(self._written_ms)
        return [] if is_current and now_ms - latest.time_ms < MINUTE_MS // 2 else self._protect(catalog, now_ms)

    def forget(self) -> None:
        """Call while this member does not lead."""
        self._written_ms, self._proposed = {}, None

    def _protect(self, catalog: Catalog, now_ms: int) -> list[Effect]:
        self._proposed = Protection(first_index=min(self._written_ms), time_ms=now_ms)
        return [PROTECTIONS.put(catalog, RUNNING_KEY, self._proposed)]
