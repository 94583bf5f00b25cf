"""Publishes the server's applied index, soft writes and lease to its readers through the shared page.

Invariant: the page is updated before any response, message or local read can reveal the new state.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Any, Protocol

from rewinddb.consensus.logstore import LogStore
from rewinddb.consensus.node import Node
from rewinddb.consensus.ports import StateMachine, Transport
from rewinddb.proxy.reql.feeds.hub import FeedHub
from rewinddb.server.data.replica import Replica
from rewinddb.server.readers.channel import Kind
from rewinddb.server.readers.held_answers import HeldAnswers, WatchedTables
from rewinddb.server.readers.messages import Terms
from rewinddb.server.readers.page import APPLIED, LEASE, MOST, SOFT, TERM, TERMS_TOLD, TIME, Page, new_page
from rewinddb.server.readers.running import RunningReader
from rewinddb.server.readers.running_readers import RunningReaders


class Server(Protocol):
    """The required parts of `process.assemble.Assembly`, which are created after the publisher."""

    @property
    def node(self) -> Node: ...
    @property
    def store(self) -> LogStore: ...
    @property
    def replica(self) -> Replica: ...


class Publisher:
    """Writes the shared page. `tables` and `feeds` are those of the server's own changefeeds."""

    def __init__(self, server: Server, tables: WatchedTables, feeds: FeedHub) -> None:
        self._server = server
        self.page = Page(new_page())
        self._numbers = self.page.numbers
        self.running = RunningReaders()
        self.held = HeldAnswers(tables, feeds.on_changes, feeds.when_delivered, _tell_feeds, self._note_shared)

    def published(self, machine: StateMachine) -> StateMachine:
        """Wraps the node's state machine so that its progress is published to readers first."""
        return Published(machine, self.applied)

    def leased(self, transport: Transport) -> Transport:
        """Wraps the node's transport so that the lease is published before any Raft message is sent."""
        return Leased(transport, self.tell_lease)

    def applied(self, log_index: int) -> None:
        """Publishes the applied index."""
        numbers = self._numbers
        if log_index == numbers[APPLIED]:
            return
        raft_term = self._server.store.term(log_index)
        if raft_term != numbers[TERM]:
            numbers[TERMS_TOLD] += 1
            self.running.tell(Kind.TERMS, (numbers[TERMS_TOLD], self._terms(log_index)))
            numbers[TERM] = raft_term
        numbers[APPLIED] = log_index

    def settled(self) -> None:
        """Publishes the lease if there is none yet, since the node may be able to serve after applying entries."""
        if not self._numbers[LEASE]:
            self.tell_lease()

    def terms(self) -> Terms:
        """The Raft terms of the log, for a new reader."""
        return self._numbers[TERMS_TOLD], self._terms(self._numbers[APPLIED])

    def _terms(self, log_index: int) -> list[tuple[int, int]]:
        """The terms of the applied entries. Readers assume that the last continues until they get an update."""
        store = self._server.store
        return store.term_runs(store.first_index(), log_index)

    def tell_time(self, offset: int) -> None:
        """Publishes the offset from uptime to the log clock."""
        self._numbers[TIME] = offset

    def tell_lease(self) -> None:
        """Publishes the time until which readers may answer on their own."""
        node = self._server.node
        self._numbers[LEASE] = max(0, min(node.core.lease_until, MOST)) if node.can_serve else 0

    def _note_shared(self, log_index: int) -> None:
        """Flags an entry with writes of several queries, before readers deliver it to their feeds."""
        if self._server.replica.is_shared(log_index):
            self.page.note_shared(log_index)

    def index_ready(self, index_id: int) -> None:
        """Notifies readers, which build no indexes themselves, that an index is ready."""
        self.running.tell(Kind.INDEX_READY, None)

    def soft_written(self, log_index: int) -> None:
        """Publishes a soft write that is about to be acknowledged."""
        self._numbers[SOFT] = log_index

    def leadership_changed(self, is_stopping: bool) -> None:
        """Publishes the lease, and fails the readers' feeds if this server is no longer the leader."""
        self.tell_lease()
        if not self._server.node.is_leader:
            self._numbers[SOFT] = 0
            self.running.tell(Kind.FAIL_FEEDS, is_stopping)


def _tell_feeds(reader: RunningReader, log_index: int) -> None:
    """Requests delivery of an entry to a reader's feeds; a write response is waiting for it."""
    reader.channel.send(Kind.FOLLOW, log_index)


class Published:
    """A state machine wrapper that publishes the applied index, even if `apply` stops partway."""

    def __init__(self, machine: StateMachine, tell: Callable[[int], None]) -> None:
        self._machine = machine
        self._tell = tell
        self.flush = machine.flush

    @property
    def applied_index(self) -> int:
        return self._machine.applied_index

    def apply(self, entries: Sequence[tuple[int, bytes]]) -> None:
        try:
            self._machine.apply(entries)
        finally:
            self._tell(self._machine.applied_index)


class Leased:
    """A transport wrapper that publishes the lease before sending, since a message may give it up."""

    def __init__(self, transport: Transport, tell: Callable[[], None]) -> None:
        self._transport = transport
        self._tell = tell

    def send(self, messages: Sequence[Any]) -> None:
        self._tell()
        self._transport.send(messages)
