"""Decides whether a destructive query is routine work, such as a nightly cleanup.

Routine belongs to a *shape*: one user, text and table. It covers about the amount that the shape usually writes.
"""

from collections.abc import Sequence
from operator import attrgetter
from typing import Final

from rewinddb.model.documents import Collection, Document, replace
from rewinddb.server.data.destructive_queries import DAY_MS, DROPPED, DestructiveQuery

HISTORY_MS: Final = 36 * DAY_MS  # five weeks, and a day's leeway
OCCASION_MS: Final = 1_800_000
ROUTINE_OCCASIONS: Final = 2
UNUSUAL_GROWTH: Final = 2
KEPT_OCCASIONS: Final = 12  # of the newest, and as many of the largest
MAX_SHAPES: Final = 1000


class Occasion(Document, frozen=True, kw_only=True):
    """What a shape did within OCCASION_MS from `time_ms` on.

    Attributes:
        rows: of its largest run, or of all the objects that it dropped.
        reported_rows: its `rows` in the newest message about it.
    """

    time_ms: int
    rows: int
    drops: int
    is_emptied: bool
    reported_rows: int = 0


class ShapeHistory(Document, frozen=True, kw_only=True):
    """The occasions of one shape, oldest first."""

    occasions: Sequence[Occasion] = ()

    @property
    def newest_ms(self) -> int:
        return self.occasions[-1].time_ms if self.occasions else 0

    def including(self, findings: Sequence[DestructiveQuery]) -> ShapeHistory:
        """Adds findings of one burst. Those that continue an occasion extend it."""
        time_ms = min(found.time_ms for found in findings)
        kept = [one for one in self.occasions if abs(time_ms - one.time_ms) <= HISTORY_MS]
        newest = Occasion(time_ms=time_ms, rows=0, drops=0, is_emptied=False)
        if kept and abs(time_ms - kept[-1].time_ms) < OCCASION_MS:
            newest = kept.pop()
        dropped = [found.rows for found in findings if found.action == DROPPED]
        newest = replace(
            newest,
            rows=max(newest.rows + sum(dropped), *(found.rows for found in findings)),
            drops=newest.drops + len(dropped),
            is_emptied=newest.is_emptied or any(found.is_emptied for found in findings),
        )
        largest = sorted(kept, key=attrgetter("is_emptied", "rows"))[-KEPT_OCCASIONS:]
        kept = [one for at, one in enumerate(kept) if one in largest or at >= len(kept) - KEPT_OCCASIONS]
        return ShapeHistory(occasions=[*kept, newest])

    def is_routine(self, found: DestructiveQuery) -> bool:
        """Judges a finding that this history already includes.

        Drops count together, since a loop that drops all dated tables drops each one as the nightly rotation does.
        """
        *earlier, newest = self.occasions
        rows = newest.rows if found.action == DROPPED else found.rows
        similar = (
            rows < UNUSUAL_GROWTH * max(one.rows, 1)
            and newest.drops <= UNUSUAL_GROWTH * one.drops
            and (one.is_emptied or not found.is_emptied)
            for one in earlier
        )
        return sum(similar) >= ROUTINE_OCCASIONS

    def is_repetition(self) -> bool:
        """Whether a message has covered the newest occasion at about its present size."""
        return self.occasions[-1].rows < UNUSUAL_GROWTH * self.occasions[-1].reported_rows

    def reported(self) -> ShapeHistory:
        *earlier, newest = self.occasions
        return replace(self, occasions=[*earlier, replace(newest, reported_rows=newest.rows)])


SHAPES: Final = Collection("destructive_shapes", ShapeHistory)
