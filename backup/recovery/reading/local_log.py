"""A server's WAL as a `Log`, and its checkpoints as base states.

They are read alongside the running server, and only up to the entry that it reports as committed.

A log that starts at index 1 needs no base backup. For one that starts later, and before the oldest checkpoint, a
state with today's databases and no tables is assumed, so only tables created since are known. `LogWalk`
corrects the databases from the log.
"""

from collections.abc import Callable, Collection, Generator, Iterable, Iterator, Mapping
from contextlib import closing
from dataclasses import astuple, dataclass, replace
from functools import cached_property
from itertools import chain
from pathlib import Path
from typing import Final

from rewinddb.backup.recovery.reading.checkpoints import FILTERS_DIR, RETAINED_LOG_DIR, Checkpoint, blaming_checkpoint
from rewinddb.backup.recovery.reading.erased_rows import logged_documents
from rewinddb.backup.recovery.reading.image_rows import CheckpointRows
from rewinddb.backup.recovery.reading.local_filters import LocalFilters
from rewinddb.backup.vaults.format.entries import LogEntry, as_log_entry
from rewinddb.backup.vaults.format.key_filters import KeyFilter
from rewinddb.backup.vaults.format.log import Entries, Log
from rewinddb.backup.vaults.format.manifest import LOG_START, BareState, BaseState, SliceName, TableImage
from rewinddb.backup.vaults.format.row_filter import EntryRun, RowFilter, SearchedKeys, skip_runs
from rewinddb.backup.vaults.format.segment_ranges import IndexRanges
from rewinddb.model.catalog import Catalog
from rewinddb.model.erasure import ERASURE_LIST, Erasure
from rewinddb.model.errors import RewindError
from rewinddb.model.key_hashes import key_hash
from rewinddb.model.log.clock_steps import ClockStep
from rewinddb.model.log.effect import Effect, decode_stored, row_changes, time_of
from rewinddb.model.log.effect_types import CreateDatabase
from rewinddb.storage.catalog_documents import creation_effects
from rewinddb.storage.checkpoint_reader import CheckpointReader
from rewinddb.wal.inspection import scan
from rewinddb.wal.log_tail import EntriesGone, Known, LogTail, Position
from rewinddb.wal.record import FIRST_ENTRY_KIND, HEADER_BYTES, Record

READ_BYTES: Final = 256 << 10


class LogSegmentReleased(RewindError):
    """The server released the part of its log that was being read."""

    is_of_source = True


@dataclass(frozen=True, slots=True)
class LocalSegment(SliceName):
    """A range of the local log, standing in for an archived segment."""

    @property
    def name(self) -> str:
        return "this server's log"


@dataclass(frozen=True, slots=True)
class LocalLogInfo:
    """The location and extent of a server's local log and checkpoints.

    Attributes:
        folder: the WAL directory.
        terms: (first entry, raft_term) runs from `first_index` on.
        databases: (UUID, name) of the current databases.
        generation: see `CheckpointManager`.
    """

    folder: Path
    first_index: int
    last_index: int
    terms: tuple[tuple[int, int], ...]
    now_ms: int
    erasures: tuple[Erasure, ...]
    databases: tuple[tuple[str, str], ...] = ()
    cluster_id: str = ""
    clock_steps: tuple[ClockStep, ...] = ()
    checkpoints_folder: Path | None = None
    checkpoints: tuple[Checkpoint, ...] = ()
    generation: int = 0

    @classmethod
    def scan(cls, folder: Path, now_ms: int) -> LocalLogInfo:
        """Describes a WAL from its files alone, without help from its server."""
        state = scan(folder).log_state
        terms = tuple(state.terms.runs(state.first_index - 1, state.last_index))
        info = cls(folder, state.first_index, state.last_index, terms, now_ms, erasures=())
        entries = LocalLog(info).read(info.first_index, info.last_index)
        puts = (put for entry in entries for put in logged_documents(entry.payload, ERASURE_LIST.name))
        return replace(info, erasures=tuple(ERASURE_LIST.decode(put.document) for put in puts))

    @property
    def known(self) -> Known:
        return Known(self.first_index, self.last_index, self.terms)

    def open_tail(self, read_bytes: int = READ_BYTES) -> LogTail:
        older = None if self.checkpoints_folder is None else self.checkpoints_folder / RETAINED_LOG_DIR
        return LogTail(self.folder, read_bytes=read_bytes, older=older)


class LocalLog(Log):
    """A server's WAL, with the checkpoints as segment boundaries. Reading raises LogSegmentReleased."""

    def __init__(self, info: LocalLogInfo) -> None:
        self.first_index = info.first_index
        self.last_index = info.last_index
        self._known = info.known
        self._info = info
        term = self.term(info.first_index - 1)
        super().__init__(_segments(info), {} if term is None else {info.first_index - 1: term})

    def scan(self, requested: IndexRanges, only: RowFilter | None, until_ms: int | None) -> Entries:
        with closing(self._read(requested, only, until_ms, _entries_of)) as lists:
            yield from chain.from_iterable(lists)

    def records(self, first: int, last: int) -> Iterator[LogEntry | Record]:
        """Like `read` within `ranges`, but faster: it omits membership changes, and does not decode timestamps."""
        return chain.from_iterable(self._read(self.ranges.between(first, last), None, None, _with_effects))

    def _read[T](
        self,
        requested: IndexRanges,
        only: RowFilter | None,
        until_ms: int | None,
        convert: Callable[[list[Record]], Iterable[T]],
    ) -> Generator[Iterable[LogEntry | T]]:
        with closing(self._info.open_tail()) as tail:
            folder = self._info.checkpoints_folder
            filters = None if folder is None else LocalFilters(folder / FILTERS_DIR, tail)
            runs: Iterable[EntryRun[Position | None] | list[LogEntry]]
            if filters is None or only is None:
                runs = (
                    EntryRun(low, high, None, filters.position(low) if filters else None) for low, high in requested
                )
            else:
                runs = skip_runs((run for one in requested for run in filters.runs(*one)), only, until_ms)
                if (keys := only.keys) and until_ms is None:
                    runs = (run if isinstance(run, list) else self._search_run(tail, run, keys) or run for run in runs)
            try:
                for run in runs:
                    yield from [run] if isinstance(run, list) else map(convert, self._read_run(tail, run))
            except (EntriesGone, FileNotFoundError) as error:
                raise LogSegmentReleased(
                    "The server deleted the log segment that was being read.", "Try again."
                ) from error

    def summaries(self, first: int, last: int) -> Iterator[list[KeyFilter]]:
        if (folder := self._info.checkpoints_folder) is not None:
            with closing(self._info.open_tail()) as tail:
                yield from LocalFilters(folder / FILTERS_DIR, tail).summaries(first, last)

    def _search_run(self, tail: LogTail, run: EntryRun[Position | None], keys: SearchedKeys) -> list[LogEntry] | None:
        """Returns a run's outline and its entries with the keys, if these have as many writes as its filter counts."""
        found, indexes = run.filter, range(run.first_index, run.last_index + 1)
        if found is None or run.location is None or indexes != range(found.first_index, found.last_index + 1):
            return None
        size = found.size + 3 * HEADER_BYTES * len(indexes)  # leaves room for a record of Raft's state after each
        entries, writes = {entry.log_index: entry for entry in found.outline}, {}
        for kind, raft_term, log_index, payload in tail.search(run.location, size, keys.pattern):
            if kind == FIRST_ENTRY_KIND and log_index in indexes and raft_term == self.term(log_index):
                time_ms, effects = decode_stored(payload)
                if count := sum(key_hash(table_id, key) in keys.hashes for table_id, key, _ in row_changes(effects)):
                    entries[log_index], writes[log_index] = LogEntry(log_index, raft_term, time_ms, payload), count
        return sorted(entries.values()) if sum(writes.values()) == sum(map(found.count, keys.hashes)) else None

    def _read_run(self, tail: LogTail, run: EntryRun[Position | None]) -> Iterator[list[Record]]:
        low, known = run.first_index, self._known._replace(last_index=min(run.last_index, self.last_index))
        if run.location is not None:
            tail.seek(low, run.location)
        while low <= run.last_index:
            records = tail.read(low, known, READ_BYTES)
            if not records:
                raise LogSegmentReleased(f"The server's log ends unexpectedly before entry {low}.", "Try again.")
            yield records
            low = records[-1].log_index + 1

    def term(self, index: int) -> int | None:
        """Returns the raft_term of an entry, including the one just before the log; None if unknown."""
        return self._known.term(index) if self.first_index - 1 <= index <= self.last_index else None

    def segment(self, first: int, last: int) -> LocalSegment:
        """Describes a range of entries as a segment, with its first and last timestamps."""
        backwards = (entry for index in range(last, first - 1, -1) for entry in self.read(index, index))
        return LocalSegment(first, last, _first_time_ms(self.read(first, last)), _first_time_ms(backwards))

    def base_states(self, without: Collection[str]) -> tuple[BaseState, ...]:
        """Returns the checkpoints that are not in `without`, after the start of the log if that is earlier."""
        info, before = self._info, self.first_index - 1
        states = tuple(CheckpointState(info, one) for one in info.checkpoints if one.name not in without)
        if states and states[0].log_index <= before:
            return states
        catalog = tuple(CreateDatabase(uuid, name) for uuid, name in info.databases if before)
        time_ms = _first_time_ms(self.read(self.first_index, self.last_index)) if before else 0
        return BareState(LOG_START, info.cluster_id, before, self.term(before) or 0, time_ms, catalog), *states


def _entries_of(records: list[Record]) -> Iterator[LogEntry]:
    for kind, raft_term, log_index, data in records:
        payload = data if kind == FIRST_ENTRY_KIND else b""
        yield as_log_entry((log_index, raft_term, time_of(payload) if payload else 0, payload))


def _with_effects(records: list[Record]) -> list[Record]:
    return [record for record in records if record.kind == FIRST_ENTRY_KIND]


def _first_time_ms(entries: Iterable[LogEntry]) -> int:
    return next((entry.time_ms for entry in entries if entry.time_ms), 0)


def _segments(info: LocalLogInfo) -> Iterator[LocalSegment]:
    """Splits the log at the checkpoints, whose times are known."""
    first, first_ms = info.first_index, 0
    for checkpoint in info.checkpoints:
        if checkpoint.log_index >= first:
            yield LocalSegment(first, checkpoint.log_index, first_ms, checkpoint.time_ms)
        first, first_ms = max(first, checkpoint.log_index + 1), checkpoint.time_ms
    if first <= info.last_index:
        yield LocalSegment(first, info.last_index, first_ms, max(info.now_ms, first_ms))


class CheckpointState(BaseState):
    """A local checkpoint. It is opened when its contents are first needed, and then stays locked."""

    selection = left_out = other_databases = ancestors = ()

    def __init__(self, info: LocalLogInfo, checkpoint: Checkpoint) -> None:
        self.image, self.cluster_id = checkpoint.name, info.cluster_id
        self.log_index, self.raft_term, self.time_ms = astuple(checkpoint)
        self._folder = Path(info.checkpoints_folder or "", checkpoint.name)

    @cached_property
    def locked_rows(self) -> CheckpointRows:
        return CheckpointRows(self._folder)

    @cached_property
    def _summary(self) -> tuple[Catalog, Mapping[int, int]]:
        with blaming_checkpoint(self.image), CheckpointReader(self.locked_rows.folder) as found:
            return found.catalog, found.counts

    @cached_property
    def catalog(self) -> tuple[Effect, ...]:  # type: ignore[override]
        return tuple(creation_effects(self._summary[0]))

    @cached_property
    def next_id(self) -> int:  # type: ignore[override]
        return self._summary[0].next_id

    @cached_property
    def tables(self) -> tuple[TableImage, ...]:  # type: ignore[override]
        catalog, counts = self._summary
        return tuple(
            TableImage(one, table.uuid, catalog.database_name(table), table.name, counts.get(one, 0), 0, "", ())
            for one, table in sorted(catalog.stored_tables.items())
        )
