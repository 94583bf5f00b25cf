"""A driver connection: binds the I/O-free handshake and session state machines to a transport.

It is an asyncio protocol, so the event loop calls it directly, or through a `TlsTransport`. It
executes the session's actions and pauses reading while it holds input that it cannot process yet.
"""

import asyncio
import logging
import socket
import struct
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import Any, Final, Protocol

import msgspec
from twisted.internet import threads

from rewinddb.model.errors import ReqlError, ReqlResourceLimitError
from rewinddb.model.users import Login
from rewinddb.proxy.clients import Clients
from rewinddb.proxy.delegated_login import DelegatedLogin, LoginClient
from rewinddb.proxy.fibers import DelayedCall
from rewinddb.proxy.frames import ChunkedFrame, datum_frame, error_frame, frame, frame_header
from rewinddb.proxy.handshake import (
    CheckKey,
    DelayLogin,
    DelegateLogin,
    Handshake,
    HandshakeDone,
    HandshakeEvent,
    HandshakeFailed,
)
from rewinddb.proxy.query_analysis import CHANGES_MARKER, STREAM_MARKER
from rewinddb.proxy.session import CONTINUE_BYTES, Action, Query, Session
from rewinddb.proxy.session_runner import SessionRunner
from rewinddb.reql.context.responses import DeferredRead, DeferredResponse, Interrupted, Response

log = logging.getLogger("rewinddb.proxy")

_MAX_COALESCED_BYTES: Final = 128 << 10  # maximum size of responses coalesced into one write
_UPLOAD_READ_BYTES: Final = 32 << 10  # after a read of this size, more is probably waiting
_SLICE_S: Final = 0.002  # time slice for one connection's queued frames

_NO_LINGER: Final = struct.pack("ii", 1, 0)  # or the kernel keeps megabytes of a closed socket, at the container's cost
_MANY_STREAMS: Final = 10_000
_STREAM_BYTES: Final = 8 << 10  # of an idle changefeed or cursor

_REFUSED_ABORT_S: Final = 1.0  # a refused connection is aborted after this time

_MIN_SHARED_BODY_BYTES: Final = 16384  # feed responses from this size on are shared between readers, not copied

_MAX_HANDOFF_QUERY_BYTES: Final = 8192  # largest query that can be handed to another process with its connection


class HandoffState(msgspec.Struct, frozen=True, array_like=True):
    """The state of an authenticated connection that is handed to another process.

    Attributes:
        one_at_a_time: See `HandshakeDone`.
        since_s: When the connection was opened.
        address: The driver's address, if the socket does not reveal it.
        is_local_client: Whether that address belongs to this machine.
        rest: A query that was received but not started.
        is_pinned: Another process returned it for lack of file descriptors, so it does not move again.
    """

    login: Login
    one_at_a_time: bool
    since_s: float = 0.0
    address: tuple[str, int] | None = None
    is_local_client: bool = False
    rest: bytes = b""
    is_pinned: bool = False


SendConnection = Callable[[int, HandoffState], bool]
"""Sends a file descriptor and its connection state to another process. Returns False if that is not possible now."""


def refusal_text(why: str) -> bytes:
    """Formats the error sent to a driver before its connection is closed."""
    return b"ERROR: " + why.encode() + b"\n\0"


class ConnectionTransport(Protocol):
    """The subset of asyncio's transport interface that a connection uses."""

    def write(self, data: bytes, /) -> None: ...
    def close(self) -> None: ...
    def abort(self) -> None: ...
    def pause_reading(self) -> None: ...
    def resume_reading(self) -> None: ...
    def get_write_buffer_size(self) -> int: ...


class Connection(SessionRunner, asyncio.Protocol):
    """A driver's connection from accept to close. `session` is None until the handshake is done."""

    reports_shutdown = False  # as in RethinkDB: clients reconnect after a close, but not after an error

    def __init__(self, clients: Clients, state: HandoffState | None = None) -> None:
        """`state` is given for a connection that another process has handed over."""
        super().__init__(clients)
        self.handoff_state = state
        self._wire: Any = None
        self._own_host: Callable[[], str] = str
        self._handshake: Handshake | DelegatedLogin | None = None
        self._is_catalog_confirmed: bool | None = None  # None until the login has begun and waited for that
        self._unread_handshake = b""  # received during that wait
        self._pending_login: Login | None = None  # the user whose password is being checked elsewhere
        self._timer: DelayedCall | None = None
        self._is_processing = False
        self._is_scheduled_run = False
        self._is_paused = False
        self._is_lost = False
        self._unsent = clients.unsent
        self._last_write_bytes = 0
        self._held_s = 0.0  # since when its next request has waited for `_unsent`; 0 if it has not
        self._outbox: list[bytes] = []  # see flush
        self._outbox_bytes = 0
        self.partial_query_bytes = 0  # of a partially received query; included in clients.receiving_bytes

    # -- called by the transport ----------------------------------------------------------------------------------

    def connection_made(self, transport: Any) -> None:
        peer = transport.get_extra_info("peername")
        address = (str(peer[0]), int(peer[1])) if peer else ("", 0)
        self.connected(transport, address, lambda: str((transport.get_extra_info("sockname") or ("",))[0]))
        transport.set_write_buffer_limits(self.clients.limits.write_high_bytes)

    def connected(self, wire: ConnectionTransport, address: tuple[str, int], own_host: Callable[[], str] = str) -> None:
        """Starts the handshake. `address` is the client's; `own_host` returns the local address of the socket."""
        clients = self.clients
        self._wire = wire
        self.address = address
        self._own_host = own_host
        if self.handoff_state is not None:
            self.address = self.handoff_state.address or address
            self._resume_after_handoff(self.handoff_state)
            return
        clients.evict_unauthenticated()
        refusal = clients.refusal()
        if refusal is not None:
            self._is_lost = True
            wire.write(refusal_text(refusal))
            wire.close()
            self._timer = clients.timers.callLater(_REFUSED_ABORT_S, wire.abort)  # TLS would wait for a silent client
            return
        clients.enter(self)
        self._handshake = self._make_handshake(clients.other_servers.have)
        self._start_login_clock()

    def _start_login_clock(self) -> None:
        clients = self.clients
        clients.pending_logins[self.connection_id] = self
        self._timer = clients.timers.callLater(clients.limits.handshake_timeout_s, self.time_out)

    def suspend_login_clock(self) -> None:
        """The client waits for the server, and must neither time out nor be evicted for that."""
        if self._handshake is not None:
            del self.clients.pending_logins[self.connection_id]
            self._stop_timer()

    def restart_login_clock(self) -> None:
        if self._handshake is not None:
            self.since_s = self.clients.seconds()
            self._start_login_clock()

    def data_received(self, data: bytes) -> None:
        session = self.session
        if session is None:
            self._receive_handshake(data)
            return
        if self._unsent.room < 0:
            self._receive(session, data)
            return
        if len(data) == CONTINUE_BYTES:
            query = session.receive_continue(data)
            if query is not None and query.reader is not None:
                self.clients.queries_total += 1
                query.reader.request_batch()
                return
        start = session.receive_start(data)
        if start is not None:
            token, body = start
            text = self.start(token, body, self._context)
            if text is not None:
                self.inline_count += 1
                self.clients.queries_total += 1
                self.clients.latencies.inline += 1
                self._last_write_bytes = size = len(text)
                self._unsent.room -= size
                self._wire.write(datum_frame(token, text))
            return
        self._receive(session, data)

    def pause_writing(self) -> None:
        if self.session is not None:
            self.session.set_blocked(True)
            self._update_reading(self.session)

    def resume_writing(self) -> None:
        if self.session is not None:
            self.session.set_blocked(False)
            self._resume()

    def connection_lost(self, reason: BaseException | None) -> None:
        self._stop_timer()
        if self._is_lost:
            return
        self._is_lost = True
        self._set_partial_query_bytes(0)
        if self._handshake is not None:
            self._end_handshake()
        session, scheduler = self.session, self.clients.scheduler
        if session and session.queries and scheduler.is_busy and all(one.is_feed for one in session.queries.values()):
            session.stop_accepting()
            scheduler.enqueue(partial(self._close_session, session))  # thousands of subscribers may leave at once
        elif session is not None:
            self._close_session(session)
        self.clients.leave(self)

    def _close_session(self, session: Session) -> None:
        if actions := session.closed():
            start_s = self._pool.seconds()
            self._perform(actions)
            self.clients.scheduler.charge(self._pool.seconds() - start_s)

    # -- moving to another process --------------------------------------------------------------------------------

    def _resume_after_handoff(self, state: HandoffState) -> None:
        """Resumes a connection handed over by another process."""
        self.clients.enter(self, is_new=False)
        self.since_s = state.since_s or self.since_s
        self.clients.logins.is_current()  # a reader catches up with the process that created the login
        self._open_session(state.login, state.one_at_a_time, state.one_at_a_time)
        if self.clients.is_draining:
            self.finish(None)
        elif state.rest:
            self.data_received(state.rest)

    def _move(self) -> None:
        if self.handoff_target is not None:
            self.move(self.handoff_target)

    def move(self, send: SendConnection, rest: bytes = b"") -> bool:
        """Hands the connection to another process if it is idle. Returns True on success.

        `rest` is a query for the other process to start. To move after the current query, set `handoff_target` instead.
        """
        session, wire = self.session, self._wire
        if session is None or not session.is_idle or self._is_processing or self._is_lost or self._is_finishing:
            return False
        if wire.get_write_buffer_size():
            return False
        state = HandoffState(self.login, self._context.returns_empty_batches, self.since_s, rest=rest)
        is_tls = hasattr(wire, "open_tunnel")  # TLS session keys cannot leave this process
        if is_tls or (self.handoff_state is not None and self.handoff_state.address is not None):
            state = msgspec.structs.replace(state, address=self.address, is_local_client=self._has_local_address())
        if wire.is_closing() or (self.handoff_state is not None and self.handoff_state.is_pinned):
            is_sent = False
        elif is_tls:
            is_sent = wire.open_tunnel(lambda fd: send(fd, state))
        else:
            is_sent = send(wire.get_extra_info("socket").fileno(), state)
        if not is_sent:
            self.handoff_target = None  # otherwise every later response would retry the move
            return False
        self.connection_lost(None)
        if not is_tls:
            wire.abort()  # closes only this process's descriptor
        return True

    # -- for `Clients` --------------------------------------------------------------------------------------------

    def abort(self) -> None:
        """Closes immediately."""
        self._wire.abort()
        self.connection_lost(None)

    def revoke(self) -> None:
        """Discards later responses too: in a reader, the query being evaluated may have applied the change."""
        self._wire.abort()
        super().revoke()

    def unsent_bytes(self) -> int:
        return 0 if self.session is None or self._is_lost else int(self._wire.get_write_buffer_size())

    def response_bytes(self) -> int:
        """The transport keeps a write whole until its last byte is sent."""
        unsent = self.unsent_bytes()
        return unsent and max(unsent, self._last_write_bytes)

    def queued_bytes(self) -> int:
        """See `ClientQueue`. Open streams count only if they are excessive, since it would lose its connection."""
        streams = 0 if self.session is None or self._is_lost else len(self.session.queries)
        return self.response_bytes() + (streams * _STREAM_BYTES if streams > _MANY_STREAMS else 0)

    def overflow(self) -> None:
        assert self.session is not None
        log.warning(
            "closing connection from %s:%d: it holds too much memory, with %d open queries and %d unsent bytes",
            *self.address, len(self.session.queries), self._wire.get_write_buffer_size(),
        )  # fmt: skip
        if (sock := self._wire.get_extra_info("socket")) is not None:
            with suppress(OSError):  # the client has just closed it
                sock.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, _NO_LINGER)
        self.abort()

    # -- handshake ------------------------------------------------------------------------------------------------

    def _make_handshake(self, is_upstream_user: Callable[[str], bool]) -> Handshake:
        clients = self.clients
        return Handshake(
            clients.login,
            clients.random_bytes,
            self.address[0],
            server_version=clients.server_version,
            refusal=clients.users.refusal,
            password_refusal=clients.logins.refusal,
            is_upstream_user=is_upstream_user,
        )

    def _receive_handshake(self, data: bytes) -> None:
        if self._handshake is None:
            return
        if self._is_catalog_confirmed is not None:
            self._handle(self._handshake.receive(data))
            return
        is_waiting = bool(self._unread_handshake)
        self._unread_handshake += data
        if is_waiting:
            return
        if self.clients.logins.is_current():
            self._begin_handshake(is_confirmed=True)
        else:
            self._pause(is_paused=True)
            self.clients.logins.confirm(self._begin_handshake)

    def _begin_handshake(self, is_confirmed: bool) -> None:
        """Only the first step of a handshake waits for its turn, which paces the later ones too."""
        if self.clients.login_scheduler.is_busy:
            self._pause(is_paused=True)
            self.clients.login_scheduler.enqueue(partial(self._take_first_step, is_confirmed))
        else:
            self._take_first_step(is_confirmed)

    def _take_first_step(self, is_confirmed: bool) -> None:
        self._is_catalog_confirmed, start_s = is_confirmed, self._pool.seconds()
        data, self._unread_handshake = self._unread_handshake, b""
        self._pause(is_paused=False)
        self._receive_handshake(data)
        self.clients.login_scheduler.charge(self._pool.seconds() - start_s)

    def _create_login(self, user: str) -> Login:
        return self.clients.logins.create(user, bool(self._is_catalog_confirmed))

    def _handle(self, events: list[HandshakeEvent]) -> None:
        """Handles handshake events. Consecutive messages are sent in one write."""
        messages: list[bytes] = []
        for event in events:
            if isinstance(event, bytes):
                messages.append(event)
                continue
            if messages:
                self._wire.write(b"".join(messages))
                messages = []
            if isinstance(event, CheckKey):
                self._check_key(event)
            elif isinstance(event, DelegateLogin):
                self._delegate_login(event)
            elif isinstance(event, DelayLogin):
                self._pause(is_paused=True)
                self.clients.timers.callLater(event.seconds, self._end_hold)
            elif isinstance(event, HandshakeDone):
                self._begin_session(event)
            elif isinstance(event, HandshakeFailed):
                log.info("connection from %s:%d refused: %s", *self.address, event.reason)
                self._wire.close()
        if messages:
            self._wire.write(b"".join(messages))

    def _delegate_login(self, event: DelegateLogin) -> None:
        clients, user, address = self.clients, event.user, self.address[0]
        self._pending_login = self._create_login(user)
        client = LoginClient(
            self._pause,
            self._handle,
            lambda is_valid: clients.login.record_attempt(address, user, is_valid),
            lambda: clients.users.refusal(user),
            self._authenticate_locally,
        )
        self._pause(is_paused=True)
        self._handshake = DelegatedLogin(event, clients.other_servers, client)

    def _authenticate_locally(self, received: bytes) -> None:
        """Falls back to local authentication if no upstream server can check. The greeting was already sent."""
        self._pending_login = None
        self._handshake = handshake = self._make_handshake(lambda user: False)
        self._pause(is_paused=False)
        self._handle(handshake.receive(received)[1:])

    def _end_hold(self) -> None:
        if isinstance(self._handshake, Handshake):
            self._pause(is_paused=False)
            self._handle(self._handshake.resume_after_delay())

    def _check_key(self, event: CheckKey) -> None:
        login = self.clients.login
        self._pending_login = self._create_login(event.user)
        if login.is_cheap_to_verify(event.user):
            self._key_checked(login.verify_key(event.user, event.key))
            return
        self._pause(is_paused=True)
        threads.deferToThread(login.verify_key, event.user, event.key).addCallbacks(self._key_checked, self._key_failed)

    def _key_checked(self, is_valid: bool) -> None:
        if isinstance(self._handshake, Handshake):
            self._pause(is_paused=False)
            self._handle(self._handshake.key_checked(is_valid))

    def _key_failed(self, failure: Any) -> None:
        log.error("cannot verify authorization key: %s", failure)
        self._wire.abort()

    def _begin_session(self, event: HandshakeDone) -> None:
        self._end_handshake()
        login = self._pending_login or self._create_login(event.user)
        self._open_session(login, event.one_at_a_time, returns_empty_batches=event.one_at_a_time)
        if event.rest:
            self.data_received(event.rest)

    def _end_handshake(self) -> None:
        if isinstance(self._handshake, DelegatedLogin):
            self._handshake.close()
        self._handshake = None
        self.clients.pending_logins.pop(self.connection_id, None)
        self._stop_timer()

    def time_out(self) -> None:
        """Aborts a connection that took too long over its handshake or over sending an oversized query."""
        self._timer = None
        log.info("closing connection from %s:%d: timed out", *self.address)
        self._wire.abort()

    def _stop_timer(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None

    # -- queries --------------------------------------------------------------------------------------------------

    def _queue_if_busy(self, token: int, body: bytes) -> bool:
        clients = self.clients
        if self._is_processing:
            return False
        if clients.feed_target is not None and CHANGES_MARKER in body and len(body) <= _MAX_HANDOFF_QUERY_BYTES:
            send = None if STREAM_MARKER in body else clients.feed_target()  # a reader would forward a change stream
            if send is not None and self.move(send, frame(token, body)):
                return True
        if not clients.scheduler.is_busy:
            return False
        assert self.session is not None
        self.session.hold_start(token, body)
        clients.scheduler.enqueue(self._run_scheduled)
        return True

    def _run(self, query: Query) -> None:
        super()._run(query)
        if not self._is_processing:  # `_process` accounts for its own time
            self.clients.scheduler.charge(self._pool.seconds() - query.started_s)

    def _evaluate(self, query: Query) -> Response | DeferredResponse:
        if query.noreply:  # no write may overtake it, and it has no response
            return super()._evaluate(query)
        slots = self.clients.slots
        slots.enter(query, self._held_s or query.started_s)
        try:
            return super()._evaluate(query)
        finally:
            slots.leave(query)

    def _await_read(self, query: Query, read: DeferredResponse) -> None:
        slots = self.clients.slots
        if not slots.try_enter(query):
            read = DeferredRead(
                read.answer, partial(slots.enter_later, query, self._held_s or query.started_s, read.begin)
            )
        self._pool.promise(query, read, self._leave_slot)

    def _leave_slot(self, query: Query, answer: Response | None, error: ReqlError | Interrupted | None) -> None:
        self.clients.slots.leave(query)
        self._on_read_finished(query, answer, error)

    def _has_local_address(self) -> bool:
        if self.handoff_state is not None and self.handoff_state.address is not None:
            return self.handoff_state.is_local_client
        return self.address[0] == self._own_host()

    def _receive(self, session: Session, data: bytes) -> None:
        """Handles input outside the fast paths of `data_received`: partial or multiple frames, other query types."""
        session.hold(data)
        if not session.held or self.partial_query_bytes:
            self._track_partial_query(session)
        if session.held and self.clients.scheduler.is_busy:
            self.clients.scheduler.enqueue(self._run_scheduled)
            if len(data) >= _UPLOAD_READ_BYTES:  # or the loop would read megabytes more before it runs a timer
                self._update_reading(session)
        else:
            self._process(session, self._next_actions(session))

    def _process(self, session: Session, actions: list[Action] | None) -> None:
        """Executes actions and processes held frames for one time slice, then requeues the connection if any remain.

        While other connections are queued, the slice is a single frame.
        """
        self._is_processing = True
        clients, seconds = self.clients, self._pool.seconds
        start_s = seconds()
        deadline_s = start_s + (_SLICE_S if not clients.scheduler.has_queue or self._is_scheduled_run else 0.0)
        try:
            while actions is not None:
                self._perform(actions)
                if session.held and seconds() >= deadline_s:
                    clients.scheduler.enqueue(self._run_scheduled)
                    break
                actions = self._next_actions(session)
        finally:
            self._is_processing = False
            self.flush()
            clients.scheduler.charge(seconds() - start_s)
        if not session.held:
            self._held_s = 0.0
        self._update_reading(session)
        if self._is_finishing:
            self._disconnect_if_finished()

    def _next_actions(self, session: Session) -> list[Action] | None:
        if self._unsent.room < 0 and session.held and self._unsent.must_wait(self._run_scheduled):
            self._held_s = self._held_s or self._pool.seconds()
            return None
        return session.process_next()

    def _run_scheduled(self) -> None:
        self._is_scheduled_run = True
        try:
            self._resume()
        finally:
            self._is_scheduled_run = False

    def _resume(self) -> None:
        """Resumes processing held frames, if possible."""
        session = self.session
        if session is not None and not self._is_processing and not self._is_lost:
            self._process(session, self._next_actions(session))

    def _send(self, data: bytes) -> None:
        if not self._is_processing and not self._outbox:
            self._write(data)
            return
        self._outbox.append(data)
        self._outbox_bytes += len(data)
        if self._outbox_bytes >= _MAX_COALESCED_BYTES:
            self.flush()

    def flush(self) -> None:
        """Sends the buffered responses in one write: those to frames that arrived together, or of a `WriteBatch`."""
        outbox = self._outbox
        if outbox:
            self._outbox, self._outbox_bytes = [], 0
            self._write(outbox[0] if len(outbox) == 1 else b"".join(outbox))

    def _write(self, data: bytes) -> None:
        if self._is_lost:
            return
        self._last_write_bytes = size = len(data)
        self._unsent.room -= size
        self._wire.write(data)
        assert self.session is not None
        if self.session.is_blocked and self._wire.get_write_buffer_size() > self.clients.limits.write_abort_bytes:
            log.warning("closing connection from %s:%d: client is not reading its responses", *self.address)
            self._wire.abort()

    def _send_body(self, token: int, body: bytes) -> None:
        if len(body) >= _MIN_SHARED_BODY_BYTES:
            self._send(frame_header(token, body))
            self.flush()
            self._send(body)  # not copied, so all its readers share one buffer
            self.flush()
        elif self._outbox or (pending := self.clients.write_batch.pending) is None:
            self._send(frame(token, body))
        else:
            self._outbox.append(data := frame(token, body))
            self._outbox_bytes = len(data)
            pending.append(self)

    def _send_chunks(self, chunks: ChunkedFrame) -> None:
        self.flush()
        for chunk in chunks:
            self._write(chunk)

    def _disconnect(self) -> None:
        self.flush()
        self._wire.close()

    # -- reading --------------------------------------------------------------------------------------------------

    def _update_reading(self, session: Session) -> None:
        self._pause(bool(session.held) or session.is_blocked)

    def _pause(self, is_paused: bool) -> None:
        if is_paused != self._is_paused and not self._is_lost:
            self._is_paused = is_paused
            if is_paused:
                self._wire.pause_reading()
            else:
                self._wire.resume_reading()

    def _track_partial_query(self, session: Session) -> None:
        """Accounts for a partially received query, and closes a connection if the server-wide limit is exceeded."""
        self._set_partial_query_bytes(session.received_bytes)
        if session.is_draining and self._timer is None:
            self._timer = self.clients.timers.callLater(self.clients.limits.drain_timeout_s, self.time_out)
        if self.partial_query_bytes and self.clients.receiving_bytes > self.clients.limits.max_receiving_bytes:
            self.clients.users.pick_largest_receiver(self).refuse_large_query()

    def refuse_large_query(self) -> None:
        """Closes the connection with an error because partially received queries exceed the server-wide limit."""
        log.warning("closing connection from %s:%d: partially received queries exceed the memory limit", *self.address)
        assert self.session is not None
        text = "The server is receiving too many large queries at once."
        self._send(error_frame(self.session.received_token, ReqlResourceLimitError(text)))
        self.flush()
        self._wire.close()
        self.connection_lost(None)

    def _set_partial_query_bytes(self, count: int) -> None:
        self.clients.receiving_bytes += count - self.partial_query_bytes
        self.partial_query_bytes = count
