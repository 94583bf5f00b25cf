"""The addresses for probes of systems that start and stop servers. A server without a cluster has these alone."""

from __future__ import annotations

from typing import Any, Final

from twisted.protocols.policies import WrappingFactory
from twisted.web import resource, server

from rewinddb.proxy.http_answers import refuse
from rewinddb.proxy.server_state import State
from rewinddb.proxy.web_login import Refused

_LIVE: Final = b"/health/live"
_ADDRESSES: Final = (_LIVE, b"/health/ready")
STARTING: Final = Refused(503, "The server is starting.")


def is_probe(request: Any, path: bytes) -> bool:
    """Whether a request is a probe. path: what stands before all paths of the server."""
    return request.path.removeprefix(path) in _ADDRESSES and request.method in (b"GET", b"HEAD")


def answer_probe(request: Any, state: State) -> bytes:
    """Each server that answers lives; it is ready if it can answer queries."""
    request.setResponseCode(200 if request.path.endswith(_LIVE) or state is State.READY else 503)
    request.setHeader("content-type", "text/plain; charset=utf-8")
    return f"{state.value}\n".encode()


class ProbesOnly(resource.Resource):
    """What the web port answers as long as the server belongs to no cluster."""

    isLeaf = True

    def __init__(self, path: str) -> None:
        super().__init__()  # type: ignore[no-untyped-call]
        self._path = path.encode()

    def render(self, request: Any) -> bytes:
        """Called by Twisted for each request."""
        return answer_probe(request, State.STARTING) if is_probe(request, self._path) else refuse(request, STARTING)


class _ClosingFactory(WrappingFactory):
    """Closes its connections with its port. A scraper that kept one would get 503 from it for ever."""

    noisy = False

    def doStop(self) -> None:
        """Called by Twisted when the port is closed."""
        for connection in list(self.protocols):
            connection.transport.abortConnection()
        super().doStop()  # type: ignore[no-untyped-call]


def probes_site(path: str, reactor: Any) -> Any:
    """The factory for the web port of a server that has no cluster yet."""
    make_site: Any = server.Site
    make_factory: Any = _ClosingFactory
    site = make_site(ProbesOnly(path), reactor=reactor)
    site.noisy = False
    return make_factory(site)
