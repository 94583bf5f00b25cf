"""Converts the headers and body of an `r.http` response to datums (extproc/http_job.cc).

Parse failures raise BadResponse with RethinkDB's message, and with the body as text where that helps.
"""

from collections.abc import Callable
from typing import Any, Final

import re2

from rewinddb.model.errors import ReqlError
from rewinddb.model.rethinkdb.rapidjson import BadJson, parse
from rewinddb.model.values.pseudo_binary import make_binary
from rewinddb.reql.context.http_interface import HttpResponse

JSON_TYPES: Final = ("application/json",)
JSONP_TYPES: Final = ("text/javascript", "application/json-p", "text/json-p")
BINARY_TYPES: Final = ("audio/", "image/", "video/", "application/octet-stream")

_LINK: Final = re2.compile(rb"\s*<([^>]*)>\s*(?:;\s*([^,]+)\s*(?:,|$))")
_LETTER: Final = r"[$_\p{Ll}\p{Lt}\p{Lu}\p{Lm}\p{Lo}\p{Nl}]"
_NAME: Final = rf"\s*{_LETTER}[$_\p{{Ll}}\p{{Lt}}\p{{Lu}}\p{{Lm}}\p{{Lo}}\p{{Nl}}\p{{Mn}}\p{{Mc}}\p{{Nd}}\p{{Pc}}]*\s*"
_CALL: Final = r"\(((?s).*)\)\s*;?\s*"
_JSONP_PATTERNS: Final = [
    caller + _CALL for caller in (_NAME, rf"{_NAME}\.{_NAME}", rf"{_NAME}\[\s*['\"].*['\"]\s*\]\s*")
]
"""Kept as strings, which re2 compiles on first use; compiling them here would slow down server startup."""


MaybeYield = Callable[[], object]


class BadResponse(Exception):
    """The response cannot be parsed. `body` is the text to show with the error."""

    def __init__(self, message: str, body: str | None = None) -> None:
        super().__init__(message)
        self.message = message
        self.body = body


def parse_headers(response: HttpResponse, needs_links: bool) -> dict[str, Any]:
    """Returns the headers with lower-case names; the last duplicate wins. `link` is parsed.

    With `needs_links`, a malformed `link` is an error; otherwise it is kept as a string.
    """
    out: dict[str, Any] = {}
    links: dict[str, str] = {}
    for name, value in response.header:
        key = name.lower()
        if key == "link":
            try:
                links.update(_links(value))
                continue
            except BadResponse:
                if needs_links:
                    raise
        out[key] = value
    if links:
        out["link"] = links
    return out


def _links(line: str) -> dict[str, str]:
    """Parses a Link header into a map from parameters (`rel="next"`) to URLs."""
    found = {}
    at, encoded = 0, line.encode()  # re2 would reencode a str for each link
    while (match := _LINK.match(encoded, at)) is not None:
        found[match[2].decode()] = match[1].decode()
        at = match.end()
    if at != len(encoded):
        raise BadResponse(f"failed to parse link header line: '{encoded[at:].decode()}'")
    return found


def body_text(response: HttpResponse) -> str:
    """Decodes the body as UTF-8, replacing invalid bytes."""
    return response.body.decode("utf-8", "replace")


def parse_body(response: HttpResponse, form: str, maybe_yield: MaybeYield) -> Any:
    """Parses the body according to `result_format`: auto, json, jsonp, text or binary."""
    if form == "binary":
        return make_binary(response.body)
    if form == "text":
        return body_text(response)
    if form == "json":
        return _json(body_text(response), maybe_yield)
    if form == "jsonp":
        return _jsonp(body_text(response), maybe_yield)
    kind = response.content_type.lower()
    if kind.startswith(JSON_TYPES):
        return _json(body_text(response), maybe_yield)
    if kind.startswith(JSONP_TYPES):
        return _script(body_text(response), maybe_yield)
    if kind.startswith(BINARY_TYPES):
        return make_binary(response.body)
    return body_text(response)


def _script(text: str, maybe_yield: MaybeYield) -> Any:
    """Parses JSON or JSONP, and otherwise returns the text."""
    for read in (_json, _jsonp):
        try:
            return read(text, maybe_yield)
        except BadResponse:
            continue
    return text


def _json(text: str, maybe_yield: MaybeYield) -> Any:
    try:
        return parse(text, maybe_yield)
    except BadJson as error:
        raise BadResponse(f"failed to parse JSON response: {error}", text) from None
    except ReqlError as error:
        raise BadResponse(error.message) from None


def _jsonp(text: str, maybe_yield: MaybeYield) -> Any:
    for pattern in _JSONP_PATTERNS:
        match = re2.fullmatch(pattern, text)
        if match is not None:
            return _json(match[1], maybe_yield)
    raise BadResponse("failed to parse JSONP response", text)
