"""Divides a key range into windows that a scan can pass in bounded time.

RocksDB can limit the tombstones that a seek skips, but does not say how far a seek got before that limit. Only a seek
that reaches its upper bound proves anything. So the scan guesses such bounds, and adapts their distance.
"""

from typing import Final

from rewinddb.model.errors import RewindError

KEY_BYTES: Final = 1280  # keys count as numbers of this width, which no row or index entry exceeds


class KeyWindows:
    """The windows of [low, high), from one of its ends. Each has a power of two as its width and alignment.

    Keys are spread unevenly: two UUIDs differ in their first bytes, and the entries of an index value only after
    hundreds. So the exponent moves faster while the outcome stays the same.
    """

    def __init__(self, low: bytes, high: bytes, reverse: bool) -> None:
        self.low, self.high = low, high
        self._reverse = reverse
        self._max_exponent = self._exponent = (_number(low) ^ _number(high)).bit_length()
        self._streak = 0  # of windows that were passed, or negative if they were too wide

    def next(self) -> tuple[bytes, bytes]:
        """The next window to try. The first one is the whole range."""
        exponent = self._exponent
        if exponent >= self._max_exponent:
            return self.low, self.high
        if self._reverse:
            return max(self.low, _key(max(0, _number(self.high) - 1) >> exponent << exponent)), self.high
        edge = (_number(self.low) >> exponent) + 1 << exponent
        return self.low, _key(edge) if edge < _number(self.high) else self.high

    def passed(self, low: bytes, high: bytes) -> None:
        """Continues beyond a window that had no key."""
        if self._reverse:
            self.high = low
        else:
            self.low = high
        self._streak = max(0, self._streak) + 1
        self._exponent = min(self._exponent + _step(self._streak), self._max_exponent)

    def too_wide(self) -> None:
        if not self._exponent:
            raise RewindError(f"A scan cannot pass the deleted keys that begin with {self.next()[0][:40]!r}.")
        self._streak = min(0, self._streak) - 1
        self._exponent = max(0, self._exponent - _step(-self._streak))


def _step(streak: int) -> int:
    return 1 << max(0, streak - 2)


def _number(key: bytes) -> int:
    return int.from_bytes(key[:KEY_BYTES].ljust(KEY_BYTES, b"\0"), "big")


def _key(number: int) -> bytes:
    return number.to_bytes(KEY_BYTES, "big").rstrip(b"\0")
