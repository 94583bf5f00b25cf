"""Compares two tables range by range, by the digests of their rows.

Invariant: a range ends at a key up to which both sides were read, so an unread row is never taken for missing.
"""

from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from typing import Final, Protocol

from rewinddb.migration.row_digests import KeyDigests, differing

RANGE_ROWS: Final = 2000


class RowSource(Protocol):
    """One of the two tables."""

    def versions(self, after: bytes | None, upto: bytes | None, limit: int) -> KeyDigests:
        """Returns the versions of the first `limit` rows with keys in (after, upto]. None means unbounded."""

    def digests_of(self, keys: Sequence[bytes]) -> KeyDigests:
        """Returns the versions of those rows that exist."""

    def rows(self, keys: Sequence[bytes]) -> list[bytes]:
        """Returns the JSON texts of these rows, in any order."""

    def batches(self) -> Iterator[list[bytes]]:
        """Yields the JSON texts of all rows."""


@dataclass(frozen=True, slots=True)
class RangeDiff:
    """The keys to insert, replace and delete so that a range matches the source."""

    after: bytes | None
    upto: bytes | None
    inserted: list[bytes]
    changed: list[bytes]
    deleted: list[bytes]

    @property
    def is_any(self) -> bool:
        return bool(self.inserted or self.changed or self.deleted)


def diff_ranges(
    past: RowSource,
    target_table: RowSource,
    after: bytes | None = None,
    upto: bytes | None = None,
    rows: int = RANGE_ROWS,
) -> Iterator[RangeDiff]:
    """Yields the changes for consecutive ranges that cover (after, upto]."""
    while True:
        source, target = past.versions(after, upto, rows), target_table.versions(after, upto, rows)
        ends = [side[-1][0] for side in (source, target) if len(side) >= rows]
        end = min(ends) if ends else upto
        desired, present = (dict(side) for side in (source, target))
        if ends:
            assert end is not None
            desired, present = ({key: row for key, row in side.items() if key <= end} for side in (desired, present))
        yield _diff(after, end, desired, present)
        if not ends:
            return
        after = end


def diff_keys(past: RowSource, target_table: RowSource, keys: Sequence[bytes]) -> RangeDiff:
    """Returns the changes for individual rows. A row that did not exist in the source is left alone."""
    source = dict(past.digests_of(keys))
    target = dict(target_table.digests_of(list(source)))
    return _diff(None, None, source, target)


def _diff(after: bytes | None, upto: bytes | None, source: dict[bytes, bytes], target: dict[bytes, bytes]) -> RangeDiff:
    change = RangeDiff(after, upto, [], [], [])
    for key, desired, present in differing(source, target):
        kind = change.inserted if present is None else change.deleted if desired is None else change.changed
        kind.append(key)
    return change
