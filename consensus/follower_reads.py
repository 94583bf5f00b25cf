"""Consistent reads on a follower: it requests a read index from the leader, and serves them once that is applied.

A follower has one request in flight, and the reads that arrive meanwhile share the next one. The leader answers from
its lease, so a batch costs it one message. Busy clients send their next read right after a response, so a request waits
briefly for as many reads as were pending at the last reply. A lone client never waits.

Invariant: a read succeeds only in the term of a reply to a request that was sent after the read arrived. The index in
that reply covers every committed entry and every acknowledged soft write. Otherwise the read fails with NotLeader, and
the caller forwards it.

Requests and replies are READ_INDEX messages that bypass the core. Only a reply with the context `CONFIRMED` is used.
"""

from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from functools import partial
from typing import Any, Final, Protocol

from rewinddb.consensus.core import RaftCore
from rewinddb.consensus.messages import NO_MEMBER, Entry, Kind, Message
from rewinddb.consensus.ports import Done, Reactor
from rewinddb.consensus.waiters import report_all
from rewinddb.model.errors import NotLeader

BY_LEASE: Final = b"lease "  # prefixes of request IDs
BY_QUORUM: Final = b"quorum "
CONFIRMED: Final = b"confirmed"
MAX_GATHER_S: Final = 0.001  # how long a request waits for more reads


class ReadingNode(Protocol):
    """The required parts of `node.Node`."""

    core: RaftCore
    applied_index: int
    revealed_index: int
    is_paused: bool

    @property
    def can_serve(self) -> bool: ...
    def read_index(self, done: Done) -> None: ...


@dataclass(slots=True)
class _Batch:
    """Reads that share a request."""

    callbacks: list[Done] = field(default_factory=list)
    needs_quorum: bool = False
    request_id: bytes = b""
    raft_term: int = 0
    deadline_tick: int = 0
    log_index: int = 0  # from the reply


@dataclass(eq=False, repr=False)
class FollowerReads:
    """Both sides of the protocol, for one member.

    Attributes:
        newest_soft: Returns the (log index, Raft term) of the newest soft write that this member has acknowledged.
        confirming_term: The last term in which this member confirmed a follower's reads.
        unapplied: Confirmed batches that wait for their index.
    """

    node: ReadingNode
    send: Callable[[Sequence[Message]], None]
    reactor: Reactor
    soon: Callable[[Callable[[], None]], object]

    def __post_init__(self) -> None:
        self.newest_soft: Callable[[], tuple[int, int]] = lambda: (0, 0)
        self.confirming_term = -1
        self.unapplied: list[_Batch] = []
        self._core = self.node.core
        self._next = _Batch()
        self._requested: _Batch | None = None
        self._is_request_due = False
        self._gather_timer: Any = None
        self._expected_count = 1  # the reads that were pending at the last reply
        self._request_count = 0
        self._lagging_until = (0, 0)  # the (Raft term, log index) of a reply that was not applied in time
        self._is_stopped = False

    # -- on a follower

    def confirm(self, done: Done, needs_quorum: bool = False) -> None:
        """Calls `done(None)` once the applied state has every write acknowledged before now, or `done(NotLeader)`.

        With `needs_quorum`, the leader confirms its leadership with a quorum instead of relying on its lease.
        """
        if not self.can_confirm():
            done(NotLeader("This member cannot serve consistent reads at the moment."))
            return
        self._next.callbacks.append(done)
        self._next.needs_quorum |= needs_quorum
        self._schedule_request()

    def can_confirm(self) -> bool:
        """Whether `confirm` has a chance to succeed."""
        core = self._core
        return (
            not self._is_stopped
            and not self.node.is_paused
            and core.leader_id not in (NO_MEMBER, core.id)
            and (core.raft_term, self.node.applied_index) >= self._lagging_until
        )

    def _schedule_request(self) -> None:
        if self._requested is not None or self._is_request_due or not self._next.callbacks:
            return
        if len(self._next.callbacks) >= self._expected_count:
            self._is_request_due = True
            self.soon(self._request)
            if self._gather_timer is not None:
                self._gather_timer.cancel()
                self._gather_timer = None
        elif self._gather_timer is None:
            self._gather_timer = self.reactor.callLater(MAX_GATHER_S, self._request)

    def _request(self) -> None:
        self._is_request_due, self._gather_timer = False, None
        batch, self._next = self._next, _Batch()
        if not self.can_confirm():
            _fail(batch)
            return
        core = self._core
        self._request_count += 1
        method = BY_QUORUM if batch.needs_quorum else BY_LEASE
        batch.request_id = b"%b%x %x" % (method, core.clock(), self._request_count)  # the count restarts with a process
        batch.raft_term = core.raft_term
        batch.deadline_tick = core.ticks + core.config.election_ticks // 2
        self._requested = batch
        self.send([Message(Kind.READ_INDEX, core.leader_id, core.id, entries=[Entry(0, 0, data=batch.request_id)])])

    def _on_reply(self, reply: Message) -> None:
        batch = self._requested
        if batch is None or reply.entries[0].data != batch.request_id:
            return
        self._requested = None
        self._expected_count = len(batch.callbacks) + len(self._next.callbacks)
        if reply.context == CONFIRMED and reply.raft_term == batch.raft_term:
            batch.log_index = reply.index
            self.unapplied.append(batch)
            self.release_applied()
        else:
            _fail(batch)
        self._schedule_request()

    def release_applied(self) -> None:
        """Completes the confirmed reads whose index is applied."""
        while self.unapplied and self.unapplied[0].log_index <= self.node.applied_index:
            batch = self.unapplied.pop(0)
            if batch.raft_term == self._core.raft_term:
                report_all(batch.callbacks, None)
            else:
                _fail(batch)  # the new leader may not have applied what this member has

    def tick(self) -> None:
        """Fails the reads that have waited for half an election timeout."""
        core = self._core
        while self.unapplied and self.unapplied[0].deadline_tick <= core.ticks:
            batch = self.unapplied.pop(0)
            self._lagging_until = batch.raft_term, batch.log_index
            _fail(batch)
        if self._requested is not None and self._requested.deadline_tick <= core.ticks:
            self._fail_unconfirmed()

    def stop(self) -> None:
        """Fails all reads, now and in future."""
        self._is_stopped = True
        while self.unapplied:
            _fail(self.unapplied.pop(0))
        self._fail_unconfirmed()

    def _fail_unconfirmed(self) -> None:
        requested, waiting = self._requested, self._next
        self._requested, self._next = None, _Batch()
        if requested is not None:
            _fail(requested)
        _fail(waiting)

    # -- on either side

    def on_message(self, message: Message) -> bool:
        """Handles a READ_INDEX or READ_INDEX_REPLY. Returns False if it is one for the core."""
        if len(message.entries) != 1 or not message.entries[0].data.startswith((BY_LEASE, BY_QUORUM)):
            return False
        if self._is_stopped:
            pass
        elif message.kind is Kind.READ_INDEX_REPLY:
            self._on_reply(message)
        else:
            self._on_request(message)
        return True

    # -- on the leader

    def _on_request(self, request: Message) -> None:
        core = self._core
        if not self.node.can_serve:
            self._reject(request)
        elif core.has_lease and request.entries[0].data.startswith(BY_LEASE):
            self._reply(request, core.raft_term)
        else:
            self.node.read_index(partial(self._reply, request, core.raft_term))

    def _reply(self, request: Message, raft_term: int, error: Exception | None = None) -> None:
        core = self._core
        if error is not None or raft_term != core.raft_term or not core.is_leader:
            self._reject(request)
            return
        self.confirming_term = raft_term
        self.node.revealed_index = core.log.committed
        soft_index, soft_term = self.newest_soft()
        reply = Message(Kind.READ_INDEX_REPLY, request.sender, core.id, raft_term, entries=request.entries)
        reply.index = max(core.log.committed, soft_index if soft_term == raft_term else 0)
        reply.context = CONFIRMED
        self.send([reply])

    def _reject(self, request: Message) -> None:
        self.send([Message(Kind.READ_INDEX_REPLY, request.sender, self._core.id, entries=request.entries, reject=True)])


def _fail(batch: _Batch) -> None:
    if batch.callbacks:
        report_all(batch.callbacks, NotLeader("The leader did not confirm the read in time."))
