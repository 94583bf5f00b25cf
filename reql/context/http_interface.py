"""The request and response types of `r.http`.

The client (`server/external/http_client`) decides which addresses may be reached. This module opens no connections.
"""

from collections.abc import Sequence

from msgspec import Struct


class HttpCredentials(Struct, frozen=True):
    """HTTP credentials. `kind` is "basic" or "digest"."""

    kind: str
    user: str
    password: str


class HttpRequest(Struct, frozen=True):
    """`url` is complete and encoded. `header` holds whole lines. `cookies` come from an earlier HttpResponse."""

    method: str
    url: str
    header: Sequence[str] = ()
    body: bytes | None = None
    login: HttpCredentials | None = None
    cookies: Sequence[str] = ()
    timeout_ms: int = 30_000
    attempts: int = 5
    redirects: int = 1
    verify: bool = True


class HttpResponse(Struct, frozen=True):
    """The final response, after redirects, authentication and retries. `header` is as received."""

    status: int
    header: Sequence[tuple[str, str]]
    body: bytes
    content_type: str
    cookies: Sequence[str]


class HttpFailure(Exception):
    """No response was received. `in_time` is False for a timeout."""

    def __init__(self, message: str, in_time: bool = True) -> None:
        super().__init__(message)
        self.message = message
        self.in_time = in_time
