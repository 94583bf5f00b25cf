"""Decides whether two copies of a log are one history.

A copy of a data directory has the same cluster ID and can reach the same log indexes and Raft terms, so only the
entries themselves show it. Raft's own entries look the same in every history, and prove nothing.
"""

from contextlib import suppress
from typing import Final, Literal, NamedTuple

from rewinddb.backup.vaults.format.log import Log
from rewinddb.backup.vaults.format.vault import NotInVault
from rewinddb.model.errors import UnfitArchive

COMPARED_ENTRIES: Final = 16  # at a time


class Comparison(NamedTuple):
    """`log_index` is the entry that shows the result; 0 if that is unknown."""

    result: Literal["same", "different", "unknown"]
    log_index: int = 0


def compare_logs(one: Log, other: Log, last: int) -> Comparison:
    """Compares backwards from `last`, up to an equal entry with effects.

    Skips damaged segments. Raises VaultUnavailable, because the entries might be readable, and different, later.
    """
    common = [part for low, high in one.ranges for part in other.ranges.between(low, min(high, last))]
    shared = 0
    while common and not shared:
        low, high = common.pop()
        begin = first = max(low, *(next(log.steps(high, high)).segment.first_index for log in (one, other)))
        pairs = []
        with suppress(UnfitArchive, NotInVault):
            start = max(begin, high + 1 - COMPARED_ENTRIES)
            pairs, first = list(zip(one.read(start, high), other.read(start, high), strict=True)), start
        for entry, copy in reversed(pairs):
            if entry != copy:
                return Comparison("different", entry.log_index)
        shared = max((entry.log_index for entry, _ in pairs if entry.payload), default=0)
        common += [(low, first - 1)] if low < first else []
    for log, terms in ((one, other.base_terms), (other, one.base_terms)):
        for index in (index for index in terms if shared < index <= last):
            found = None
            with suppress(UnfitArchive, NotInVault):
                found = log.term(index)
            if found not in (None, terms[index]):
                return Comparison("different", index)
    return Comparison("same" if shared else "unknown", shared)
