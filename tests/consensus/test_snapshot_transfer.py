"""Snapshot transfer failures: both sides learn of them promptly, and invalid data is never accepted."""

import errno
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest

from rewinddb.consensus.link_protocol import LinkBroken
from rewinddb.consensus.messages import ConfState, Kind, Message, Snapshot
from rewinddb.consensus.snapshot_transfer import (
    WINDOW_CHUNKS,
    SnapshotAck,
    SnapshotChunk,
    SnapshotDone,
    SnapshotFailed,
    SnapshotOffer,
    SnapshotReceiver,
    SnapshotSender,
    decode_transfer_message,
    encode_transfer_message,
    transfer_id_of,
)
from tests.consensus.file_snapshots import FileSink, FileSnapshots, FileSource, describe

SIZE, CHUNK = 5000, 1000


class Transfer:
    """A sender and a receiver, each with a directory. `pass_on` exchanges messages until both are idle."""

    def __init__(self, path: Path, max_bytes: int = 1 << 20) -> None:
        for name in ("from", "to"):
            (path / name).mkdir()
        file = path / "from" / "snapshot-7"
        file.write_bytes(bytes(range(250)) * (SIZE // 250))
        self.message = Message(Kind.SNAPSHOT, 2, 1, 2, snapshot=Snapshot(7, 2, ConfState((1, 2)), describe(file)))
        self.in_flight: list[tuple[bool, bytes]] = []  # (is for the receiver, message)
        self.reports: list[bool] = []
        self.delivered: list[Message] = []
        self.sender = SnapshotSender(
            FileSnapshots(path / "from"),
            lambda part: self.in_flight.append((True, part)),
            self.reports.append,
            chunk_bytes=CHUNK,
        )
        self.receiver = SnapshotReceiver(
            FileSnapshots(path / "to"),
            lambda part: self.in_flight.append((False, part)),
            self.delivered.append,
            max_bytes,
        )
        self.sender.link_up()
        self.arrived = path / "to" / "snapshot-7"

    def pass_on(self, count: int = 1000) -> None:
        while self.in_flight and count:
            count -= 1
            is_for_receiver, part = self.in_flight.pop(0)
            if is_for_receiver:
                self.receiver.on_transfer_message(decode_transfer_message(part))
            else:
                self.sender.on_reply(decode_transfer_message(part), 0.0)


@pytest.fixture
def transfer(tmp_path: Path) -> Iterator[Transfer]:
    transfer = Transfer(tmp_path)
    yield transfer
    transfer.sender.close()
    transfer.receiver.close()


def full(*_: Any) -> Any:
    raise OSError(errno.ENOSPC, "No space left on device")


def test_snapshot_is_resent_after_disk_full(transfer: Transfer, monkeypatch: pytest.MonkeyPatch) -> None:
    for position, name in ((FileSnapshots, "create_sink"), (FileSink, "write")):
        with monkeypatch.context() as patches:
            patches.setattr(position, name, full)
            transfer.sender.start(transfer.message, 0.0)
            transfer.pass_on()
        assert (transfer.reports, transfer.delivered, transfer.sender.progress) == ([False], [], None)
        transfer.reports.clear()
    transfer.sender.start(transfer.message, 0.0)
    transfer.pass_on()
    assert (transfer.reports, transfer.delivered) == ([True], [transfer.message])
    assert transfer.arrived.stat().st_size == SIZE


def test_reply_for_earlier_transfer_is_ignored(transfer: Transfer) -> None:
    transfer.sender.start(transfer.message, 0.0)
    for late in (
        SnapshotDone(b"an earlier one"),
        SnapshotFailed(b"an earlier one", "no room"),
        SnapshotAck(b"an earlier one", SIZE + 1),
    ):
        transfer.sender.on_reply(late, 0.0)
    assert transfer.reports == []
    transfer.pass_on()
    assert transfer.reports == [True]
    transfer.sender.on_reply(SnapshotDone(transfer_id_of(transfer.message.snapshot)), 0.0)  # type: ignore[arg-type]
    assert transfer.reports == [True]


def test_oversized_snapshot_is_rejected_at_offer(tmp_path: Path) -> None:
    transfer = Transfer(tmp_path, SIZE - 1)
    transfer.sender.start(transfer.message, 0.0)
    transfer.pass_on()
    assert (transfer.reports, transfer.delivered, list(transfer.arrived.parent.iterdir())) == ([False], [], [])


@pytest.mark.parametrize("read", [full, lambda *_: b""])
def test_unreadable_snapshot_is_abandoned(transfer: Transfer, read: Any, monkeypatch: pytest.MonkeyPatch) -> None:
    transfer.sender.start(transfer.message, 0.0)
    transfer.pass_on(1)
    monkeypatch.setattr(FileSource, "read", read)
    transfer.pass_on()
    assert (transfer.reports, transfer.delivered, transfer.sender.progress) == ([False], [], None)
    transfer.receiver.close()


def test_out_of_order_chunk_breaks_link(transfer: Transfer) -> None:
    transfer_id = transfer_id_of(transfer.message.snapshot)  # type: ignore[arg-type]
    transfer.receiver.on_transfer_message(SnapshotOffer(transfer_id, transfer.message, SIZE))
    transfer.receiver.on_transfer_message(SnapshotChunk(b"another", 0, b"of an earlier attempt"))
    transfer.receiver.on_transfer_message(SnapshotChunk(transfer_id, 0, b"x" * 10))
    for chunk in (
        SnapshotChunk(transfer_id, 0, b"x"),
        SnapshotChunk(transfer_id, 11, b"x"),
        SnapshotChunk(transfer_id, 10, b""),
    ):
        with pytest.raises(LinkBroken):
            transfer.receiver.on_transfer_message(chunk)
    with pytest.raises(LinkBroken):
        transfer.receiver.on_transfer_message(SnapshotChunk(transfer_id, 10, b"x" * (SIZE - 9)))
    transfer.receiver.close()


def test_malformed_message_breaks_link(transfer: Transfer) -> None:
    with pytest.raises(LinkBroken):
        transfer.receiver.on_transfer_message(SnapshotOffer(b"another", transfer.message, SIZE))
    with pytest.raises(LinkBroken):
        decode_transfer_message(encode_transfer_message(SnapshotAck(b"", 1))[:-1])
    transfer.sender.start(transfer.message, 0.0)
    transfer.pass_on(2)
    transfer_id = transfer_id_of(transfer.message.snapshot)  # type: ignore[arg-type]
    transfer.sender.on_reply(SnapshotAck(transfer_id, CHUNK), 0.0)
    for offset in (0, SIZE + 1):
        with pytest.raises(LinkBroken, match=rf"offset {offset} .* {SIZE}"):
            transfer.sender.on_reply(SnapshotAck(transfer_id, offset), 0.0)
    transfer.receiver.close()


class Bytes:
    """A snapshot store that is also its own source and sink. `events` records the calls."""

    def __init__(self, size: int = 100) -> None:
        self.size, self.offset = size, 0
        self.events: list[str] = []
        self.checks: list[Callable[[Exception | None], None]] = []

    def open(self, snapshot: Snapshot) -> Bytes:
        self.events.append(f"open {snapshot.index}")
        return self

    def create_sink(self, snapshot: Snapshot, size: int) -> Bytes:
        return self.open(snapshot)

    def read(self, offset: int, size: int) -> bytes:
        return bytes(range(offset, offset + size))

    def write(self, data: bytes) -> None:
        self.offset += len(data)

    def finish(self, done: Callable[[Exception | None], None]) -> None:
        self.events.append("finish")
        self.checks.append(done)

    def close(self) -> None:
        self.events.append("close")


def message_of(index: int) -> Message:
    return Message(Kind.SNAPSHOT, 2, 1, 2, snapshot=Snapshot(index, 2))


TRANSFER_ID = transfer_id_of(Snapshot(7, 2))
OFFER = SnapshotOffer(TRANSFER_ID, message_of(7), 100)


class Sender:
    """A connected sender that has offered 100 bytes at second 1000, with chunks of 3 bytes."""

    def __init__(self) -> None:
        self.file, self.reports, self.wait_s = Bytes(), list[bool](), 0.0
        self.later: list[tuple[float, Callable[[], None]]] = []
        self._decoded: list[bytes] = []
        self.sender = SnapshotSender(
            self.file,
            self._decoded.append,
            self.reports.append,
            chunk_bytes=3,
            timeout_s=60.0,
            wait_s=lambda: self.wait_s,
            later=lambda delay, call: self.later.append((delay, call)),
        )
        self.sender.link_up()
        self.sender.start(message_of(7), 1000.0)
        assert self.take() == [OFFER]

    def take(self) -> list[object]:
        in_flight: list[object] = [decode_transfer_message(part) for part in self._decoded]
        self._decoded.clear()
        return in_flight

    def want(self, offset: int, now_s: float = 1000.0) -> list[object]:
        self.sender.on_reply(SnapshotAck(TRANSFER_ID, offset), now_s)
        return self.take()


def chunks(low: int, high: int) -> list[object]:
    return [SnapshotChunk(TRANSFER_ID, at, bytes(range(at, min(at + 3, high)))) for at in range(low, high, 3)]


WINDOW = 3 * WINDOW_CHUNKS


def test_chunks_in_flight_are_limited() -> None:
    """The link would drop any more."""
    sender = Sender()
    assert sender.want(0) == chunks(0, WINDOW)
    assert sender.want(6) == chunks(WINDOW, WINDOW + 6)
    assert sender.sender.progress == (6, 100)
    assert sender.want(60) == chunks(60, 100), "the receiver had more from an earlier attempt"
    assert sender.want(100) == []
    sender.sender.on_reply(OFFER, 1000.0)
    assert sender.reports == []
    sender.sender.on_reply(SnapshotDone(TRANSFER_ID), 1000.0)
    assert (sender.reports, sender.file.events) == ([True], ["open 7", "close"])


def test_unacknowledged_chunks_are_resent_after_reconnect() -> None:
    sender = Sender()
    sender.want(0)
    sender.sender.link_down()
    assert sender.want(6) == []
    sender.sender.link_up()
    assert (sender.take(), sender.want(9)) == ([OFFER], chunks(9, WINDOW + 9))


def test_newer_snapshot_replaces_current_transfer() -> None:
    sender = Sender()
    sender.sender.link_down()
    sender.sender.start(message_of(8), 1000.0)
    assert (sender.take(), sender.reports, sender.file.events) == ([], [False], ["open 7", "close", "open 8"])
    sender.sender.link_up()
    assert sender.take() == [SnapshotOffer(transfer_id_of(Snapshot(8, 2)), message_of(8), 100)]


def test_verification_has_no_deadline_while_the_link_is_up() -> None:
    sender = Sender()
    sender.want(100)
    sender.sender.tick(90_000.0)
    sender.sender.link_down()
    sender.sender.tick(90_059.0)
    assert sender.reports == []
    sender.sender.tick(90_061.0)
    assert sender.reports == [False]


def test_transfer_has_no_deadline_while_receiver_replies() -> None:
    sender = Sender()
    for step in range(1, 6):
        sender.sender.tick(1000.0 + 59 * step)
        sender.want(step, 1000.0 + 59 * step)
    assert sender.reports == []
    sender.sender.tick(1000.0 + 59 * 5 + 61)
    assert (sender.reports, sender.file.events) == ([False], ["open 7", "close"])


@pytest.mark.parametrize("is_given_up", [False, True])
def test_throttled_transfer_schedules_one_resume(is_given_up: bool) -> None:
    sender = Sender()
    sender.wait_s = 0.5
    assert sender.want(0) + sender.want(0) == []
    [(delay, go_on)] = sender.later
    sender.wait_s = 0.0
    if is_given_up:
        sender.sender.tick(2000.0)
    go_on()
    assert (delay, sender.take()) == (0.5, [] if is_given_up else chunks(0, WINDOW))


@pytest.mark.parametrize("step", ["open", "read", "take"])
def test_failure_reason_is_logged(step: str, caplog: pytest.LogCaptureFixture) -> None:
    sender = Sender()
    setattr(sender.file, step, full)
    if step == "open":
        sender.sender.start(message_of(8), 1000.0)
    sender.sender.on_reply(
        SnapshotFailed(TRANSFER_ID, "No space left") if step == "take" else SnapshotAck(TRANSFER_ID, 0), 1000.0
    )
    assert ("member 2" in caplog.text, "No space left" in caplog.text, sender.sender.progress) == (True, True, None)


def receiver_of(file: Bytes) -> tuple[SnapshotReceiver, list[object]]:
    """A receiver, with its messages to the sender and to the core."""
    replies: list[object] = []
    return SnapshotReceiver(
        file, lambda part: replies.append(decode_transfer_message(part)), replies.append, 100
    ), replies


@pytest.mark.parametrize("error", [None, OSError("damaged")])
def test_delivery_follows_verification_even_after_disconnect(error: OSError | None) -> None:
    file = Bytes()
    receiver, replies = receiver_of(file)
    for part in (OFFER, SnapshotChunk(TRANSFER_ID, 0, bytes(99)), *2 * [SnapshotChunk(TRANSFER_ID, 99, b"x")]):
        receiver.on_transfer_message(part)
    receiver.close()
    assert (replies, file.events) == ([SnapshotAck(TRANSFER_ID, at) for at in (0, 99, 100)], ["open 7", "finish"])
    file.checks[0](error)
    assert replies[3:] == (
        [SnapshotFailed(TRANSFER_ID, "damaged")] if error else [message_of(7), SnapshotDone(TRANSFER_ID)]
    )


@pytest.mark.parametrize("end", ["the link ends", "another is offered", "the disk is full"])
def test_aborted_transfer_closes_sink(end: str) -> None:
    file = Bytes()
    receiver, replies = receiver_of(file)
    receiver.on_transfer_message(SnapshotChunk(TRANSFER_ID, 0, b"before any offer"))
    receiver.on_transfer_message(OFFER)
    if end == "the link ends":
        receiver.close()
    elif end == "another is offered":
        receiver.on_transfer_message(SnapshotOffer(transfer_id_of(Snapshot(8, 2)), message_of(8), 101))
    else:
        file.write = full  # type: ignore[method-assign]
        receiver.on_transfer_message(SnapshotChunk(TRANSFER_ID, 0, b"x"))
    assert file.events == ["open 7", "close"]
    receiver.on_transfer_message(SnapshotChunk(TRANSFER_ID, 0, b"x"))
    receiver.close()
    assert [type(part) for part in replies] == (
        [SnapshotAck] if end == "the link ends" else [SnapshotAck, SnapshotFailed]
    )
    assert file.events == ["open 7", "close"]


@pytest.mark.parametrize("message", [Message(Kind.SNAPSHOT), Message(Kind.APPEND, snapshot=Snapshot(7, 2))])
def test_offer_without_snapshot_breaks_link(message: Message) -> None:
    with pytest.raises(LinkBroken):
        receiver_of(Bytes())[0].on_transfer_message(SnapshotOffer(TRANSFER_ID, message, 100))


def test_distinct_snapshots_have_distinct_transfer_ids() -> None:
    """A partial transfer is resumed by its ID."""
    snapshots = (Snapshot(), Snapshot(1), Snapshot(0, 1), Snapshot(conf=ConfState((1,))), Snapshot(data=b"x"))
    assert len({transfer_id_of(snapshot) for snapshot in snapshots}) == len(snapshots)
