"""Response helpers shared by the HTTP routes."""

from __future__ import annotations

from typing import Any

from rewinddb.proxy.request_origin import header
from rewinddb.proxy.web_login import HttpError


def error_response(request: Any, refused: HttpError) -> bytes:
    """Builds an error response. A 401 carries a Basic challenge, except for the console, which has its own login."""
    request.setResponseCode(refused.status)
    request.setHeader("content-type", "text/plain; charset=utf-8")
    if refused.status == 401 and header(request, "x-csrf-token") is None:
        request.setHeader("www-authenticate", 'Basic realm="RewindDB", charset="UTF-8"')
    return refused.text.encode() + b"\n"


def finish_request(request: Any, body: bytes) -> None:
    """Completes a deferred request, unless its client has disconnected."""
    if not request.is_disconnected and not request.finished:
        request.setHeader("content-length", str(len(body)))
        request.write(body)
        request.finish()
