"""The resumable, chunked protocol that transfers a Raft snapshot to another member.

Both sides are state machines without I/O of their own. Invariant: the receiver's Raft core sees a snapshot only after
it has been completely received and verified.

    sender                      receiver
    Offer(id, message, size) ───►
                             ◄─ Ack(id, offset)         where to start; data from earlier attempts is kept
    Chunk(id, offset, data) ───► …                      a window of chunks is in flight
                             ◄─ Ack(id, offset)         everything before the offset is stored
                             ◄─ Done(id) or Failed(id, reason)
"""

import logging
from collections.abc import Callable
from dataclasses import KW_ONLY, dataclass
from hashlib import blake2b
from typing import Final, Protocol

import msgspec

from rewinddb.consensus.link_protocol import LinkBroken
from rewinddb.consensus.messages import REFILL_CONTEXT, Kind, Message, Natural, Snapshot
from rewinddb.model.errors import RewindError
from rewinddb.model.undecodable import UNDECODABLE

_log = logging.getLogger("rewinddb.consensus")

CHUNK_BYTES: Final = 64 << 10
"""Chunk size. Reading, authenticating and sending one blocks the event loop for about 0.2 ms."""
WINDOW_CHUNKS: Final = 16
TRANSFER_ID_BYTES: Final = 16


class SnapshotSource(Protocol):
    """The bytes of one snapshot."""

    size: int

    def read(self, offset: int, size: int) -> bytes:
        """At most `size` bytes from `offset`."""

    def close(self) -> None:
        """Releases the source."""


class SnapshotSink(Protocol):
    """The destination of a snapshot being received."""

    offset: int
    """The number of bytes stored; initially above 0 when resuming an interrupted transfer."""

    def write(self, data: bytes) -> None:
        """Appends bytes."""

    def finish(self, done: Callable[[Exception | None], None]) -> None:
        """Verifies and keeps the complete snapshot, then calls `done`."""

    def close(self) -> None:
        """Abandons the attempt. The data received so far may be kept for resuming."""


class SnapshotStore(Protocol):
    """Where a server keeps the bytes of snapshots."""

    def open(self, snapshot: Snapshot) -> SnapshotSource:
        """Opens a local snapshot for reading. Raises `SnapshotUnavailable`."""

    def create_sink(self, snapshot: Snapshot, size: int) -> SnapshotSink:
        """Creates the destination for a snapshot from another server."""


class SnapshotOffer(msgspec.Struct, array_like=True, tag="offer"):
    """Announces a snapshot, with the core's SNAPSHOT message."""

    transfer_id: bytes
    message: Message
    size: Natural


class SnapshotAck(msgspec.Struct, array_like=True, tag="want"):
    """Acknowledges the bytes before `offset` and requests more."""

    transfer_id: bytes
    offset: Natural


class SnapshotChunk(msgspec.Struct, array_like=True, tag="piece"):
    transfer_id: bytes
    offset: Natural
    data: bytes


class SnapshotDone(msgspec.Struct, array_like=True, tag="done"):
    """Reports that the snapshot was received and verified."""

    transfer_id: bytes


class SnapshotFailed(msgspec.Struct, array_like=True, tag="failed"):
    """Reports that the receiver cannot accept the snapshot."""

    transfer_id: bytes
    reason: str


TransferMessage = SnapshotOffer | SnapshotAck | SnapshotChunk | SnapshotDone | SnapshotFailed
_encoder: Final = msgspec.msgpack.Encoder()
_decoder: Final[msgspec.msgpack.Decoder[TransferMessage]] = msgspec.msgpack.Decoder(TransferMessage)


def encode_transfer_message(part: TransferMessage) -> bytes:
    return _encoder.encode(part)


def decode_transfer_message(data: bytes) -> TransferMessage:
    """Inverse of `encode_transfer_message`. Raises `LinkBroken`."""
    try:
        return _decoder.decode(data)
    except UNDECODABLE as error:
        raise LinkBroken(f"A peer sent a malformed snapshot transfer message: {error}.") from error


def transfer_id_of(snapshot: Snapshot) -> bytes:
    """The transfer ID of a snapshot, which is the same for every attempt to send it."""
    about = _encoder.encode((snapshot.index, snapshot.raft_term, snapshot.conf, snapshot.data))
    return blake2b(about, digest_size=TRANSFER_ID_BYTES).digest()


@dataclass(slots=True)
class _Transfer:
    transfer_id: bytes
    message: Message
    source: SnapshotSource
    acked: int = 0
    sent: int = 0


@dataclass(eq=False, repr=False)
class SnapshotSender:
    """Sends snapshots to one member, one at a time. A newer request replaces the current one.

    Args:
        write: Sends an encoded transfer message on the link.
        report: Called exactly once for each call of `start`, with whether the snapshot was delivered. A refill is not
            reported, since the core did not send it.
        on_rejected: Receives the reason if the receiver refuses a snapshot, or if it cannot be read.
        wait_s: Returns how long to wait before sending more (rate limit).
        sent: Called with the size of each chunk sent.
        later: Schedules a call after a delay.
    """

    contents: SnapshotStore
    write: Callable[[bytes], object]
    report: Callable[[bool], None]
    _: KW_ONLY
    chunk_bytes: int = CHUNK_BYTES
    timeout_s: float = 60.0
    wait_s: Callable[[], float] = float
    sent: Callable[[int], object] = float
    later: Callable[[float, Callable[[], None]], object] | None = None
    on_rejected: Callable[[str], object] = str

    def __post_init__(self) -> None:
        self._is_paused = False
        self._current: _Transfer | None = None
        self._is_linked = False
        self._last_received_s = 0.0

    @property
    def progress(self) -> tuple[int, int] | None:
        """(bytes acknowledged, total bytes) of the transfer in progress."""
        return (self._current.acked, self._current.source.size) if self._current else None

    def start(self, message: Message, now_s: float) -> None:
        """Starts sending the snapshot of `message`, replacing any transfer in progress."""
        self._end(delivered=False)
        assert message.snapshot is not None
        try:
            source = self.contents.open(message.snapshot)
        except (RewindError, OSError) as error:
            _log.warning("a snapshot for member %x cannot be read: %s", message.to, error)
            self.report(False)  # noqa: FBT003
            return
        self._current = _Transfer(transfer_id_of(message.snapshot), message, source)
        self._last_received_s = now_s
        if self._is_linked:
            self._offer()

    def _offer(self) -> None:
        transfer = self._current
        assert transfer is not None
        transfer.sent = transfer.acked = 0  # the receiver may have lost what it acknowledged
        self.write(encode_transfer_message(SnapshotOffer(transfer.transfer_id, transfer.message, transfer.source.size)))

    def link_up(self) -> None:
        """Starts or resumes the transfer once the link is connected."""
        self._is_linked = True
        if self._current is not None:
            self._offer()

    def link_down(self) -> None:
        """Pauses the transfer until the link is reconnected."""
        self._is_linked = False

    def close(self) -> None:
        """Abandons the transfer because the link is permanently closed."""
        self._end(delivered=False)

    def tick(self, now_s: float) -> None:
        """Abandons the transfer if the receiver has been silent for too long.

        It is also silent while it verifies the whole snapshot, for a time that grows with the data. That ends with its
        reply, or with its link, whose pings show that it is still there.
        """
        transfer = self._current
        if transfer is not None and self._is_linked and transfer.sent == transfer.source.size:
            self._last_received_s = now_s
        elif transfer is not None and now_s - self._last_received_s > self.timeout_s:
            self._end(delivered=False)

    def on_reply(self, part: TransferMessage, now_s: float) -> None:
        """Handles a message from the receiver."""
        transfer = self._current
        is_reply = not isinstance(part, SnapshotOffer | SnapshotChunk)
        if transfer is None or not is_reply or part.transfer_id != transfer.transfer_id:
            return
        self._last_received_s = now_s
        if isinstance(part, SnapshotAck):
            if not transfer.acked <= part.offset <= transfer.source.size:
                raise LinkBroken(
                    f"A peer acknowledged invalid offset {part.offset} of a {transfer.source.size}-byte snapshot."
                )
            transfer.acked = part.offset
            transfer.sent = max(transfer.sent, part.offset)
            self._fill_window()
        elif isinstance(part, SnapshotFailed):
            _log.warning("member %x rejected a snapshot: %s", transfer.message.to, part.reason[:500])
            self._end(delivered=False)
            self.on_rejected(part.reason)
        else:
            self._end(delivered=True)

    def _fill_window(self) -> None:
        transfer = self._current
        if transfer is None or not self._is_linked or self._is_paused:
            return
        size, window = transfer.source.size, WINDOW_CHUNKS * self.chunk_bytes
        while transfer.sent < size and transfer.sent < transfer.acked + window:
            wait_s = self.wait_s()
            if wait_s > 0 and self.later is not None:
                self._is_paused = True
                self.later(wait_s, self._resume)
                return
            try:
                data = transfer.source.read(transfer.sent, min(self.chunk_bytes, size - transfer.sent))
            except OSError as error:
                _log.warning("a snapshot for member %x cannot be read: %s", transfer.message.to, error)
                self.on_rejected(str(error))
                data = b""
            if not data:
                self._end(delivered=False)
                return
            self.write(encode_transfer_message(SnapshotChunk(transfer.transfer_id, transfer.sent, data)))
            transfer.sent += len(data)
            self.sent(len(data))

    def _resume(self) -> None:
        self._is_paused = False
        self._fill_window()

    def _end(self, delivered: bool) -> None:
        transfer, self._current = self._current, None
        if transfer is not None:
            transfer.source.close()
            if transfer.message.context != REFILL_CONTEXT:
                self.report(delivered)


@dataclass(eq=False, repr=False)
class SnapshotReceiver:
    """Receives snapshots from one member. `deliver` passes the SNAPSHOT message to the core once it is complete."""

    contents: SnapshotStore
    write: Callable[[bytes], object]
    deliver: Callable[[Message], None]
    max_bytes: int

    def __post_init__(self) -> None:
        self._offer: SnapshotOffer | None = None
        self._sink: SnapshotSink | None = None

    def on_transfer_message(self, part: TransferMessage) -> None:
        """Handles a message from the sender. Raises `LinkBroken` on a protocol violation."""
        if isinstance(part, SnapshotOffer):
            self._begin(part)
        elif isinstance(part, SnapshotChunk):
            self._add(part)

    def _begin(self, offer: SnapshotOffer) -> None:
        snapshot = offer.message.snapshot
        if offer.message.kind is not Kind.SNAPSHOT or snapshot is None or offer.transfer_id != transfer_id_of(snapshot):
            raise LinkBroken("A peer offered a snapshot with a wrong transfer ID.")
        self.close()
        if offer.size > self.max_bytes:
            reason = f"it has {offer.size} bytes; the limit is {self.max_bytes}"
            self.write(encode_transfer_message(SnapshotFailed(offer.transfer_id, reason)))
            return
        try:
            sink = self.contents.create_sink(snapshot, offer.size)
        except (RewindError, OSError) as error:
            self.write(encode_transfer_message(SnapshotFailed(offer.transfer_id, str(error))))
            return
        self._offer, self._sink = offer, sink
        self._resume(offer, sink)

    def _add(self, chunk: SnapshotChunk) -> None:
        offer, sink = self._offer, self._sink
        if offer is None or sink is None or chunk.transfer_id != offer.transfer_id:
            return  # left over from an abandoned attempt
        if chunk.offset != sink.offset or sink.offset + len(chunk.data) > offer.size or not chunk.data:
            raise LinkBroken("A peer sent a snapshot chunk out of order.")
        try:
            sink.write(chunk.data)
        except (RewindError, OSError) as error:
            self.write(encode_transfer_message(SnapshotFailed(offer.transfer_id, str(error))))
            self.close()
            return
        self._resume(offer, sink)

    def _resume(self, offer: SnapshotOffer, sink: SnapshotSink) -> None:
        self.write(encode_transfer_message(SnapshotAck(offer.transfer_id, sink.offset)))
        if sink.offset < offer.size:
            return
        self._sink = None

        def done(error: Exception | None) -> None:
            if error is None:
                self.deliver(offer.message)
                self.write(encode_transfer_message(SnapshotDone(offer.transfer_id)))
            else:
                self.write(encode_transfer_message(SnapshotFailed(offer.transfer_id, str(error))))

        sink.finish(done)

    def close(self) -> None:
        """Abandons the current transfer, after a link failure or a new offer."""
        sink, self._sink, self._offer = self._sink, None, None
        if sink is not None:
            sink.close()
