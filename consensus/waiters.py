"""Callbacks waiting for a log entry to be applied or for a linearizable read to be confirmed.

Invariant: each callback is called exactly once, and never with success if its entry was replaced.
"""

import logging
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from functools import partial
from typing import Final

from rewinddb.consensus.messages import Entry
from rewinddb.consensus.ports import Done
from rewinddb.consensus.reads import ReadState
from rewinddb.model.errors import LeadershipLost, NotLeader, RewindError

_log = logging.getLogger("rewinddb.consensus")

MAX_ELECTION_TIMEOUTS: Final = 5  # unconfirmed reads fail after this many election timeouts

_ENTRY_REPLACED: Final = "This entry was replaced by another leader's."
_CALLBACK_FAILED: Final = "a log waiter's callback failed"


DelayHook = Callable[[int], list[Callable[[], None]] | None]
"""Lets the callbacks of an applied entry be delayed. Given the log index, returns a list to which the call is added for
the list's owner to run later, or None to run the callbacks immediately.
"""


def as_indeterminate(error: RewindError) -> LeadershipLost:
    """Converts `error` to LeadershipLost, which means that an entry may or may not be in the log."""
    return error if isinstance(error, LeadershipLost) else LeadershipLost(error.message, error.hint)


class EntryWaiters:
    """Waiters by log index, each with the raft_term of its entry."""

    def __init__(self, held: DelayHook | None = None) -> None:
        self._waiters: dict[int, list[tuple[int, Done]]] = {}
        self._applied_term = 0
        self._held = held

    def add(self, log_index: int, raft_term: int, done: Done) -> None:
        """Registers `done`, to be called when the entry is applied or is known to be lost."""
        self._waiters.setdefault(log_index, []).append((raft_term, done))

    @property
    def is_waiting(self) -> bool:
        return bool(self._waiters)

    def applied(self, entries: Sequence[Entry]) -> None:
        """Resolves the waiters of applied entries, and fails those left from earlier terms."""
        if not self._waiters:
            self._applied_term = entries[-1].raft_term
            return
        take, held = self._waiters.pop, self._held
        for entry in entries:
            waiting = take(entry.index, None)
            if waiting is not None:
                later = None if held is None else held(entry.index)
                if later is None:
                    _resolve(waiting, entry.raft_term)
                else:
                    later.append(partial(_resolve, waiting, entry.raft_term))
        if entries[-1].raft_term != self._applied_term:
            self._applied_term = entries[-1].raft_term
            self._fail_where(lambda _, raft_term: raft_term < self._applied_term, LeadershipLost(_ENTRY_REPLACED))

    def fail_up_to_index(self, log_index: int) -> None:
        """Fails the waiters up to a snapshot's index, since it is unknown whether it contains their entries."""
        error = LeadershipLost("Another leader's snapshot replaced the log, and may or may not contain this entry.")
        self._fail_where(lambda index, _: index <= log_index, error)

    def fail_up_to_term(self, raft_term: int, error: Exception) -> None:
        self._fail_where(lambda _, entry_term: entry_term <= raft_term, error)

    def fail(self, error: Exception) -> None:
        self._fail_where(lambda *_: True, error)

    def _fail_where(self, is_lost: Callable[[int, int], bool], error: Exception) -> None:
        for index in sorted(self._waiters):
            waiting = self._waiters[index]
            lost = [done for raft_term, done in waiting if is_lost(index, raft_term)]
            if len(lost) == len(waiting):
                del self._waiters[index]
            elif lost:
                self._waiters[index] = [
                    (raft_term, done) for raft_term, done in waiting if not is_lost(index, raft_term)
                ]
            for done in lost:
                _report(done, error)


def _resolve(waiting: list[tuple[int, Done]], applied_term: int) -> None:
    """Resolves the waiters of one index: success if their term is `applied_term`, else LeadershipLost."""
    for raft_term, done in waiting:
        error = None if raft_term == applied_term else LeadershipLost(_ENTRY_REPLACED)
        try:  # `_report`, inlined for speed
            done(error)
        except Exception:
            _log.exception(_CALLBACK_FAILED)


@dataclass(slots=True)
class _ReadBatch:
    callbacks: list[Done]
    started_tick: int
    requested_tick: int


@dataclass(slots=True)
class ReadWaiters:
    """Reads that wait for a read index, and then for the applied index to reach it.

    `request_read_index` submits a ReadIndex request to the core and raises NotLeader if no leader is known. Reads
    that arrive in the same reactor iteration share one request.
    """

    request_read_index: Callable[[bytes], None]
    retry_ticks: int  # an election timeout
    _requested: dict[bytes, _ReadBatch] = field(default_factory=dict)
    _to_apply: list[tuple[int, list[Done]]] = field(default_factory=list)
    new: list[Done] = field(default_factory=list)
    """Reads added since the last `flush`."""
    _count: int = 0
    _tick: int = 0

    def add(self, done: Done) -> None:
        self.new.append(done)

    def flush(self) -> None:
        """Submits one request for the reads in `new`, which must not be empty."""
        callbacks, self.new = self.new, []
        self._request(_ReadBatch(callbacks, self._tick, self._tick))

    def tick(self) -> None:
        """Retries unanswered requests, and fails those that have timed out."""
        self._tick += 1
        if not self._requested:
            return
        for context, read in list(self._requested.items()):
            if self._tick - read.started_tick >= MAX_ELECTION_TIMEOUTS * self.retry_ticks:
                del self._requested[context]
                report_all(read.callbacks, NotLeader("No leader confirmed the read in time."))
            elif self._tick - read.requested_tick >= self.retry_ticks:
                del self._requested[context]
                self._request(read)

    def confirmed(self, states: Sequence[ReadState], applied_index: int) -> None:
        """Handles reads that a quorum has confirmed."""
        for state in states:
            read = self._requested.pop(state.context, None)
            if read is None:
                continue
            if state.index <= applied_index:
                report_all(read.callbacks, None)
            else:
                self._to_apply.append((state.index, read.callbacks))

    def applied(self, applied_index: int) -> None:
        """Resolves the reads whose index has now been applied."""
        if not self._to_apply:
            return
        ready = [callbacks for index, callbacks in self._to_apply if index <= applied_index]
        self._to_apply = [(index, callbacks) for index, callbacks in self._to_apply if index > applied_index]
        for callbacks in ready:
            report_all(callbacks, None)

    def fail(self, error: Exception) -> None:
        lost = [self.new, *(read.callbacks for read in self._requested.values())]
        lost += [callbacks for _, callbacks in self._to_apply]
        self.new, self._requested, self._to_apply = [], {}, []
        for callbacks in lost:
            report_all(callbacks, error)

    def _request(self, read: _ReadBatch) -> None:
        self._count += 1
        context = self._count.to_bytes(8, "big")
        read.requested_tick = self._tick
        self._requested[context] = read
        try:
            self.request_read_index(context)
        except NotLeader:
            if read.started_tick == self._tick:  # first attempt: fail now, so that the caller can find the leader
                del self._requested[context]
                report_all(read.callbacks, NotLeader("No leader is currently known."))


def report_all(callbacks: list[Done], error: Exception | None) -> None:
    """Calls each waiter with the outcome, even if others raise."""
    for done in callbacks:
        _report(done, error)


def _report(done: Done, error: Exception | None) -> None:
    """Calls a waiter and logs any exception, so that it cannot block other waiters or stop the node."""
    try:
        done(error)
    except Exception:
        _log.exception(_CALLBACK_FAILED)
