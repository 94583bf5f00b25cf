"""A driver connection whose queries go either to the upstream cluster or to this server.

While the upstream cluster serves it, the client and upstream connections end together, and each applies backpressure to
the other. While this server serves it, the upstream connection stays open: earlier cursors continue there, and a
rollback needs no new login. The side changes only while `UpstreamSwitch` holds all queries.
"""

import asyncio
import logging
from collections.abc import Callable
from typing import Any, Final

import orjson

from rewinddb.migration.upstream.login_observer import LoginObserver
from rewinddb.migration.upstream.servers import UpstreamUnreachable
from rewinddb.migration.upstream.streams import QueryFrame, QueryStream
from rewinddb.migration.upstream.switch import UpstreamSwitch
from rewinddb.migration.upstream.upstream_connection import UpstreamConnection, is_write, query_kind
from rewinddb.model.errors import Cause, ErrorCode, ReqlClientError, ReqlOpFailedError
from rewinddb.model.users import Login
from rewinddb.proxy.clients import Clients
from rewinddb.proxy.connection import Connection, ConnectionTransport
from rewinddb.proxy.delegated_login import DelegatedLogin
from rewinddb.proxy.frames import end_frame, error_frame, frame, is_noreply, unpack_header
from rewinddb.proxy.handshake import MAGIC_V1_0, Handshake, HandshakeDone
from rewinddb.proxy.session import Query, Session
from rewinddb.reql.syntax.query_keys import has_key
from rewinddb.reql.syntax.query_parser import CONTINUE, NOREPLY_WAIT, START, STOP

log = logging.getLogger("rewinddb.proxy")

FEED_ENDED: Final = "The changefeed has ended because another server now serves this address. Open it again."
STREAM_LOST: Final = "The connection to the server that has this cursor was lost."
NO_KEYS: Final = (
    "Cannot use `idempotency_key` while this server is a proxy of a RethinkDB cluster, which has no such option.  "
    "Send the query without it, or cut over first."
)


class RelayedConnection(Connection):
    def __init__(self, clients: Clients, switch: UpstreamSwitch) -> None:
        super().__init__(clients)
        self._switch = switch
        self._is_local = False
        self._upstream = UpstreamConnection(self)
        self._server: Any = None  # the upstream transport, while it is connected
        self._is_full = False  # its write buffer is full
        self._has_stopped_reading = False  # see `finish`
        self._is_client_slow = False  # the client does not read its responses
        self._connecting: asyncio.Task[None] | None = None
        self._login = LoginObserver()
        self._queries = QueryStream(self._is_intercepted, self._upstream.note_forwarded)
        self._waits: dict[int, bytes] = {}  # NOREPLY_WAITs by token, forwarded once the local session has finished them
        self._early = b""  # received before the upstream connection or the login was ready
        self._refusal = ""  # why the connection is rejected
        self._running: list[Query] = []  # local queries that `hold` waits for
        self._ended_feeds: set[int] = set()  # not yet reported to the client

    # -- called by the client's transport

    def connected(self, wire: ConnectionTransport, address: tuple[str, int], own_host: Callable[[], str] = str) -> None:
        # The switch may have changed since the constructor, and it reaches only connections that are registered.
        self._is_local = self.is_local_user = self._switch.is_local
        self._queries.is_held = self._switch.is_held
        if self._is_local:
            super().connected(wire, address, own_host)
            return
        self._wire = wire
        self._own_host = own_host
        self.address = address
        refusal = self.clients.refusal()
        self.clients.enter(self)
        self._update_relay()
        if refusal is not None:
            self._refuse(refusal)
            return
        self._connecting = asyncio.ensure_future(self._connect())
        self._timer = self.clients.timers.callLater(self.clients.limits.handshake_timeout_s, self.time_out)

    def data_received(self, data: bytes) -> None:
        if self._is_local:
            super().data_received(data)
            return
        if self._server is None:
            self._early += data  # a transport may hand over what it had read before it was paused
            self._send_refusal()
            return
        login_bytes = self._login.feed_client(data)
        if login_bytes:
            self._server.write(data[:login_bytes])
            data = data[login_bytes:]
        if data and not self._login.is_done:  # no query runs before the login has succeeded
            self._early += data
            self._update_relay()
        elif data:
            self._relay(data)

    def _relay(self, data: bytes) -> None:
        was_passing = self._queries.is_passing
        for part in self._queries.feed(data):
            if isinstance(part, QueryFrame):
                self._intercept(part)
            else:
                self._server.write(part)
        if was_passing and self._queries.is_held and not self._queries.is_passing:
            self._upstream.await_writes()
        self._update_relay()

    def pause_writing(self) -> None:
        self._is_client_slow = True
        if self._server is not None:
            self._server.pause_reading()
        super().pause_writing()

    def resume_writing(self) -> None:
        self._is_client_slow = False
        if self._server is not None:
            self._server.resume_reading()
        super().resume_writing()

    def connection_lost(self, reason: BaseException | None) -> None:
        if self._connecting is not None:
            self._connecting.cancel()
        if self._server is not None:
            self._server.close()
        super().connection_lost(reason)

    def _update_reading(self, session: Session) -> None:
        if self._is_local:
            super()._update_reading(session)
        else:
            self._update_relay()

    def _update_relay(self) -> None:
        """Pauses or resumes reading from the client while the upstream cluster serves it."""
        is_waiting = (self._server is None and not self._refusal) or bool(self._early)
        is_held = self._login.is_done and self._queries.is_held and not self._queries.is_passing
        self._pause(is_waiting or is_held or self._is_full or self._has_stopped_reading)

    # -- upstream connection

    async def _connect(self) -> None:
        try:
            await self._switch.servers.connect(lambda: self._upstream)
        except UpstreamUnreachable as error:
            reason = f"No upstream server can be reached: {error.message}"
            log.warning("connection from %s:%d refused: %s", *self.address, reason)
            self._refuse(reason)
        except Exception:
            log.exception("connection from %s:%d could not be relayed", *self.address)
            self._wire.abort()

    def server_connected(self, transport: Any) -> None:
        if self._is_lost:
            transport.abort()
            return
        self._server = transport
        if self._is_local:
            return
        early, self._early = self._early, b""
        self._update_relay()
        if early:
            self.data_received(early)

    def server_data(self, data: bytes) -> None:
        login_bytes = self._login.feed_server(data)
        if login_bytes:
            self._wire.write(data[:login_bytes])
            if not self._login.is_done:
                return
            self._stop_timer()
            self.user = self._login.user
            data = data[login_bytes:]
            early, self._early = self._early, b""
            self._relay(early)
        if data:
            self.flush()
            self._wire.write(self._upstream.responses.feed(data))
            if self._is_finishing:
                self._disconnect_if_finished()
        if self._switch.is_local is not self._is_local:
            self._switch_sides()

    def server_lost(self) -> None:
        """Closes the client's connection too, unless this server serves it."""
        self._server = None
        if self._is_lost:
            return
        if self._login.is_done:
            log.info("the upstream server closed its connection for the client at %s:%d", *self.address)
        if not self._is_local or not self._upstream.responses.is_between_frames:
            self._wire.close()
            return
        self.flush()
        for token in self._upstream.abandon_queries():
            self._wire.write(error_frame(token, ReqlOpFailedError(STREAM_LOST)))

    def server_is_full(self, is_full: bool) -> None:
        self._is_full = is_full
        if not self._is_lost and not self._is_local:
            self._update_relay()

    @property
    def cluster_port(self) -> int | None:
        """The local port of the upstream connection."""
        return None if self._server is None else int(self._server.get_extra_info("sockname")[1])

    # -- local queries while the upstream cluster serves the others

    def _is_intercepted(self, token: int, body: bytes) -> bool:
        """Whether a query is served locally or rewritten, rather than forwarded unchanged."""
        kind = query_kind(body)
        if kind == START:
            self._ended_feeds.discard(token)
            return self._switch.is_local_query(body) or has_key(body) or self._switch.rewrite(body) is not None
        if token in self._ended_feeds:
            return True
        session = self.session
        if session is None:
            return False
        return kind == NOREPLY_WAIT or (kind in (CONTINUE, STOP) and token in session.queries)

    def _intercept(self, query: QueryFrame) -> None:
        if self._answer_ended_feed(*query):
            return
        kind, packed = query_kind(query.body), frame(*query)
        if kind == START and not self._switch.is_local_query(query.body):
            if has_key(query.body):
                self._refuse_key(*query)
            else:
                self._forward(query.token, self._switch.rewrite(query.body) or query.body)
            return
        if kind == NOREPLY_WAIT:
            self._waits[query.token] = packed
        self._receive(self._local_session(), packed)

    def _refuse_key(self, token: int, body: bytes) -> None:
        if not is_noreply(body):
            error = ReqlOpFailedError(NO_KEYS).caused_by(Cause.QUERY)
            self._write(error_frame(token, error.with_outcome(written=False, code=ErrorCode.KEYS_UNAVAILABLE)))

    def _forward(self, token: int, body: bytes) -> None:
        self._upstream.note_forwarded(token, body)
        self._server.write(frame(token, body))

    def _local_session(self) -> Session:
        is_old = self._login.is_one_at_a_time
        if self.session is not None:
            return self.session
        login = self.clients.logins.create(self.user, is_confirmed=True)  # the upstream server checked the password
        return self._open_session(login, one_at_a_time=is_old, returns_empty_batches=is_old)

    def _send(self, data: bytes) -> None:
        noreply_wait = self._waits.pop(unpack_header(data[:12])[0], None) if self._waits else None
        if noreply_wait is None:
            super()._send(data)
        elif self._server is not None:  # local noreply queries are done; the upstream server sends the response
            self._forward(unpack_header(noreply_wait[:12])[0], noreply_wait[12:])

    def _write(self, data: bytes) -> None:
        if self._is_local:
            super()._write(data)
        elif not self._is_lost and (response := self._upstream.responses.put(data)):
            self._wire.write(response)

    # -- switching sides

    def hold(self) -> None:
        """Queues all queries that have not started."""
        if self._is_local:
            if self.session is not None:
                self.session.set_held(True)
                queries = [query for query in self.session.queries.values() if query.is_running and not query.is_feed]
                self._running = [query for query in queries if not self._switch.is_local_query(query.body)]
            return
        self._queries.is_held = True
        if self._login.is_done and not self._queries.is_passing:
            self._upstream.await_writes()
        self._update_relay()

    @property
    def has_writes(self) -> bool:
        """Whether a query that started before `hold` may still write."""
        if self._is_local:
            self._running = [query for query in self._running if query.is_running and is_write(query.body)]
            return bool(self._running)
        return self._queries.is_passing or self._upstream.has_writes

    @property
    def is_stalled(self) -> bool:
        """See `Switchable`. A client that does not read its responses only delays itself."""
        is_on_old_side = self._switch.is_local and not self._is_local and self._login.is_done
        return is_on_old_side and not self._is_client_slow and not self._is_lost

    def release(self) -> None:
        """Runs the queued queries on the side that the switch selects."""
        if self._is_lost or self._switch_sides():
            return
        if not self._is_local:
            self._queries.is_held = self._switch.is_local  # stays held until it can switch
            if self._server is not None:
                self._relay(b"")
        elif self.session is not None:
            self.session.set_held(False)
            self._resume()

    def _switch_sides(self) -> bool:
        """Moves to the selected side if that is necessary and possible now. Returns whether it moved."""
        switch = self._switch
        if switch.is_local == self._is_local or switch.is_held or self._is_lost or not self._login.is_done:
            return False
        if switch.is_local:
            return self._switch_to_local()
        self._switch_to_upstream()
        return True

    def _switch_to_local(self) -> bool:
        if not self._upstream.responses.is_between_frames:
            return False
        if not self.user or self._queries.is_passing:  # the user is unknown, or a query is partly forwarded
            self._disconnect()
            return True
        self._waits.clear()
        session = self._local_session()
        self._is_local = self.is_local_user = True
        for token, is_awaited in self._upstream.end_feeds().items():
            self._end_feed(token, is_awaited)
        held = self._queries.take_held()
        self._update_reading(session)
        if held:
            super().data_received(held)
        return True

    def _switch_to_upstream(self) -> None:
        session = self.session
        if session is None or self._server is None or session.is_draining:
            log.info("closing the connection from %s:%d: it is not logged in at the upstream cluster", *self.address)
            self.finish(None)
            return
        for query in [query for query in session.queries.values() if query.is_feed]:
            is_awaited, query.noreply = query.is_running, True
            self._perform(session.kill(query))
            session.queries.pop(query.token, None)
            self._end_feed(query.token, is_awaited)
        self.flush()
        self._is_local = self.is_local_user = self._queries.is_held = False
        held = session.take_held()
        session.set_held(False)
        self._relay(held)

    def _end_feed(self, token: int, is_awaited: bool) -> None:
        """Reports the end of a feed now if a CONTINUE is outstanding, otherwise in response to the next one."""
        self._ended_feeds.add(token)
        if is_awaited:
            self._answer_ended_feed(token, b"")

    def _answer_ended_feed(self, token: int, body: bytes) -> bool:
        """Responds to a query on an ended changefeed. Returns False for any other query."""
        if token not in self._ended_feeds:
            return False
        self._ended_feeds.remove(token)
        is_stop = query_kind(body) == STOP
        self._write(end_frame(token) if is_stop else error_frame(token, ReqlClientError(FEED_ENDED)))
        return True

    def _upstream_stream_relay(self) -> Callable[[int, bytes], bool]:
        return self._pass_to_stream

    def _pass_to_stream(self, token: int, body: bytes) -> bool:
        """Forwards a CONTINUE or STOP for a cursor that is not open locally but may be open upstream."""
        if self._answer_ended_feed(token, body):
            return True
        if not self._is_local or self._server is None:
            return False
        self._forward(token, body)
        return True

    # -- logging in while this server serves the queries

    def _make_handshake(self, is_elsewhere: Callable[[str], bool]) -> Handshake:
        """A login that a rollback overtakes is passed on to the cluster, which is to answer its queries."""
        is_first = self._handshake is None
        return super()._make_handshake(lambda user: is_elsewhere(user) or (is_first and not self._switch.owns_data()))

    def _begin_session(self, event: HandshakeDone) -> None:
        self._login.skip()
        if isinstance(self._handshake, DelegatedLogin):
            transport = self._handshake.take_connection()
            transport.set_protocol(self._upstream)
            self._upstream.connection_made(transport)
        super()._begin_session(event)
        self._switch_sides()

    def _open_session(self, login: Login, one_at_a_time: bool, returns_empty_batches: bool) -> Session:
        session = super()._open_session(login, one_at_a_time, returns_empty_batches)
        session.set_held(self._is_local and (self._switch.is_held or not self._switch.is_local))
        return session

    # -- closing

    def finish(self, message: str | None) -> None:
        """Stops forwarding, and closes when the running queries are answered, or at once if there is a message."""
        self._has_stopped_reading = True
        if message is not None:
            self._upstream.in_flight.clear()
        if self._upstream.in_flight:
            self._pause(is_paused=True)
        super().finish(message)

    def _disconnect_if_finished(self) -> None:
        if not self._upstream.in_flight:
            super()._disconnect_if_finished()

    def _refuse(self, reason: str) -> None:
        """Rejects the connection. The error's format depends on the protocol version that the client sends."""
        self._refusal = reason
        self._update_relay()
        self._send_refusal()

    def _send_refusal(self) -> None:
        if not self._refusal or len(self._early) < 4:
            return
        reason, self._refusal = self._refusal, ""
        if int.from_bytes(self._early[:4], "little") == MAGIC_V1_0:
            self._wire.write(orjson.dumps({"error": reason, "error_code": 0, "success": False}) + b"\0")
        else:
            self._wire.write(b"ERROR: " + reason.encode() + b"\n\0")
        self._wire.close()


def relayed_connections(clients: Clients) -> list[RelayedConnection]:
    return [connection for connection in clients.connections.values() if isinstance(connection, RelayedConnection)]
