"""The interface through which all of recovery reads log entries, by position."""

from abc import ABC, abstractmethod
from collections.abc import Callable, Collection, Generator, Iterable, Iterator, Mapping
from contextlib import closing

from rewinddb.backup.vaults.format.entries import LogEntry
from rewinddb.backup.vaults.format.key_filters import KeyFilter
from rewinddb.backup.vaults.format.manifest import SliceName
from rewinddb.backup.vaults.format.plan import LogGap, ReplayStep, replay_steps
from rewinddb.backup.vaults.format.row_filter import RowFilter
from rewinddb.backup.vaults.format.segment_ranges import IndexRanges, outermost

Entries = Generator[LogEntry]


class Log(ABC):
    """Committed entries of one history, possibly with gaps.

    Attributes:
        ranges: the entries that were there when it was listed. Reading may find some damaged or deleted.
        base_terms: log index -> raft_term, for the base states that belong to this log.
    """

    def __init__(self, segments: Iterable[SliceName], base_terms: Mapping[int, int] | None = None) -> None:
        self.segments = outermost(segments)
        self.ranges = IndexRanges.of(self.segments)
        self.base_terms = base_terms or {}

    def read(self, first: int, last: int, *, only: RowFilter | None = None, until_ms: int | None = None) -> Entries:
        """Yields the entries `first` to `last`, stopping before the first one that is later than `until_ms`.

        What `only` does not select may be omitted. Raises LogGap before the first entry if `ranges` lacks any.
        """
        for low, high in self.ranges.gaps(first, last):
            raise LogGap(f"The log entries {low} to {high} are not available.")
        requested = self.ranges if only is None or only.within is None else only.within
        with closing(self.scan(requested.between(first, last), only, until_ms)) as entries:
            for entry in entries:
                if until_ms is not None and entry.time_ms > until_ms:
                    return
                yield entry

    @abstractmethod
    def scan(self, requested: IndexRanges, only: RowFilter | None, until_ms: int | None) -> Entries:
        """Yields entries that are in `ranges`. It need not stop at `until_ms`, but `only` must not skip that point."""

    def summaries(self, first: int, last: int) -> Iterator[list[KeyFilter]]:
        """Yields by file, in order, the filters with query summaries of about these entries. They may lack hashes."""
        return iter(())

    def erased_hashes(self, table_id: int, log_index: int) -> Collection[int] | None:
        """Returns the `key_hash` of the keys that may be hidden from an entry on, though summaries count them.

        None means any key.
        """
        return ()

    def steps(self, first: int, last: int) -> Iterator[ReplayStep]:
        """Divides entries that are in `ranges` among the segments."""
        return replay_steps(self.segments, first, last)

    def term(self, index: int) -> int | None:
        """Returns the raft_term of an entry, or None if it is unknown."""
        return list(self.read(index, index))[-1].raft_term if index in self.ranges else None


class TransformedLog(Log):
    """A log whose entries pass through a function."""

    def __init__(self, log: Log, transform: Callable[[Entries], Iterator[LogEntry]]) -> None:
        self.segments, self.ranges, self.base_terms = log.segments, log.ranges, log.base_terms
        self._log = log
        self._transform = transform

    def scan(self, requested: IndexRanges, only: RowFilter | None, until_ms: int | None) -> Entries:
        with closing(self._log.scan(requested, only, until_ms)) as entries:
            yield from self._transform(entries)
