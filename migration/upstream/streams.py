"""Finds frame boundaries in relayed byte streams, buffering only what must be inspected. No I/O.

Invariant: bytes keep their order, and nothing is inserted into the middle of a frame.
"""

from collections.abc import Callable
from typing import Final, NamedTuple, Protocol

from rewinddb.proxy.frames import HEADER_BYTES, unpack_header

MAX_INSPECTED_BYTES: Final = 1 << 20
"""Longer queries are forwarded as they arrive; queries on this server's system tables are short."""

TAIL_BYTES: Final = 1024  # inspected at the end of a longer query, for its options


class QueryFrame(NamedTuple):
    token: int
    body: bytes


class OnForward(Protocol):
    def __call__(self, token: int, body: bytes, /, is_whole: bool) -> object: ...


class QueryStream:
    """The stream from a client.

    While `is_held` is set, frames that have not started are buffered. Clear it and call `feed(b"")` to resume.

    Args:
        should_intercept: Given the token and body, whether to remove a query from the stream.
        on_forward: Called with (token, body, is_whole) for every other query. For a long one, body is only its tail.
        inspected_bytes: The size above which a query counts as long.
    """

    def __init__(
        self,
        should_intercept: Callable[[int, bytes], bool],
        on_forward: OnForward = lambda token, body, is_whole: None,
        inspected_bytes: int = MAX_INSPECTED_BYTES,
    ) -> None:
        self.is_held = False
        self._should_intercept = should_intercept
        self._on_forward = on_forward
        self._inspected_bytes = inspected_bytes
        self._held = bytearray()  # held frames, or the start of an incomplete one
        self._missing = 0  # until the buffered frame can be inspected
        self._passing = 0  # remaining bytes of a long frame
        self._long = QueryFrame(0, b"")  # its token and its tail so far

    @property
    def is_passing(self) -> bool:
        """Whether a long frame is partly forwarded."""
        return self._passing > 0

    def take_held(self) -> bytes:
        """Removes and returns the buffered bytes."""
        held = bytes(self._held)
        self._held.clear()
        self._missing = 0
        return held

    def feed(self, data: bytes) -> list[bytes | QueryFrame]:
        """Returns, in order, bytes to forward and intercepted frames."""
        if self._held:
            self._held += data
            if len(data) < self._missing:
                self._missing -= len(data)
                return []
            data = bytes(self._held)
            self._held.clear()
        self._missing = 0
        begins, at, ends = 0, 0, len(data)
        done: list[bytes | QueryFrame] = []
        if self._passing:
            at = self._pass_long(data, 0, min(self._passing, ends))
        while at < ends and not self.is_held:
            if ends - at < HEADER_BYTES:
                self._missing = HEADER_BYTES - (ends - at)
                break
            token, size = unpack_header(data[at : at + HEADER_BYTES])
            frame_ends = at + HEADER_BYTES + size
            if size > self._inspected_bytes:
                self._passing, self._long = size, QueryFrame(token, b"")
                at = self._pass_long(data, at + HEADER_BYTES, min(frame_ends, ends))
                continue
            if frame_ends > ends:
                self._missing = frame_ends - ends
                break
            body = data[at + HEADER_BYTES : frame_ends]
            if self._should_intercept(token, body):
                if at > begins:
                    done.append(data[begins:at])
                done.append(QueryFrame(token, body))
                begins = frame_ends
            else:
                self._on_forward(token, body, is_whole=True)
            at = frame_ends
        if at > begins:
            done.append(data[begins:at])
        self._held += data[at:]
        return done

    def _pass_long(self, data: bytes, low: int, high: int) -> int:
        """Accounts for a forwarded chunk of a long frame, and returns its end offset."""
        self._passing -= high - low
        token, end = self._long
        self._long = QueryFrame(token, (end + data[max(low, high - TAIL_BYTES) : high])[-TAIL_BYTES:])
        if not self._passing:
            self._on_forward(*self._long, is_whole=False)
        return high


class ResponseStream:
    """The stream from an upstream server, into which local responses are inserted between frames.

    `on_response` is called with the token at the end of each frame. After `pass_whole`, the responses to the tokens in
    `dropped` are discarded.
    """

    def __init__(self, on_response: Callable[[int], object] = lambda token: None) -> None:
        self.dropped: set[int] = set()
        self._on_response = on_response
        self._token = 0  # of the current frame
        self._waiting: list[bytes] = []
        self._header = b""  # an incomplete header
        self._left = 0  # remaining bytes of the current frame
        self._is_whole = False
        self._part = bytearray()  # buffered after `pass_whole`

    @property
    def is_between_frames(self) -> bool:
        """Whether the client has received only whole frames."""
        return not self._left and not self._header

    def feed(self, data: bytes) -> bytes:
        """Returns the bytes for the client: `data`, with queued local responses after its last complete frame."""
        if self._is_whole:
            return self._feed_whole(data)
        ends = self._advance(data)
        if not self._waiting or ends < 0:
            return data
        local = b"".join(self._waiting)
        self._waiting.clear()
        return data[:ends] + local + data[ends:]

    def put(self, response: bytes) -> bytes:
        """Returns a local response to send now, or queues it and returns b"" while a frame is incomplete."""
        if self._left or self._header:
            self._waiting.append(response)
            return b""
        return response

    def pass_whole(self) -> None:
        """From now on, buffers each frame until it is complete."""
        self._is_whole = True

    def _feed_whole(self, data: bytes) -> bytes:
        passed = b""
        if self._left or self._header:
            ends = self._rest_of_frame(data)
            self._is_whole = False
            passed = self.feed(data[:ends])
            self._is_whole = True
            data = data[ends:]
        self._part += data
        at = 0
        while len(self._part) - at >= HEADER_BYTES:
            token, size = unpack_header(self._part[at : at + HEADER_BYTES])
            ends = at + HEADER_BYTES + size
            if ends > len(self._part):
                break
            self._on_response(token)
            if token not in self.dropped:
                passed += self._part[at:ends]
            at = ends
        del self._part[:at]
        return passed

    def _rest_of_frame(self, data: bytes) -> int:
        """Returns how many bytes of `data` belong to the partly forwarded frame."""
        if self._left:
            return min(self._left, len(data))
        missing = HEADER_BYTES - len(self._header)
        if len(data) < missing:
            return len(data)
        _, size = unpack_header(self._header + data[:missing])
        return min(missing + size, len(data))

    def _advance(self, data: bytes) -> int:
        """Returns the offset after the last frame that ends in `data`, or -1 if none does."""
        last, size = -1, len(data)
        at = min(self._left, size)
        if at:
            self._left -= at
            if not self._left:
                last = at
                self._on_response(self._token)
        while at < size:
            header = self._header + data[at : at + HEADER_BYTES - len(self._header)]
            at += len(header) - len(self._header)
            if len(header) < HEADER_BYTES:
                self._header = header
                break
            self._header = b""
            self._token, length = unpack_header(header)
            self._left = max(0, length - (size - at))
            at = min(at + length, size)
            if not self._left:
                last = at
                self._on_response(self._token)
        return last
