"""Response helpers shared by the HTTP routes."""

import logging
from typing import Any, Final

from twisted.python.failure import Failure

from rewinddb.proxy.web.request_origin import header
from rewinddb.proxy.web.web_login import HttpError

log = logging.getLogger("rewinddb.proxy")

METRICS_TYPE: Final = "text/plain; version=0.0.4; charset=utf-8"  # the one that every scraper knows


def error_response(request: Any, error: HttpError) -> bytes:
    """Builds an error response. A 401 carries a Basic challenge, except for the console, which has its own login."""
    request.setResponseCode(error.status)
    request.setHeader("content-type", "text/plain; charset=utf-8")
    if error.status == 401 and header(request, "x-csrf-token") is None:
        request.setHeader("www-authenticate", 'Basic realm="RewindDB", charset="UTF-8"')
    return error.text.encode() + b"\n"


def finish_request(request: Any, body: bytes) -> None:
    """Completes a deferred request, unless its client has disconnected."""
    if not request.is_disconnected and not request.finished:
        request.setHeader("content-length", str(len(body)))
        request.write(body)
        request.finish()


def as_http_error(failure: Failure) -> HttpError:
    """Converts the failure of a password check to the error for the client. Logs unexpected failures."""
    if isinstance(failure.value, HttpError):
        return failure.value
    log.error("cannot verify password: %s", failure)
    return HttpError(500, "The password could not be checked.")


def fail_request(failure: Failure, request: Any) -> None:
    """Completes a deferred request whose password check failed."""
    finish_request(request, error_response(request, as_http_error(failure)))
