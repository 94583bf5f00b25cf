"""The optional services of a `World`. Each call may suspend the query while others run."""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING, Any, Protocol, TypeVar

if TYPE_CHECKING:
    from rewinddb.reql.context.env import Env
    from rewinddb.reql.context.http_interface import HttpRequest, HttpResponse

T = TypeVar("T")


class PolledFeeds(Protocol):
    """What a writer needs of the server's changefeeds. `feeds/hub.hub_of` returns all of it."""

    def poll(self) -> None: ...
    def written(self, table: str | None = None) -> None: ...


class HttpFetcher(Protocol):
    def fetch(self, env: Env, request: HttpRequest) -> HttpResponse:
        """Raises HttpFailure."""


class ScriptSession(Protocol):
    """The JavaScript state of one query. The results are messages of `server/external/javascript_worker`."""

    def evaluate(self, env: Env, source: str, timeout_ms: int, array_limit: int, /) -> list[Any]: ...
    def call(
        self, env: Env, source: str, calls: list[list[Any]], timeout_ms: int, array_limit: int, /
    ) -> list[list[Any]]: ...


class ScriptEngines(Protocol):
    def session(self) -> ScriptSession: ...


class Threads(Protocol):
    def run(self, env: Env, work: Callable[[], T]) -> T:
        """Runs a long call that releases the GIL off the reactor thread."""
