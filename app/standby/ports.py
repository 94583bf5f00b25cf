"""What a standby answers on its ports. It has no users to log in, so it reveals only its state, numbers and vault."""

from collections.abc import Callable, Iterator
from typing import Any, Final, cast

from prometheus_client import CollectorRegistry, generate_latest
from prometheus_client.core import GaugeMetricFamily
from prometheus_client.registry import Collector
from twisted.internet.protocol import Protocol, connectionDone
from twisted.python.failure import Failure
from twisted.web import resource

from rewinddb.app.standby.control import StandbyStatus
from rewinddb.app.standby.status_page import status_page
from rewinddb.proxy.handshake import MAGIC_BYTES, refusal_for
from rewinddb.proxy.web.http_responses import METRICS_TYPE, error_response
from rewinddb.proxy.web.web_login import HttpError

NOT_SERVING: Final = "This server is a standby. It serves no queries until `rewinddb standby promote` is run."
CONNECTION_TIMEOUT_S: Final = 5.0


class StandbyMetrics(Collector):
    def __init__(self, status: Callable[[], StandbyStatus]) -> None:
        self._status = status

    def collect(self) -> Iterator[GaugeMetricFamily]:
        status = self._status()
        for name, text, value in (
            ("standby_healthy", "1 if the standby is following its vault, and otherwise 0.", status.healthy),
            ("standby_lag_seconds", "Age of the standby's state, including the delay.", status.lag_seconds),
            ("standby_delay_seconds", "The configured delay.", status.delay_seconds),
            ("standby_log_index", "The last entry that the standby has applied.", status.log_index),
        ):
            yield GaugeMetricFamily(f"rewinddb_{name}", text, value)


class StandbyPages(resource.Resource):
    """The HTTP root resource. A standby is never ready, because load balancers send queries to ready servers."""

    isLeaf = True

    def __init__(self, status: Callable[[], StandbyStatus], path: str) -> None:
        super().__init__()  # type: ignore[no-untyped-call]
        self._status = status
        self._path = path.encode()
        self._registry = CollectorRegistry()
        self._registry.register(StandbyMetrics(status))

    def render(self, request: Any) -> bytes:
        path = request.path.removeprefix(self._path) if request.method in (b"GET", b"HEAD") else None
        if path == b"/metrics":
            request.setHeader("content-type", METRICS_TYPE)
            return generate_latest(self._registry)
        status = self._status()
        if path in (b"", b"/"):
            request.setResponseCode(503)  # health checks use this page too
            request.setHeader("content-type", "text/html; charset=utf-8")
            request.setHeader("content-security-policy", "default-src 'none'; style-src 'unsafe-inline'")
            return status_page(status).encode()
        passes = {b"/health/live": True, b"/health/ready": False, b"/health/standby": status.healthy}
        if path not in passes:
            return error_response(request, HttpError(503, NOT_SERVING))
        request.setResponseCode(200 if passes[path] else 503)
        request.setHeader("content-type", "text/plain; charset=utf-8")
        lag = "" if status.lag_seconds is None else f", lag {status.lag_seconds:.1f} s"
        return f"standby: {status.state}{lag}\n".encode()


class DriverRefusal(Protocol):
    """Fails the handshake. The driver closes the connection, since a reset could overtake the message."""

    def __init__(self, reactor: Any, message: str = NOT_SERVING) -> None:
        self._reactor = reactor
        self._message = message
        self._magic = b""

    def connectionMade(self) -> None:
        self._transport = cast(Any, self.transport)
        self._timeout = self._reactor.callLater(CONNECTION_TIMEOUT_S, self._transport.abortConnection)

    def dataReceived(self, data: bytes) -> None:
        if missing := MAGIC_BYTES - len(self._magic):
            self._magic += data[:missing]
            if len(self._magic) == MAGIC_BYTES:
                self._transport.write(refusal_for(self._magic, self._message))

    def connectionLost(self, reason: Failure = connectionDone) -> None:
        if self._timeout.active():
            self._timeout.cancel()
