"""HTTP liveness and readiness probes. A server that has not joined a cluster serves only these."""

from typing import Any, Final

from twisted.protocols.policies import WrappingFactory
from twisted.web import resource, server

from rewinddb.proxy.server_state import ServerState
from rewinddb.proxy.web.http_responses import error_response
from rewinddb.proxy.web.web_login import HttpError

_LIVE: Final = b"/health/live"
_PROBE_PATHS: Final = (_LIVE, b"/health/ready")
STARTING: Final = HttpError(503, "The server is starting.")


def is_probe(request: Any, path: bytes) -> bool:
    """Whether a request is a probe. `path` is the server's URL prefix."""
    return request.path.removeprefix(path) in _PROBE_PATHS and request.method in (b"GET", b"HEAD")


def answer_probe(request: Any, state: ServerState) -> bytes:
    """Answers a probe. Any responding server is live; it is ready if it can serve queries."""
    request.setResponseCode(200 if request.path.endswith(_LIVE) or state is ServerState.READY else 503)
    request.setHeader("content-type", "text/plain; charset=utf-8")
    return f"{state.value}\n".encode()


class ProbesOnly(resource.Resource):
    """The HTTP root resource until the server joins a cluster."""

    isLeaf = True

    def __init__(self, path: str) -> None:
        super().__init__()  # type: ignore[no-untyped-call]
        self._path = path.encode()

    def render(self, request: Any) -> bytes:
        if is_probe(request, self._path):
            return answer_probe(request, ServerState.STARTING)
        return error_response(request, STARTING)


class _ClosingFactory(WrappingFactory):
    """Closes open connections together with the port. A scraper that kept one would otherwise get 503 forever."""

    noisy = False

    def doStop(self) -> None:
        """Called by Twisted when the port is closed."""
        for connection in list(self.protocols):
            connection.transport.abortConnection()
        super().doStop()  # type: ignore[no-untyped-call]


def probes_site(root: resource.Resource, reactor: Any) -> Any:
    """The factory for the web port of a server that has no cluster yet."""
    make_site: Any = server.Site
    make_factory: Any = _ClosingFactory
    site = make_site(root, reactor=reactor)
    site.noisy = False
    return make_factory(site)
