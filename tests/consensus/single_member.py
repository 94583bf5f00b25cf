"""A single Raft member whose peers are simulated by the test, with a disk that syncs instantly."""

from collections.abc import Iterable, Sequence
from copy import replace

from rewinddb.consensus.core import RaftConfig, RaftCore
from rewinddb.consensus.messages import (
    ConfState,
    Entry,
    EntryKind,
    HardState,
    Kind,
    Message,
    Snapshot,
    decode_conf_change,
)
from tests.memory_storage import MemoryStorage

PLAIN = RaftConfig(
    1,
    election_ticks=10,
    heartbeat_ticks=1,
    group_sends=False,
    check_quorum=False,
    pre_vote=False,
    hold_votes_at_start=False,
)
"""Raft as in the paper, without the later extensions."""


class SingleMember:
    """Member 1 of a group; `sent` collects what it sends, `applied` what it applies."""

    def __init__(
        self,
        voters: Sequence[int] = (1, 2, 3),
        terms: Sequence[int] = (),
        config: RaftConfig = PLAIN,
        hard_state: HardState | None = None,
        learners: Sequence[int] = (),
        **changes: object,
    ) -> None:
        """`terms` are the terms of the entries the log starts with, from index 1 on."""
        self.config = replace(config, **changes)  # type: ignore[arg-type]
        self.storage = MemoryStorage()
        self.storage.apply_snapshot(Snapshot(0, 0, ConfState(tuple(voters), tuple(learners))))
        self.storage.append([Entry(at + 1, term, data=b"old") for at, term in enumerate(terms)])
        if hard_state is not None:
            self.storage.set_hard_state(hard_state)
        self.sent: list[Message] = []
        self.applied: list[Entry] = []
        self.core = RaftCore(self.config, self.storage)

    def restart(self) -> None:
        """Crashes and restarts from disk, with an empty state machine."""
        self.applied = []
        self.core = RaftCore(self.config, self.storage)

    def settle(self) -> None:
        """Processes all pending work."""
        core, storage = self.core, self.storage
        while core.has_ready():
            ready = core.ready()
            self.sent += ready.messages
            if ready.hard_state is not None:
                storage.set_hard_state(ready.hard_state)
            if ready.snapshot is not None:
                storage.apply_snapshot(ready.snapshot)
            storage.append(ready.entries)
            core.synced(ready)
            self.sent += ready.messages_after_sync
            for entry in ready.committed_entries:
                self.applied.append(entry)
                if entry.kind is not EntryKind.NORMAL:
                    core.apply_conf_change(decode_conf_change(entry.data))
            core.applied(ready)

    def take(self) -> list[Message]:
        """The messages sent since the last call."""
        self.settle()
        sent, self.sent = self.sent, []
        return sent

    def deliver(self, kind: Kind, sender: int, raft_term: int, **fields: object) -> list[Message]:
        """Delivers a message and returns the messages sent in response."""
        self.core.step(Message(kind, self.core.id, sender, raft_term, **fields))  # type: ignore[arg-type]
        return self.take()

    def tick(self, ticks: int = 1) -> list[Message]:
        """Advances time and returns the messages sent."""
        for _ in range(ticks):
            self.core.tick()
        return self.take()

    def lead(self, raft_term: int = 1) -> list[Message]:
        """Wins an election with all votes, and returns the messages sent as the new leader."""
        while self.core.raft_term < raft_term:
            self.core.campaign()
            self.settle()
        self.sent = []
        for member in self.core.others:
            self.core.step(Message(Kind.VOTE_REPLY, self.core.id, member, raft_term))
        return self.take()

    def acknowledge(self, members: Iterable[int] | None = None) -> list[Message]:
        """The given members, or all, acknowledge every entry. Returns the messages sent in response."""
        for member in self.core.others if members is None else members:
            reply = Message(
                Kind.APPEND_REPLY, self.core.id, member, self.core.raft_term, index=self.core.log.last_index
            )
            self.core.step(reply)
        return self.take()

    def log_terms(self) -> list[int]:
        """The terms of the entries on disk."""
        first, last = self.storage.first_index(), self.storage.last_index()
        return [self.storage.term(index) for index in range(first, last + 1)]


def of(messages: Iterable[Message], kind: Kind) -> list[Message]:
    """The messages of one kind."""
    return [message for message in messages if message.kind is kind]
