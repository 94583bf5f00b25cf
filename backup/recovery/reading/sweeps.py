"""Reads the rows of queries that went through a table in key order, as a scan does. The log has those sorted already.

    the sweep, in log order      a  b  c  d  e  f
    all other writes, sorted        b'       e'        a, c, d and f have one write each: `SoleWrites`

Invariant: the entries of a sweep hold only single rows of one table, and each key is above all earlier ones. Every
other entry is read as `VersionReader` does. So a key that the sorted writes lack was written exactly once in the range.
"""

from bisect import bisect_left
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from heapq import merge, nlargest
from itertools import chain, groupby, islice
from operator import attrgetter, itemgetter, lt
from pathlib import Path
from typing import Final, NamedTuple

from rewinddb.backup.recovery.reading.key_sorter import batches
from rewinddb.backup.recovery.reading.local_log import CheckpointState
from rewinddb.backup.recovery.reading.log_entries import rejecting_malformed_effects
from rewinddb.backup.recovery.reading.row_versions import (
    BATCH_BYTES,
    BATCH_WRITES,
    FIRST_BATCH_WRITES,
    RowVersions,
    TableFamily,
    VersionReader,
)
from rewinddb.backup.recovery.reading.row_writes import Write, exact_keys, row_writes, write_position
from rewinddb.backup.recovery.reading.spill import HeldRows, SpilledNumbers
from rewinddb.backup.vaults.format.entries import LogEntry
from rewinddb.backup.vaults.format.key_filters import KeyFilter
from rewinddb.backup.vaults.format.log import Log
from rewinddb.backup.vaults.format.row_filter import RowFilter, rows_of
from rewinddb.backup.vaults.format.segment_ranges import IndexRanges
from rewinddb.model.erasure import HIDDEN_KEY
from rewinddb.model.log.effect import DELETE_ROW
from rewinddb.model.log.effect_types import RawEffect, SingleRowEffect

MIN_ROWS: Final = 64  # a shorter sweep is not worth a pass over the log, and gives way to one that begins later
MAX_SWEEPS: Final = 64  # tables, each of which takes a pass
MAX_SKIPPED_RANGES: Final = 10_000  # of consecutive entries of sweeps; shorter ones are read, and then dropped
LOCAL_BATCH_BYTES: Final = 1 << 20  # these stay in the processor's cache; a vault's large blocks need BATCH_BYTES

_KIND, _TABLE_ID, _EFFECT_KEY = map(itemgetter, range(3))
_KEY: Final = attrgetter("key")
_POSITION: Final = attrgetter("position")


@dataclass(slots=True)
class Sweep:
    """The log indexes of a sweep, and the numbers of its writes: all, the deletions, and the targeted ones."""

    entries: SpilledNumbers
    first_index: int
    last_index: int = 0
    last_key: bytes = b""
    rows: int = 0
    deletes: int = 0
    targeted: int = 0


class SweepFinder:
    """Finds at most one sweep for each table among the entries with targeted writes."""

    def __init__(self, scratch: Path | None) -> None:
        self._scratch = scratch
        self._sweeps: dict[int, Sweep] = {}

    @property
    def sweeps(self) -> dict[int, Sweep]:
        """By table ID."""
        return {table_id: sweep for table_id, sweep in self._sweeps.items() if sweep.targeted >= MIN_ROWS}

    def add(self, log_index: int, effects: Sequence[RawEffect], targeted: int) -> None:
        """Takes the next entry, if it begins or continues a sweep."""
        kinds = list(map(_KIND, effects))
        if not SingleRowEffect.kinds.issuperset(kinds) or len(set(map(_TABLE_ID, effects))) > 1:
            return
        table_id, keys = effects[0][1], list(map(_EFFECT_KEY, effects))
        if HIDDEN_KEY in keys or not all(map(lt, keys, islice(keys, 1, None), strict=False)):
            return
        sweep = self._sweeps.get(table_id)
        if sweep is None and len(self._sweeps) == MAX_SWEEPS:
            return
        if sweep is not None and keys[0] <= sweep.last_key:
            if sweep.rows >= MIN_ROWS:
                return
            sweep = None
        if sweep is None:
            sweep = self._sweeps[table_id] = Sweep(SpilledNumbers(self._scratch), log_index)
        sweep.entries.extend((log_index,))
        sweep.last_index, sweep.last_key = log_index, keys[-1]
        sweep.rows += len(keys)
        sweep.deletes += kinds.count(DELETE_ROW)
        sweep.targeted += targeted


def among(numbers: Iterator[int]) -> Callable[[int], bool]:
    """Returns a test of whether each of a series of ascending numbers is one of these, which ascend too."""
    following: float = -1

    def is_among(number: int) -> bool:
        nonlocal following
        while following < number:
            following = next(numbers, float("inf"))
        return following == number

    return is_among


def entries_outside(log: Log, sweeps: Collection[Sweep], first: int, last: int, only: RowFilter) -> Iterator[LogEntry]:
    """Like `Log.read`, without the entries of the sweeps."""
    ranges = _consecutive(merge(*(sweep.entries for sweep in sweeps)))
    swept = IndexRanges(nlargest(MAX_SKIPPED_RANGES, ranges, lambda one: one[1] - one[0]))
    is_swept = among(merge(*(sweep.entries for sweep in sweeps)))

    def needs(run: KeyFilter) -> bool:
        return swept.reach(run.first_index - 1) < run.last_index and only.needs(run)

    return (entry for entry in log.read(first, last, only=replace(only, needs=needs)) if not is_swept(entry.log_index))


def _consecutive(indexes: Iterable[int]) -> Iterator[tuple[int, int]]:
    """Yields the first and the last of each series of consecutive indexes."""
    low = high = 0
    for index in chain(indexes, [0]):
        if not high or index != high + 1:
            if high:
                yield low, high
            low = index
        high = index


class SoleWrites(NamedTuple):
    """Writes in key order, each the only one to its row in the range. `before` can be read once, before the next."""

    family: int
    writes: Sequence[Write]
    before: Iterable[bytes | None]

    def versions(self) -> Iterator[RowVersions]:
        for write, before in zip(self.writes, self.before, strict=True):
            yield RowVersions(self.family, write.key, before, (write,), [])


@dataclass(kw_only=True)
class SweepReader(VersionReader):
    """A `VersionReader` that does not sort the writes of sweeps.

    Attributes:
        sweeps: by the IDs of tables that are a family on their own.
        positions: of the targeted writes, ascending.
    """

    tables: Mapping[int, TableFamily]
    sweeps: Mapping[int, Sweep]
    positions: Iterable[int]
    _next: Write | None = field(default=None, init=False)  # of the sorted writes

    def __iter__(self) -> Iterator[RowVersions]:
        for part in self.parts():
            yield from part.versions() if isinstance(part, SoleWrites) else (part,)

    def parts(self) -> Iterator[RowVersions | SoleWrites]:
        """Yields the rows by table and key, most of those of the sweeps in bulk."""
        is_target = among(iter(self.positions))
        self.is_target = lambda write: is_target(write.position)
        with rejecting_malformed_effects():
            self._sorted = self._sorted_writes(self.tables)
            self._total += sum(sweep.targeted for sweep in self.sweeps.values())
            self._next = next(self._sorted, None)
            for number, family in sorted(self.tables.items()):
                if number in self.sweeps:
                    yield from self._swept(number)
                yield from self._versions(number, family, self._sorted_until(number, None))

    def _read_log(self, first: int, last: int, only: RowFilter) -> Iterable[LogEntry]:
        return entries_outside(self.span.log, self.sweeps.values(), first, last, only)

    def _sorted_until(self, number: int, last_key: bytes | None) -> Iterator[Write]:
        """Takes the sorted writes of a table up to a key, or else all."""
        while (write := self._next) is not None and write.family == number:
            if last_key is not None and write.key > last_key:
                return
            self._next = next(self._sorted, None)
            yield write

    def _swept(self, table_id: int) -> Iterator[RowVersions | SoleWrites]:
        image = next((one for one in self.span.base.tables if one.table_id == table_id), None)
        max_bytes = LOCAL_BATCH_BYTES if isinstance(self.span.base, CheckpointState) else BATCH_BYTES
        writes, count = self._writes_of(table_id), min(FIRST_BATCH_WRITES, BATCH_WRITES)
        while batch := next(batches(islice(writes, count), max_bytes), None):
            self._report(len(batch))
            keys, held = list(map(_KEY, batch)), HeldRows(self.scratch, 2 * BATCH_BYTES)
            before: dict[bytes, bytes | None] = dict.fromkeys(keys)
            if image is not None:
                before |= self.span.rows.find(image, keys, held.put)
            at = 0
            others = self._other_writes(batch, keys, before, held)
            for row in self._versions(table_id, self.tables[table_id], others):
                end = bisect_left(keys, row.key, at)
                if at < end:
                    yield SoleWrites(table_id, batch[at:end], held.get_all(map(before.get, keys[at:end])))
                yield row
                at = end + (row.key in before)
            yield SoleWrites(table_id, batch[at:], held.get_all(map(before.get, keys[at:])))
            # As in `_with_base_rows`, the rows before a deletion may be far larger than its writes.
            count = min(BATCH_WRITES, 1 + len(batch) * max_bytes // max(held.size, 1))

    def _writes_of(self, table_id: int) -> Iterator[Write]:
        sweep = self.sweeps[table_id]
        only, is_own = rows_of([table_id], exact_keys(self.keys)), among(iter(sweep.entries))
        entries = self.span.log.read(sweep.first_index, sweep.last_index, only=only)
        own = (entry for entry in entries if is_own(entry.log_index))
        if sweep.targeted == sweep.rows:
            return row_writes(own, (table_id,), is_target=True)
        is_target = among(iter(self.positions))

        def marked(write: Write) -> Write:
            write.is_target = is_target(write.position)
            return write

        return map(marked, row_writes(own, (table_id,), self.keys))

    def _other_writes(
        self, batch: list[Write], keys: list[bytes], before: dict[bytes, bytes | None], held: HeldRows
    ) -> Iterator[Write]:
        """Yields all writes of the rows up to the end of a batch, except for those that only the batch has written.

        If such a row was written between the base state and the range, it updates `before` instead.
        """
        table_id, begin = batch[0].table_id, write_position(self.first_index, 0)
        for key, writes in groupby(self._sorted_until(table_id, keys[-1]), _KEY):
            if key not in before:
                yield from writes
                continue
            earlier = None
            for write in writes:
                if not 0 <= write.position < begin:
                    earlier = earlier or Write(table_id, key, 0, table_id, held.get(before[key]))
                    own = earlier, batch[bisect_left(keys, key)]
                    yield from merge(own, chain((write,), writes), key=_POSITION)  # noqa: B031
                    break
                earlier = write
            else:
                assert earlier is not None
                before[key] = earlier.row and held.put(earlier.row)
