"""Has the leader confirm that this member's catalog is current, before a login (see `proxy/logins`)."""

from collections.abc import Callable
from typing import Final

from rewinddb.consensus.node import Node
from rewinddb.proxy.fibers import DelayedCall, Timers
from rewinddb.proxy.forward import LEADERLESS_AFTER_MS
from rewinddb.proxy.forward_protocol import RETRY_INTERVAL_S
from rewinddb.proxy.logins import OnConfirmed

MAX_WAIT_S: Final = LEADERLESS_AFTER_MS / 1000  # outlasts an election; drivers time out after 20 s


class LeaderConfirmation:
    """Implements `CatalogConfirmation` for a server."""

    def __init__(self, node: Node, timers: Timers, has_known_leader: Callable[[], bool]) -> None:
        self.has_known_leader = has_known_leader
        self._node = node
        self._timers = timers
        self.is_current = node.can_read

    def confirm(self, done: OnConfirmed) -> None:
        """Retries for `MAX_WAIT_S`, or until the cluster has had no leader for that long."""
        _Request(self._node, self._timers, done).attempt()


class _Request:
    def __init__(self, node: Node, timers: Timers, done: OnConfirmed) -> None:
        self._node = node
        self._timers = timers
        self._done = done
        self._timeout: DelayedCall = timers.callLater(MAX_WAIT_S, self._done, False)  # noqa: FBT003

    def attempt(self) -> None:
        node = self._node
        if not self._timeout.active():
            return
        if node.can_read():
            self._finish(is_confirmed=True)
        elif node.is_paused or (node.leader_id is None and node.silent_ms > LEADERLESS_AFTER_MS):
            self._finish(is_confirmed=False)
        elif node.follower_reads.can_confirm():
            node.follower_reads.confirm(self._on_outcome)
        else:  # a leader without a lease, or a follower that lags
            node.read_index(self._on_outcome)

    def _on_outcome(self, error: Exception | None) -> None:
        if error is None:
            self._timers.callLater(0, lambda: self._finish(is_confirmed=True))  # the node may be applying entries
        else:
            self._timers.callLater(RETRY_INTERVAL_S, self.attempt)

    def _finish(self, is_confirmed: bool) -> None:
        if self._timeout.active():
            self._timeout.cancel()
            self._done(is_confirmed)
