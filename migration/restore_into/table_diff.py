"""Compares two tables range by range, by the digests of their rows.

Invariant: a range ends at a key up to which both sides were read, so an unread row is never taken for missing.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from typing import Final, Protocol

from rewinddb.model.row_digests import KeyDigests, differing

RANGE_ROWS: Final = 2000


class DigestSource(Protocol):
    """One of the two tables."""

    def versions(self, after: bytes | None, upto: bytes | None, most: int) -> KeyDigests:
        """Returns the versions of the first `most` rows with keys in (after, upto]. None means unbounded."""

    def digests_of(self, keys: Sequence[bytes]) -> KeyDigests:
        """Returns the versions of those rows that exist."""


class RowSource(DigestSource, Protocol):
    """The source table, at the recovery target."""

    def rows(self, keys: Sequence[bytes]) -> list[bytes]:
        """Returns the JSON texts of these rows, in any order."""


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
    past: DigestSource,
    there: DigestSource,
    after: bytes | None = None,
    upto: bytes | None = None,
    rows: int = RANGE_ROWS,
) -> Iterator[RangeDiff]:
    """Yields the changes for consecutive ranges that cover (after, upto]."""
    while True:
        then, now = past.versions(after, upto, rows), there.versions(after, upto, rows)
        ends = [side[-1][0] for side in (then, now) if len(side) >= rows]
        end = min(ends) if ends else upto
        wanted, present = (dict(side) for side in (then, now))
        if ends:
            assert end is not None
            wanted, present = ({key: row for key, row in side.items() if key <= end} for side in (wanted, present))
        yield _diff(after, end, wanted, present)
        if not ends:
            return
        after = end


def diff_keys(past: DigestSource, there: DigestSource, keys: Sequence[bytes]) -> RangeDiff:
    """Returns the changes for individual rows. A row that did not exist in the source is left alone."""
    then = dict(past.digests_of(keys))
    now = dict(there.digests_of(list(then)))
    return _diff(None, None, then, now)


def _diff(after: bytes | None, upto: bytes | None, then: dict[bytes, bytes], now: dict[bytes, bytes]) -> RangeDiff:
    change = RangeDiff(after, upto, [], [], [])
    for key, wanted, present in differing(then, now):
        kind = change.inserted if present is None else change.deleted if wanted is None else change.changed
        kind.append(key)
    return change
