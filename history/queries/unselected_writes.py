"""Finds out whether an undo misses writes like those that it reverts, so that its report can warn of them.

An operator who undoes a bad release has to guess when it began and ended. Writes of the same *shape*, meaning the same
user and query text, before or after the selection show that the release began earlier or is still running.
"""

import logging
import sys
from collections.abc import Collection, Iterable, Mapping, Sequence, Set
from contextlib import suppress
from dataclasses import dataclass, field, replace
from typing import TYPE_CHECKING, Final, cast

from msgspec import Struct

from rewinddb.backup.images.image_loading import Progress
from rewinddb.backup.recovery.reading.history_source import SimpleHistoryRequest
from rewinddb.backup.recovery.reading.log_entries import rejecting_malformed_effects
from rewinddb.backup.recovery.reading.summary_reader import SummaryReader
from rewinddb.backup.vaults.format.entries import LogEntry
from rewinddb.backup.vaults.format.log import Log
from rewinddb.history.queries.undo_reports import UnselectedWrites
from rewinddb.model.erasure import HIDDEN_KEY
from rewinddb.model.errors import RewindError
from rewinddb.model.log.clock_steps import SkewedRange, corrected_ms
from rewinddb.model.log.effect import decode_stored
from rewinddb.model.log.effect_types import RawEffect, SingleRowEffect
from rewinddb.model.log.origin import Origin, OriginReader, QueryEffects
from rewinddb.model.tags import Tags, has_tags
from rewinddb.model.text.formatting import format_time
from rewinddb.server.jobs.pipe import SimplePipe

if TYPE_CHECKING:
    from rewinddb.backup.recovery.reading.query_columns import QueryColumns

logger = logging.getLogger("rewinddb.backup")

MAX_TEXTS: Final = 50  # with more shapes, entries are preselected by the names of their users


@dataclass(frozen=True, slots=True)
class ShapeFilter:
    """Recognizes the writes of some shapes (user and query text) to some tables. Empty `keys` stand for all.

    With `tags`, it instead recognizes all that anybody wrote with these tags, to any table. If there is an `owner`,
    the writes of other users count only in the tables that are `readable` for it, from the entry given there.
    """

    shapes: Set[tuple[str, str]]
    table_ids: Collection[int]
    address: str | None
    keys: Set[bytes]
    tags: Tags = field(default_factory=dict)
    owner: str | None = None
    readable: Mapping[int, int] = field(default_factory=dict)

    def has_table(self, table_id: int) -> bool:
        return bool(self.tags) or table_id in self.table_ids

    def _is_alike(self, origin: Origin, tags: Tags | None) -> bool:
        if self.tags:
            return has_tags(tags, self.tags)
        return origin.shape in self.shapes and self.address in (None, origin.address)

    def count(self, part: QueryEffects) -> int:
        origin = part.origin
        if not (isinstance(origin, Origin) and self._is_alike(origin, part.tags)):
            return 0
        is_own = self.owner in (None, origin.user)
        kinds, keys, effects = SingleRowEffect.kinds, self.keys, cast("list[RawEffect]", part.effects)
        tables = [one[1] for one in effects if one[0] in kinds and (one[2] in keys if keys else one[2] != HIDDEN_KEY)]
        return sum(
            tables.count(table_id)
            for table_id in set(tables)
            if self.has_table(table_id) and (is_own or part.query.entry >= self.readable.get(table_id, sys.maxsize))
        )


class Boundary(Struct, frozen=True):
    """The first or last targeted write: its entry, and the number of its query among those of that entry."""

    log_index: int
    part: int
    time_ms: int


class CountOlderWrites(SimpleHistoryRequest[UnselectedWrites], tag="count_older_writes", frozen=True, kw_only=True):
    """Continues a search in a vault, before the `start` of the local log."""

    shapes: ShapeFilter
    start: Boundary


def count_older_writes(request: CountOlderWrites, pipe: SimplePipe) -> UnselectedWrites:
    history, start = request.source.open(), request.start
    search = UnselectedSearch(request.shapes, start, start, history.corrections)
    return search.read(history.log, start.log_index, pipe.step, is_whole=bool(history.vaults))[0]


@dataclass(slots=True)
class _Tally:
    rows: int = 0
    first_ms: int = sys.maxsize
    last_ms: int = 0
    searched_ms: int | None = None

    def add(self, rows: int, first_ms: int, last_ms: int) -> None:
        self.rows += rows
        self.first_ms, self.last_ms = min(self.first_ms, first_ms), max(self.last_ms, last_ms)

    def result(self) -> UnselectedWrites:
        time, until = map(format_time, (self.first_ms, self.last_ms)) if self.rows else (None, None)
        searched_to = None if self.searched_ms is None else format_time(self.searched_ms)
        return UnselectedWrites(rows=self.rows, time=time, until=until, searched_to=searched_to)


class UnselectedSearch:
    """Counts the writes that `shapes` recognizes before, during and after the selection from `first` to `last`.

    Attributes:
        rest: the request that completes the search, if it has reached the start of a log that is not whole.
    """

    def __init__(
        self, shapes: ShapeFilter, first: Boundary, last: Boundary, corrections: Sequence[SkewedRange]
    ) -> None:
        self.rest: CountOlderWrites | None = None
        self._shapes = shapes
        self._first, self._last = first, last
        self._corrections = corrections
        self._before, self._during, self._after = _Tally(), _Tally(), _Tally()
        # An entry spells out the origins of its writes, so most entries need no decoding.
        has_texts = len(shapes.shapes) <= MAX_TEXTS
        words = shapes.tags or (text if has_texts else user for user, text in shapes.shapes)
        self._words = {word.encode() for word in words}

    def read(
        self, log: Log, last_index: int, progress: Progress, *, is_whole: bool
    ) -> tuple[UnselectedWrites, int, UnselectedWrites]:
        """Searches the log up to an entry. Unless it `is_whole`, the history has older entries."""
        shapes, first, last = self._shapes, self._first, self._last
        earlier = list(log.ranges.between(0, first.log_index - 1))
        oldest = earlier[0][0] if earlier else first.log_index
        reader = SummaryReader(
            log=log,
            corrections=self._corrections,
            only=lambda run: any(map(shapes.has_table, run.tables)),
            tags=shapes.tags,
            needs=lambda columns: (columns.log_index == first.log_index) | (columns.log_index == last.log_index),
            on_records=None if shapes.keys else self._count_records,
            keys=shapes.keys,
            users={user for user, _ in shapes.shapes},
            has_table=shapes.table_ids.__contains__,
            progress=lambda log_index: progress("similar", log_index - oldest, last_index - oldest),
        )
        if not all([self._count_entries(reader.read(*part)) for part in earlier]):  # noqa: C419  (tries each part)
            self._before.searched_ms = first.time_ms
        elif any(log.ranges.gaps(oldest, first.log_index)):
            self._before.searched_ms = self._start_ms(log)
        elif not is_whole:
            self._before.searched_ms = start_ms = self._start_ms(log)
            shapes = replace(shapes, table_ids=list(shapes.table_ids))
            self.rest = CountOlderWrites(shapes=shapes, start=Boundary(oldest, 0, start_ms))
        if not self._count_entries(reader.read(first.log_index, last_index)):
            self._after.searched_ms = last.time_ms
        return self._before.result(), self._during.rows, self._after.result()

    def _start_ms(self, log: Log) -> int:
        """Returns the time from which the log leads to the selection without a gap."""
        with suppress(RewindError):  # it has just expired
            for part in list(log.ranges.between(0, self._first.log_index))[-1:]:
                for entry in log.read(*part):
                    if entry.payload:
                        return corrected_ms(self._corrections, entry.log_index, entry.time_ms)
        return self._first.time_ms

    def _count_entries(self, entries: Iterable[LogEntry]) -> bool:
        """Returns False if not all can be read. The undo itself does not need them."""
        try:
            with rejecting_malformed_effects():
                for log_index, _, time_ms, payload in entries:
                    if any(map(payload.__contains__, self._words)):
                        self._count_entry(log_index, corrected_ms(self._corrections, log_index, time_ms), payload)
        except RewindError as error:
            logger.warning("an undo could not search the log around its writes: %s", error)
            return False
        return True

    def _count_entry(self, log_index: int, time_ms: int, payload: bytes) -> None:
        for number, part in enumerate(OriginReader().read(log_index, decode_stored(payload).effects)):
            if rows := self._shapes.count(part):
                self._tally(log_index, number).add(rows, time_ms, time_ms)

    def _count_records(self, columns: QueryColumns) -> None:
        """The boundaries are read as entries, so these records are all on one side of each."""
        columns = columns[columns.has_shape(self._shapes.shapes) & columns.has_client(None, self._shapes.address)]
        rows = columns.by_pattern(lambda pattern: pattern.rows(self._shapes.table_ids.__contains__))
        if len(times := columns.time_ms[rows > 0]):
            self._tally(int(columns.log_index[0]), 0).add(int(rows.sum()), int(times.min()), int(times.max()))

    def _tally(self, log_index: int, part: int) -> _Tally:
        if (log_index, part) < (self._first.log_index, self._first.part):
            return self._before
        return self._after if (log_index, part) > (self._last.log_index, self._last.part) else self._during
