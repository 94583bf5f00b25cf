"""The frames in streams that are passed on: where they begin and end, without keeping what need not be looked at. Pure.

One rule: bytes leave in the order in which they came, and nothing is put between the bytes of one frame.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final, NamedTuple

from rewinddb.proxy.frames import HEADER_BYTES, unpack_header

MAX_INSPECTED_BYTES: Final = 1 << 20
"""Longer queries are passed on as they arrive: those on this server's own tables are short."""

TAIL_BYTES: Final = 1024  # of a longer query are looked at: its options


class QueryFrame(NamedTuple):
    token: int
    body: bytes


class QueryStream:
    """What a client sends. `is_wanted(token, body)`: whether a query is to be taken out of the stream. `passes(token,
    body, is_whole)` is called for each of the others; of one that is long, body is only the end.

    is_held: frames that begin from now on wait, until this is false again and `feed` is called with b"".
    """

    def __init__(
        self,
        should_intercept: Callable[[int, bytes], bool],
        passes: Callable[[int, bytes, bool], object] = lambda token, body, is_whole: None,
        inspected_bytes: int = MAX_INSPECTED_BYTES,
    ) -> None:
        self.is_held = False
        self._should_intercept = should_intercept
        self._on_forward = passes
        self._inspected_bytes = inspected_bytes
        self._held = bytearray()  # frames that wait, or the beginning of one that is not whole yet
        self._missing = 0  # so many bytes more, and the held frame can be looked at
        self._passing = 0  # so many bytes of a long frame are still to come
        self._long = QueryFrame(0, b"")  # that frame: its token, and the end of what there is of it

    @property
    def is_passing(self) -> bool:
        """Whether the client is in the middle of a frame that is passed on already."""
        return self._passing > 0

    def take_held(self) -> bytes:
        """What waits, which the caller deals with."""
        held = bytes(self._held)
        self._held.clear()
        self._missing = 0
        return held

    def feed(self, data: bytes) -> list[bytes | QueryFrame]:
        """What is to be done in turn: bytes are passed on, a Frame is answered here."""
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
                self._on_forward(token, body, True)
            at = frame_ends
        if at > begins:
            done.append(data[begins:at])
        self._held += data[at:]
        return done

    def _pass_long(self, data: bytes, low: int, high: int) -> int:
        """A part of a long frame is passed on; where it ends."""
        self._passing -= high - low
        token, end = self._long
        self._long = QueryFrame(token, (end + data[max(low, high - TAIL_BYTES) : high])[-TAIL_BYTES:])
        if not self._passing:
            self._on_forward(*self._long, False)
        return high


class ResponseStream:
    """What the cluster's server sends, among which this server's own answers are put. `answered(token)` is called at
    the end of each frame.

    dropped: tokens whose answers the client does not get, while whole frames are passed on.
    """

    def __init__(self, answered: Callable[[int], object] = lambda token: None) -> None:
        self.dropped: set[int] = set()
        self._answered = answered
        self._token = 0  # of the frame that is under way
        self._waiting: list[bytes] = []
        self._header = b""  # the beginning of one that is not whole yet
        self._left = 0  # so many bytes of a frame are still to come
        self._is_whole = False
        self._part = bytearray()  # of a frame that is passed on once it is whole

    @property
    def is_between_frames(self) -> bool:
        """Whether the client has no frame in part."""
        return not self._left and not self._header

    def feed(self, data: bytes) -> bytes:
        """What the client is sent: `data`, with own answers behind the last frame that ends in it."""
        if self._is_whole:
            return self._feed_whole(data)
        ends = self._advance(data)
        if not self._waiting or ends < 0:
            return data
        own = b"".join(self._waiting)
        self._waiting.clear()
        return data[:ends] + own + data[ends:]

    def put(self, answer: bytes) -> bytes:
        """An own answer: what the client is sent at once, which is nothing while a frame is under way."""
        if self._left or self._header:
            self._waiting.append(answer)
            return b""
        return answer

    def pass_whole(self) -> None:
        """Frames that begin from now on are passed on once they are whole."""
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
            self._answered(token)
            if token not in self.dropped:
                passed += self._part[at:ends]
            at = ends
        del self._part[:at]
        return passed

    def _rest_of_frame(self, data: bytes) -> int:
        """How many bytes of `data` belong to the frame that the client has in part."""
        if self._left:
            return min(self._left, len(data))
        missing = HEADER_BYTES - len(self._header)
        if len(data) < missing:
            return len(data)
        _, size = unpack_header(self._header + data[:missing])
        return min(missing + size, len(data))

    def _advance(self, data: bytes) -> int:
        """The place behind the last frame that ends in `data`; -1 if none does."""
        last, size = -1, len(data)
        at = min(self._left, size)
        if at:
            self._left -= at
            if not self._left:
                last = at
                self._answered(self._token)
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
                self._answered(self._token)
        return last
