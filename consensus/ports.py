"""The interfaces that the Raft node depends on: state machine, transport, snapshots and reactor.

`app/assembly` provides the implementations.
"""

from collections.abc import Callable, Sequence
from typing import Any, Protocol

from rewinddb.consensus.messages import Message, Snapshot
from rewinddb.model.clocks import MonotonicSeconds

Done = Callable[[Exception | None], None]
"""A completion callback, called with None on success or with the error."""


class StateMachine(Protocol):
    @property
    def applied_index(self) -> int: ...

    def apply(self, entries: Sequence[tuple[int, bytes]]) -> None:
        """Applies (log_index, payload) pairs in order. An empty payload only advances `applied_index`.

        Raises Overloaded when stalled, or Unfinished to yield to the event loop. It is then called again with the same
        entries and must skip those already applied, including through a snapshot. StorageDamaged pauses applying,
        and any other error is fatal.
        """

    def flush(self) -> int:
        """Makes the applied state durable and returns the last index covered. May run on any thread."""


class Transport(Protocol):
    """The links to the other members."""

    def send(self, messages: Sequence[Message]) -> None:
        """Sends without blocking. Messages may be lost but never altered."""


class NoPeers:
    """The transport of a group of one."""

    def send(self, messages: Sequence[Message]) -> None:
        """Does nothing."""


class Snapshots(Protocol):
    """Creates and installs snapshots: states that replace the log up to an index."""

    def newest(self) -> Snapshot:
        """A snapshot to send to a member that is far behind. Raises SnapshotUnavailable while there is none."""

    def install(self, snapshot: Snapshot, done: Done) -> None:
        """Durably replaces the applied state with a snapshot that has been received, then calls `done`."""

    def refill(self, snapshot: Snapshot, done: Done) -> None:
        """Like `install`, for a snapshot whose entry is in the log, so that no restart may discard that."""

    def discard(self, snapshot: Snapshot) -> None:
        """Deletes a received snapshot that is not needed."""


class Reactor(Protocol):
    """The part of a Twisted reactor that the node uses."""

    def callLater(self, delay: float, call: Callable[..., object], *args: Any) -> Any: ...
    def callFromThread(self, call: Callable[..., object], *args: Any) -> None: ...
    def seconds(self) -> MonotonicSeconds: ...
