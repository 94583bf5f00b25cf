"""The HTTP client of `r.http`, which uses libcurl (as RethinkDB does) in worker threads.

Invariant: the address of every connection is checked when its socket is created, after name resolution and again for
each redirect. Neither DNS rebinding nor a redirect can therefore reach a forbidden address.
"""

import io
import ipaddress
import logging
import socket
import time
from dataclasses import dataclass
from threading import Event
from typing import Any, Final

import certifi
import pycurl

from rewinddb.model.errors import ReqlError
from rewinddb.proxy.user_slots import UserSlots
from rewinddb.reql.context.env import Env
from rewinddb.reql.context.http_interface import HttpFailure, HttpRequest, HttpResponse
from rewinddb.reql.context.responses import WaitTimeout
from rewinddb.server.host.work_threads import CallFromThread, UserThreads

log = logging.getLogger("rewinddb.server")

MAX_REQUESTS: Final = 22  # concurrent requests, at most 16 per user; others are queued
RESERVED_FOR_ADMIN: Final = 2
QUICK_ATTEMPTS: Final = 5  # attempts made without a pause
RETRY_DELAY_S: Final = 0.1
TRANSIENT: Final = {
    pycurl.E_SEND_ERROR: "error when sending data",
    pycurl.E_RECV_ERROR: "error when receiving data",
    pycurl.E_COULDNT_CONNECT: "could not connect to server",
}
TRANSIENT_STATUSES: Final = frozenset({408, 500, 502, 503, 504})
CURL_MESSAGES: Final = {  # libcurl's own messages, which it exposes only in C
    pycurl.E_UNSUPPORTED_PROTOCOL: "Unsupported protocol",
    pycurl.E_URL_MALFORMAT: "URL using bad/illegal format or missing URL",
    pycurl.E_COULDNT_RESOLVE_HOST: "Couldn't resolve host name",
    8: "Weird server reply",
    pycurl.E_PARTIAL_FILE: "Transferred a partial file",
    pycurl.E_SSL_CONNECT_ERROR: "SSL connect error",
    pycurl.E_TOO_MANY_REDIRECTS: "Number of redirects hit maximum amount",
    pycurl.E_GOT_NOTHING: "Server returned nothing (no headers, no data)",
    pycurl.E_SSL_CACERT: "SSL peer certificate or SSH remote key was not OK",
    pycurl.E_BAD_CONTENT_ENCODING: "Unrecognized or bad HTTP Content or Transfer-Encoding",
    pycurl.E_LOGIN_DENIED: "Login denied",
}
NAT64: Final = ipaddress.ip_network("64:ff9b::/96")


def is_public(address: str) -> bool:
    """Whether an IP address is globally routable, including any IPv4 address embedded in an IPv6 one."""
    try:
        ip = ipaddress.ip_address(address.partition("%")[0])
    except ValueError:
        return False
    if isinstance(ip, ipaddress.IPv6Address):
        embedded = ip.ipv4_mapped or ip.sixtofour
        if embedded is None and ip in NAT64:
            embedded = ipaddress.IPv4Address(int(ip) & 0xFFFFFFFF)
        if embedded is not None:
            return embedded.is_global and not embedded.is_multicast
        if ip.teredo is not None or ip.is_site_local:
            return False
    return ip.is_global and not ip.is_multicast


class HttpClient:
    """Performs the requests of `r.http`.

    Args:
        soon: Schedules a function on the reactor thread.
        max_bytes: The size limit of a response body.
    """

    def __init__(self, soon: CallFromThread, private_addresses: bool, max_bytes: int, agent: str) -> None:
        self._private_addresses = private_addresses
        self._max_bytes = max_bytes
        self._agent = agent
        self._threads = UserThreads(UserSlots(MAX_REQUESTS, RESERVED_FOR_ADMIN), "http", soon)
        self._in_flight: set[HttpExchange] = set()

    def fetch(self, env: Env, request: HttpRequest) -> HttpResponse:
        exchange = HttpExchange(request, self._private_addresses, self._max_bytes, self._agent)
        self._in_flight.add(exchange)
        try:
            running = self._threads.submit(env.user, exchange.run, exchange.aborted.set)
            response: HttpResponse = env.fibers.wait(running, request.timeout_ms / 1000)
        except WaitTimeout:
            raise _timed_out(request) from None
        except HttpFailure, ReqlError:
            raise
        except Exception:
            log.exception("r.http failed unexpectedly")
            raise HttpFailure("unknown error") from None
        finally:
            self._in_flight.discard(exchange)
        return response

    def close(self) -> None:
        """Aborts all requests."""
        for exchange in list(self._in_flight):
            exchange.aborted.set()
        self._threads.close()


def _timed_out(request: HttpRequest) -> HttpFailure:
    seconds, rest = divmod(request.timeout_ms, 1000)
    return HttpFailure(f"timed out after {seconds}.{rest:03} seconds", in_time=False)


@dataclass(eq=False, repr=False)
class HttpExchange:
    """One request with all its retries, run in one thread. Setting `aborted` aborts it."""

    request: HttpRequest
    private_addresses: bool
    max_bytes: int
    agent: str
    ca_file: str = ""  # the certificates to trust instead of the default ones
    proxy: str = ""  # a URL. Only for trusted requests, since the address check would see only the proxy

    def __post_init__(self) -> None:
        self.aborted = Event()
        self._ca_file = self.ca_file or certifi.where()
        self._deadline = time.monotonic() + self.request.timeout_ms / 1000
        self._refused: str | None = None  # the address that was blocked
        self._is_too_long = False
        self._lines: list[str] = []
        self._body = bytearray()

    def run(self) -> HttpResponse:
        """Raises HttpFailure."""
        if not self.request.attempts:
            raise HttpFailure("could not perform, no attempts allowed")
        curl = pycurl.Curl()
        try:
            self._prepare(curl)
            status = self._attempt_all(curl)
            return HttpResponse(
                status,
                _header(self._lines),
                bytes(self._body),
                curl.getinfo(pycurl.CONTENT_TYPE) or "",
                [_text(line) for line in curl.getinfo_raw(pycurl.INFO_COOKIELIST)],
            )
        except pycurl.error as error:
            raise self._failure(*error.args) from None
        except UnicodeEncodeError:
            raise HttpFailure(CURL_MESSAGES[pycurl.E_URL_MALFORMAT]) from None
        finally:
            curl.close()

    def _attempt_all(self, curl: Any) -> int:
        """Performs the request, with retries. Returns the status of the last attempt."""
        attempt = 0
        while True:
            attempt += 1
            self._lines.clear()
            self._body.clear()
            self._prepare_method(curl)  # each attempt sends the body from its start
            left_ms = int((self._deadline - time.monotonic()) * 1000)
            curl.setopt(pycurl.TIMEOUT_MS, max(1, left_ms))
            try:
                curl.perform()
            except pycurl.error as error:
                if error.args[0] not in TRANSIENT or self._is_final(attempt) or self._refused is not None:
                    raise
            else:
                status: int = curl.getinfo(pycurl.RESPONSE_CODE)
                if status not in TRANSIENT_STATUSES or self._is_final(attempt):
                    return status
            if attempt >= QUICK_ATTEMPTS:
                self.aborted.wait(RETRY_DELAY_S)

    def _is_final(self, attempt: int) -> bool:
        return attempt >= self.request.attempts or self.aborted.is_set() or time.monotonic() >= self._deadline

    def _failure(self, code: int, message: str = "") -> HttpFailure:
        if code == pycurl.E_OPERATION_TIMEDOUT:
            return _timed_out(self.request)
        if self._is_too_long:
            return HttpFailure(f"the response is longer than {self.max_bytes} bytes (setting `reql.http_max_bytes`)")
        if self._refused is not None:
            return HttpFailure(
                f"connections to {self._refused}, which is not a public address, are not allowed "
                "(setting `reql.http_private_addresses`)"
            )
        return HttpFailure(TRANSIENT.get(code) or CURL_MESSAGES.get(code) or message)

    # ---- settings ----------------------------------------------------------------------------------------------

    def _prepare(self, curl: Any) -> None:
        request = self.request
        for option, value in (
            (pycurl.URL, request.url.encode()),
            (pycurl.PROTOCOLS, pycurl.PROTO_HTTP | pycurl.PROTO_HTTPS),
            (pycurl.REDIR_PROTOCOLS, pycurl.PROTO_HTTP | pycurl.PROTO_HTTPS),
            (pycurl.HTTP_VERSION, pycurl.CURL_HTTP_VERSION_1_1),
            (pycurl.USERAGENT, self.agent),
            (pycurl.ACCEPT_ENCODING, ""),
            (pycurl.PROXY, self.proxy),  # if it is empty, curl ignores the environment too
            (pycurl.NOPROXY, ""),
            (pycurl.NOSIGNAL, 1),
            (pycurl.COOKIEFILE, ""),
            (pycurl.CAINFO, self._ca_file),
            (pycurl.SSL_VERIFYPEER, int(request.verify)),
            (pycurl.SSL_VERIFYHOST, 2 if request.verify else 0),
            (pycurl.FOLLOWLOCATION, int(request.redirects > 0)),
            (pycurl.MAXREDIRS, request.redirects),
            (pycurl.HTTPHEADER, [line.encode() for line in request.header]),
            (pycurl.WRITEFUNCTION, self._on_body),
            (pycurl.HEADERFUNCTION, self._on_header),
            (pycurl.OPENSOCKETFUNCTION, self._open_socket),
            (pycurl.NOPROGRESS, 0),
            (pycurl.XFERINFOFUNCTION, lambda *_: 1 if self.aborted.is_set() else 0),
        ):
            curl.setopt(option, value)
        if request.login is not None:
            kind = pycurl.HTTPAUTH_BASIC if request.login.kind == "basic" else pycurl.HTTPAUTH_DIGEST
            curl.setopt(pycurl.HTTPAUTH, kind)
            curl.setopt(pycurl.USERNAME, request.login.user.encode())
            curl.setopt(pycurl.PASSWORD, request.login.password.encode())
        for cookie in request.cookies:
            curl.setopt(pycurl.COOKIELIST, cookie.encode())

    def _prepare_method(self, curl: Any) -> None:
        method, body = self.request.method, self.request.body or b""
        if method == "GET":
            curl.setopt(pycurl.HTTPGET, 1)
        elif method == "HEAD":
            curl.setopt(pycurl.NOBODY, 1)
        elif method == "POST":
            curl.setopt(pycurl.POST, 1)
            curl.setopt(pycurl.POSTFIELDS, body)
        else:
            source = io.BytesIO(body)

            def seek(offset: int, whence: int) -> int:
                source.seek(offset, whence)
                return pycurl.SEEKFUNC_OK

            curl.setopt(pycurl.UPLOAD, 1)
            curl.setopt(pycurl.READFUNCTION, source.read)
            curl.setopt(pycurl.SEEKFUNCTION, seek)
            curl.setopt(pycurl.INFILESIZE_LARGE, len(body))
            if method != "PUT":
                curl.setopt(pycurl.CUSTOMREQUEST, method)

    # ---- callbacks ---------------------------------------------------------------------------------------------

    def _open_socket(self, purpose: int, curl_address: Any) -> Any:
        family, kind, protocol, address = curl_address
        host = address[0] if isinstance(address, tuple) else ""
        if not self.private_addresses and not is_public(host):
            self._refused = host
            return pycurl.SOCKET_BAD
        return socket.socket(family, kind, protocol)

    def _on_body(self, raw: bytes) -> int | None:
        if len(self._body) + len(raw) > self.max_bytes:
            self._is_too_long = True
            return -1
        self._body += raw
        return None

    def _on_header(self, raw: bytes) -> None:
        line = _text(raw)
        if line.startswith("HTTP/"):
            self._lines.clear()  # discard the headers of a redirect, a rejected login or an interim response
            self._body.clear()
        elif line.strip():
            self._lines.append(line)


def _text(raw: bytes) -> str:
    return raw.decode("utf-8", "replace")


def _header(lines: list[str]) -> list[tuple[str, str]]:
    parts = (line.partition(":") for line in lines)
    return [(name.strip(), value.strip()) for name, _, value in parts]
