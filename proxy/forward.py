"""Forwards queries from a follower to the leader, and relays the responses.

Invariant: a query is forwarded only if it has had no effect locally, and a write runs at most once. If the link breaks
while a write is in flight, the driver gets an indeterminate error; reads are retried.

Invariant: every request gets a response or an error. The two sides notice a broken link at different times, so either
may have forgotten a query that the other still holds. The follower therefore lists its open queries periodically. The
leader fails those that it does not know, and stops those that are not listed.

Messages are MessagePack arrays; the follower assigns each query its `number`:

    follower ─► leader   [START, number, user, host, port, flags, body, login, chain]     the last two are optional
                         [MORE, number]              fetch the next batch of an open stream
                         [STOP, number]              cancel the query
                         [OPEN, 0, numbers]          all open queries; no query has number 0, so older leaders ignore it
    leader ─► follower   [ANSWER, number, kind, items, notes, profile, is open, rows read, index]
                         [ERROR, number, class, message, path]
                         [AFTER, number, log index, one of these]   only to a member that has announced feeds

`chain` is [number of its first query, Raft term]; see `connection_order`. Older leaders get one write at a time.
"""

from __future__ import annotations

import logging
from collections import defaultdict, deque
from collections.abc import Callable
from functools import cached_property, partial
from typing import Any, Final, Protocol
from uuid import UUID, uuid5

import msgspec

from rewinddb.model import errors
from rewinddb.model.catalog import Catalog
from rewinddb.model.clocks import MonotonicClock
from rewinddb.model.errors import (
    NO_LEADER,
    STREAM_LOST,
    NotLeader,
    ReqlError,
    ReqlInternalError,
    ReqlOpFailedError,
    ReqlOpIndeterminateError,
    ReqlResourceLimitError,
)
from rewinddb.model.users import USERS, Login
from rewinddb.operating_system.os_calls import monotonic_seconds
from rewinddb.proxy.clients import RunningQuery
from rewinddb.proxy.connection_order import Chain, ConnectionOrder, Place, RefusedChains
from rewinddb.proxy.connection_scheduler import ConnectionScheduler
from rewinddb.proxy.fibers import FiberPool
from rewinddb.proxy.frames import as_atom
from rewinddb.proxy.logins import login_revoked
from rewinddb.proxy.query_analysis import (
    CHANGES_MARKER,
    Ordering,
    is_emergency_repair,
    may_write,
    ordering_of,
    rewrite_for_any_member,
    root_has_trait,
)
from rewinddb.proxy.query_start import QueryEntryPoint
from rewinddb.proxy.session import KILLED
from rewinddb.reql.context.noreply_order import connection_of
from rewinddb.reql.context.responses import (
    ATOM,
    Cursor,
    DeferredResponse,
    DoneCallback,
    Evaluator,
    Interrupted,
    QueryContext,
    Response,
)
from rewinddb.reql.feeds.cursor import FeedCursor
from rewinddb.reql.syntax.query_parser import LARGE_QUERY_BYTES
from rewinddb.reql.syntax.traits import WRITES_ROWS

log = logging.getLogger("rewinddb.proxy")

START, MORE, STOP, ANSWER, ERROR, OPEN, AFTER = range(7)
RETURNS_EMPTY: Final = 1
NOREPLY: Final = 2
REPORTS_READS: Final = 4  # requests the last two items of ANSWER, which older followers do not accept

QUERY_ID_NAMESPACE: Final = UUID("0d9b0b60-6a0e-4a3f-8a8e-2f9f6c0f5f5c")  # namespace of the ids of forwarded queries

LEADER_WAIT_S: Final = 10.0  # how long a query waits for a leader
RETRY_INTERVAL_S: Final = 0.05
LIST_OPEN_EVERY_TICKS: Final = 3
LEADERLESS_AFTER_MS: Final = 3000  # longer than an election; after this, cluster status queries run without a leader

OUTCOME_UNKNOWN: Final = "Lost the connection to the leader during this query.  It may or may not have been applied."
EMERGENCY_REPAIR_UNSUPPORTED: Final = (
    "The cluster has no leader because a majority of its members is unreachable.  If they are lost permanently, stop "
    "the surviving server with the longest log and start it with `rewinddb serve --as-new-cluster`.  This repairs all "
    "tables at once.  Writes that only the lost servers had are not recovered."
)


class MemberChannel(Protocol):
    """The links to other members, as used for queries. `max_bytes` is the maximum message size."""

    max_bytes: int

    def send(self, member: int, payload: bytes) -> bool:
        """Sends to a member. Returns False if the link is full or down in either direction."""

    def offer(self, member: int, payload: bytes) -> bool:
        """Like `send`, but also returns False if the link is congested, which leaves room for other messages."""

    def when_drained(self, member: int, call: Callable[[], None]) -> bool:
        """Returns whether the link is congested. If so, calls `call` when that ends, unless the link breaks."""

    def checks_chains(self, member: int) -> bool:
        """Whether a member's version accepts a START with a chain."""

    def checks_logins(self, member: int) -> bool:
        """Whether a member's version accepts a START with a login."""


class FeedOrder(Protocol):
    """Orders forwarded writes and the feeds that followers serve (`server/cluster/follower_feeds`)."""

    def changed_index(self, member: int) -> int:
        """The last applied entry that has changed a table with feeds on that member."""

    def is_delivered(self, log_index: int) -> bool:
        """Whether this member's feeds have sent the changes up to an entry."""

    def when_delivered(self, log_index: int, done: DoneCallback) -> None: ...


class LinkLost(Exception):
    """The link broke while a query was running on the other server."""


class Forwarder:
    """The Evaluator of a cluster member: runs queries locally on the leader, and forwards them otherwise.

    Args:
        leader: Returns the ID of the known leader, or None.
        silent_ms: Returns the time since a leader was last heard from.
        pool: Runs the queries forwarded by other members.
        catalog: The applied catalog. A forwarded query runs only while its login is valid there.
        raft_term: Returns the current term. A chain of writes is valid in one term only.
    """

    def __init__(
        self,
        local: Evaluator,
        channel: MemberChannel,
        *,
        own_id: int,
        leader: Callable[[], int | None],
        silent_ms: Callable[[], int],
        pool: FiberPool,
        catalog: Catalog,
        seconds: MonotonicClock = monotonic_seconds,
        feed_order: FeedOrder | None = None,
        raft_term: Callable[[], int] = lambda: 0,
    ) -> None:
        self.feed_order = feed_order
        self._catalog = catalog
        self._raft_term = raft_term
        self._is_relay = isinstance(local, Forwarder)  # it passes a reader's queries on to the server's forwarder
        schedule = ConnectionScheduler(pool.timers, pool.seconds).enqueue
        self._order: ConnectionOrder = local._order if isinstance(local, Forwarder) else ConnectionOrder(schedule)
        self._queues = self._order.queues
        self._refused: defaultdict[int, RefusedChains] = defaultdict(RefusedChains)
        self._backlogs: dict[int, deque[_ForwardedQuery]] = {}  # the queries that wait for a congested link
        self.seconds = seconds
        self._local = local
        self.try_inline = local.try_inline
        self._channel = channel
        self._own_id = own_id
        self._leader = leader
        self._silent_ms = silent_ms
        self._pool = pool
        self._last_number = 0
        self._forwarded: dict[int, _ForwardedQuery] = {}
        self._serving: dict[tuple[int, int], _ServedQuery] = {}
        self._unsent: set[_UnsentResponse] = set()
        self._missed_stop: set[int] = set()  # members to which a STOP could not be sent
        self._ticks = 0
        self.expects_leader: Callable[[], bool] = lambda: True  # if False, queries do not wait for one

    # -- for drivers

    def start(self, body: bytes, context: QueryContext) -> Response | DeferredResponse:
        """Runs a query here or on the leader; raises ReqlError."""
        if (context.noreply or self._queues) and (place := self._order.enter(context)) is not None:
            try:
                if self._is_ordered(body, place):
                    return self._start_in_order(body, context, place)
            finally:
                place.leave()
            if connection_of(context) in self._queues and self._takes_path_of_writes(body):
                return self._start_on_leader(body, context)
        try:
            return self._local.start(body, context)
        except NotLeader:
            pass
        return self._start_on_leader(body, context)

    def _is_ordered(self, body: bytes, place: Place) -> bool:
        """Classifies a query. It takes its place first, because parsing may yield."""
        ordering = ordering_of(body, self._pool.maybe_yield)
        place.is_blocking &= ordering is Ordering.FULL
        return ordering is not Ordering.NONE

    def _takes_path_of_writes(self, body: bytes) -> bool:
        """Whether a read goes to the leader behind its connection's `noreply` writes, instead of overtaking them."""
        return not any(marker in body for marker in (CHANGES_MARKER, b'"outdated"', b'"view"'))

    def _start_in_order(self, body: bytes, context: QueryContext, place: Place) -> Response | DeferredResponse:
        while (chain := place.wait()) is not None:
            place.join(chain)
            try:
                return self.forward(chain.member, body, context, chain)
            except NotLeader:
                place.on_refused()
            except LinkLost:
                raise ReqlOpIndeterminateError(OUTCOME_UNKNOWN, ()) from None
        try:
            answer = self._local.start(body, context)
        except NotLeader:
            answer = self._start_on_leader(body, context, place, place.stalled_s)
        place.on_success()
        return answer

    def _start_on_leader(
        self, body: bytes, context: QueryContext, place: Place | None = None, waited_s: float = 0.0
    ) -> Response | DeferredResponse:
        """Retries a query until a leader accepts it. A query with a `place` is the first of its connection."""
        while True:
            leader = self._leader()
            try:
                if leader == self._own_id:
                    return self._local.start(body, context)
                if leader is not None:
                    chain = None if place is None else self._begin_chain(leader, place)
                    return self.forward(leader, body, context, chain)
                local_body = rewrite_for_any_member(body) if self._silent_ms() > LEADERLESS_AFTER_MS else None
                if local_body is not None:
                    return self._local.start(local_body, context)
                if self._silent_ms() > LEADERLESS_AFTER_MS and is_emergency_repair(body):
                    raise ReqlOpFailedError(EMERGENCY_REPAIR_UNSUPPORTED, ())
            except NotLeader:  # the leader changed; the query had no effect
                if place is not None:
                    place.on_refused()
            except LinkLost:
                if may_write(body):
                    raise ReqlOpIndeterminateError(OUTCOME_UNKNOWN, ()) from None
            if waited_s >= LEADER_WAIT_S or not self.expects_leader():
                raise ReqlOpFailedError(NO_LEADER, ())
            slept_s = self._pool.sleep_before_retry(RETRY_INTERVAL_S)
            waited_s += slept_s
            if place is not None:
                place.on_stalled(slept_s)

    def _begin_chain(self, leader: int, place: Place) -> Chain | None:
        if self._channel.checks_chains(leader):
            place.join(Chain(leader, self._raft_term(), self._last_number + 1))
        return place.chain

    def forward(self, leader: int, body: bytes, context: QueryContext, chain: Chain | None = None) -> Response:
        """Runs a query on another server. Raises NotLeader (no effect), LinkLost or the query's ReqlError."""
        login = context.login
        checked: tuple[Any, ...] = ()
        if login is not None and login.is_bound:
            if self._channel.checks_logins(leader):
                checked = (login,)
            elif login.unconfirmed_key is not None:
                raise NotLeader("the login has to be confirmed first")
        if chain is not None:
            if chain.raft_term != self._raft_term():
                raise NotLeader("the leader has changed")
            checked = (checked[0] if checked else None, (chain.first, chain.raft_term))
        self._last_number += 1
        query = _ForwardedQuery(self, leader, self._last_number, context, chain)
        flags = RETURNS_EMPTY * context.returns_empty_batches | NOREPLY * context.noreply | REPORTS_READS
        host, port = context.address
        try:
            response = query.exchange((START, query.number, context.user, host, port, flags, body, *checked))
        except ReqlError:  # it may have written before it failed
            self._wait_for_feeds(query.changed_index, body)
            raise
        if query.changed_index:
            try:
                self._wait_for_feeds(query.changed_index, body)
            except Interrupted:
                query.close()
                raise
        return response

    def _send_later(self, query: _ForwardedQuery) -> None:
        """Queues a request that its link has not accepted. It waits for as long as the link stays up."""
        member = query.leader
        if member in self._backlogs or self._channel.when_drained(member, partial(self._send_backlog, member)):
            self._backlogs.setdefault(member, deque()).append(query)
        else:
            query.fail(LinkLost())

    def _send_backlog(self, member: int) -> None:
        backlog = self._backlogs.get(member)
        while backlog:
            query = backlog[0]
            if query.unsent is None:  # sent or ended
                backlog.popleft()
            elif query.chain is not None and query.chain.is_broken:
                query.fail(NotLeader("an earlier write was refused"))
            elif self._channel.offer(member, msgspec.msgpack.encode(query.unsent)):
                query.unsent = None
            elif self._channel.when_drained(member, partial(self._send_backlog, member)):
                return
            else:
                query.fail(LinkLost())
        self._backlogs.pop(member, None)

    def _wait_for_feeds(self, log_index: int, body: bytes) -> None:
        order = self.feed_order
        if order is None or order.is_delivered(log_index):
            return
        if len(body) >= LARGE_QUERY_BYTES or root_has_trait(body, WRITES_ROWS) or may_write(body):
            self._pool.wait_for(partial(order.when_delivered, log_index))

    # -- for links

    def on_message(self, member: int, payload: bytes) -> None:
        """Handles a message from another server. Raises msgspec.DecodeError if it is malformed."""
        message = msgspec.msgpack.decode(payload)
        kind, number = message[0], message[1]
        if kind in (ANSWER, ERROR, AFTER):
            query = self._forwarded.get(number)
            if query is not None and query.leader == member:
                query.on_answer(message)
        elif kind == START:
            self._serve(member, message)
        elif kind == OPEN:
            self._reconcile(member, set(message[2]))
        elif (served := self._serving.get((member, number))) is not None:
            served.continue_stream() if kind == MORE else served.stop()
        elif kind == MORE:
            self._answer_unknown(member, number)

    def tick(self) -> None:
        """Lists the open queries to the members that run them. Call every second."""
        self._ticks += 1
        if self._ticks % LIST_OPEN_EVERY_TICKS:
            return
        numbers: dict[int, list[int]] = {member: [] for member in self._missed_stop}
        for query in self._forwarded.values():
            if query.unsent is None or query.unsent[0] != START:
                numbers.setdefault(query.leader, []).append(query.number)
        for member, open_numbers in numbers.items():
            if self._channel.send(member, msgspec.msgpack.encode((OPEN, 0, open_numbers))):
                self._missed_stop.discard(member)

    def _reconcile(self, member: int, open_numbers: set[int]) -> None:
        """Messages arrive in order: every listed query was started here, and a response already sent comes first."""
        served = {number: query for (sender, number), query in self._serving.items() if sender == member}
        unsent = {unsent.number for unsent in self._unsent if unsent.member == member}
        for number in open_numbers - served.keys() - unsent:
            self._answer_unknown(member, number)
        for number in served.keys() - open_numbers:
            served[number].stop()

    def _answer_unknown(self, member: int, number: int) -> None:
        self.answer(member, (ERROR, number, *encode_error(LinkLost(STREAM_LOST))))

    # -- for the system tables

    def running(self, query_id: str = "") -> list[RunningQuery]:
        """Lists the queries and open streams that other servers have forwarded, or only the one with this ID."""
        return [served.as_running_query() for served in self._serving.values() if query_id in ("", served.query_id)]

    def kill(self, query_id: str) -> bool:
        """See `Clients.kill`."""
        for served in list(self._serving.values()):
            if served.query_id == query_id:
                if served.fiber is None or served.fiber is not self._pool.current:
                    served.kill(KILLED)
                return True
        return False

    def check_logins(self) -> None:
        """Cancels the queries served for logins that are no longer valid. Call after a change of users."""
        for served in list(self._serving.values()):
            login = served.login
            if login is not None and not self._is_valid(login):
                served.kill(login_revoked(login.user))

    def abort_served_feeds(self) -> None:
        """Call when leadership is lost: write responses no longer take the same link as these feeds' changes."""
        for served in list(self._serving.values()):
            served.abort_feed()

    def _is_valid(self, login: Login) -> bool:
        return login.matches(USERS.get(self._catalog, login.user))

    # -- link failures

    def lost(self, member: int) -> None:
        """Handles a broken link to or from a member by ending the forwarded queries in both directions.

        A response in transit may have been lost too, and would not be resent.
        """
        self._backlogs.pop(member, None)
        for query in [query for query in self._forwarded.values() if query.leader == member]:
            query.fail(LinkLost())
        for served in [served for (sender, _), served in self._serving.items() if sender == member]:
            served.stop()
        for unsent in [unsent for unsent in self._unsent if unsent.member == member]:
            self._unsent.discard(unsent)

    def answer(self, member: int, reply: tuple[Any, ...]) -> None:
        """Sends a response, and retries in the background if the link does not accept it."""
        payload = msgspec.msgpack.encode(reply)
        if len(payload) > self._channel.max_bytes:
            error = ReqlResourceLimitError(
                f"The response has {len(payload)} bytes; servers can forward at most {self._channel.max_bytes}."
            )
            payload = msgspec.msgpack.encode((ERROR, reply[1], *encode_error(error)))
        if not self._channel.send(member, payload):
            unsent = _UnsentResponse(self, member, reply[1], payload)
            self._unsent.add(unsent)
            self._pool.run(_UnsentResponse.send, unsent, _UnsentResponse.sent)

    @property
    def forwarded_count(self) -> int:
        """How many queries were forwarded so far."""
        return self._last_number

    def abandon(self, member: int, forwarded_count: int) -> None:
        """Fails the queries that a former leader has not answered.

        Args:
            forwarded_count: Its value when the member lost leadership. Later queries are kept, since the member may
                have been reelected.
        """
        queries = [
            query for query in self._forwarded.values() if query.leader == member and query.number <= forwarded_count
        ]
        for query in queries:
            if query.is_waiting:
                query.send_stop()
                query.fail(LinkLost())

    def _serve(self, member: int, message: list[Any]) -> None:
        _, number, user, host, port, flags, body, *checked = message
        login = Login(*checked[0]) if checked and checked[0] else None
        chain = None
        if len(checked) > 1:
            chain = checked[1]
            self._refused[member].on_arrival(number)
        if login is not None and not self._is_valid(login):
            if chain is not None:
                self._refused[member].add(chain[0])
            # One of the two catalogs is behind. The sender retries until this one catches up, or its own does and
            # it closes the connection.
            self.answer(member, (ERROR, number, *encode_error(NotLeader(login_revoked(user)))))
            return
        context = QueryContext(
            user,
            (host, port),
            -member,
            self._pool,
            returns_empty_batches=bool(flags & RETURNS_EMPTY),
            noreply=bool(flags & NOREPLY),
            accepts_deferred=True,
            login=login,
        )
        query = _ServedQuery(self, member, number, body, context)
        if chain is not None or (self._queues and connection_of(context) in self._queues):
            query.chain, context.needs_fiber = chain, True
        query.reports_reads = bool(flags & REPORTS_READS)
        text = query.start(number, body, context)
        if text is not None:
            self.answer(member, (ANSWER, number, ATOM, [text], [], None, False))


class _ForwardedQuery:
    """A query that the leader runs for this server, and the cursor of its stream."""

    changed_index = 0  # see `FeedOrder`
    unsent: tuple[Any, ...] | None = None  # its request, while that waits for the link
    _done: DoneCallback | None = None
    _is_open = False

    def __init__(
        self, forwarder: Forwarder, leader: int, number: int, context: QueryContext, chain: Chain | None
    ) -> None:
        self.chain = chain
        self._forwarder = forwarder
        self.leader = leader
        self.number = number
        self._context = context
        forwarder._forwarded[number] = self

    def exchange(self, message: tuple[Any, ...]) -> Response:
        """Sends a message and waits for its answer. Raises LinkLost, NotLeader or the query's ReqlError."""

        def begin(done: DoneCallback) -> None:
            self._done = done
            forwarder, leader = self._forwarder, self.leader
            if leader in forwarder._backlogs or not forwarder._channel.offer(leader, msgspec.msgpack.encode(message)):
                self.unsent = message
                forwarder._send_later(self)

        try:
            answer = self._context.fibers.wait_for(begin)
        except (Interrupted, ReqlError, LinkLost, NotLeader):
            self.close()
            raise
        finally:
            self._done = None
        kind, items, notes, profile, self._is_open, *reads = answer
        if not self._is_open:
            self._forget()
        cursor: Cursor | None = self if self._is_open else None
        response = Response(kind, items, notes, profile, cursor)
        if reads:
            response.rows_read, response.index_used = reads
        return response

    def next_batch(self) -> Response:
        """Fetches the next batch from the leader."""
        try:
            if self.number not in self._forwarder._forwarded:
                raise LinkLost  # between two batches
            return self.exchange((MORE, self.number))
        except (LinkLost, NotLeader):
            raise ReqlOpFailedError(STREAM_LOST, ()) from None

    def close(self) -> None:
        """Ends the stream on the leader, if it is still open."""
        if self.number in self._forwarder._forwarded:
            self._forget()
            self.unsent = None
            self.send_stop()

    def send_stop(self) -> None:
        if not self._forwarder._channel.send(self.leader, msgspec.msgpack.encode((STOP, self.number))):
            self._forwarder._missed_stop.add(self.leader)

    def on_answer(self, message: list[Any]) -> None:
        if message[0] == AFTER:
            _, _, self.changed_index, message = message
        if message[0] == ERROR:
            self.fail(decode_error(*message[2:]))
        elif self._done is not None:
            done, self._done = self._done, None
            done(None, message[2:])

    @property
    def is_waiting(self) -> bool:
        return self._done is not None

    def fail(self, error: Exception) -> None:
        """Ends the query. Without a waiting request, the next one fails."""
        if self.unsent is not None:
            self.unsent, error = None, NotLeader("the request was not sent")
            if self._is_open:
                self.send_stop()
        if self.chain is not None and not isinstance(error, ReqlError):
            self.chain.is_broken = True
        self._forget()
        done, self._done = self._done, None
        if done is not None:
            done(error)

    def _forget(self) -> None:
        self._forwarder._forwarded.pop(self.number, None)


class _ServedQuery(QueryEntryPoint):
    """A query that another server forwarded to this one. It acts as its own `QueryEntryPoint`."""

    reports_reads = False
    chain: tuple[int, int] | None = None  # as in START

    def __init__(self, forwarder: Forwarder, member: int, number: int, body: bytes, context: QueryContext) -> None:
        super().__init__(forwarder._local, forwarder._pool)
        self._forwarder = forwarder
        self._member = member
        self._number = number
        self._body = body
        self._context = context
        self.login = context.login
        self._cursor: Cursor | None = None
        self._is_stopped = False
        self._kill_error: ReqlError | None = None  # set when the query is killed
        self._changed_index = 0 if forwarder.feed_order is None else forwarder.feed_order.changed_index(member)
        self._start_s = forwarder.seconds()
        self.fiber: Any = None  # set by the pool while it runs

    @cached_property
    def query_id(self) -> str:
        return str(uuid5(QUERY_ID_NAMESPACE, f"{self._member} {self._number}"))

    def as_running_query(self) -> RunningQuery:
        """The query as a row of the table `jobs`."""
        context = self._context
        elapsed_s = self._forwarder.seconds() - self._start_s
        return RunningQuery(self.query_id, context.connection_id, context.user, context.address, elapsed_s, self._body)

    def kill(self, message: str) -> None:
        """Cancels the query. The driver receives the message in its pending or next response."""
        self._kill_error = ReqlOpIndeterminateError(message)
        if self.fiber is not None:
            self._forwarder._pool.interrupt(self, message)
        elif self._cursor is not None:
            cursor, self._cursor = self._cursor, None
            cursor.close()

    def _adopt(self, token: int, body: bytes, context: QueryContext) -> _ServedQuery:
        self._forwarder._serving[self._member, self._number] = self
        return self

    def _evaluate(self, query: _ServedQuery) -> Response | DeferredResponse:
        forwarder, body, context = self._forwarder, self._body, self._context
        if not context.needs_fiber:
            return forwarder._local.start(body, context)
        refused, chain = forwarder._refused[self._member], self.chain
        place = None if forwarder._is_relay else forwarder._order.enter(context)
        try:
            if place is not None:
                place.wait() if forwarder._is_ordered(body, place) else place.leave()
            if chain is not None and not (
                refused.admits(chain[0], self._number) and chain[1] == forwarder._raft_term()
            ):
                raise NotLeader("an earlier write was refused, or the leader has changed")
            return forwarder._local.start(body, context)
        except NotLeader:
            if chain is not None:
                refused.add(chain[0])
            raise
        finally:
            if place is not None:
                place.leave()

    def _answered(self, query: _ServedQuery, answer: Response | None, error: ReqlError | Interrupted | None) -> None:
        # Pass NotLeader on, so that the sender retries, unless the write was waiting for the log and has let the next
        # one of its chain begin.
        if error is not None and isinstance(error.__cause__, NotLeader):
            is_overtaken = self.chain is not None and self._context.noreply and self.write_count
            self.finished(answer, error if is_overtaken else error.__cause__)
        else:
            self.finished(answer, error)

    def _next_batch(self) -> Response:
        assert self._cursor is not None
        return self._cursor.next_batch()

    def continue_stream(self) -> None:
        if self._cursor is not None and self.fiber is None:
            self._forwarder._pool.run(_ServedQuery._next_batch, self, _ServedQuery.finished)
        elif self.fiber is None:
            self.finished(None, None)  # killed meanwhile

    def stop(self) -> None:
        self._is_stopped = True
        if self.fiber is not None:
            self._forwarder._pool.interrupt(self, "The client stopped the query.")
        else:
            self._end()

    def finished(self, answer: Response | None, error: BaseException | None) -> None:
        """Sends the outcome of a run, unless the driver has stopped the query."""
        if answer is not None and answer.cursor is not None:
            self._cursor = answer.cursor
        if self._is_stopped or error is not None or answer is None or answer.cursor is None:
            self._end()
        if self._is_stopped:
            return
        error = self._kill_error if self._kill_error is not None else error
        if error is not None:
            name, message, path = encode_error(error)
            reply: tuple[Any, ...] = (ERROR, self._number, name, message, path)
        else:
            assert answer is not None
            reads = (answer.rows_read, answer.index_used) if self.reports_reads else ()
            answer = as_atom(answer)  # older members do not support the "array" kind
            is_open = answer.cursor is not None
            reply = (ANSWER, self._number, answer.kind, answer.items, answer.notes, answer.profile, is_open, *reads)
        order = self._forwarder.feed_order
        if order is not None and (log_index := order.changed_index(self._member)) > self._changed_index:
            reply = (AFTER, self._number, log_index, reply)
        self._forwarder.answer(self._member, reply)

    def abort_feed(self) -> None:
        if isinstance(self._cursor, FeedCursor):
            self._cursor.abort()

    def _end(self) -> None:
        serving, key = self._forwarder._serving, (self._member, self._number)
        if serving.get(key) is self:  # a restarted member reuses its numbers
            del serving[key]
        cursor, self._cursor = self._cursor, None
        if cursor is not None:
            cursor.close()


class _UnsentResponse:
    """A response that is retried because the link is full or still connecting."""

    def __init__(self, forwarder: Forwarder, member: int, number: int, payload: bytes) -> None:
        self._forwarder = forwarder
        self.member = member
        self.number = number
        self._payload = payload
        self.fiber: Any = None

    def send(self) -> None:
        """Retries until the link accepts the response or breaks."""
        forwarder = self._forwarder
        while self in forwarder._unsent:
            forwarder._pool.sleep(RETRY_INTERVAL_S)
            if self in forwarder._unsent and forwarder._channel.send(self.member, self._payload):
                return

    def sent(self, _result: None, error: BaseException | None) -> None:
        self._forwarder._unsent.discard(self)


def served_query(item: object) -> RunningQuery | None:
    """Describes a fiber's item if it is a query that another process has forwarded."""
    return item.as_running_query() if isinstance(item, _ServedQuery) else None


def is_served_id(query_id: str) -> bool:
    """Whether an ID is that of a forwarded query where it runs. Its client's process lists it under a random one."""
    return UUID(query_id).version == 5


def encode_error(error: BaseException) -> tuple[str, str, list[Any] | None]:
    """Returns the (class name, message, path) of an error."""
    if isinstance(error, ReqlError):
        return _public_class_name(error), error.message, None if error.path is None else list(error.path)
    return type(error).__name__, str(error), None


def _public_class_name(error: ReqlError) -> str:
    """Returns the name of the nearest class that `model.errors` defines, which every member knows."""
    names: list[str] = [kind.__name__ for kind in type(error).__mro__]
    known = [name for name, kind in zip(names, type(error).__mro__, strict=True) if getattr(errors, name, None) is kind]
    return known[0]


def decode_error(name: str, message: str, path: list[Any] | None) -> Exception:
    """Reconstructs the error raised on another server. NotLeader means that the query had no effect."""
    if name == "NotLeader":
        return NotLeader(message)
    if name == "LinkLost":
        return LinkLost(message)
    kind = getattr(errors, name, None)
    if isinstance(kind, type) and issubclass(kind, ReqlError):
        return kind(message, None if path is None else tuple(path))
    return ReqlInternalError(message)
