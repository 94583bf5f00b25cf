"""Applies the conditions of an undo to the rows that its queries wrote, so that all else can follow from the result."""

from collections.abc import Iterable, Mapping
from operator import attrgetter

from rewinddb.backup.recovery.reading.row_versions import RowVersions
from rewinddb.backup.recovery.reading.row_writes import ENTRY_ROWS, Write
from rewinddb.model.row_conditions import Owners, Ownership, RowMatcher


class WritePositions:
    """A set of the positions of writes. It has one number for each entry, with a bit for each write."""

    def __init__(self) -> None:
        self._entries: dict[int, int] = {}

    def update(self, positions: Iterable[int]) -> None:
        for position in positions:
            log_index, number = divmod(position, ENTRY_ROWS)
            self._entries[log_index] = self._entries.get(log_index, 0) | 1 << number

    def __contains__(self, position: int) -> bool:
        log_index, number = divmod(position, ENTRY_ROWS)
        return bool(self._entries.get(log_index, 0) >> number & 1)


class SelectedWrites:
    """The targeted writes to the rows that have met a condition up to the entry `last_index`.

    Attributes:
        met: all of them.
        moved: those to the rows that are only listed.
    """

    def __init__(self, rows: Iterable[RowVersions], matchers: Mapping[int, RowMatcher], last_index: int) -> None:
        self.met, self.moved = WritePositions(), WritePositions()
        for whole in rows:
            if (matcher := matchers.get(whole.family)) is None or not (row := from_first_target(whole)).writes:
                continue
            owners, positions = RowOwners(matcher, row, last_index), []
            for write in row.writes:
                owners.add_write(write)
                if write.is_target:
                    positions.append(write.position)
            if ownership := owners.ownership:
                self.met.update(positions)
                self.moved.update(positions if ownership is Ownership.MOVED else ())


class RowOwners(Owners):
    """Judges a row by its versions up to the end of the selection, which a resumed undo reads beyond."""

    __slots__ = ("_last_index",)

    def __init__(self, matcher: RowMatcher, row: RowVersions, last_index: int) -> None:
        super().__init__(matcher)
        self._last_index = last_index
        self.add(row.before)

    def add_write(self, write: Write) -> None:
        if write.log_index <= self._last_index:
            self.add(write.row)


def from_first_target(row: RowVersions) -> RowVersions:
    return row.from_first(attrgetter("is_target"))
