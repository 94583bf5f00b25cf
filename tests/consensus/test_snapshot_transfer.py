"""What goes wrong while a snapshot is sent: both sides hear of it at once, and nobody takes what does not belong."""

from __future__ import annotations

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

SIZE, PIECE = 5000, 1000


class Transfer:
    """A sender and a receiver with a folder each; `pass_on` carries their words until there are none."""

    def __init__(self, path: Path, max_bytes: int = 1 << 20) -> None:
        for name in ("from", "to"):
            (path / name).mkdir()
        file = path / "from" / "snapshot-7"
        file.write_bytes(bytes(range(250)) * (SIZE // 250))
        self.message = Message(Kind.SNAPSHOT, 2, 1, 2, snapshot=Snapshot(7, 2, ConfState((1, 2)), describe(file)))
        self.words: list[tuple[bool, bytes]] = []  # (whether it is for the receiver, a word)
        self.reports: list[bool] = []
        self.delivered: list[Message] = []
        self.shipper = SnapshotSender(
            FileSnapshots(path / "from"),
            lambda word: self.words.append((True, word)),
            self.reports.append,
            chunk_bytes=PIECE,
        )
        self.receiver = SnapshotReceiver(
            FileSnapshots(path / "to"),
            lambda word: self.words.append((False, word)),
            self.delivered.append,
            max_bytes,
        )
        self.shipper.link_up()
        self.arrived = path / "to" / "snapshot-7"

    def pass_on(self, count: int = 1000) -> None:
        while self.words and count:
            count -= 1
            is_for_receiver, word = self.words.pop(0)
            if is_for_receiver:
                self.receiver.on_transfer_message(decode_transfer_message(word))
            else:
                self.shipper.on_reply(decode_transfer_message(word), 0.0)


@pytest.fixture
def transfer(tmp_path: Path) -> Iterator[Transfer]:
    transfer = Transfer(tmp_path)
    yield transfer
    transfer.shipper.tick(float("inf"))  # it gives up, and closes what it was reading
    transfer.receiver.close()


def full(*_: Any) -> Any:
    raise OSError(errno.ENOSPC, "No space left on device")


def test_a_snapshot_is_sent_again_once_there_is_room(transfer: Transfer, monkeypatch: pytest.MonkeyPatch) -> None:
    for place, name in ((FileSnapshots, "create_sink"), (FileSink, "write")):
        with monkeypatch.context() as patches:
            patches.setattr(place, name, full)
            transfer.shipper.ship(transfer.message, 0.0)
            transfer.pass_on()
        assert (transfer.reports, transfer.delivered, transfer.shipper.progress) == ([False], [], None)
        transfer.reports.clear()
    transfer.shipper.ship(transfer.message, 0.0)
    transfer.pass_on()
    assert (transfer.reports, transfer.delivered) == ([True], [transfer.message])
    assert transfer.arrived.stat().st_size == SIZE


def test_what_is_said_of_an_earlier_one_ends_no_other(transfer: Transfer) -> None:
    transfer.shipper.ship(transfer.message, 0.0)
    for late in (
        SnapshotDone(b"an earlier one"),
        SnapshotFailed(b"an earlier one", "no room"),
        SnapshotAck(b"an earlier one", SIZE + 1),
    ):
        transfer.shipper.on_reply(late, 0.0)
    assert transfer.reports == []
    transfer.pass_on()
    assert transfer.reports == [True]
    transfer.shipper.on_reply(SnapshotDone(transfer_id_of(transfer.message.snapshot)), 0.0)  # type: ignore[arg-type]
    assert transfer.reports == [True]


def test_one_that_is_too_large_is_refused_before_it_is_sent(tmp_path: Path) -> None:
    transfer = Transfer(tmp_path, SIZE - 1)
    transfer.shipper.ship(transfer.message, 0.0)
    transfer.pass_on()
    assert (transfer.reports, transfer.delivered, list(transfer.arrived.parent.iterdir())) == ([False], [], [])


@pytest.mark.parametrize("read", [full, lambda *_: b""])
def test_one_that_cannot_be_read_any_more_is_given_up(
    transfer: Transfer, read: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    transfer.shipper.ship(transfer.message, 0.0)
    transfer.pass_on(1)
    monkeypatch.setattr(FileSource, "read", read)
    transfer.pass_on()
    assert (transfer.reports, transfer.delivered, transfer.shipper.progress) == ([False], [], None)
    transfer.receiver.close()


def test_pieces_that_do_not_follow_end_the_link(transfer: Transfer) -> None:
    ship = transfer_id_of(transfer.message.snapshot)  # type: ignore[arg-type]
    transfer.receiver.on_transfer_message(SnapshotOffer(ship, transfer.message, SIZE))
    transfer.receiver.on_transfer_message(SnapshotChunk(b"another", 0, b"of an earlier attempt"))
    transfer.receiver.on_transfer_message(SnapshotChunk(ship, 0, b"x" * 10))
    for piece in (SnapshotChunk(ship, 0, b"x"), SnapshotChunk(ship, 11, b"x"), SnapshotChunk(ship, 10, b"")):
        with pytest.raises(LinkBroken, match="does not follow"):
            transfer.receiver.on_transfer_message(piece)
    with pytest.raises(LinkBroken, match="does not follow"):
        transfer.receiver.on_transfer_message(SnapshotChunk(ship, 10, b"x" * (SIZE - 9)))
    transfer.receiver.close()


def test_words_that_make_no_sense_end_the_link(transfer: Transfer) -> None:
    with pytest.raises(LinkBroken, match="wrong name"):
        transfer.receiver.on_transfer_message(SnapshotOffer(b"another", transfer.message, SIZE))
    with pytest.raises(LinkBroken, match="something else"):
        decode_transfer_message(encode_transfer_message(SnapshotAck(b"", 1))[:-1])
    transfer.shipper.ship(transfer.message, 0.0)
    transfer.pass_on(2)
    ship = transfer_id_of(transfer.message.snapshot)  # type: ignore[arg-type]
    transfer.shipper.on_reply(SnapshotAck(ship, PIECE), 0.0)
    for offset in (0, SIZE + 1):
        with pytest.raises(LinkBroken, match=f"from offset {offset} of {SIZE}"):
            transfer.shipper.on_reply(SnapshotAck(ship, offset), 0.0)
    transfer.receiver.close()


class Bytes:
    """The store of snapshots of either side, and the one file of it that is open; `events`: what is done with that."""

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


SHIP = transfer_id_of(Snapshot(7, 2))
OFFER = SnapshotOffer(SHIP, message_of(7), 100)


class Sender:
    """A shipper with a link, which has offered 100 bytes at second 1000 and sends them in pieces of 3."""

    def __init__(self) -> None:
        self.file, self.reports, self.wait_s = Bytes(), list[bool](), 0.0
        self.later: list[tuple[float, Callable[[], None]]] = []
        self._words: list[bytes] = []
        self.shipper = SnapshotSender(
            self.file,
            self._words.append,
            self.reports.append,
            chunk_bytes=3,
            timeout_s=60.0,
            wait_s=lambda: self.wait_s,
            later=lambda delay, call: self.later.append((delay, call)),
        )
        self.shipper.link_up()
        self.shipper.ship(message_of(7), 1000.0)
        assert self.take() == [OFFER]

    def take(self) -> list[object]:
        words: list[object] = [decode_transfer_message(word) for word in self._words]
        self._words.clear()
        return words

    def want(self, offset: int, now_s: float = 1000.0) -> list[object]:
        self.shipper.on_reply(SnapshotAck(SHIP, offset), now_s)
        return self.take()


def pieces(low: int, high: int) -> list[object]:
    return [SnapshotChunk(SHIP, at, bytes(range(at, min(at + 3, high)))) for at in range(low, high, 3)]


WINDOW = 3 * WINDOW_CHUNKS


def test_a_window_of_pieces_is_under_way_and_no_more() -> None:
    """More would be dropped by the link."""
    sender = Sender()
    assert sender.want(0) == pieces(0, WINDOW)
    assert sender.want(6) == pieces(WINDOW, WINDOW + 6)
    assert sender.shipper.progress == (6, 100)
    assert sender.want(60) == pieces(60, 100), "the receiver had more from an earlier attempt"
    assert sender.want(100) == []
    sender.shipper.on_reply(OFFER, 1000.0)
    assert sender.reports == []
    sender.shipper.on_reply(SnapshotDone(SHIP), 1000.0)
    assert (sender.reports, sender.file.events) == ([True], ["open 7", "close"])


def test_after_a_broken_link_what_was_under_way_is_sent_again() -> None:
    sender = Sender()
    sender.want(0)
    sender.shipper.link_down()
    assert sender.want(6) == []
    sender.shipper.link_up()
    assert (sender.take(), sender.want(9)) == ([OFFER], pieces(9, WINDOW + 9))


def test_a_newer_snapshot_ends_the_one_under_way_and_waits_for_a_link() -> None:
    sender = Sender()
    sender.shipper.link_down()
    sender.shipper.ship(message_of(8), 1000.0)
    assert (sender.take(), sender.reports, sender.file.events) == ([], [False], ["open 7", "close", "open 8"])
    sender.shipper.link_up()
    assert sender.take() == [SnapshotOffer(transfer_id_of(Snapshot(8, 2)), message_of(8), 100)]


def test_it_may_take_any_time_as_long_as_the_receiver_is_heard() -> None:
    sender = Sender()
    for step in range(1, 6):
        sender.shipper.tick(1000.0 + 59 * step)
        sender.want(step, 1000.0 + 59 * step)
    assert sender.reports == []
    sender.shipper.tick(1000.0 + 59 * 5 + 61)
    assert (sender.reports, sender.file.events) == ([False], ["open 7", "close"])


@pytest.mark.parametrize("is_given_up", [False, True])
def test_in_a_pause_nothing_is_sent_and_one_call_ends_it(is_given_up: bool) -> None:
    sender = Sender()
    sender.wait_s = 0.5
    assert sender.want(0) + sender.want(0) == []
    [(delay, go_on)] = sender.later
    sender.wait_s = 0.0
    if is_given_up:
        sender.shipper.tick(2000.0)
    go_on()
    assert (delay, sender.take()) == (0.5, [] if is_given_up else pieces(0, WINDOW))


@pytest.mark.parametrize("step", ["open", "read", "take"])
def test_why_a_snapshot_was_given_up_is_logged(step: str, caplog: pytest.LogCaptureFixture) -> None:
    sender = Sender()
    setattr(sender.file, step, full)
    if step == "open":
        sender.shipper.ship(message_of(8), 1000.0)
    sender.shipper.on_reply(SnapshotFailed(SHIP, "No space left") if step == "take" else SnapshotAck(SHIP, 0), 1000.0)
    assert ("member 2" in caplog.text, "No space left" in caplog.text, sender.shipper.progress) == (True, True, None)


def receiver_of(file: Bytes) -> tuple[SnapshotReceiver, list[object]]:
    """A receiver, and what it says to the sender and to the core."""
    said: list[object] = []
    return SnapshotReceiver(file, lambda word: said.append(decode_transfer_message(word)), said.append, 100), said


@pytest.mark.parametrize("error", [None, OSError("damaged")])
def test_the_core_hears_of_it_after_its_check_which_the_end_of_the_link_does_not_disturb(error: OSError | None) -> None:
    file = Bytes()
    receiver, said = receiver_of(file)
    for word in (OFFER, SnapshotChunk(SHIP, 0, bytes(99)), *2 * [SnapshotChunk(SHIP, 99, b"x")]):
        receiver.on_transfer_message(word)
    receiver.close()
    assert (said, file.events) == ([SnapshotAck(SHIP, 0), SnapshotAck(SHIP, 99)], ["open 7", "finish"])
    file.checks[0](error)
    assert said[2:] == ([SnapshotFailed(SHIP, "damaged")] if error else [message_of(7), SnapshotDone(SHIP)])


@pytest.mark.parametrize("end", ["the link ends", "another is offered", "the disk is full"])
def test_an_attempt_that_is_broken_off_closes_its_file_and_takes_no_more(end: str) -> None:
    file = Bytes()
    receiver, said = receiver_of(file)
    receiver.on_transfer_message(SnapshotChunk(SHIP, 0, b"before any offer"))
    receiver.on_transfer_message(OFFER)
    if end == "the link ends":
        receiver.close()
    elif end == "another is offered":
        receiver.on_transfer_message(SnapshotOffer(transfer_id_of(Snapshot(8, 2)), message_of(8), 101))
    else:
        file.write = full  # type: ignore[method-assign]
        receiver.on_transfer_message(SnapshotChunk(SHIP, 0, b"x"))
    assert file.events == ["open 7", "close"]
    receiver.on_transfer_message(SnapshotChunk(SHIP, 0, b"x"))
    receiver.close()
    assert [type(word) for word in said] == ([SnapshotAck] if end == "the link ends" else [SnapshotAck, SnapshotFailed])
    assert file.events == ["open 7", "close"]


@pytest.mark.parametrize("message", [Message(Kind.SNAPSHOT), Message(Kind.APPEND, snapshot=Snapshot(7, 2))])
def test_an_offer_of_something_else_than_a_snapshot_ends_the_link(message: Message) -> None:
    with pytest.raises(LinkBroken, match="wrong name"):
        receiver_of(Bytes())[0].on_transfer_message(SnapshotOffer(SHIP, message, 100))


def test_snapshots_that_differ_in_anything_have_names_of_their_own() -> None:
    """What has arrived of one is continued under its name."""
    snapshots = (Snapshot(), Snapshot(1), Snapshot(0, 1), Snapshot(conf=ConfState((1,))), Snapshot(data=b"x"))
    assert len({transfer_id_of(snapshot) for snapshot in snapshots}) == len(snapshots)
