"""The HTTP server: ReQL over HTTP, the web console, Prometheus metrics and health probes.

    POST /ajax/reql/open-new-connection                returns the ID of a new connection (?branch=NAME: to a branch)
    POST /ajax/reql/?conn_id=ID                        token (8 bytes) + query JSON -> response frame
    POST /ajax/reql/close-connection?conn_id=ID
    POST /ajax/reql/suggest-index                      query JSON -> an `IndexSuggestion`, or null
    GET  /ajax/permissions                             the user's effective permissions, by scope
    GET  /  /explorer  /assets/...                     the console (`console/`), which uses the routes above
    GET, POST, DELETE /session                         current user, login, logout: see proxy/web/http_session
    GET  /metrics                                      Prometheus metrics
    GET  /health/live  /health/ready                   liveness and readiness: 200 or 503

RethinkDB runs every request as `admin`. Here a request must name this server in its Host header (against DNS rebinding)
and must not be cross-site. It must also authenticate as a database user, with HTTP Basic or a session, once `admin` has
a password or the port is open to other machines.

Invariant: these checks precede any action. Only the probes and the console's static files are public; they hold no
data.
"""

import logging
import socket
from collections import Counter
from collections.abc import Iterable, Sequence
from functools import partial
from http import HTTPStatus
from io import BytesIO
from typing import Any, Final

import msgspec
from twisted.internet import defer, ssl, threads
from twisted.protocols import policies
from twisted.python.failure import Failure
from twisted.web import resource, server

from rewinddb.model.errors import ReqlError, RewindError
from rewinddb.model.listen_address import ListenAddress
from rewinddb.operating_system.open_files import DESCRIPTORS
from rewinddb.proxy.clients import Clients
from rewinddb.proxy.frames import is_noreply
from rewinddb.proxy.server_state import ServerState
from rewinddb.proxy.sockets import TwistedPort
from rewinddb.proxy.web.http_reql import HttpConnections, not_open_frame, split_request
from rewinddb.proxy.web.http_responses import METRICS_TYPE, as_http_error, error_response, fail_request, finish_request
from rewinddb.proxy.web.http_session import SESSION_PATH, TOKEN_HEADER, SessionResource, session_key
from rewinddb.proxy.web.pages import HttpContent, StaticFile, load_static_files
from rewinddb.proxy.web.probes import STARTING, answer_probe, is_probe
from rewinddb.proxy.web.request_origin import RequestOrigin, header, is_loopback
from rewinddb.proxy.web.web_login import HttpError, RequestCredentials, WebLogin
from rewinddb.reql.context.permissions import ADMIN
from rewinddb.reql.planner.text_advice import suggest_index

log = logging.getLogger("rewinddb.proxy")

_REQUEST_TIMEOUT_S: Final = 60  # time for a request to be received
_MAX_SOCKETS: Final = 2000
_EXTRA_DESCRIPTORS: Final = 4  # allowed over the budget, since an evicted connection does not close immediately
_ANONYMOUS_BODY_BYTES: Final = 65536  # largest body that is buffered before the credentials are checked


class _Request(server.Request):
    """A request that may send more than a small body only after its user has been authenticated."""

    is_rejected = False
    is_disconnected = False
    is_catalog_confirmed = False  # whether its credentials are checked against a current catalog
    content: Any
    channel: Any

    def __init__(self, root: Root, *args: Any, **options: Any) -> None:
        super().__init__(*args, **options)  # type: ignore[no-untyped-call]
        self._root = root
        self._buffered_bytes = 0  # this request's part of `Root.buffered_bytes`
        self._is_large = self._is_received = False

    def gotLength(self, length: int | None) -> None:
        self.content = BytesIO()
        self._check_size(length or 0)

    def handleContentChunk(self, data: bytes) -> None:
        self._check_size(self._buffered_bytes + len(data))
        if self._is_large and self._root.buffered_bytes + len(data) > self._root.max_buffered_bytes:
            self._reject(503)
        if not self.is_rejected:
            self.content.write(data)
            self._buffered_bytes += len(data)
            self._root.buffered_bytes += len(data)

    def requestReceived(self, command: bytes, path: bytes, version: bytes) -> None:
        self._is_received = True
        self._release()
        if not self.is_rejected:
            super().requestReceived(command, path, version)  # type: ignore[no-untyped-call]

    def connectionLost(self, reason: Any) -> None:
        self.is_disconnected = True
        self._release()
        super().connectionLost(reason)  # type: ignore[no-untyped-call]

    def _check_size(self, size: int) -> None:
        if size > self._root.max_body_bytes:
            self._reject(413)
        elif size > _ANONYMOUS_BODY_BYTES and not self._is_large:
            self._is_large = True
            self._authenticate()

    def _authenticate(self) -> None:
        """Checks the credentials. Nothing more is read from the socket until the result is known."""
        login, transport = self._root.login, self.channel.transport

        def decided(outcome: Any) -> None:
            if self.is_disconnected or self.is_rejected:
                return
            transport.resumeProducing()
            if isinstance(outcome, Failure) and not self._is_received:  # a complete request is checked by `Root`
                has_login = self.requestHeaders.hasHeader(b"authorization")
                self._reject(as_http_error(outcome).status if has_login else 413)

        def check(_is_confirmed: bool) -> Any:
            if self.is_disconnected or self._is_received:
                return None
            return login.user(_web_request(self, login.origin(self), may_change=True))

        transport.pauseProducing()
        self._root.confirm_catalog().addCallback(check).addBoth(decided)

    def _reject(self, status: int) -> None:
        """Rejects the request before its body is complete, and closes the connection."""
        if not self.is_rejected:
            self.is_rejected = True
            self._release()
            self.content = BytesIO()
            lines = [f"HTTP/1.1 {status} {HTTPStatus(status).phrase}", "Content-Length: 0", "Connection: close"]
            if status == 401:
                lines.append('WWW-Authenticate: Basic realm="RewindDB"')
            self.channel.transport.write("\r\n".join([*lines, "", ""]).encode())
            self.channel.loseConnection()

    def _release(self) -> None:
        self._root.buffered_bytes -= self._buffered_bytes
        self._buffered_bytes = 0


def _web_request(request: Any, origin: RequestOrigin, may_change: bool) -> RequestCredentials:
    authorization, token = header(request, "authorization"), header(request, TOKEN_HEADER)
    return RequestCredentials(origin, authorization, session_key(request), token, may_change)


class Root(resource.Resource):
    """Routes all HTTP requests."""

    isLeaf = True

    def __init__(self, clients: Clients, login: WebLogin, pages: HttpContent, path: str = "") -> None:
        """`path` is the URL prefix, for a reverse proxy that does not strip it."""
        super().__init__()  # type: ignore[no-untyped-call]
        self.login = login
        self.max_body_bytes = clients.limits.max_query_bytes + 8
        self.max_buffered_bytes = max(clients.limits.max_receiving_bytes, self.max_body_bytes)
        self.buffered_bytes = 0  # total size of all partially received bodies
        self._clients = clients
        self._pages = pages
        self._files = load_static_files()
        self._path = path.encode()
        self._sessions = SessionResource(login, pages.name, pages.environment, path)
        self._connections = HttpConnections(clients)

    def render(self, request: Any) -> Any:
        """Authenticates a request and dispatches it by path."""
        request.setHeader("server", "RewindDB")
        request.setHeader("cache-control", "no-store")
        request.setHeader("x-content-type-options", "nosniff")
        state = self._pages.state()
        if is_probe(request, self._path):
            return answer_probe(request, state)
        if state is ServerState.STARTING:
            return error_response(request, STARTING)
        try:
            origin = self.login.origin(request)
            address = (origin.address, int(getattr(request.getClientAddress(), "port", 0)))
            if self._path and request.path == self._path:
                request.redirect(self._path + b"/")  # the console's links are relative
                return b""
            if self._path and request.path.startswith(self._path + b"/"):
                request.path = request.path[len(self._path) :]
            page = self._files.get(request.path)
            if page is not None and _is_public(request):
                return _send_static_file(page, request)
        except HttpError as refused:
            return error_response(request, refused)
        confirming = self.confirm_catalog()
        confirming.addCallback(self._authenticate_and_finish, request, origin, address)
        confirming.addErrback(request.processingFailed)
        return server.NOT_DONE_YET

    async def _metrics_body(self, request: Any, user: str) -> bytes:
        try:
            page = await self._pages.metrics.load()
        except RewindError as error:
            return error_response(request, HttpError(503, str(error)))
        request.setHeader("content-type", METRICS_TYPE)
        fibers = self._clients.fibers
        return await fibers.run_task(partial(page.text, user, fibers.maybe_yield))

    def confirm_catalog(self) -> defer.Deferred[bool]:
        """Fires with whether the catalog is current. Every check of credentials waits for this."""
        logins = self._clients.logins
        if logins.is_current():
            return defer.succeed(result=True)
        confirming: defer.Deferred[bool] = defer.Deferred()
        logins.confirm(confirming.callback)
        return confirming

    def _authenticate_and_finish(
        self, is_confirmed: bool, request: Any, origin: RequestOrigin, address: tuple[str, int]
    ) -> None:
        if request.is_disconnected:
            return
        request.is_catalog_confirmed = is_confirmed
        body = self._authenticate(request, origin, address)
        if body is not server.NOT_DONE_YET:
            finish_request(request, body)

    def _authenticate(self, request: Any, origin: RequestOrigin, address: tuple[str, int]) -> Any:
        try:
            if request.path == SESSION_PATH:
                return self._sessions.render(request, origin)
            user = self.login.user(_web_request(request, origin, request.method not in (b"GET", b"HEAD")))
        except HttpError as refused:
            return error_response(request, refused)
        if not isinstance(user, defer.Deferred):
            return self._serve(user, request, address)
        user.addCallbacks(self._serve_later, fail_request, (request, address), errbackArgs=(request,))
        return server.NOT_DONE_YET

    def _serve_later(self, user: str, request: Any, address: tuple[str, int]) -> None:
        if request.is_disconnected:
            return
        body = self._serve(user, request, address)
        if body is not server.NOT_DONE_YET:
            finish_request(request, body)

    def _serve(self, user: str, request: Any, address: tuple[str, int]) -> Any:
        path = request.path
        if path.startswith(b"/ajax/reql"):
            if request.method != b"POST":
                return error_response(request, HttpError(405, "Only POST is allowed here."))
            return self._reql(user, request, address)
        if request.method not in (b"GET", b"HEAD"):
            return error_response(request, HttpError(405, "Only GET is allowed here."))
        if path == b"/ajax/permissions":
            request.setHeader("content-type", "application/json")
            return msgspec.json.encode(self._pages.permissions(user))
        if path == b"/metrics":
            text = defer.ensureDeferred(self._metrics_body(request, user))
            text.addCallbacks(lambda body: finish_request(request, body), request.processingFailed)
            return server.NOT_DONE_YET
        page = self._files.get(path)
        return (
            error_response(request, HttpError(404, "Not found.")) if page is None else _send_static_file(page, request)
        )

    # -- ReQL -----------------------------------------------------------------------------------------------------

    def _reql(self, user: str, request: Any, address: tuple[str, int]) -> Any:
        connections = self._connections
        if request.path == b"/ajax/reql/suggest-index":
            return _send_index_suggestion(request)
        if b"open-new-connection" in request.path:
            refusal = connections.refusal(user)
            if refusal is not None:
                return error_response(request, HttpError(503, refusal))
            request.setHeader("content-type", "text/plain")
            if names := request.args.get(b"branch"):
                return self._open_in_branch(user, names[0].decode("latin-1"), request, address)
            return connections.create(user, address, request.is_catalog_confirmed).encode()
        keys = request.args.get(b"conn_id")
        if not keys:
            return error_response(request, HttpError(400, 'Required parameter "conn_id" missing'))
        connection = connections.find(keys[0].decode("latin-1"), user)
        if b"close-connection" in request.path:
            if connection is not None:
                connection.close()
            return b""
        try:
            token, query = split_request(request.content.read())
        except ValueError as error:
            return error_response(request, HttpError(400, str(error)))
        request.setHeader("content-type", "application/octet-stream")
        if connection is None:
            return not_open_frame(token)
        if is_noreply(query):
            return error_response(request, HttpError(400, "noreply queries are not supported over HTTP"))
        if connection.is_full:
            return error_response(request, HttpError(503, "Too many queries are open on this connection."))

        def reply(frame: bytes) -> None:
            finish_request(request, frame)

        request.notifyFinish().addErrback(lambda _: connection.cancel_request(token, reply))
        connection.run_query(token, query, reply)
        return server.NOT_DONE_YET

    def _open_in_branch(self, user: str, name: str, request: Any, address: tuple[str, int]) -> Any:
        if user != ADMIN:
            return error_response(request, HttpError(403, "Only `admin` can open a branch."))
        if not request.is_catalog_confirmed:  # a branch is writable, and cannot check the login later
            return error_response(request, HttpError(503, "No leader has confirmed the login. Try again shortly."))
        key = self._connections.create_in_branch(self._pages.connect_to_branch, name, address)
        if key is None:
            return error_response(request, HttpError(404, f"Branch `{name}` does not exist or is not available."))
        return key.encode()


def _send_index_suggestion(request: Any) -> Any:
    try:
        suggestion = msgspec.json.encode(suggest_index(request.content.read()))
    except ReqlError, LookupError, TypeError:
        return error_response(request, HttpError(400, "The query is malformed."))
    request.setHeader("content-type", "application/json")
    return suggestion


def _is_public(request: Any) -> bool:
    """Whether a console file is sent without a login: to a browser, or to a health check of `/` as for RethinkDB.

    If another client sends credentials, they are checked.
    """
    is_browser = request.path.startswith(b"/assets/") or "text/html" in (header(request, "accept") or "")
    is_health_check = request.path == b"/" and header(request, "authorization") is None
    return request.method in (b"GET", b"HEAD") and (is_browser or is_health_check)


def _send_static_file(page: StaticFile, request: Any) -> Any:
    for name, value in page.headers.items():
        request.setHeader(name, value)
    if request.setETag(page.tag) is not None:
        return b""
    if "gzip" in (header(request, "accept-encoding") or ""):
        request.setHeader("content-encoding", "gzip")
        if page.is_cheap_to_compress:
            return page.packed
        threads.deferToThread(getattr, page, "packed").addCallback(partial(finish_request, request))
        return server.NOT_DONE_YET
    return page.content


class _Site(server.Site):
    """Twisted's site, which logs to the project's log instead of Twisted's own."""

    noisy = False
    root: Root

    def log(self, request: Any) -> None:
        log.debug("%s %s %d", request.method.decode("latin-1"), request.path.decode("latin-1"), request.code)


class _ConnectionLimitingFactory(policies.WrappingFactory):
    """Limits open connections. At the limit, evicts the oldest idle connection of the address that has the most."""

    noisy = False
    protocols: dict[Any, Any]  # connections that are open

    def buildProtocol(self, addr: Any) -> Any:
        is_full = len(self.protocols) >= _MAX_SOCKETS or DESCRIPTORS.refusal() is not None
        if is_full and (not self._evict_idle_connection() or DESCRIPTORS.free() < -_EXTRA_DESCRIPTORS):
            return None
        return super().buildProtocol(addr)

    def _evict_idle_connection(self) -> bool:
        idle = [
            protocol
            for protocol in self.protocols
            if protocol.transport is not None and not protocol.wrappedProtocol._channel.requests
        ]
        if not idle:
            return False
        hosts = [protocol.transport.getPeer().host for protocol in idle]
        [(busiest_host, _)] = Counter(hosts).most_common(1)
        oldest = idle[hosts.index(busiest_host)]
        oldest.transport.abortConnection()
        self.protocols.pop(oldest, None)
        return True

    def unregisterProtocol(self, protocol: Any) -> None:
        """Called at the end of each connection."""
        self.protocols.pop(protocol, None)


class HttpListener:
    """Listens on the HTTP port.

    Args:
        port: 0 for any free port.
        tls: The server's certificate.
        hosts: Additional host names of the server, such as those of a reverse proxy.
        path: The URL prefix.
    """

    def __init__(
        self,
        clients: Clients,
        pages: HttpContent,
        reactor: Any,
        addresses: Sequence[ListenAddress],
        port: int,
        *,
        tls: ssl.CertificateOptions | None = None,
        hosts: Iterable[str] = (),
        path: str = "",
    ) -> None:
        bound = [address.host for address in addresses]
        names = frozenset(name.lower() for name in (socket.gethostname(), *bound) if name)
        login = WebLogin(clients, names, not all(map(is_loopback, bound)), frozenset(name.lower() for name in hosts))
        make_site: Any = _Site
        root = Root(clients, login, pages, path)
        site = make_site(root, requestFactory=partial(_Request, root), timeout=_REQUEST_TIMEOUT_S, reactor=reactor)
        site.displayTracebacks = False
        make_factory: Any = _ConnectionLimitingFactory
        self._open = partial(TwistedPort, reactor, addresses, port, make_factory(site), tls)
        self._listening: Any = None
        self._scheme, self._path = "http" if tls is None else "https", path
        is_local = any(host in ("", "0.0.0.0", "::", "127.0.0.1") for host in bound)
        self._host = "localhost" if is_local or not bound else bound[0]
        self.port = 0

    @property
    def url(self) -> str:
        """The console's address for a browser on this machine."""
        host = f"[{self._host}]" if ":" in self._host else self._host
        return f"{self._scheme}://{host}:{self.port}{self._path}/"

    async def start(self) -> None:
        """Starts listening and sets `port`. Raises OSError."""
        self._listening = self._open()
        self.port = self._listening.number

    async def stop(self) -> None:
        """Stops listening. `Clients.drain` closes the open connections."""
        if self._listening is not None:
            listening, self._listening = self._listening, None
            await defer.maybeDeferred(listening.stopListening)
