"""Publishes the server's applied index, soft writes and lease to its readers through the shared page.

Invariant: the page is updated before any response, message or local read can reveal the new state.
"""

from collections.abc import Callable, Sequence
from typing import Any, Protocol

from rewinddb.consensus.logstore import LogStore
from rewinddb.consensus.node import Node
from rewinddb.consensus.ports import StateMachine, Transport
from rewinddb.reql.feeds.hub import FeedHub
from rewinddb.server.data.replica import Replica
from rewinddb.server.readers.channel import MessageKind
from rewinddb.server.readers.delayed_responses import DelayedResponses, WatchedTables
from rewinddb.server.readers.messages import RaftTerms
from rewinddb.server.readers.reader_handle import ReaderHandle, ReaderSet
from rewinddb.server.readers.shared_page import (
    APPLIED,
    LEASE,
    MAX_SLOT_VALUE,
    SOFT,
    TERM,
    TERMS_VERSION,
    TIME,
    SharedPage,
    new_page,
)


class PublishedServer(Protocol):
    """The required parts of `app.assembly.Assembly`, which are created after the publisher."""

    @property
    def node(self) -> Node: ...
    @property
    def store(self) -> LogStore: ...
    @property
    def replica(self) -> Replica: ...


class StatePublisher:
    """Writes the shared page. `tables` and `feeds` are those of the server's own changefeeds."""

    def __init__(self, server: PublishedServer, tables: WatchedTables, feeds: FeedHub) -> None:
        self._server = server
        self.page = SharedPage(new_page())
        self._slots = self.page.slots
        self.running = ReaderSet()
        self.held = DelayedResponses(
            tables, feeds.on_changes, feeds.when_delivered, _request_delivery, self._mark_shared
        )

    def applied(self, log_index: int) -> None:
        slots = self._slots
        if log_index == slots[APPLIED]:
            return
        raft_term = self._server.store.term(log_index)
        if raft_term != slots[TERM]:
            slots[TERMS_VERSION] += 1
            self.running.broadcast(MessageKind.TERMS, (slots[TERMS_VERSION], self._terms(log_index)))
            slots[TERM] = raft_term
        slots[APPLIED] = log_index

    def settled(self) -> None:
        """Publishes the lease if there is none yet, since the node may be able to serve after applying entries."""
        if not self._slots[LEASE]:
            self.publish_lease()

    def terms(self) -> RaftTerms:
        """The Raft terms of the log, for a new reader."""
        return self._slots[TERMS_VERSION], self._terms(self._slots[APPLIED])

    def _terms(self, log_index: int) -> list[tuple[int, int]]:
        """The terms of the applied entries. Readers assume that the last continues until they get an update."""
        store = self._server.store
        return store.term_runs(store.first_index(), log_index)

    def publish_time(self, offset: int) -> None:
        """Publishes the offset from uptime to the log clock."""
        self._slots[TIME] = offset

    def publish_lease(self) -> None:
        """Publishes the time until which readers may answer on their own, and what reads on followers may see."""
        node = self._server.node
        if node.revealed_index > self._slots[SOFT]:
            self._slots[SOFT] = node.revealed_index  # readers wait for it as for a soft write
        self._slots[LEASE] = max(0, min(node.core.lease_until, MAX_SLOT_VALUE)) if node.can_serve else 0

    def _mark_shared(self, log_index: int) -> None:
        """Flags an entry with writes of several queries, before readers deliver it to their feeds."""
        if self._server.replica.is_shared(log_index):
            self.page.mark_shared(log_index)

    def index_ready(self, index_id: int) -> None:
        """Notifies readers, which build no indexes themselves, that an index is ready."""
        self.running.broadcast(MessageKind.INDEX_READY, None)

    def soft_written(self, log_index: int) -> None:
        """Publishes a soft write that is about to be acknowledged."""
        self._slots[SOFT] = log_index

    def leadership_changed(self, is_stopping: bool) -> None:
        """Publishes the lease, and ends the readers' feeds if this server has stepped down in order to stop."""
        self.publish_lease()
        if not self._server.node.is_leader:
            self._slots[SOFT] = 0
            if is_stopping:
                self.fail_feeds(is_stopping)

    def fail_feeds(self, is_stopping: bool) -> None:
        self.running.broadcast(MessageKind.FAIL_FEEDS, is_stopping)


def _request_delivery(reader: ReaderHandle, log_index: int) -> None:
    """Requests delivery of an entry to a reader's feeds; a write response is waiting for it."""
    reader.channel.send(MessageKind.DELIVER, log_index)


class PublishingMachine:
    """A state machine wrapper that publishes the applied index, even if `apply` stops partway."""

    def __init__(self, machine: StateMachine, publish: Callable[[int], None]) -> None:
        self._machine = machine
        self._publish = publish
        self.flush = machine.flush

    @property
    def applied_index(self) -> int:
        return self._machine.applied_index

    def apply(self, entries: Sequence[tuple[int, bytes]]) -> None:
        try:
            self._machine.apply(entries)
        finally:
            self._publish(self._machine.applied_index)


class PublishingTransport:
    """A transport wrapper that publishes the lease before sending, since a message may give it up."""

    def __init__(self, transport: Transport, publish: Callable[[], None]) -> None:
        self._transport = transport
        self._publish = publish

    def send(self, messages: Sequence[Any]) -> None:
        self._publish()
        self._transport.send(messages)
