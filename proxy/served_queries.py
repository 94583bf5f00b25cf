"""Runs the queries that other members or readers have forwarded, and sends their responses (`forward_protocol`).

Invariant: nothing is retried here. A query that cannot run is answered with NotLeader, and its sender retries it.
"""

from collections import defaultdict
from collections.abc import Callable
from dataclasses import KW_ONLY, dataclass
from functools import cached_property
from typing import Any, Final
from uuid import UUID, uuid5

import msgspec

from rewinddb.model.catalog import Catalog
from rewinddb.model.clocks import MonotonicClock
from rewinddb.model.errors import STREAM_LOST, NotLeader, ReqlError, ReqlResourceLimitError
from rewinddb.model.users import USERS, Login
from rewinddb.proxy.clients import RunningQuery
from rewinddb.proxy.connection_order import ConnectionOrder, RefusedChains
from rewinddb.proxy.fibers import FiberPool
from rewinddb.proxy.forward_protocol import (
    AFTER,
    ANSWER,
    ERROR,
    NOREPLY,
    REPORTS_OUTCOME,
    RETRY_INTERVAL_S,
    RETURNS_EMPTY,
    FeedOrder,
    LinkLost,
    MemberChannel,
    encode_error,
)
from rewinddb.proxy.frames import as_atom
from rewinddb.proxy.logins import login_revoked
from rewinddb.proxy.query_start import QueryEntryPoint
from rewinddb.proxy.session import KILLED, interruption_error
from rewinddb.reql.context.noreply_order import connection_of
from rewinddb.reql.context.responses import (
    ATOM,
    Cursor,
    DeferredResponse,
    Evaluator,
    Interrupted,
    QueryContext,
    Response,
)
from rewinddb.reql.feeds.cursor import FeedCursor

QUERY_ID_NAMESPACE: Final = UUID("0d9b0b60-6a0e-4a3f-8a8e-2f9f6c0f5f5c")  # namespace of the ids of forwarded queries


@dataclass(eq=False, repr=False)
class ServedQueries:
    """The receiving side of a `Forwarder`, which describes the arguments.

    With `is_relay`, `local` is the server's own forwarder, which keeps the order of a reader's queries itself.
    """

    local: Evaluator
    channel: MemberChannel
    pool: FiberPool
    catalog: Catalog
    order: ConnectionOrder
    _: KW_ONLY
    is_relay: bool
    seconds: MonotonicClock
    feed_order: FeedOrder | None
    raft_term: Callable[[], int]

    def __post_init__(self) -> None:
        self._queues = self.order.queues
        self._serving: dict[tuple[int, int], _ServedQuery] = {}  # by member and number
        self._refused: defaultdict[int, RefusedChains] = defaultdict(RefusedChains)
        self._unsent: set[_UnsentResponse] = set()

    # -- for links

    def start(self, member: int, message: list[Any]) -> None:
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
            self.pool,
            returns_empty_batches=bool(flags & RETURNS_EMPTY),
            noreply=bool(flags & NOREPLY),
            accepts_deferred=True,
            login=login,
        )
        query = _ServedQuery(self, member, number, body, context)
        query.reports_outcome = bool(flags & REPORTS_OUTCOME)
        if chain is not None or (self._queues and connection_of(context) in self._queues):
            query.chain, context.needs_fiber = chain, True
        text = query.start(number, body, context)
        if text is not None:
            self.answer(member, (ANSWER, number, ATOM, [text], [], None, False))

    def continue_stream(self, member: int, number: int) -> None:
        if (served := self._serving.get((member, number))) is None:
            self._answer_unknown(member, number)
        else:
            served.continue_stream()

    def stop(self, member: int, number: int) -> None:
        if (served := self._serving.get((member, number))) is not None:
            served.stop()

    def lost(self, member: int) -> None:
        """Ends the queries of a member whose link broke."""
        for served in [served for (sender, _), served in self._serving.items() if sender == member]:
            served.stop()
        for unsent in [unsent for unsent in self._unsent if unsent.member == member]:
            self._unsent.discard(unsent)

    def answer(self, member: int, reply: tuple[Any, ...]) -> None:
        """Sends a response, and retries in the background if the link does not accept it."""
        payload = msgspec.msgpack.encode(reply)
        if len(payload) > self.channel.max_bytes:
            error = ReqlResourceLimitError(
                f"The response has {len(payload)} bytes; servers can forward at most {self.channel.max_bytes}."
            )
            payload = msgspec.msgpack.encode((ERROR, reply[1], *encode_error(error)))
        if not self.channel.send(member, payload):
            unsent = _UnsentResponse(self, member, reply[1], payload)
            self._unsent.add(unsent)
            self.pool.run(_UnsentResponse.send, unsent, _UnsentResponse.sent)

    def reconcile(self, member: int, open_numbers: set[int]) -> None:
        """Messages arrive in order: every listed query was started here, and a response already sent comes first."""
        served = {number: query for (sender, number), query in self._serving.items() if sender == member}
        unsent = {unsent.number for unsent in self._unsent if unsent.member == member}
        for number in open_numbers - served.keys() - unsent:
            self._answer_unknown(member, number)
        for number in served.keys() - open_numbers:
            served[number].stop()

    def _answer_unknown(self, member: int, number: int) -> None:
        self.answer(member, (ERROR, number, *encode_error(LinkLost(STREAM_LOST))))

    # -- for the server

    def running(self, query_id: str = "") -> list[RunningQuery]:
        """Lists the queries and open streams that other servers have forwarded, or only the one with this ID."""
        return [served.as_running_query() for served in self._serving.values() if query_id in ("", served.query_id)]

    @property
    def owes_response(self) -> bool:
        """Whether a forwarded query still waits for its first response."""
        return bool(self._unsent) or any(served.is_unanswered for served in self._serving.values())

    def kill(self, query_id: str) -> bool:
        """See `Clients.kill`."""
        for served in list(self._serving.values()):
            if served.query_id == query_id:
                if served.fiber is None or served.fiber is not self.pool.current:
                    served.kill(KILLED)
                return True
        return False

    def check_logins(self) -> None:
        """Cancels the queries served for logins that are no longer valid. Call after a change of users."""
        for served in list(self._serving.values()):
            login = served.login
            if login is not None and not self._is_valid(login):
                served.kill(login_revoked(login.user))

    def abort_feeds(self) -> None:
        """Call when leadership is lost: write responses no longer take the same link as these feeds' changes."""
        for served in list(self._serving.values()):
            served.abort_feed()

    def _is_valid(self, login: Login) -> bool:
        return login.matches(USERS.get(self.catalog, login.user))


class _ServedQuery(QueryEntryPoint):
    """A query that another server forwarded to this one. It acts as its own `QueryEntryPoint`."""

    chain: tuple[int, int] | None = None  # as in START
    reports_outcome = False

    def __init__(self, owner: ServedQueries, member: int, number: int, body: bytes, context: QueryContext) -> None:
        super().__init__(owner.local, owner.pool)
        self._owner = owner
        self._member = member
        self._number = number
        self._body = body
        self._context = context
        self.login = context.login
        self._cursor: Cursor | None = None
        self._is_stopped = False
        self._kill_error: ReqlError | None = None  # set when the query is killed
        self._changed_index = 0 if owner.feed_order is None else owner.feed_order.changed_index(member)
        self._start_s = owner.seconds()
        self.fiber: Any = None  # set by the pool while it runs

    @cached_property
    def query_id(self) -> str:
        return str(uuid5(QUERY_ID_NAMESPACE, f"{self._member} {self._number}"))

    @property
    def is_unanswered(self) -> bool:
        return self._cursor is None and self._kill_error is None

    def as_running_query(self) -> RunningQuery:
        """The query as a row of the table `jobs`."""
        context = self._context
        elapsed_s = self._owner.seconds() - self._start_s
        return RunningQuery(self.query_id, context.connection_id, context.user, context.address, elapsed_s, self._body)

    def kill(self, message: str) -> None:
        """Cancels the query. The driver receives the message in its pending or next response."""
        self._kill_error = interruption_error(message)
        if self.fiber is not None:
            self._owner.pool.interrupt(self, message)
        elif self._cursor is not None:
            cursor, self._cursor = self._cursor, None
            cursor.close()

    def _adopt(self, token: int, body: bytes, context: QueryContext) -> _ServedQuery:
        self._owner._serving[self._member, self._number] = self
        return self

    def _evaluate(self, query: _ServedQuery) -> Response | DeferredResponse:
        owner, body, context = self._owner, self._body, self._context
        if not context.needs_fiber:
            if self._pool.is_short_of_memory:
                self._wait_for_memory(context)
            return owner.local.start(body, context)
        refused, chain = owner._refused[self._member], self.chain
        place = None if owner.is_relay else owner.order.enter(context)
        try:
            if place is not None:
                place.wait() if place.classify(body) else place.leave()
            if chain is not None and not (refused.admits(chain[0], self._number) and chain[1] == owner.raft_term()):
                raise NotLeader("an earlier write was refused, or the leader has changed")
            return owner.local.start(body, context)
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
            self._owner.pool.run(_ServedQuery._next_batch, self, _ServedQuery.finished)
        elif self.fiber is None:
            self.finished(None, None)  # killed meanwhile

    def stop(self) -> None:
        self._is_stopped = True
        if self.fiber is not None:
            self._owner.pool.interrupt(self, "The client stopped the query.")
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
            reply: tuple[Any, ...] = (ERROR, self._number, *encode_error(error, with_outcome=self.reports_outcome))
        else:
            assert answer is not None
            reads = (answer.rows_read, answer.index_used)
            answer = as_atom(answer)
            is_open = answer.cursor is not None
            reply = (ANSWER, self._number, answer.kind, answer.items, answer.notes, answer.profile, is_open, *reads)
        order = self._owner.feed_order
        if order is not None and (log_index := order.changed_index(self._member)) > self._changed_index:
            reply = (AFTER, self._number, log_index, reply)
        self._owner.answer(self._member, reply)

    def abort_feed(self) -> None:
        if isinstance(self._cursor, FeedCursor):
            self._cursor.abort()

    def _end(self) -> None:
        serving, key = self._owner._serving, (self._member, self._number)
        if serving.get(key) is self:  # a restarted member reuses its numbers
            del serving[key]
        cursor, self._cursor = self._cursor, None
        if cursor is not None:
            cursor.close()


class _UnsentResponse:
    """A response that is retried because the link is full or still connecting."""

    def __init__(self, owner: ServedQueries, member: int, number: int, payload: bytes) -> None:
        self._owner = owner
        self.member = member
        self.number = number
        self._payload = payload
        self.fiber: Any = None

    def send(self) -> None:
        """Retries until the link accepts the response or breaks."""
        owner = self._owner
        while self in owner._unsent:
            owner.pool.sleep(RETRY_INTERVAL_S)
            if self in owner._unsent and owner.channel.send(self.member, self._payload):
                return

    def sent(self, _result: None, error: BaseException | None) -> None:
        self._owner._unsent.discard(self)


def served_query(item: object) -> RunningQuery | None:
    """Describes a fiber's item if it is a query that another process has forwarded."""
    return item.as_running_query() if isinstance(item, _ServedQuery) else None


def is_served_id(query_id: str) -> bool:
    """Whether an ID is that of a forwarded query where it runs. Its client's process lists it under a random one."""
    return UUID(query_id).version == 5
