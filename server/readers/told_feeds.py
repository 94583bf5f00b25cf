"""A reader's changefeeds, and the acknowledgements that let the server release delayed write responses.

Invariant: a driver sees its feed as open only after the server knows of it. From then on, each change reaches the
driver before the response to its write, as on the server itself.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from functools import partial
from typing import Final

from rewinddb.proxy.answers import Done
from rewinddb.proxy.fibers import FiberPool
from rewinddb.proxy.reql.feeds.chain import RowChange
from rewinddb.proxy.reql.feeds.hub import FeedHub
from rewinddb.server.readers.channel import Channel, Kind

LOOK_S: Final = 0.0005


class ReaderFeeds:
    """Connects a reader's `FeedHub` to the server.

    Args:
        watched: The state machine's set of tables whose changes are reported.
        soon: Schedules a call in the next loop iteration.
        follow: `ReaderData.follow`.
        is_shared: See `FeedHub`.
    """

    def __init__(
        self,
        watched: set[int],
        channel: Channel,
        fibers: FiberPool,
        soon: Callable[[Callable[[], object]], object],
        later: Callable[[float, Callable[[], None]], object],
        seconds: Callable[[], float],
        follow: Callable[[int], bool],
        is_shared: Callable[[int], bool] = lambda log_index: False,
    ) -> None:
        self.hub = FeedHub(self._watch, self._unwatch, soon, later, seconds, is_shared)
        self._watched = watched
        self._channel = channel
        self._fibers = fibers
        self._soon = soon
        self._later = later
        self._asked = 0  # WATCH messages sent
        self._known = 0  # WATCHED acknowledgements received
        self._opening: list[tuple[int, Done]] = []
        self._wanted = 0  # the highest entry whose delivery the server is waiting for
        self._followed = 0  # the highest such entry that is applied
        self._awaited: list[int] = []  # entries that write responses are waiting for, in order
        self._undelivered: dict[int, None] = {}  # entries not yet delivered to the feeds, in order
        self._is_following = False
        self._follow_log = follow

    def on_changes(self, log_index: int, time_ms: int, changes: Iterable[RowChange]) -> None:
        """The state machine's change listener."""
        self.hub.on_changes(log_index, time_ms, changes)
        untold = self.hub.when_delivered(log_index)
        if untold is not None:  # track it now: a feed may still be evaluating when the server's request arrives
            self._undelivered[log_index] = None
            untold.append(partial(self._delivered, log_index))

    def settle(self) -> None:
        """Waits, in a fiber, until the server knows of all feeds opened so far."""
        if self._known < self._asked:
            self._fibers.wait_for(lambda done: self._opening.append((self._asked, done)))

    def known(self) -> None:
        """Handles the acknowledgement of the oldest outstanding WATCH."""
        self._known += 1
        opening, self._opening = self._opening, []
        for number, done in opening:
            if number <= self._known:
                done(None)
            else:
                self._opening.append((number, done))

    def told_until(self, log_index: int) -> None:
        """Handles the server's request to deliver the log up to `log_index` to the feeds."""
        self._wanted = max(self._wanted, log_index)
        self._awaited.append(log_index)
        if not self._is_following:
            self._follow()

    def _follow(self) -> None:
        wanted = self._wanted
        self._is_following = not self._follow_log(wanted)
        if self._is_following:
            self._later(LOOK_S, self._follow)
            return
        self._followed = wanted
        self._tell()

    def _delivered(self, log_index: int) -> None:
        del self._undelivered[log_index]
        self._tell()

    def _tell(self) -> None:
        """Acknowledges the entries delivered to all feeds.

        Deferred by two loop iterations: writes to drivers are flushed at the end of an iteration, and must go out
        before the server gets the acknowledgement.
        """
        up_to = min(self._followed, next(iter(self._undelivered), self._followed + 1) - 1)
        reached = [log_index for log_index in self._awaited if log_index <= up_to]
        if reached:
            self._awaited = self._awaited[len(reached) :]
            self._soon(lambda: self._soon(lambda: self._channel.send(Kind.TOLD, reached[-1])))

    def _watch(self, table_id: int) -> None:
        self._watched.add(table_id)
        self._tell_tables()

    def _unwatch(self, table_id: int) -> None:
        self._watched.discard(table_id)
        self._tell_tables()

    def _tell_tables(self) -> None:
        self._asked += 1
        self._channel.send(Kind.WATCH, sorted(self._watched))
