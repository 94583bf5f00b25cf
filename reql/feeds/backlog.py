"""The private queue of a feed whose reader lags: only the changes that the reader will receive, already squashed.

A channel holds every change that may concern a feed. Those that the feed's filter drops, or that later ones supersede,
must not count towards its queue size, so a feed that falls behind moves its changes through a `Backlog`.
"""

from collections import OrderedDict
from collections.abc import Callable, Hashable
from itertools import count
from typing import Final, NamedTuple

from rewinddb.reql.feeds.shared_change import SharedChange

STEP_CHANGES: Final = 16  # examined in one step


class _NetChange(NamedTuple):
    table_id: int
    key: bytes
    old: bytes | None
    new: bytes | None


class Backlog:
    """Changes in log order: first the kept ones, then those that are not examined yet.

    Args:
        is_visible: Returns whether a change gives the reader anything. True if in doubt.
        squashes: Whether the changes of one row are merged.
    """

    __slots__ = ("_is_visible", "_kept", "_numbers", "_squashes", "kept_bytes", "unexamined")

    def __init__(self, is_visible: Callable[[SharedChange], bool], squashes: bool) -> None:
        self._is_visible = is_visible
        self._squashes = squashes
        self._kept: OrderedDict[Hashable, SharedChange] = OrderedDict()  # by row if it squashes, else by number
        self._numbers = count()
        self.kept_bytes = 0
        self.unexamined: list[SharedChange] = []  # in reverse order; an empty deque would take ten times the memory

    def __len__(self) -> int:
        return len(self._kept) + len(self.unexamined)

    @property
    def kept_count(self) -> int:
        return len(self._kept)

    def examine(self, limit: int) -> None:
        """Keeps or discards the next few changes. Stops once more than `limit` are kept."""
        kept, unexamined = self._kept, self.unexamined
        for _ in range(min(STEP_CHANGES, len(unexamined))):
            change = unexamined[-1]
            name = change.key if self._squashes else next(self._numbers)
            earlier = kept.get(name)
            if earlier is not None:
                net = _NetChange(0, change.key, earlier.old_text, change.new_text)
                change = SharedChange(earlier.log_index, net, earlier.ordinal)
            if self._is_visible(change):
                kept[name] = change
                self.kept_bytes += change.size
            elif earlier is not None:
                del kept[name]
            if earlier is not None:
                self.kept_bytes -= earlier.size
            unexamined.pop()
            if len(kept) > limit:
                return

    def discard_kept(self) -> int:
        """Discards the kept changes and returns their number."""
        discarded = len(self._kept)
        self._kept.clear()
        self.kept_bytes = 0
        return discarded

    def take(self, max_bytes: int) -> list[SharedChange]:
        """Dequeues about `max_bytes` of changes."""
        taken: list[SharedChange] = []
        until = self.kept_bytes - max_bytes
        while self._kept and self.kept_bytes > until:
            taken.append(self._kept.popitem(last=False)[1])
            self.kept_bytes -= taken[-1].size
        if not self._kept:
            taken += reversed(self.unexamined)
            self.unexamined.clear()
        return taken
