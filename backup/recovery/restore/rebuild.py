"""Rebuilds the state at a recovery target: loads a base backup, then replays the log with the live state machine.

Restores, time-travel queries, synthetic backups, verification and branches all use this, with vaults or local
checkpoints, for all tables or some. The directory gets its final name only when the target is reached, and the next
attempt removes the leftovers of an interrupted one.
"""

import shutil
from collections import defaultdict
from collections.abc import Callable, Collection, Iterable, Iterator, Sequence
from contextlib import closing, contextmanager
from dataclasses import dataclass
from functools import partial
from itertools import dropwhile
from pathlib import Path
from typing import Final

from msgspec import Struct

from rewinddb.backup.images.image_loading import Progress
from rewinddb.backup.recovery.reading.image_rows import SCRATCH_SETTINGS
from rewinddb.backup.recovery.reading.log_entries import rejecting_malformed_effects
from rewinddb.backup.recovery.reading.sources import RestoreSource
from rewinddb.backup.recovery.reading.target_scan import TargetScan, touching
from rewinddb.backup.recovery.reading.write_batches import write_batches
from rewinddb.backup.recovery.restore.changed_keys import ChangedKeys
from rewinddb.backup.vaults.format.entries import LogEntry
from rewinddb.backup.vaults.format.row_filter import rows_of
from rewinddb.model.catalog import Catalog, Index, Table
from rewinddb.model.errors import ReqlError, UnfitArchive
from rewinddb.model.index_function import IndexFunction
from rewinddb.model.log.effect import Effect, encode, receipts_in
from rewinddb.model.log.effect_types import RawEffect, RowEffect, SystemEffect
from rewinddb.model.log.receipts import ReceiptChange
from rewinddb.model.selection import TableName
from rewinddb.model.values import datum as d
from rewinddb.model.values.keys import primary_key_bytes
from rewinddb.storage.checkpoint_reader import CheckpointReader
from rewinddb.storage.machine import PART_BYTES, Machine
from rewinddb.storage.rocks import RocksEngine, outlasting_stalls
from rewinddb.storage.rocks_options import RocksSettings

FULL_SETTINGS: Final = RocksSettings(cache_bytes=256 << 20)
LINKED_SETTINGS: Final = RocksSettings(
    cache_bytes=128 << 20, compacts=False
)  # compaction would copy the hard-linked files
MERGED_BYTES: Final = 64 << 20  # of changed rows in memory
ROW_OVERHEAD_BYTES: Final = 140  # two object headers and a dict slot
STEP_ROWS: Final = 256  # merged rows per write, unless they are large

IndexFunctions = Callable[[Table, Index], IndexFunction]


class TableSubset(Struct, frozen=True):
    """A subset of the tables at a surveyed target."""

    survey: TargetScan
    tables: Sequence[Table]


class RebuildResult(Struct, frozen=True):
    """The result of a rebuild. `counts` maps the ID of each requested table to its row count."""

    log_index: int
    raft_term: int
    time_ms: int
    entries: int
    catalog: Catalog
    counts: dict[int, int]

    @property
    def rows(self) -> int:
        return sum(self.counts.values())


@contextmanager
def scratch_directory(path: Path) -> Iterator[Path]:
    """Reserves a path for the block to create. Deletes what is there, both from an earlier attempt and afterwards."""
    path.parent.mkdir(parents=True, exist_ok=True)
    shutil.rmtree(path, ignore_errors=True)
    try:
        yield path
    finally:
        shutil.rmtree(path, ignore_errors=True)


def rebuild(
    source: RestoreSource,
    folder: Path,
    progress: Progress,
    chosen: TableSubset | None = None,
    workers: int = 0,
    index_functions: IndexFunctions | None = None,
    changed: ChangedKeys | None = None,
) -> RebuildResult:
    """Atomically creates the storage directory `folder` with the state at a planned target.

    Args:
        chosen: rebuild only these tables, and validate their rows unless this server wrote them.
        workers: number of processes for loading a large base backup.
        index_functions: maintain the existing indexes; without it they must be built again.
        changed: receives the keys that the log writes.

    Raises UnfitArchive, Corrupt, VaultUnavailable or DiskFull.
    """
    with scratch_directory(folder.with_name(folder.name + ".rebuilding")) as loading:
        with rejecting_malformed_effects():
            source.rows.load_into(loading, None if chosen is None else chosen.tables, workers, progress)
            rebuilt = _replay(source, loading, progress, chosen, index_functions, changed)
        if chosen is not None and not source.is_trusted:
            _validate_rows(loading, chosen, progress)
        loading.rename(folder)
    return rebuilt


def _replay(
    source: RestoreSource,
    folder: Path,
    progress: Progress,
    chosen: TableSubset | None,
    index_functions: IndexFunctions | None,
    changed: ChangedKeys | None,
) -> RebuildResult:
    plan, last_index = source.plan, source.plan.last_index
    table_ids = only = None
    if chosen is not None:
        table_ids = {table.table_id for table in chosen.tables}
        needed = touching(source, chosen.survey, table_ids, with_catalog=True)
        only, last_index = rows_of(table_ids, within=needed), max(needed.last, plan.image.log_index)
    settings = LINKED_SETTINGS if source.is_trusted else FULL_SETTINGS if chosen is None else SCRATCH_SETTINGS
    with closing(RocksEngine(folder, settings)) as engine:
        machine = Machine(engine, index_functions)
        machine.replaced.disable()
        replay = LogReplay(machine, table_ids, last_index, progress, changed=changed)
        with closing(source.entries(only)) as entries:  # stops its threads even if applying fails
            replay.apply(entries)
        machine.flush()
        requested = machine.catalog.tables if table_ids is None else table_ids
        counts = {one: machine.store.count(one) if one in machine.catalog.tables else 0 for one in requested}
    raft_term, time_ms = replay.raft_term or plan.image.raft_term, replay.time_ms or plan.image.time_ms
    return RebuildResult(replay.log_index, raft_term, time_ms, replay.entries, machine.catalog, counts)


def replay_more_tables(
    source: RestoreSource,
    folder: Path,
    progress: Progress,
    chosen: TableSubset,
    index_functions: IndexFunctions | None = None,
) -> None:
    """Brings further tables to the target in a directory that `rebuild` made from the same checkpoint for others.

    Its catalog is at the target already, and these tables still have the rows of the checkpoint. Their writes are
    applied as new entries.
    """
    table_ids = {table.table_id for table in chosen.tables}
    needed = touching(source, chosen.survey, table_ids)
    entries = source.entries(rows_of(table_ids, within=needed))
    count = max(needed.last - source.plan.image.log_index, 0)
    with closing(RocksEngine(folder, LINKED_SETTINGS)) as engine, rejecting_malformed_effects():
        machine = Machine(engine, index_functions)
        machine.replaced.disable()
        first = machine.applied_index + 1
        replay = LogReplay(machine, table_ids, first + count, progress, only_rows=True)
        replay.apply(LogEntry(log_index, *entry[1:]) for log_index, entry in enumerate(entries, first))
        machine.flush()


@dataclass(eq=False, repr=False)
class LogReplay:
    """Applies log entries to a storage directory that has no readers yet.

    Only the last write to a row matters, so the row changes of many entries are merged, and written in key order when
    they fill MERGED_BYTES. Any other entry is applied alone, after those before it unless it only changes system
    documents. The directory is therefore a state of the log only when `apply` has returned.

    With `table_ids`, receipts and the rows of other tables are skipped, and with `only_rows` so is everything but rows.
    """

    machine: Machine
    table_ids: Collection[int] | None
    last_index: int
    progress: Progress
    only_rows: bool = False
    changed: ChangedKeys | None = None

    def __post_init__(self) -> None:
        self.log_index = self._first_index = self.machine.applied_index
        self.raft_term = self.time_ms = self.entries = 0
        self._total = self.last_index - self._first_index
        self._rows: defaultdict[int, dict[bytes, bytes | None]] = defaultdict(dict)  # by table ID and key
        self._receipts: list[ReceiptChange] = []
        self._bytes = 0

    def apply(self, entries: Iterable[LogEntry]) -> None:
        tables, table_ids = self._rows, self.table_ids
        unapplied = dropwhile(lambda entry: entry.log_index <= self.log_index, entries)
        for taken, _, writes, others in write_batches(unapplied):
            size = self._bytes
            for write in writes if table_ids is None else (one for one in writes if one.table_id in table_ids):
                rows, key, row = tables[write.table_id], write.key, write.row
                if old := rows.get(key):
                    size -= len(old)
                else:
                    size += ROW_OVERHEAD_BYTES + len(key)
                size += len(row or b"")
                rows[key] = row
            if table_ids is None:
                receipts = [change for entry in taken for change in receipts_in(entry.payload)]
                self._receipts += receipts
                size += sum(ROW_OVERHEAD_BYTES + len(record or b"") for _, record in receipts)
            self._bytes, self.entries = size, self.entries + len(taken)
            self.log_index, self.raft_term = taken[-1].log_index, taken[-1].raft_term
            self.time_ms = next((entry.time_ms for entry in reversed(taken) if entry.time_ms), self.time_ms)
            if effects := others if table_ids is None else list(filter(self._is_selected, others)):
                self._apply_alone(effects)
            if self._bytes >= MERGED_BYTES:
                self._apply_merged()
            self._report()
        self._apply_merged()
        self.machine.skip_to(self.log_index)
        self._write()

    def _is_selected(self, effect: RawEffect) -> bool:
        assert self.table_ids is not None
        return effect[1] in self.table_ids if effect[0] in RowEffect.kinds else not self.only_rows

    def _apply_alone(self, effects: list[Effect]) -> None:
        if not all(map(SystemEffect.includes, effects)):
            self._apply_merged()
        if self.changed is not None:
            self.changed.add_effects(effects)
        self.machine.skip_to(self.log_index - 1)
        self._write((self.log_index, encode(effects, self.time_ms)))

    def _apply_merged(self) -> None:
        count = min(STEP_ROWS, 1 + PART_BYTES * sum(map(len, self._rows.values())) // (self._bytes or 1))
        for table_id in sorted(self._rows):
            rows = self._rows.pop(table_id)
            if self.changed is not None:
                self.changed.add(table_id, rows)
            keys = sorted(rows)
            for start in range(0, len(keys), count):
                step = keys[start : start + count]
                self.machine.stage_merged(table_id, step, list(map(rows.pop, step)))
                self._write()
                self._report()
        if self._receipts:
            self.machine.stage_merged_receipts(self._receipts)
            self._write()
        self._receipts, self._bytes = [], 0

    def _write(self, *entries: tuple[int, bytes]) -> None:
        """Writes what the machine has staged, and then applies the entries."""
        outlasting_stalls(partial(self.machine.apply, entries))

    def _report(self) -> None:
        self.progress("log", self.log_index - self._first_index, self._total)


def _validate_rows(folder: Path, chosen: TableSubset, progress: Progress) -> None:
    """Checks that every row is an object stored under its own primary key, since drivers receive it unchanged."""
    with CheckpointReader(folder) as image:
        for table in chosen.tables:
            name, total, count = chosen.survey.table_name(table), image.count(table.table_id), 0
            for block in image.blocks(table.table_id):
                check_rows(name, table.primary_key, block.keys, block.rows)
                count += len(block.rows)
                progress("checked", count, total)
            if count != total:
                raise UnfitArchive(f"Table {name} has {count} rows, but {total} were counted.")


def check_rows(name: TableName, primary_key: str, keys: Sequence[bytes], rows: Sequence[bytes]) -> None:
    """Raises UnfitArchive unless each row is an object stored under its own primary key."""
    loads, is_object = d.loads, d.is_object
    try:
        for key, row in zip(keys, rows, strict=True):
            datum = loads(row)
            if not is_object(datum) or primary_key_bytes(datum[primary_key]) != key:
                raise UnfitArchive(f"Table {name} has a row stored under the wrong primary key.")
    except (ValueError, KeyError, ReqlError, RecursionError) as error:
        raise UnfitArchive(f"Table {name} has an invalid row: {error!r}.") from error
