"""In-memory index of the WAL: the range of valid entries, their Raft terms and their file positions.

Invariant: entry indexes are contiguous. An index may repeat only after a `TRUNCATE` or `RESTART` record has invalidated
the old entry; anything else is corruption.
"""

from bisect import bisect_left, bisect_right
from typing import Final, NamedTuple

from rewinddb.model.errors import Corrupt
from rewinddb.wal.record import FIRST_ENTRY_KIND, Kind, Record

_ANCHOR_EVERY_BYTES: Final = 32 << 10


class Anchor(NamedTuple):
    """The position of an entry: `log_index` starts at `offset` in segment number `segment`."""

    log_index: int
    segment: int
    offset: int


class EntryMap:
    """Sparse index of entry positions, with anchors in ascending order of log index and file position.

    The entries from one anchor up to the next anchor's index are stored consecutively. The first entry after a
    truncation always gets an anchor, so a scan stops before it reaches truncated entries.
    """

    def __init__(self) -> None:
        self._anchors: list[Anchor] = []
        self._needs_anchor = True

    def note(self, index: int, segment: int, offset: int) -> None:
        """Records an entry's position. Must be called for every entry, in log order."""
        if not self._needs_anchor:
            last = self._anchors[-1]
            if last.segment == segment and offset - last.offset < _ANCHOR_EVERY_BYTES:
                return
        self._anchors.append(Anchor(index, segment, offset))
        self._needs_anchor = False

    def truncate_after(self, index: int) -> None:
        del self._anchors[bisect_right(self._anchors, index, key=_index_of) :]
        self._needs_anchor = True

    def release_before(self, segment: int) -> None:
        """Drops the anchors of segments numbered below `segment`."""
        del self._anchors[: bisect_left(self._anchors, segment, key=_segment_of)]
        self._needs_anchor = self._needs_anchor or not self._anchors

    def anchors(self, low: int, limit: int) -> list[Anchor]:
        """The anchor at or before `low` and up to `limit` - 1 after it."""
        at = max(bisect_right(self._anchors, low, key=_index_of) - 1, 0)
        return self._anchors[at : at + limit]


def _index_of(anchor: Anchor) -> int:
    return anchor.log_index


def _segment_of(anchor: Anchor) -> int:
    return anchor.segment


class TermRuns:
    """The raft_term of each entry, kept as the index at which each raft_term begins."""

    def __init__(self, index: int = 0, raft_term: int = 0) -> None:
        """Starts with an empty log that follows entry `index` of `raft_term`."""
        self._starts = [index]
        self._terms = [raft_term]

    @property
    def last_term(self) -> int:
        return self._terms[-1]

    def restart(self, index: int, raft_term: int) -> None:
        """Resets to an empty log that follows entry `index` of `raft_term`."""
        self._starts = [index]
        self._terms = [raft_term]

    def note(self, index: int, raft_term: int) -> None:
        """Records the term of a newly appended entry."""
        if raft_term != self._terms[-1]:
            self._starts.append(index)
            self._terms.append(raft_term)

    def truncate_after(self, index: int) -> None:
        keep = max(bisect_right(self._starts, index), 1)
        del self._starts[keep:], self._terms[keep:]

    def release_before(self, index: int) -> None:
        """Forgets the Raft terms of entries before `index`; that of `index` stays."""
        at = bisect_right(self._starts, index) - 1
        del self._starts[:at], self._terms[:at]
        self._starts[0] = max(self._starts[0], index)

    def term(self, index: int) -> int:
        """The raft_term of entry `index`, which must be in the log."""
        return self._terms[bisect_right(self._starts, index) - 1]

    def runs(self, low: int, high: int) -> list[tuple[int, int]]:
        """(first entry, raft_term) that cover the entries low to high; the first may begin before `low`."""
        at, end = max(bisect_right(self._starts, low) - 1, 0), bisect_right(self._starts, high)
        return list(zip(self._starts[at:end], self._terms[at:end], strict=True))


class LogState:
    """The state of the log, built by replaying its records in file order.

    The valid entries are `first_index` to `last_index`. The log is empty if `first_index` is larger.
    """

    def __init__(self) -> None:
        self.first_index = 1
        self.last_index = 0
        self.last_term = 0
        self.terms = TermRuns()
        self.map = EntryMap()
        self.hard_state: Record | None = None
        self.conf_states: list[Record] = []  # ascending by index
        self.conf_change_indexes: list[int] = []  # indexes of configuration change entries
        self._has_segment = False

    def add_record(self, record: Record, segment: int, offset: int) -> None:
        """Adds the next record. Raises Corrupt, without a file position, if it is inconsistent with earlier ones."""
        kind, raft_term, index, _ = record
        if kind >= FIRST_ENTRY_KIND:
            if index != self.last_index + 1 or raft_term < self.last_term:
                raise Corrupt(
                    f"entry {index} of raft term {raft_term} follows entry {self.last_index} of {self.last_term}"
                )
            self.last_index, self.last_term = index, raft_term
            self.terms.note(index, raft_term)
            self.map.note(index, segment, offset)
            if kind > FIRST_ENTRY_KIND:
                self.conf_change_indexes.append(index)
        elif kind == Kind.SEGMENT:
            self._begin_segment(raft_term, index)
        elif kind == Kind.HARD_STATE:
            self.hard_state = record
        elif kind == Kind.CONF_STATE:
            self._add_conf_state(record)
        elif kind == Kind.TRUNCATE:
            if index > self.last_index:
                raise Corrupt(f"entries after {index} were truncated, but the log ends at {self.last_index}")
            self._continue_after(index, raft_term)
        elif kind == Kind.RESTART:
            self._restart_after(index, raft_term)
        else:
            raise Corrupt(f"a record is of kind {kind}, which this version does not know")

    def _add_conf_state(self, record: Record) -> None:
        """Replaces any state with the same or a higher index, since each new segment repeats the latest state."""
        while self.conf_states and self.conf_states[-1].log_index >= record.log_index:
            self.conf_states.pop()
        self.conf_states.append(record)

    def _begin_segment(self, raft_term: int, index: int) -> None:
        if not self._has_segment:
            self._restart_after(index, raft_term)
            self._has_segment = True
        elif (index, raft_term) != (self.last_index, self.last_term):
            raise Corrupt(
                f"a segment begins after entry {index} of raft term {raft_term},"
                f" the one before it ends with {self.last_index} of {self.last_term}"
            )

    def _continue_after(self, index: int, raft_term: int) -> None:
        if index < self.first_index - 1:  # the entries in between were in a released segment
            self._restart_after(index, raft_term)
            return
        self.map.truncate_after(index)
        self.terms.truncate_after(index)
        while self.conf_change_indexes and self.conf_change_indexes[-1] > index:
            self.conf_change_indexes.pop()
        self.last_index, self.last_term = index, raft_term

    def _restart_after(self, index: int, raft_term: int) -> None:
        self.map.truncate_after(-1)
        self.conf_change_indexes = []
        self.terms = TermRuns(index, raft_term)
        self.first_index, self.last_index, self.last_term = index + 1, index, raft_term
