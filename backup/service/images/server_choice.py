"""Ranks the members that could take a base backup. Followers are preferred, since all writes need the leader.

The order is only a preference: if a member fails, the next is tried, and the leader last.
"""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass
from typing import Final

MAX_LAG_ENTRIES: Final = 10_000  # a member further behind is busy with catching up


@dataclass(frozen=True, slots=True)
class ImageCandidate:
    """Another member, as the leader sees it.

    Attributes:
        is_able: it is up and holds the data.
        lag_entries: log entries that it has not applied yet.
    """

    member_id: int
    name: str
    is_able: bool
    is_learner: bool
    lag_entries: int
    is_disk_low: bool
    indexes_waiting: int


def rank_candidates(candidates: Iterable[ImageCandidate]) -> list[ImageCandidate]:
    """Returns the eligible members, best first: not building indexes, least lag, learners before voters.

    A member whose disk is nearly full is excluded, because a checkpoint pins files that would otherwise be deleted.
    """
    fit = [one for one in candidates if one.is_able and not one.is_disk_low and one.lag_entries <= MAX_LAG_ENTRIES]
    return sorted(fit, key=lambda one: (one.indexes_waiting > 0, one.lag_entries, not one.is_learner, one.member_id))
