"""Keeps disk reads off the serving thread: prefetches for queries, for index builds and for applying the log.

*Slow* describes the disk: a miss has recently made a thread sleep (`storage/disk_latency`). *Warm* describes a table:
its recent reads were all cached. A table is *cold* if the disk is slow and the table is not warm, and only then do its
scans and unique lookups go to threads. For example, on a slow disk `sessions` becomes warm after 2,000 cached rows
without a miss in five seconds, and is cold again with its next miss. On a fast disk, no table is cold.
"""

from collections import Counter, deque
from collections.abc import Callable, Sequence
from functools import partial
from typing import Final, cast

from rewinddb.consensus.logstore import LogStore
from rewinddb.consensus.messages import EntryKind
from rewinddb.consensus.ports import StateMachine
from rewinddb.consensus.raftlog import Unreadable
from rewinddb.model.catalog import Table
from rewinddb.model.errors import Corrupt, Overloaded
from rewinddb.model.log.effect import decode_stored, row_changes
from rewinddb.model.log.effect_types import SingleRowEffect
from rewinddb.model.scan_pause import LongScan, give_up, with_pause
from rewinddb.model.values.keys import prefix_range
from rewinddb.reql.context.disk import Load, RowChange, ScanChunk
from rewinddb.reql.context.responses import DoneCallback
from rewinddb.server.data.unique import EnforcedIndexes
from rewinddb.server.data.write_order import WriteOrder
from rewinddb.storage.layout import sindex_prefix, table_prefix
from rewinddb.storage.machine import Machine
from rewinddb.storage.prefetch import Job
from rewinddb.storage.read_threads import Soon
from rewinddb.storage.rocks import RocksEngine
from rewinddb.storage.row_cache import LOOKUP_KEYS

WARM_HITS: Final = 2000  # a table with this many cached rows and no miss in a period counts as warm
WARM_PERIOD_TICKS: Final = 5
LOOKAHEAD_BYTES: Final = 256 << 10  # of log entries; rows loaded much earlier could be evicted before their use


class DiskReads:
    """Implements `reql.context.disk.Disk` on a machine's current engine."""

    def __init__(self, machine: Machine, soon: Soon) -> None:
        self._machine = machine
        self._soon = soon
        self._order = WriteOrder()
        self._waiting = self._order.waiting
        self._warm: set[int] = set()  # table IDs
        self._hits: Counter[int] = Counter()  # by table ID, in this period
        self._missed: set[int] = set()
        self._enforced: dict[int, EnforcedIndexes] = {}  # by table ID, in this period
        self._ticks = self._stall_count = 0
        self.is_slow = False  # a plain attribute, since every read tests it; cleared by `tick`
        self._attach()
        machine.on_switch = self._attach

    def _attach(self) -> None:
        self._engine = engine = cast(RocksEngine, self._machine.engine)
        self._latency, self._prefetcher = engine.latency, engine.prefetcher
        self._warm.clear()
        engine.latency.on_slow = partial(setattr, self, "is_slow", True)  # noqa: FBT003
        if engine.latency.is_slow or engine.files():  # nothing of them is cached yet
            engine.latency.assume_slow()

    def is_cold(self, table_id: int) -> bool:
        if not self.is_slow:
            return False
        latency = self._latency
        if not latency.is_slow and not self._waiting:
            return False
        if latency.stall_count != self._stall_count:
            self._stall_count = latency.stall_count
            self._warm.clear()
        return table_id not in self._warm

    def is_cached(self, table_id: int, key: bytes) -> bool:
        key = table_prefix(table_id) + key
        return key not in self._waiting and (not self._latency.is_slow or self._prefetcher.is_cached(key))

    def plan_get(self, table_id: int, key: bytes) -> Load | None:
        stored_key = table_prefix(table_id) + key
        if stored_key in self._waiting:
            return self.plan_rows(table_id, [key], is_view=False, is_write=False)
        if not self._latency.is_slow or self._prefetcher.is_likely_cached(stored_key):
            return None
        self._missed.add(table_id)
        self._warm.discard(table_id)
        return partial(self._load_row, stored_key)

    def _load_row(self, key: bytes, done: DoneCallback) -> None:
        self._prefetcher.load_keys((key,), True, self._soon, self._order.hold(key, done))  # noqa: FBT003 (each cold get)

    def plan_rows(
        self, table_id: int, keys: Sequence[bytes], is_view: bool, is_write: bool, query: object = None
    ) -> Load | None:
        prefix = table_prefix(table_id)
        keys = [prefix + key for key in keys]
        if not is_view:
            load = self._plan_keys(keys)
        else:
            load = self._load(self._prefetcher.view_jobs(keys)) if self.is_cold(table_id) else None
        self._count(table_id, len(keys), load)
        return self._order.ordered(load, keys, is_write or len(keys) == 1, query)

    def _plan_keys(self, keys: Sequence[bytes]) -> Load | None:
        if not self._latency.is_slow:
            return None
        keeps, is_cached = len(keys) <= LOOKUP_KEYS, self._prefetcher.is_cached
        missing = [key for key in keys if not is_cached(key, keeps)]
        return partial(self._load_keys, missing, keeps) if missing else None

    def _load_keys(self, keys: list[bytes], keeps: bool, done: DoneCallback) -> None:
        self._prefetcher.load_keys(keys, keeps, self._soon, partial(done, None))

    def plan_unique(self, table: Table, changes: Sequence[RowChange], query: object) -> Load | None:
        table_id = table.table_id
        if not self.is_cold(table_id):
            return None
        enforced = self._enforced.get(table_id)
        if enforced is None or enforced.options is not table.options:
            enforced = self._enforced[table_id] = EnforcedIndexes(table)
        gained = {key for _, old, new in changes for key in enforced.keys_of(new) - enforced.keys_of(old)}
        ranges = [prefix_range(sindex_prefix(index_id) + key) for index_id, key in gained]
        prefix = table_prefix(table_id)
        entries = self._load([job for low, high in ranges for job in self._prefetcher.range_jobs(low, high, 1)])
        plan_holders = partial(self._plan_holders, prefix, ranges)
        load = plan_holders() if entries is None else partial(_load_in_turn, entries, plan_holders)
        self._count(table_id, len(ranges), load)
        if load is None:
            return None
        return self._order.ordered(load, [prefix + key for key, *_ in changes], holds=True, query=query)

    def _plan_holders(self, prefix: bytes, ranges: Sequence[tuple[bytes, bytes]]) -> Load | None:
        """Plans the load of the first row in each range of index entries."""
        try:
            first = partial(with_pause, give_up, self._engine.scan_chunk)
            keys = [prefix + key for low, high in ranges for key in first(low, high, 1)[1]]
        except Corrupt, LongScan:
            return None  # the check reports the error, or reads the rows itself
        return self._plan_keys(keys)

    def plan_scan(self, table_id: int, chunk: ScanChunk) -> Load | None:
        engine = self._engine
        prefix = sindex_prefix(chunk.index_id) if chunk.index_id else table_prefix(table_id)
        jobs: list[Job] = []
        for low, high in chunk.ranges:
            if chunk.reverse or not engine.has_cached_lookup(prefix + low, prefix + high, chunk.limit):
                jobs += engine.prefetcher.range_jobs(prefix + low, prefix + high, chunk.limit, chunk.reverse)
        load = self._load(jobs)
        self._count(table_id, chunk.limit, load)
        return load

    def primary_keys(self, chunk: ScanChunk) -> list[bytes]:
        prefix = sindex_prefix(chunk.index_id)
        keys: list[bytes] = []
        for low, high in chunk.ranges:
            keys += self._engine.scan_values(prefix + low, prefix + high, chunk.limit, chunk.reverse)[0]
            if len(keys) >= chunk.limit:
                break
        return keys

    def plan_index_build(self) -> Load | None:
        """Plans the load of an index build's next chunk, even a cached one, unless the disk is fast."""
        chunk = self._machine.builds.next_chunk() if self.is_slow else None
        if chunk is None:
            return None
        return self._load(self._prefetcher.range_jobs(*chunk)) or (lambda done: done(None))

    def plan_entries(self, payloads: Sequence[bytes]) -> Load | None:
        """Plans the load of the rows that log entries replace."""
        keys = [
            table_prefix(table_id) + key
            for payload in payloads
            for table_id, key, _ in row_changes(filter(SingleRowEffect.includes, decode_stored(payload).effects))
        ]
        return self._plan_keys(keys)

    def tick(self) -> None:
        """Call every second."""
        self._latency.tick()
        self._prefetcher.tick()
        self.is_slow = self._latency.is_slow or bool(self._waiting)
        self._ticks += 1
        if self._ticks % WARM_PERIOD_TICKS == 0:
            self._warm.update(table_id for table_id, hits in self._hits.items() if hits >= WARM_HITS)
            self._warm -= self._missed
            self._hits.clear()
            self._enforced.clear()
            self._missed.clear()

    def _count(self, table_id: int, rows: int, load: Load | None) -> None:
        if load is not None:
            self._missed.add(table_id)
            self._warm.discard(table_id)
        else:
            self._hits[table_id] += rows

    def _load(self, jobs: list[Job]) -> Load | None:
        return partial(self._start, jobs) if jobs else None

    def _start(self, jobs: list[Job], done: DoneCallback) -> None:
        self._prefetcher.start(jobs, self._soon, partial(done, None))


def _load_in_turn(first: Load, plan_second: Callable[[], Load | None], done: DoneCallback) -> None:
    def load_second(error: BaseException | None) -> None:
        second = plan_second()
        if second is None:
            done(None)
        else:
            second(done)

    first(load_second)


class PrefetchingMachine:
    """A `StateMachine` that stalls until the rows which its entries replace are cached.

    It looks ahead in the log, so that the reads for many entries overlap. The leader's own entries need none: their
    queries have just read the rows.
    """

    def __init__(self, machine: StateMachine, disk: DiskReads, log: LogStore, is_serving: Callable[[], bool]) -> None:
        self._machine = machine
        self._disk = disk
        self._log = log
        self._is_serving = is_serving
        self._planned_index = self._planned_bytes = 0
        self._planned: deque[tuple[int, int]] = deque()  # (first log index, bytes) of each step of `_look_ahead`
        self._loading: deque[int] = deque()  # the first log index of each load in progress

    @property
    def applied_index(self) -> int:
        return self._machine.applied_index

    def flush(self) -> int:
        return self._machine.flush()

    def apply(self, entries: Sequence[tuple[int, bytes]]) -> None:
        if self._disk.is_slow and entries and not self._is_serving():
            last = entries[-1][0]
            self._look_ahead(last)
            if self._loading and min(self._loading) <= last:
                raise Overloaded("the rows that the entries replace are being read")
        self._machine.apply(entries)

    def _look_ahead(self, last: int) -> None:
        """Starts the loads for the entries up to `last`, and for some beyond them."""
        log = self._log
        first = max(self._planned_index, self.applied_index, log.first_index() - 1) + 1
        while self._ahead_bytes(last) < LOOKAHEAD_BYTES and first <= log.last_index():
            try:
                found = log.entries(first, log.last_index() + 1, LOOKAHEAD_BYTES)
            except Unreadable:
                return  # the node retries these entries when it has to apply them
            try:
                load = self._disk.plan_entries([one.data for one in found if one.kind is EntryKind.NORMAL and one.data])
            except Corrupt:
                load = None  # reported when that entry is applied, after those before it
            if load is not None:
                self._loading.append(first)
                load(partial(self._loaded, first))
            self._planned_index = found[-1].index
            size = sum(len(one.data) for one in found)
            self._planned.append((first, size))
            self._planned_bytes += size
            first = self._planned_index + 1

    def _ahead_bytes(self, last: int) -> int:
        """The size of the steps that begin after `last`."""
        while self._planned and self._planned[0][0] <= last:
            self._planned_bytes -= self._planned.popleft()[1]
        return self._planned_bytes

    def _loaded(self, first: int, error: BaseException | None) -> None:
        self._loading.remove(first)
