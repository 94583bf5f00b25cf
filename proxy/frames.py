"""Framing of the query protocol: parses request frames and builds response frames. No I/O.

A frame in either direction is a token (8 bytes) and a length (4 bytes), both little-endian, followed by that many bytes
of JSON. A query is [type], [type, term] or [type, term, optargs]. A response is

    {"t":type, "e":error type, "r":[items], "b":[backtrace], "p":profile, "n":[notes], "outcome":{...}}

A request body is copied once from the socket's data. Response items are already JSON text; they are joined, never
parsed.
"""

import struct
from collections.abc import Iterator
from itertools import takewhile
from typing import Any, Final

import msgspec
import orjson

from rewinddb.model.errors import MAX_MESSAGE, ReqlClientError, ReqlError, ReqlResourceLimitError
from rewinddb.model.undecodable import UNDECODABLE
from rewinddb.proxy.outcomes import outcome_of
from rewinddb.reql.context.responses import ARRAY, ATOM, PARTIAL, SEQUENCE, Response
from rewinddb.reql.syntax.query_parser import CONTINUE, NOREPLY_WAIT, SERVER_INFO, START, STOP, parse_query

MAX_QUERY_BYTES: Final = 128 << 20  # a query of this size is refused
DRAIN_LIMIT_BYTES: Final = 1 << 30  # a query of this size is refused without being drained
MAX_RESPONSE_BYTES: Final = (1 << 32) - 1


_HEADER = struct.Struct("<qI")  # RethinkDB prints tokens as signed numbers
HEADER_BYTES: Final = _HEADER.size
unpack_header = _HEADER.unpack_from
_pack = _HEADER.pack
_SMALL_BYTES: Final = 4096
_TAIL_BYTES: Final = 65536

Frame = tuple[int, bytes]


class FrameReader:
    """Splits a byte stream into (token, body) frames.

    A query of `max_query_bytes` or more is discarded as it arrives, while `is_draining` is true. Then `refused` holds
    its (token, size), no further frames are returned, and the caller sends an error and disconnects.
    """

    __slots__ = (
        "_chunks",
        "_discard",
        "_head",
        "_max_query_bytes",
        "_missing",
        "_oversize",
        "_size",
        "_tail",
        "at_frame_boundary",
        "refused",
        "token",
    )

    def __init__(self, max_query_bytes: int = MAX_QUERY_BYTES) -> None:
        self._max_query_bytes = max_query_bytes
        self._head = b""  # a partial header
        self.token = 0  # of the current body
        self._size = 0  # of the current body
        self._missing = -1  # bytes of the body still to come; -1 between frames
        self._chunks: list[bytes] = []  # the received part of the current body
        self._tail = bytearray()  # coalesces small chunks, so a slow sender does not cost an object for each
        self._discard = 0  # bytes of an oversized body still to be skipped
        self._oversize: tuple[int, int] | None = None
        self.refused: tuple[int, int] | None = None
        self.at_frame_boundary = True  # whether the next byte begins a frame

    @property
    def is_draining(self) -> bool:
        return self._oversize is not None and self.refused is None

    @property
    def received_bytes(self) -> int:
        """The bytes of the current body received so far."""
        return self._size - self._missing if self._missing >= 0 else 0

    def take_partial_frame(self) -> bytes:
        """Removes and returns the incomplete frame, including its header, for another reader to finish."""
        part = self._head
        if self._missing >= 0:
            part = _pack(self.token, self._size) + b"".join(self._chunks) + bytes(self._tail)
        self._head, self._chunks, self._tail, self._missing, self.at_frame_boundary = b"", [], bytearray(), -1, True
        return part

    def feed(self, data: bytes) -> list[Frame]:
        """The frames that `data` completes."""
        frames = self._split_frames(data)
        self.at_frame_boundary = self._missing < 0 and not self._head and self._oversize is None
        return frames

    def _split_frames(self, data: bytes) -> list[Frame]:
        frames: list[Frame] = []
        if self._oversize is not None:
            self._skip(len(data))
            return frames
        at = 0
        if self._missing >= 0:
            at = self._append_body(data, frames)
        elif self._head:
            data = self._head + data
            self._head = b""
        end = len(data)
        while end - at >= HEADER_BYTES:
            token, size = unpack_header(data, at)
            at += HEADER_BYTES
            if size >= self._max_query_bytes:
                self._oversize = (token, size)
                self._discard = size
                self._skip(end - at if size < DRAIN_LIMIT_BYTES else size)
                return frames
            if at + size > end:
                self.token = token
                self._size = size
                self._missing = size - (end - at)
                self._chunks = [data[at:]] if at < end else []
                return frames
            frames.append((token, data[at : at + size]))
            at += size
        if at < end:
            self._head = data[at:]
        return frames

    def _append_body(self, data: bytes, frames: list[Frame]) -> int:
        """Adds `data` to the current body; returns how much of it was used."""
        size = len(data)
        if size >= self._missing:
            used = self._missing
            if self._tail:
                self._chunks.append(bytes(self._tail))
                self._tail = bytearray()
            self._chunks.append(data if used == size else data[:used])
            frames.append((self.token, b"".join(self._chunks)))
            self._chunks = []
            self._missing = -1
            return used
        self._missing -= size
        if size < _SMALL_BYTES:
            self._tail += data
            if len(self._tail) < _TAIL_BYTES:
                return size
            data = b""
        if self._tail:
            self._chunks.append(bytes(self._tail))
            self._tail = bytearray()
        if data:
            self._chunks.append(data)
        return size

    def _skip(self, count: int) -> None:
        self._discard -= count
        if self._discard <= 0:
            self.refused = self._oversize


_NoreplyDecoder = msgspec.json.Decoder(tuple[msgspec.Raw, msgspec.Raw, dict[str, msgspec.Raw]])
_SIMPLE_QUERIES: Final = {b"[2]": CONTINUE, b"[3]": STOP, b"[4]": NOREPLY_WAIT, b"[5]": SERVER_INFO}


def query_type(body: bytes) -> int:
    """Returns the query type, from the first bytes where possible. The body of a START is not validated.

    Raises ReqlClientError with RethinkDB's message for a malformed query.
    """
    if body.startswith(b"[1,"):
        return START
    simple = _SIMPLE_QUERIES.get(body)
    if simple is not None:
        return simple
    kind: int = parse_query(body)[0]
    return kind


def is_noreply(body: bytes) -> bool:
    """Whether the global optargs set `noreply`. False for a malformed query."""
    if body.find(b'"noreply"') < 0:  # faster than `in`, which first tries its operand as an integer
        return False
    try:
        option = msgspec.json.decode(_NoreplyDecoder.decode(body)[2]["noreply"])
    except (*UNDECODABLE, KeyError):
        return False
    if isinstance(option, list) and len(option) == 2 and option[0] == 1:
        option = option[1]
    return option is True


CHUNK_ITEMS: Final = 256
MIN_CHUNKED_BYTES: Final = 4 << 20  # responses from this size on are sent in chunks

_COPIED_BYTES: Final = 32 << 10  # below this size, extra copies of the items cost less than avoiding them
_ATOM_BYTES: Final = len(b'{"t":1,"r":[]}')
_KIND_PREFIX: Final = {
    ATOM: b'{"t":1,"r":[', ARRAY: b'{"t":1,"r":[[', PARTIAL: b'{"t":3,"r":[', SEQUENCE: b'{"t":2,"r":['
}  # fmt: skip


class ChunkedFrame:
    """A response frame that is built in chunks as it is sent, so its items are not in memory twice. Single use."""

    __slots__ = ("_head", "_items", "_suffix", "size")

    def __init__(self, head: bytes, items: list[bytes], suffix: bytes, size: int) -> None:
        """`items` must not be empty, and is consumed. `size` is the length of the frame's body."""
        self.size = size
        self._head = head
        self._items = items
        self._suffix = suffix

    def __iter__(self) -> Iterator[bytes]:
        items, lead = self._items, self._head
        items.reverse()
        while items:
            part = items[: -CHUNK_ITEMS - 1 : -1]
            del items[-CHUNK_ITEMS:]
            part[0] = lead + part[0]
            yield b",".join(part)
            lead = b","
        yield self._suffix


def chunked_answer_frame(token: int, answer: Response) -> ChunkedFrame | None:
    """Returns a chunked frame that consumes the items of a large response, or None for other responses."""
    items = answer.items
    if len(items) <= CHUNK_ITEMS or answer.body is not None:
        return None
    size = sum(map(len, items))
    if size < MIN_CHUNKED_BYTES:
        return None
    head, suffix, size = _envelope(token, answer, size)
    return ChunkedFrame(head, items, suffix, size) if size < MAX_RESPONSE_BYTES else None


def answer_frame(token: int, answer: Response) -> bytes:
    """Builds the frame for a response, or for a resource limit error if the response is too large."""
    if answer.body is not None:
        return frame(token, answer.body)
    items = answer.items
    items_bytes = sum(map(len, items))
    if answer.profile is None and items_bytes < _COPIED_BYTES:
        if answer.kind == ATOM:
            return datum_frame(token, items[0])
        if answer.kind == SEQUENCE and not answer.notes:
            return frame(token, b'{"t":2,"r":[%b],"n":[]}' % b",".join(items))
    head, suffix, size = _envelope(token, answer, items_bytes)
    if size >= MAX_RESPONSE_BYTES:
        text = f"Response size ({size}) greater than maximum ({MAX_RESPONSE_BYTES - 1})."
        return error_frame(token, ReqlResourceLimitError(text))
    if len(items) < 2:
        return b"".join((head, *items, suffix))
    return b",".join([head + items[0], *items[1:-1], items[-1] + suffix])  # copies the inner items only once


def _envelope(token: int, answer: Response, items_bytes: int) -> tuple[bytes, bytes, int]:
    """Returns the bytes before and after a response's items in its frame, and the length of the body."""
    suffix = b"]]" if answer.kind == ARRAY else b"]"
    if answer.profile is not None:
        suffix += b',"p":' + answer.profile
    if answer.kind != ATOM and answer.kind != ARRAY:
        suffix += b',"n":[%s]' % ",".join(map(str, answer.notes)).encode() if answer.notes else b',"n":[]'
    suffix += b"}"
    prefix = _KIND_PREFIX[answer.kind]
    size = len(prefix) + items_bytes + max(0, len(answer.items) - 1) + len(suffix)
    return _pack(token, size & MAX_RESPONSE_BYTES) + prefix, suffix, size


def datum_frame(token: int, text: bytes) -> bytes:
    """The response frame for one datum, given as JSON. The caller makes sure that it fits into a frame."""
    return b"".join((_pack(token, len(text) + _ATOM_BYTES), b'{"t":1,"r":[', text, b"]}"))


def as_atom(answer: Response) -> Response:
    """Converts an "array" response to an "atom", as the forwarding protocol needs. Others are returned unchanged."""
    if answer.kind != ARRAY:
        return answer
    return Response(ATOM, [b"[%b]" % b",".join(answer.items)], profile=answer.profile)


def frame(token: int, body: bytes) -> bytes:
    """Prefixes a response body with its header."""
    return _pack(token, len(body)) + body


def frame_header(token: int, body: bytes) -> bytes:
    return _pack(token, len(body))


def error_frame(token: int, error: ReqlError, query: bytes = b"") -> bytes:
    """The response frame for an error of `query`, with its type (runtime errors only), backtrace and outcome."""
    response: dict[str, Any] = {"t": error.response_type}
    if error.error_type is not None:
        response["e"] = error.error_type
    response["r"] = [error.message]
    response["b"] = list(takewhile(lambda frame: len(str(frame)) <= MAX_MESSAGE, error.path or ()))  # keys can be long
    response["outcome"] = outcome_of(error, query)
    try:
        body = orjson.dumps(response)
    except TypeError:  # a lone surrogate in the message
        response["r"] = [error.message.encode(errors="replace").decode()]
        body = orjson.dumps(response)
    return _pack(token, len(body)) + body


def _with_length(body: bytes) -> tuple[int, bytes]:
    return len(body), body


_END_SIZE, _END = _with_length(b'{"t":2,"r":[],"n":[]}')
_WAITED_SIZE, _WAITED = _with_length(b'{"t":4,"r":[]}')


def end_frame(token: int) -> bytes:
    """Builds an empty SUCCESS_SEQUENCE, the response of a stopped stream."""
    return _pack(token, _END_SIZE) + _END


def wait_complete_frame(token: int) -> bytes:
    """Builds the response to NOREPLY_WAIT."""
    return _pack(token, _WAITED_SIZE) + _WAITED


def server_info_frame(token: int, info: bytes) -> bytes:
    """Builds the response to SERVER_INFO. `info` is the JSON text of {"id", "name", "proxy"}."""
    body = b'{"t":5,"r":[' + info + b"]}"
    return _pack(token, len(body)) + body


def too_large_frame(token: int, size: int, max_query_bytes: int = MAX_QUERY_BYTES) -> bytes:
    """Builds the error response to an oversized query of `size` bytes."""
    text = f"Query size ({size}) greater than maximum ({max_query_bytes - 1})."
    return error_frame(token, ReqlClientError(text))
