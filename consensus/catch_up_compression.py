"""Compresses the log that a lagging member receives, so that it gains on the writes even over a nearly full link.

A member works off its backlog with what the writes leave of its link. If they take 95 %, each minute of backlog takes
19 minutes. With entries of half the size, it takes less than one.
"""

from compression import zstd
from typing import Final

from rewinddb.consensus.link_protocol import Channel, LinkBroken
from rewinddb.model.zstd_frames import decompress_frame

LEVEL: Final = 1
MIN_MESSAGE_BYTES: Final = 4 << 10
MAX_MESSAGE_BYTES: Final = 2 << 20  # a larger one would hold the main thread for more than about 10 ms
MAX_BYTES_PER_S: Final = 16 << 20
"""The rest is sent uncompressed. On a fast link, compression would take more of the main thread than sending does."""


class CatchUpCompressor:
    """Compresses the Raft messages for one member, within a budget for each second."""

    def __init__(self) -> None:
        self._second = 0
        self._spent_bytes = 0

    def frame(self, message: bytes, now_s: float) -> tuple[Channel, bytes]:
        """Returns the channel and the payload with which to send an encoded message."""
        if int(now_s) != self._second:
            self._second, self._spent_bytes = int(now_s), 0
        if self._spent_bytes < MAX_BYTES_PER_S and MIN_MESSAGE_BYTES <= len(message) <= MAX_MESSAGE_BYTES:
            self._spent_bytes += len(message)
            if len(compressed := zstd.compress(message, LEVEL)) < len(message):
                return Channel.COMPRESSED_RAFT, compressed
        return Channel.RAFT, message


def decompress(payload: bytes) -> bytes:
    """Returns the encoded message in a frame of `Channel.COMPRESSED_RAFT`. Raises `LinkBroken`."""
    try:
        return decompress_frame(payload, MAX_MESSAGE_BYTES)
    except zstd.ZstdError as error:
        raise LinkBroken(f"Received a message that cannot be decompressed: {error}.") from error
