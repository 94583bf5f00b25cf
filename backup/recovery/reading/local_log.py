"""Presents a server's local WAL and checkpoints as a source for point-in-time recovery.

They are read alongside the running server, and only up to the entry that it reports as committed. They have a vault's
interface: checkpoints are the base backups, and the log between them the segments.

A log that starts at index 1 needs no base backup. For one that starts later, and before the oldest checkpoint, a
state with today's databases and no tables is assumed, so only tables created since are known. `LogWalk`
corrects the databases from the log.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator, Mapping
from contextlib import closing
from dataclasses import astuple, dataclass, replace
from functools import cached_property
from pathlib import Path
from typing import Final

from rewinddb.backup.recovery.reading.checkpoints import FILTERS_DIR, RETAINED_LOG_DIR, Checkpoint
from rewinddb.backup.recovery.reading.erased_rows import hide_in_entries, hide_in_rows, logged_erasures
from rewinddb.backup.recovery.reading.image_rows import CheckpointRows, EmptyRows, ImageRows
from rewinddb.backup.recovery.reading.local_filters import LocalFilters
from rewinddb.backup.recovery.reading.sources import AvailableHistory
from rewinddb.backup.vaults.format.base_state import LOG_START, BareState, BaseState
from rewinddb.backup.vaults.format.entries import LogEntry
from rewinddb.backup.vaults.format.manifest import SliceName, TableImage
from rewinddb.backup.vaults.format.plan import IdleMark, ReplayPlan, ReplayStep
from rewinddb.backup.vaults.format.row_filter import EntryRun, skip_runs
from rewinddb.backup.vaults.format.vault_contents import HistoryListing
from rewinddb.model.catalog import Catalog
from rewinddb.model.clock_steps import ClockStep
from rewinddb.model.effect import Effect, time_of
from rewinddb.model.effect_types import CreateDatabase
from rewinddb.model.erasure import Erasure, ErasureList
from rewinddb.model.errors import RewindError
from rewinddb.storage.catalog_documents import creation_effects
from rewinddb.storage.checkpoint_reader import CheckpointReader
from rewinddb.wal.inspection import scan
from rewinddb.wal.log_tail import EntriesGone, Known, LogTail, Position
from rewinddb.wal.record import FIRST_ENTRY_KIND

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
        return replace(info, erasures=tuple(logged_erasures(LocalLog(info).entries())))

    @property
    def known(self) -> Known:
        return Known(self.first_index, self.last_index, self.terms)

    def open_tail(self, read_bytes: int = READ_BYTES) -> LogTail:
        older = None if self.checkpoints_folder is None else self.checkpoints_folder / RETAINED_LOG_DIR
        return LogTail(self.folder, read_bytes=read_bytes, older=older)


class LocalLog:
    """Reads entries from a server's WAL."""

    def __init__(self, info: LocalLogInfo) -> None:
        self.first_index = info.first_index
        self.last_index = info.last_index
        self.erased = ErasureList(info.erasures)
        self._known = info.known
        self._info = info

    def read(self, plan: ReplayPlan) -> Iterator[LogEntry]:
        """Yields the entries of a plan's replays, without erased rows. Raises LogSegmentReleased."""
        return hide_in_entries(self.erased, self._read(plan))

    def _read(self, plan: ReplayPlan) -> Iterator[LogEntry]:
        with closing(self._info.open_tail()) as tail:
            for run in self._runs(tail, plan):
                try:
                    for entry in run if isinstance(run, list) else self._read_run(tail, run):
                        if plan.until_ms is not None and entry.time_ms > plan.until_ms:
                            return
                        yield entry
                except (EntriesGone, FileNotFoundError) as error:
                    raise LogSegmentReleased(
                        "The server deleted the log segment that was being read.", "Try again."
                    ) from error

    def _runs(self, tail: LogTail, plan: ReplayPlan) -> Iterable[EntryRun[Position | None] | list[LogEntry]]:
        """Returns the ranges to read, and the outlines of those that the plan's row filter rules out."""
        ranges: list[tuple[int, int]] = []
        for step in plan.replays:  # joined, because filters do not end at checkpoints
            is_next = bool(ranges) and ranges[-1][1] + 1 == step.first_index
            if step.first_index <= step.last_index:
                ranges.append((ranges.pop()[0] if is_next else step.first_index, step.last_index))
        if self._info.checkpoints_folder is None:
            return [EntryRun(first, last, None, None) for first, last in ranges]
        filters = LocalFilters(self._info.checkpoints_folder / FILTERS_DIR, tail)
        if plan.only is None:
            return (EntryRun(first, last, None, filters.position(first)) for first, last in ranges)
        return skip_runs((run for one in ranges for run in filters.runs(*one)), plan.only, plan.until_ms)

    def _read_run(self, tail: LogTail, run: EntryRun[Position | None]) -> Iterator[LogEntry]:
        low, known = run.first_index, self._known._replace(last_index=min(run.last_index, self.last_index))
        if run.location is not None:
            tail.seek(low, run.location)
        while low <= run.last_index:
            records = tail.read(low, known, READ_BYTES)
            if not records:
                raise LogSegmentReleased(f"The server's log ends unexpectedly before entry {low}.", "Try again.")
            for kind, raft_term, log_index, data in records:
                payload = data if kind == FIRST_ENTRY_KIND else b""
                yield LogEntry(log_index, raft_term, time_of(payload) if payload else 0, payload)
            low = records[-1].log_index + 1

    def term(self, index: int) -> int | None:
        """Returns the raft_term of an entry, including the one just before the log; None if unknown."""
        return self._known.term(index) if self.first_index - 1 <= index <= self.last_index else None

    def entry(self, index: int) -> LogEntry | None:
        """Returns one entry, or None if it is not in the log."""
        if not self.first_index <= index <= self.last_index:
            return None
        segment = LocalSegment(index, index, 0, 0)
        return next(
            iter(self.read(ReplayPlan(BareState("", "", index, 0, 0), (ReplayStep(segment, index, index),), None)))
        )

    def entries(self) -> Iterator[LogEntry]:
        """Yields the whole log."""
        segment = LocalSegment(self.first_index, self.last_index, 0, 0)
        plan = ReplayPlan(BareState("", "", 0, 0, 0), (ReplayStep(segment, self.first_index, self.last_index),), None)
        return self.read(plan)

    def first_time_ms(self) -> int:
        """Returns the first timestamp in the log, or 0 if there is none."""
        return next((entry.time_ms for entry in self.entries() if entry.time_ms), 0)

    def segment(self, first: int, last: int) -> LocalSegment:
        """Describes a range of entries as a segment, with its first and last timestamps."""
        indexes = range(first, last + 1)
        first_ms, last_ms = (
            next((entry.time_ms for index in order if (entry := self.entry(index)) and entry.time_ms), 0)
            for order in (indexes, reversed(indexes))
        )
        return LocalSegment(first, last, first_ms, last_ms)


def local_history(info: LocalLogInfo, without: Collection[str] = ()) -> AvailableHistory:
    """Returns a server's local history, except the damaged checkpoints in `without`."""
    log = LocalLog(info)
    states: list[BaseState] = [CheckpointState(info, one) for one in info.checkpoints if one.name not in without]
    before = log.first_index - 1
    if all(before < state.log_index for state in states):
        catalog = tuple(CreateDatabase(uuid, name) for uuid, name in info.databases if before)
        time_ms = log.first_time_ms() if before else 0
        states.insert(0, BareState(LOG_START, info.cluster_id, before, log.term(before) or 0, time_ms, catalog))
    contents = HistoryListing(
        tuple(states),
        tuple(_segments(info, log.first_index)),
        (IdleMark(log.last_index, info.now_ms),),
        clock_steps=info.clock_steps,
        has_all_clock_steps=True,
    )

    def open_rows(state: BaseState) -> ImageRows:
        rows = state.locked_rows if isinstance(state, CheckpointState) else EmptyRows(state)
        return hide_in_rows(log.erased, state, rows)

    return AvailableHistory(contents, log.read, open_rows, is_own=True)


def _segments(info: LocalLogInfo, first: int) -> Iterator[LocalSegment]:
    """Splits the log at the checkpoints, whose times are known."""
    first_ms = 0
    for checkpoint in info.checkpoints:
        if checkpoint.log_index >= first:
            yield LocalSegment(first, checkpoint.log_index, first_ms, checkpoint.time_ms)
        first, first_ms = max(first, checkpoint.log_index + 1), checkpoint.time_ms
    if first <= info.last_index:
        yield LocalSegment(first, info.last_index, first_ms, max(info.now_ms, first_ms))


class CheckpointState(BaseState):
    """A local checkpoint. It is opened when its contents are first needed, and then stays locked."""

    selection = left_out = ancestors = ()

    def __init__(self, info: LocalLogInfo, checkpoint: Checkpoint) -> None:
        self.image, self.cluster_id = checkpoint.name, info.cluster_id
        self.log_index, self.raft_term, self.time_ms = astuple(checkpoint)
        self._folder = Path(info.checkpoints_folder or "", checkpoint.name)

    @cached_property
    def locked_rows(self) -> CheckpointRows:
        return CheckpointRows(self._folder)

    @cached_property
    def _summary(self) -> tuple[Catalog, Mapping[int, int]]:
        with CheckpointReader(self.locked_rows.folder) as found:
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
        names = catalog.databases_by_uuid
        return tuple(
            TableImage(table_id, table.uuid, names[table.database].name, table.name, counts.get(table_id, 0), 0, "", ())
            for table_id, table in sorted(catalog.tables.items())
        )
