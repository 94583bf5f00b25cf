"""Servers linked over wires in memory: what arrives, what is refused, what happens to slow and silent ones."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace
from itertools import pairwise
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from rewinddb.consensus import catch_up_limiter
from rewinddb.consensus.catch_up_limiter import BURST_BYTES, PERIOD_S
from rewinddb.consensus.connections import (
    CLOSED_BEFORE_HANDSHAKE,
    CLOSED_BY_PEER,
    LOCAL_TLS_MISSING,
    NO_TLS_BANNER,
    SLICE_BYTES,
    is_tls,
)
from rewinddb.consensus.link_protocol import Channel, LinkHandshake, LinkIdentity, LinkLimits
from rewinddb.consensus.messages import ConfState, Entry, Kind, Message, Snapshot, encode_message
from rewinddb.consensus.peers import MAX_REFUSALS, NoSnapshotStore, PeerLinks
from rewinddb.consensus.snapshot_transfer import SnapshotOffer, SnapshotStore, encode_transfer_message, transfer_id_of
from rewinddb.model.errors import BadSetting
from tests.consensus.file_snapshots import FileSnapshots, describe
from tests.consensus.memory_network import MemoryNetwork, Pipe

LIMITS = LinkLimits(frame_bytes=1 << 20, buffer_bytes=1 << 20, chunk_bytes=1000, transfer_timeout_s=20.0)


class Ear:
    """A node that only listens."""

    def __init__(self) -> None:
        self.messages: list[Message] = []
        self.unreachable: list[int] = []
        self.snapshots: list[tuple[int, bool]] = []
        self.is_patient = False

    def can_wait_for(self, member: int) -> bool:
        return self.is_patient

    def on_message(self, message: Message) -> None:
        self.messages.append(message)

    def report_unreachable(self, member: int) -> None:
        self.unreachable.append(member)

    def report_snapshot(self, member: int, delivered: bool) -> None:
        self.snapshots.append((member, delivered))


class Town:
    """Some servers; number n listens on port n."""

    def __init__(
        self, count: int = 2, limits: LinkLimits = LIMITS, shelves: Callable[[int], SnapshotStore] | None = None
    ) -> None:
        self.wires = MemoryNetwork()
        self.ears = {number: Ear() for number in range(1, count + 1)}
        self.links = {
            number: PeerLinks(
                self.identity(number),
                lambda ear=ear: ear,  # type: ignore[misc]
                reactor=self.wires,
                limits=limits,
                contents=shelves(number) if shelves else None,
                on_query=lambda member, payload, number=number: self.queries.append((number, member, payload)),  # type: ignore[misc]
            )
            for number, ear in self.ears.items()
        }
        for number, links in self.links.items():
            links.on_incoming_lost = lambda member, number=number: self.unheard.append((number, member))  # type: ignore[misc]
        self.queries: list[tuple[int, int, bytes]] = []
        self.unheard: list[tuple[int, int]] = []

    def identity(self, number: int) -> LinkIdentity:
        return LinkIdentity("town", number, f"server-{number}", b"secret")

    def open(self) -> None:
        """Let all call all."""
        for number, links in self.links.items():
            links.listen("127.0.0.1", number)
            links.set_members({other: ("127.0.0.1", other) for other in self.links})
            links.start()
        self.wires.let_pass()

    def status(self, number: int, other: int) -> tuple[bool, str]:
        """Whether a server's link to another stands, and what is wrong with it."""
        (found,) = (status for status in self.links[number].status() if status.member_id == other)
        return found.is_up, found.problem


def append(sender: int, to: int, size: int = 10, index: int = 1) -> Message:
    return Message(Kind.APPEND, to, sender, 1, entries=[Entry(index, 1, data=b"x" * size)])


def test_messages_arrive_in_order_and_unchanged() -> None:
    town = Town(3)
    town.open()
    sent = [append(1, 2, size, size + 1) for size in (0, 10, 100_000)] + [append(1, 3)]
    town.links[1].send(sent)
    town.wires.let_pass()
    assert town.ears[2].messages == sent[:3]
    assert town.ears[3].messages == sent[3:]


def test_a_large_message_is_sent_in_slices_with_turns_between_them_and_nothing_overtakes_it() -> None:
    town = Town()
    town.open()
    sent = [append(1, 2, 5, 1), append(1, 2, 5 * SLICE_BYTES, 2), append(1, 2, 6, 3), append(1, 2, 2 * SLICE_BYTES, 4)]
    written: list[int] = []
    pipe = town.wires.pipes[0][0]
    pipe.bend = lambda data: written.append(len(data)) or data  # type: ignore[func-returns-value]
    town.wires.part_bytes = 1 << 30
    town.links[1].send(sent)
    connection = town.links[1]._links[2].connection
    assert connection is not None
    assert connection.queued_bytes > 7 * SLICE_BYTES
    town.wires.let_pass()
    assert town.ears[2].messages == sent
    assert max(written) <= SLICE_BYTES + 1000
    assert connection.queued_bytes == 0


def test_a_connection_takes_one_turn_at_a_time_however_much_waits() -> None:
    town = Town()
    town.open()
    due: list[Callable[[], None]] = []
    town.links[1].soon = due.append  # type: ignore[assignment]
    town.wires.buffer_bytes = 1 << 30
    town.links[1].send([append(1, 2, 2 * SLICE_BYTES, index) for index in range(1, 4)])
    turns = 0
    while due:
        assert len(due) == 1
        due.pop()()
        turns += 1
    assert turns > 9
    town.wires.let_pass()
    assert len(town.ears[2].messages) == 3


def behind(index: int, size: int, commit: int = 1_000_000) -> Message:
    """Entries that others have had for long."""
    message = append(1, 2, size, index)
    message.commit = commit
    return message


def test_a_member_that_is_behind_is_brought_up_in_bursts_while_others_are_served() -> None:
    town = Town(limits=replace(LIMITS, frame_bytes=8 << 20, buffer_bytes=64 << 20))
    town.open()
    town.ears[1].is_patient = True
    heartbeat = Message(Kind.HEARTBEAT, 2, 1, 1)
    old = [behind(index, 3 << 20) for index in range(1, 6)]
    new = append(1, 2, 10, 6)
    town.links[1].send([*old, new, heartbeat])
    town.wires.let_pass()
    assert [message for message in town.ears[2].messages if message.kind is Kind.APPEND] == old[:3]
    assert heartbeat in town.ears[2].messages
    town.wires.let_pass(PERIOD_S)
    assert [message for message in town.ears[2].messages if message.kind is Kind.APPEND] == [*old, new]


def test_what_is_new_is_never_held_back() -> None:
    town = Town(limits=replace(LIMITS, frame_bytes=8 << 20, buffer_bytes=64 << 20))
    town.open()
    town.ears[1].is_patient = True
    sent = [append(1, 2, 3 << 20, index) for index in range(1, 10)]
    town.links[1].send(sent)
    town.wires.let_pass()
    assert town.ears[2].messages == sent


def test_a_member_that_cannot_be_waited_for_is_brought_up_at_once() -> None:
    town = Town(limits=replace(LIMITS, frame_bytes=8 << 20, buffer_bytes=64 << 20))
    town.open()
    sent = [behind(index, 3 << 20) for index in range(1, 10)]
    town.links[1].send(sent)
    town.wires.let_pass()
    assert town.ears[2].messages == sent


def test_what_is_held_back_is_forgotten_with_the_connection() -> None:
    town = Town(limits=replace(LIMITS, frame_bytes=8 << 20, buffer_bytes=64 << 20))
    town.open()
    town.ears[1].is_patient = True
    town.links[1].send([behind(index, 3 << 20) for index in range(1, 10)])
    town.wires.let_pass()
    town.wires.pipes[0][0].abortConnection()
    town.wires.let_pass(2)
    assert town.ears[1].unreachable == [2]
    assert len(town.ears[2].messages) == 3
    town.links[1].send([behind(4, 10)])
    town.wires.let_pass()
    assert town.ears[2].messages[-1] == behind(4, 10)


def test_queries_go_to_whom_they_are_for() -> None:
    town = Town()
    town.open()
    assert town.links[1].send_query(2, b"hello")
    assert not town.links[1].send_query(9, b"hello")
    town.wires.let_pass()
    assert town.queries == [(2, 1, b"hello")]


def test_a_server_that_comes_later_is_found() -> None:
    town = Town()
    town.links[1].set_members({2: ("127.0.0.1", 2)})
    town.links[1].start()
    town.wires.let_pass(1)
    assert not town.status(1, 2)[0]
    town.links[1].send([append(1, 2)])
    town.wires.let_pass()
    assert town.ears[1].unreachable == [2]
    town.open()
    town.wires.let_pass(5)
    assert town.status(1, 2) == (True, "")


def test_a_server_that_calls_is_called_back_at_once() -> None:
    town = Town()
    first, second = town.links[1], town.links[2]
    first.listen("127.0.0.1", 1)
    first.set_members({2: ("127.0.0.1", 2)})
    first.start()
    town.wires.advance(10.0)
    assert town.status(1, 2)[0] is False
    second.listen("127.0.0.1", 2)
    second.set_members({1: ("127.0.0.1", 1)})
    second.start()
    town.wires.let_pass()
    assert town.status(1, 2)[0] is True


def test_retries_come_less_and_less_often() -> None:
    town = Town()
    town.links[1].set_members({2: ("127.0.0.1", 2)})
    calls: list[float] = []
    connect = town.wires.connectTCP
    town.wires.connectTCP = lambda *args: calls.append(town.wires.seconds()) or connect(*args)  # type: ignore[func-returns-value,method-assign]
    town.links[1].start()
    town.wires.let_pass(60)
    gaps = [later - earlier for earlier, later in pairwise(calls)]
    assert gaps[0] < 0.2
    assert all(1.4 <= gap <= 3.2 for gap in gaps[-10:])


@pytest.mark.parametrize(
    ("change", "reason"),
    [
        ({"secret": b"other"}, "secret"),
        ({"cluster_id": "village"}, "another cluster"),
        ({"member_id": 3}, "Member 2 was called, but this is member 3"),
    ],
)
def test_a_stranger_is_refused_with_the_reason(change: dict[str, object], reason: str) -> None:
    town = Town()
    town.links[2].identity = replace(town.links[2].identity, **change)  # type: ignore[arg-type]
    town.open()
    town.wires.let_pass(1)
    is_up, problem = town.status(1, 2)
    assert not is_up
    assert reason in problem


def test_a_server_that_is_no_member_is_refused() -> None:
    town = Town()
    town.open()
    town.links[2].set_members({})
    town.wires.let_pass(1)
    assert "knows no member 1" in town.status(1, 2)[1]
    assert not town.links[2].incoming


def test_a_copy_of_a_server_is_refused_as_long_as_the_original_runs() -> None:
    """Two processes with one data folder's copies would both vote as one member."""
    town = Town()
    town.open()
    town.wires.let_pass(30)  # it pings, and says nothing else
    copy = PeerLinks(replace(town.identity(1), process="copy"), Ear(), reactor=town.wires, limits=LIMITS)
    copy.set_members({2: ("127.0.0.1", 2)})
    copy.start()
    town.wires.let_pass(10)
    [status] = copy.status()
    assert not status.is_up and "Member 1 is linked already" in status.problem
    assert town.status(1, 2) == (True, "")
    town.links[1].stop()
    town.wires.let_pass(30)
    [status] = copy.status()
    assert status.is_up
    copy.stop()


def test_a_lost_connection_is_made_again_and_the_node_is_told() -> None:
    town = Town()
    town.open()
    town.wires.pipes[0][0].abortConnection()
    town.wires.let_pass()
    assert town.ears[1].unreachable == [2]
    assert town.links[1]._links[2].connection is None, "else it still counts as linked"
    town.wires.let_pass(2)
    assert town.status(1, 2)[0]


def test_a_member_that_has_moved_is_found_at_its_new_address() -> None:
    town = Town()
    town.open()
    town.wires.ports[5] = town.wires.ports.pop(2)
    town.links[1].set_members({2: ("127.0.0.1", 5)})
    town.wires.let_pass(1)
    assert town.status(1, 2) == (True, "")
    [status] = town.links[1].status()
    assert status.address == "127.0.0.1:5"
    town.links[1].send([append(1, 2)])
    town.wires.let_pass()
    assert town.ears[2].messages == [append(1, 2)]


def test_after_a_stop_nobody_is_called_any_more() -> None:
    town = Town(3)
    town.open()
    town.links[3].stop()
    town.wires.let_pass(1)  # the others try to reach it
    for links in town.links.values():
        links.stop()
    town.wires.let_pass()
    made = len(town.wires.pipes)
    assert town.wires.getDelayedCalls() == []
    assert (len(town.wires.pipes), town.wires.ports) == (made, {})


def test_servers_of_another_cluster_and_those_that_dismiss_this_one_are_told_of() -> None:
    town, strangers, dismissed = Town(3), list[str](), list[str]()
    town.links[1].on_other_cluster = lambda hello: strangers.append(hello.cluster_id)
    town.links[1].on_dismissed = dismissed.append
    town.links[2].identity = replace(town.links[2].identity, cluster_id="village")
    town.open()
    assert strangers == ["village"] and dismissed == []
    town.links[3].set_members({})
    town.wires.let_pass(1)
    assert dismissed and "knows no member 1" in dismissed[0]


def test_both_connections_with_a_member_that_was_removed_end() -> None:
    town = Town(3)
    town.open()
    town.links[1].set_members({2: ("127.0.0.1", 2)})
    town.wires.let_pass()
    assert sorted(town.unheard) == [(1, 3), (3, 1)]
    assert town.status(1, 2)[0]


def test_it_is_told_when_what_a_member_sent_last_may_be_lost() -> None:
    """Each direction has a connection of its own: the answers to what one sends come over the other one."""
    town = Town()
    town.open()
    assert town.links[2].has_incoming(1) and not town.unheard
    town.links[2].incoming[1].abort("for the test")
    town.wires.let_pass()
    assert not town.links[2].has_incoming(1)
    assert town.unheard == [(2, 1)]
    town.wires.let_pass(1.0)
    assert town.links[2].has_incoming(1)
    # A second call takes the place of the first, whose last words may be on their way.
    town.links[1]._links[2].connect()
    town.wires.let_pass()
    assert town.unheard == [(2, 1)] * 2
    assert town.links[2].has_incoming(1)


def test_a_silent_member_is_called_anew() -> None:
    town = Town()
    town.open()
    town.wires.is_stuck = True
    town.wires.let_pass(7)
    assert not town.status(1, 2)[0]
    town.wires.is_stuck = False
    town.wires.let_pass(10)
    assert town.status(1, 2)[0]


def test_what_a_slow_member_does_not_take_is_dropped_and_the_node_is_told() -> None:
    town = Town()
    town.open()
    town.wires.is_stuck = True
    for _ in range(40):
        town.links[1].send([append(1, 2, 50_000)])
    waiting = town.links[1]._links[2].connection
    assert waiting is not None
    assert waiting.queued_bytes <= LIMITS.buffer_bytes
    town.wires.let_pass()
    assert town.ears[1].unreachable == [2]


def test_a_message_above_the_frame_limit_is_dropped() -> None:
    town = Town()
    town.open()
    town.links[1].send([append(1, 2, LIMITS.frame_bytes + 1), append(1, 2)])
    town.wires.let_pass()
    assert (town.ears[2].messages, town.ears[1].unreachable) == ([append(1, 2)], [2])
    assert not town.links[1].send_query(2, bytes(LIMITS.frame_bytes + 1))


@pytest.mark.parametrize(
    "message",
    [
        append(3, 2),
        append(1, 9),
        Message(Kind.HUP, 2, 1),
        Message(Kind.STORAGE_APPENDED, 2, 1),
        Message(Kind.PROPOSE, 2, (1 << 63) - 1),
    ],
)
def test_a_member_that_speaks_for_others_or_for_our_disk_is_cut_off(message: Message) -> None:
    town = Town()
    town.open()
    link = town.links[1]._links[2]
    link.send([message])
    town.wires.let_pass()
    assert not town.ears[2].messages
    assert not town.status(1, 2)[0]


def test_a_read_may_be_passed_on_for_another() -> None:
    town = Town()
    town.open()
    message = Message(Kind.READ_INDEX, 2, 3, entries=[Entry(0, 0, data=b"r")])
    town.links[1].send([message])
    town.wires.let_pass()
    assert town.ears[2].messages == [message]


def test_bytes_that_changed_on_the_way_end_the_connection() -> None:
    town = Town()
    town.open()
    town.wires.pipes[0][0].bend = lambda data: data[:-1] + bytes([data[-1] ^ 1])
    town.links[1].send([append(1, 2)])
    town.wires.let_pass()
    assert not town.ears[2].messages
    assert town.ears[1].unreachable


def test_who_never_greets_is_cut_off_and_there_are_not_too_many_of_them() -> None:
    town = Town()
    town.open()
    factory = town.wires.ports[2]
    for _ in range(LIMITS.unauthenticated + 5):
        town.wires._connect(2, _Mute())
    town.wires.let_pass()
    assert len(town.links[2].unauthenticated) == LIMITS.unauthenticated
    town.wires.let_pass(6)
    assert not town.links[2].unauthenticated
    assert factory is not None


def test_who_speaks_tls_where_there_is_none_is_told_so_in_words_that_its_tls_repeats(
    caplog: pytest.LogCaptureFixture,
) -> None:
    town, caller = Town(), _Mute()
    town.open()
    town.wires._connect(2, caller)
    caller.transport.write(b"\x16\x03\x01\x02\x00\x01\x00\x01\xfc\x03\x03" + bytes(32))  # as a handshake begins
    town.wires.let_pass()
    assert caller.heard == NO_TLS_BANNER
    assert not town.links[2].unauthenticated
    assert f"from 192.0.2.1 was refused (1 times): {LOCAL_TLS_MISSING}" in caplog.text


class SecureWires(MemoryNetwork):
    """Notes which connections are to be made with TLS."""

    def __init__(self) -> None:
        super().__init__()
        self.secured: list[object] = []

    def listenSSL(self, port: int, factory: Any, context: object, backlog: int = 50, interface: str = "") -> Any:
        self.secured.append(("listens", context))
        return super().listenTCP(port, factory, backlog, interface)

    def connectSSL(self, host: str, port: int, factory: Any, context: object, timeout: float) -> Any:
        self.secured.append(("calls", context))
        return super().connectTCP(host, port, factory, timeout)


def test_with_certificates_every_connection_uses_them() -> None:
    wires = SecureWires()
    for number in (1, 2):
        identity = LinkIdentity("town", number, f"server-{number}", b"")
        links = PeerLinks(identity, Ear, reactor=wires, tls=f"certificate {number}")
        links.listen("127.0.0.1", number)
        links.set_members({1: ("127.0.0.1", 1), 2: ("127.0.0.1", 2)})
        links.start()
    wires.let_pass()
    assert [status.is_up for status in links.status()] == [True]
    assert wires.secured == [(what, f"certificate {number}") for number in (1, 2) for what in ("listens", "calls")]


def test_why_a_member_cannot_be_reached_is_logged_once_for_each_reason(caplog: pytest.LogCaptureFixture) -> None:
    town = Town()
    town.links[1].set_members({2: ("127.0.0.1", 2)})
    town.links[1].start()
    town.wires.let_pass(20)
    assert [record.args[0] for record in caplog.records] == [2]  # type: ignore[index]
    town.links[2].listen("127.0.0.1", 2)
    town.wires.let_pass(20)
    warnings = [record.getMessage() for record in caplog.records if "no link to member 2" in record.getMessage()]
    assert len(warnings) == 2
    assert "knows no member 1" in warnings[1]


def test_each_new_link_is_logged_with_its_member(caplog: pytest.LogCaptureFixture) -> None:
    with caplog.at_level("INFO", "rewinddb"):
        Town().open()
    assert sorted(text for text in caplog.messages if "linked" in text) == ["linked to member 1", "linked to member 2"]


def test_refused_connections_are_logged_less_and_less_often(caplog: pytest.LogCaptureFixture) -> None:
    links = Town().links[1]
    for _ in range(100):
        links.log_refusal("192.0.2.1", "it does not greet")
    assert [record.args[1] for record in caplog.records] == [1, 2, 4, 8, 16, 32, 64]  # type: ignore[index]
    for number in range(3 * MAX_REFUSALS):
        links.log_refusal("192.0.2.1", f"reason {number}")
    assert len(links._refused) <= MAX_REFUSALS


class _Mute:
    """A caller that says nothing."""

    heard = b""

    def buildProtocol(self, _address: object) -> _Mute:
        return self

    def makeConnection(self, transport: Any) -> None:
        self.transport = transport

    def dataReceived(self, data: bytes) -> None:
        self.heard += data

    def connectionLost(self, reason: object) -> None:
        pass


def test_links_need_a_secret_or_certificates() -> None:
    with pytest.raises(BadSetting, match="secret"):
        PeerLinks(LinkIdentity("town", 1, "server", b""), Ear, reactor=MemoryNetwork())


# -- calling


def calls_of(town: Town) -> list[float]:
    """Takes the time of each call that a server makes from now on."""
    calls, connect = list[float](), town.wires.connectTCP
    town.wires.connectTCP = lambda *args: calls.append(town.wires.seconds()) or connect(*args)  # type: ignore[func-returns-value,method-assign]
    return calls


def test_each_member_is_called_once_between_start_and_stop() -> None:
    town = Town(3)
    calls, links = calls_of(town), town.links[1]
    members = {number: ("127.0.0.1", number) for number in town.links}
    links.set_members(members)
    assert calls == []
    town.open()
    links.start()
    links.set_members(members)
    town.wires.let_pass(2 * LIMITS.ping_timeout_s, step=0.5)
    assert (len(calls), town.unheard, town.ears[1].unreachable) == (6, [], [])
    links.stop()
    assert links.status() == []
    links.set_members(members)
    assert len(calls) == 6


def test_a_stop_ends_every_connection_whoever_made_it_and_however_far_it_is() -> None:
    town, given_up = Town(), list[int]()
    town.open()
    town.wires.connectTCP("127.0.0.1", 1, _Mute(), 1.0)
    town.wires.let_pass()
    town.wires.connectTCP = lambda host, port, *_: SimpleNamespace(disconnect=lambda: given_up.append(port))  # type: ignore[method-assign,assignment,misc]
    town.links[1].set_members({2: ("127.0.0.1", 2), 3: ("127.0.0.1", 3)})
    town.links[1].stop()
    assert ([pipe.is_open for pipe, _ in town.wires.pipes], given_up) == ([False] * 3, [3])


def test_the_pauses_double_and_are_short_again_after_a_link(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("random.uniform", lambda low, high: high)
    town = Town(limits=replace(LIMITS, retry_first_s=1.0, retry_max_s=8.0))
    calls = calls_of(town)
    town.links[1].set_members({2: ("127.0.0.1", 2)})
    town.links[1].start()
    town.wires.let_pass(24, step=1.0)
    assert [later - earlier for earlier, later in pairwise(calls)] == [1, 2, 4, 8, 8]
    town.open()
    town.wires.let_pass(10, step=1.0)
    assert len(town.wires.pipes) == 2, "the call that was due is not made as well"
    for pipe, _ in town.wires.pipes:
        pipe.abortConnection()
    town.wires.let_pass(1, step=1.0)
    assert town.status(1, 2) == town.status(2, 1) == (True, "")


def test_a_member_that_has_moved_is_still_heard() -> None:
    town = Town()
    town.open()
    town.links[1].set_members({2: ("127.0.0.1", 5)})
    town.wires.let_pass()
    assert town.links[1].has_incoming(2)


def test_a_member_that_has_no_connection_here_can_be_removed() -> None:
    links = Town().links[1]
    for members in ({2: ("127.0.0.1", 2)}, {}):
        links.set_members(members)
    assert links.status() == []


def test_who_is_admitted_is_heard_before_its_address_is_known() -> None:
    town = Town()
    town.links[2].admit = lambda member, server: ""
    town.links[2].listen("127.0.0.1", 2)
    town.links[1].set_members({2: ("127.0.0.1", 2)})
    town.links[1].start()
    town.wires.let_pass()
    assert town.links[2].has_incoming(1)


# -- what is dropped


def test_without_a_link_all_is_dropped_and_each_loss_of_entries_is_told() -> None:
    town = Town()
    links, ear = town.links[1], town.ears[1]
    links.set_members({2: ("127.0.0.1", 2)})
    assert not links.send_query(2, b"hello")
    read = Message(Kind.READ_INDEX, 2, 1, entries=[Entry(0, 0, data=b"r")])
    links.send([Message(Kind.HEARTBEAT, 2, 1), Message(Kind.APPEND, 2, 1), read, append(1, 9)])
    town.wires.let_pass()
    assert (ear.unreachable, ear.snapshots) == ([], [])
    for count in (1, 2):
        links.send([append(1, 2), behind(2, 10)])
        assert len(ear.unreachable) == count - 1, "not from inside the work of the node"
        town.wires.let_pass()
        assert ear.unreachable == [2] * count
    assert [status.dropped for status in links.status()] == [7]


def test_a_full_socket_gets_nothing_and_what_has_waited_comes_in_order_and_makes_room() -> None:
    town = Town(limits=replace(LIMITS, buffer_bytes=3 * SLICE_BYTES))
    town.open()
    links, pipe = town.links[1], town.wires.pipes[0][0]
    sizes = [10, 2 * SLICE_BYTES, SLICE_BYTES - 20, 11, 10]
    for _ in range(2):
        town.queries.clear()
        pipe.producer.pauseProducing()
        assert [links.send_query(2, bytes(size)) for size in sizes] == [True, True, True, False, True]
        town.wires.let_pass()
        assert town.queries == []
        pipe.producer.resumeProducing()
        town.wires.let_pass()
        assert [len(payload) for *_, payload in town.queries] == [size for size in sizes if size != 11]


def test_a_frame_larger_than_the_buffer_goes_alone_and_as_fast_as_the_socket_takes_it() -> None:
    town = Town(limits=replace(LIMITS, buffer_bytes=SLICE_BYTES))
    town.open()
    links, pipe = town.links[1], town.wires.pipes[0][0]
    town.wires.is_stuck = True
    assert links.send_query(2, bytes(LIMITS.frame_bytes))
    town.wires.let_pass()
    assert SLICE_BYTES <= len(pipe.buffer) < 2 * SLICE_BYTES
    assert not links.send_query(2, b"x")
    town.wires.is_stuck = False
    town.wires.let_pass()
    pipe.write(b"")
    town.wires.let_pass()
    assert town.queries == [(2, 1, bytes(LIMITS.frame_bytes))]


def test_a_small_frame_leaves_at_once_unless_a_large_one_is_amid_its_slices() -> None:
    town = Town()
    town.open()
    links, pipe, due = town.links[1], town.wires.pipes[0][0], list[Callable[[], None]]()
    links.soon, town.wires.buffer_bytes = due.append, 1 << 30
    links.send_query(2, b"first")
    assert (pipe.buffer.endswith(b"first"), due) == (True, [])
    links.send_query(2, bytes(2 * SLICE_BYTES))
    for _ in range(3):
        due.pop()()
    links.send_query(2, b"last")
    while due:
        due.pop()()
    town.wires.let_pass()
    assert [payload for *_, payload in town.queries] == [b"first", bytes(2 * SLICE_BYTES), b"last"]


def test_a_socket_that_was_never_full_need_not_ask_for_more(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(Pipe, "registerProducer", lambda *_: None)
    town, sent = Town(), [append(1, 2), append(1, 2, 2 * SLICE_BYTES), append(1, 2, 5)]
    town.open()
    town.wires.let_pass(2 * LIMITS.ping_timeout_s, step=0.5)
    town.links[1].send(sent)
    town.wires.let_pass()
    assert (town.ears[2].messages, town.unheard) == (sent, [])


def test_no_socket_waits_for_more_to_send(monkeypatch: pytest.MonkeyPatch) -> None:
    """That would add 40 ms to a write."""
    at_once = list[bool]()
    monkeypatch.setattr(Pipe, "setTcpNoDelay", lambda _, enabled: at_once.append(enabled))
    Town().open()
    assert at_once == [True] * 4


# -- the pace


@pytest.fixture
def paced(monkeypatch: pytest.MonkeyPatch) -> Town:
    """The first server can wait for the second, and a burst has one message of 100 bytes."""
    monkeypatch.setattr(catch_up_limiter, "BURST_BYTES", 100)
    town = Town()
    town.open()
    town.ears[1].is_patient = True
    return town


def test_the_last_committed_entry_waits_for_the_next_burst_and_so_does_all_behind_it(paced: Town) -> None:
    sent = [behind(1, 100, commit=2), behind(2, 100, commit=2), Message(Kind.APPEND, 2, 1, 1, commit=2)]
    timers = len(paced.wires.getDelayedCalls())
    paced.links[1].send(sent)
    paced.wires.let_pass()
    assert (paced.ears[2].messages, len(paced.wires.getDelayedCalls())) == (sent[:1], timers + 1)
    paced.wires.let_pass(3 * PERIOD_S)
    assert paced.ears[2].messages == sent


def test_bursts_grow_for_a_member_that_comes_no_nearer(paced: Town) -> None:
    paced.links[1].send([behind(index, 100, commit=1000 + 5 * index) for index in range(1, 61)])
    paced.wires.let_pass(15 * PERIOD_S)
    assert len(paced.ears[2].messages) == 60


def test_no_burst_is_due_after_a_stop(paced: Town) -> None:
    paced.links[1].send([behind(index, 100) for index in range(1, 4)])
    for links in paced.links.values():
        links.stop()
    paced.wires.let_pass()
    assert paced.wires.getDelayedCalls() == []


# -- silence, and what is said of the end of a connection


def test_a_member_that_takes_data_is_not_silent() -> None:
    town = Town()
    town.open()
    caller, called = town.wires.pipes[0]
    called.write = lambda data: None  # type: ignore[method-assign]
    for _ in range(10):
        town.links[1].send_query(2, b"x")
        town.wires.let_pass(1, step=1.0)
    assert caller.is_open


def test_one_ping_waits_for_a_silent_member_until_its_time_is_over() -> None:
    town = Town()
    town.open()
    caller, _ = town.wires.pipes[0]
    town.wires.is_stuck = True
    town.wires.let_pass(1, step=1.0)
    ping = caller.buffer
    town.wires.let_pass(LIMITS.ping_timeout_s - 2, step=1.0)
    assert ping and (caller.buffer, town.status(1, 2)) == (ping, (True, ""))
    town.wires.let_pass(2, step=1.0)
    assert not caller.is_open


def test_a_server_that_has_started_again_is_let_in_once_its_old_connection_is_silent() -> None:
    town = Town()
    town.open()
    old, _ = town.wires.pipes[0]
    old.write = lambda data: None  # type: ignore[method-assign]
    town.wires.let_pass(2.5 * LIMITS.ping_interval_s, step=0.5)
    again = PeerLinks(town.identity(1), Ear, reactor=town.wires, limits=LIMITS)
    again.set_members({2: ("127.0.0.1", 2)})
    again.start()
    town.wires.let_pass()
    assert ([status.is_up for status in again.status()], old.is_open) == ([True], False)
    assert (town.links[2].has_incoming(1), town.unheard) == (True, [(2, 1)])


@pytest.mark.parametrize(
    ("end", "problem"),
    [
        ("ends", CLOSED_BY_PEER),
        ("ends unheard", CLOSED_BEFORE_HANDSHAKE),
        ("is mute", "it did not greet in time"),
        ("babbles", "limit is 4096"),
    ],
)
def test_the_status_says_why_a_connection_has_ended(end: str, problem: str) -> None:
    town, other = Town(limits=replace(LIMITS, retry_first_s=60.0)), _Mute()
    town.wires.ports[2] = other
    town.links[1].set_members({2: ("127.0.0.1", 2)})
    town.links[1].start()
    town.wires.let_pass()
    other.transport.write({"ends": b"\x00", "babbles": b"HTTP/1.1 400 Bad Request"}.get(end, b""))
    if end.startswith("ends"):
        other.transport.loseConnection()
    town.wires.let_pass(LIMITS.handshake_timeout_s + 1, step=1.0)
    assert (problem in town.status(1, 2)[1], other.transport.is_open) == (True, False)


def test_only_who_was_refused_is_logged_as_such(caplog: pytest.LogCaptureFixture) -> None:
    town, probe = Town(), _Mute()
    town.open()
    town.wires.connectTCP("127.0.0.1", 2, probe, 1.0)
    town.links[1]._links[2].connect()  # takes the place of the first connection
    town.wires.let_pass()
    probe.transport.loseConnection()
    town.wires.let_pass()
    assert ("was refused" in caplog.text, town.links[2].unauthenticated) == (False, set())


@pytest.mark.parametrize(
    ("data", "found"),
    [
        (b"\x14\x03", True),
        (b"\x17\x03\x03", True),
        *((data, False) for data in (b"\x16", b"\x13\x03", b"\x18\x03", b"\x16\x00")),
    ],
)
def test_what_begins_as_tls_does(data: bytes, found: bool) -> None:
    assert is_tls(data) is found


def test_later_bytes_that_look_like_tls_are_none() -> None:
    town = Town()
    town.open()
    town.wires.part_bytes = 2
    town.links[1].send_query(2, b"\x16\x03" * 4 + b"." + b"\x16\x03" * 4)
    town.wires.let_pass()
    assert len(town.queries) == 1


def test_what_comes_with_the_end_of_the_greeting_is_heard_on_one_link() -> None:
    town, other = Town(), _Mute()
    town.wires.ports[2] = other
    town.links[1].set_members({2: ("127.0.0.1", 2)})
    town.links[1].start()
    greeting, answers = LinkHandshake(town.identity(2), b"l" * 32), list[bytes]()
    town.links[1].contents.open = lambda snapshot: SimpleNamespace(size=1, close=list)  # type: ignore[method-assign,assignment,return-value]
    town.links[1].send([Message(Kind.SNAPSHOT, 2, 1, 2, snapshot=Snapshot(7, 2))])
    for pongs in (0, 2):
        town.wires.let_pass()
        assert list(greeting.receive(other.heard, answers.append)) == []
        answers += [greeting.outgoing.pack(Channel.PONG, b"") for _ in range(pongs)]
        other.transport.write(b"".join(answers))
        other.heard, answers = b"", []
    town.wires.let_pass()
    assert town.status(1, 2) == (True, "")
    assert [channel for channel, _ in greeting.receive(other.heard, answers.append)] == [Channel.SNAPSHOT]


FOR_ANOTHER = Message(Kind.SNAPSHOT, 2, 3, 2, snapshot=Snapshot(7, 2))


@pytest.mark.parametrize(
    ("channel", "payload"),
    [
        (Channel.RAFT, b"noise"),
        (Channel.SNAPSHOT, encode_message(append(1, 2))),
        (Channel.SNAPSHOT, encode_transfer_message(SnapshotOffer(transfer_id_of(Snapshot(7, 2)), FOR_ANOTHER, 0))),
    ],
    ids=["no message", "no part of a snapshot", "the snapshot of another member"],
)
def test_a_frame_that_makes_no_sense_ends_the_connection(channel: Channel, payload: bytes) -> None:
    town = Town()
    town.open()
    town.wires.pipes[0][0].protocol.send(channel, payload)
    town.wires.let_pass()
    assert (town.ears[2].messages, town.unheard) == ([], [(2, 1)])


# -- snapshots


def shelf_town(tmp_path: Path, limits: LinkLimits = LIMITS, size: int = 25_600) -> tuple[Town, Message, Path]:
    """Two servers with shelves, and a snapshot on the first one's."""
    for number in (1, 2):
        (tmp_path / str(number)).mkdir()
    town = Town(2, limits, lambda number: FileSnapshots(tmp_path / str(number)))
    town.open()
    file = tmp_path / "1" / "snapshot-7"
    file.write_bytes(bytes(range(256)) * (size // 256))
    snapshot = Snapshot(7, 2, ConfState((1, 2)), describe(file))
    return town, Message(Kind.SNAPSHOT, 2, 1, 2, snapshot=snapshot), tmp_path / "2" / "snapshot-7"


def test_a_snapshot_arrives_whole_before_the_core_hears_of_it(tmp_path: Path) -> None:
    town, message, arrived = shelf_town(tmp_path)
    town.links[1].send([message])
    town.wires.let_pass()
    assert town.ears[2].messages == [message]
    assert arrived.read_bytes() == bytes(range(256)) * 100
    assert town.ears[1].snapshots == [(2, True)]


def test_a_snapshot_goes_in_bursts_too(tmp_path: Path) -> None:
    town, message, arrived = shelf_town(
        tmp_path, replace(LIMITS, chunk_bytes=64 << 10, buffer_bytes=64 << 20), 30 << 20
    )
    town.ears[1].is_patient = True
    town.links[1].send([message])
    came = []
    for _ in range(20):
        town.wires.let_pass(PERIOD_S / 5)
        partial = arrived.with_name("snapshot-7.arriving")
        came.append(partial.stat().st_size if partial.exists() else 30 << 20)
    assert town.ears[1].snapshots == [(2, True)]
    assert came[0] <= BURST_BYTES + (64 << 10)
    gains = [later - earlier for earlier, later in pairwise(came)]
    assert max(gains) <= BURST_BYTES + (64 << 10)
    assert sum(gain > 0 for gain in gains) == 3
    assert arrived.stat().st_size == 30 << 20


def test_a_broken_snapshot_goes_on_where_it_was(tmp_path: Path) -> None:
    town, message, arrived = shelf_town(tmp_path)
    town.links[1].send([message])
    passed = 0

    def count(data: bytes) -> bytes:
        nonlocal passed
        passed += len(data)
        if passed > 12_000:
            town.wires.pipes[0][0].abortConnection()
        return data

    town.wires.part_bytes = 500
    town.wires.pipes[0][0].bend = count
    town.wires.let_pass()
    partial = arrived.with_name("snapshot-7.arriving")
    began = partial.stat().st_size
    assert 5_000 < began < 20_000
    assert not town.ears[2].messages
    sent_before = town.links[1]._links[2].status.sent_bytes
    town.wires.let_pass(3)
    assert arrived.read_bytes() == bytes(range(256)) * 100
    connection = town.links[1]._links[2].connection
    assert connection is not None
    assert connection.sent_bytes < 25_600 - began + 3_000
    assert sent_before > began
    assert town.ears[1].snapshots == [(2, True)]


def test_a_snapshot_that_differs_from_its_hash_is_not_taken(tmp_path: Path) -> None:
    town, message, arrived = shelf_town(tmp_path)
    (tmp_path / "1" / "snapshot-7").write_bytes(bytes(25_600))
    town.links[1].send([message])
    town.wires.let_pass()
    assert not arrived.exists()
    assert not town.ears[2].messages
    assert town.ears[1].snapshots == [(2, False)]


def test_a_snapshot_for_a_member_that_stays_away_is_given_up(tmp_path: Path) -> None:
    town, message, _ = shelf_town(tmp_path)
    town.links[2].stop()
    town.wires.let_pass()
    town.links[1].send([message])
    town.wires.let_pass(30)
    assert town.ears[1].snapshots == [(2, False)]


def test_a_snapshot_whose_taker_says_no_more_is_given_up_though_it_is_linked(tmp_path: Path) -> None:
    town, message, _ = shelf_town(tmp_path)
    town.links[2].incoming[1]._send_transfer_reply = lambda data: None  # type: ignore[method-assign]
    receiver = town.links[2].incoming[1]._receiver
    assert receiver is not None
    receiver._write = lambda data: None
    town.links[1].send([message])
    town.wires.let_pass(LIMITS.transfer_timeout_s - 1)
    assert town.ears[1].snapshots == []
    town.wires.let_pass(3)
    assert town.ears[1].snapshots == [(2, False)]
    receiver.close()


def test_a_snapshot_that_cannot_go_anywhere_is_reported(tmp_path: Path) -> None:
    """The receiver may be no member, the sender may have none, and the receiver may take none."""
    town, message, _ = shelf_town(tmp_path)
    town.links[1].send([Message(Kind.SNAPSHOT, 9, 1, 2, snapshot=message.snapshot)])
    town.wires.let_pass()
    assert town.ears[1].snapshots == [(9, False)]
    plain = Town()
    plain.open()
    plain.links[1].send([message])
    plain.wires.let_pass()
    assert plain.ears[1].snapshots == [(2, False)]
    town.links[2].contents = NoSnapshotStore()
    town.links[2].incoming[1].abort("for the test")
    town.wires.let_pass(1)
    town.links[1].send([message])
    town.wires.let_pass()
    assert town.ears[1].snapshots[1:] == [(2, False)]


def test_a_snapshot_that_is_gone_is_reported(tmp_path: Path) -> None:
    town, message, _ = shelf_town(tmp_path)
    (tmp_path / "1" / "snapshot-7").unlink()
    town.links[1].send([message])
    town.wires.let_pass()
    assert town.ears[1].snapshots == [(2, False)]


def test_a_snapshot_named_like_a_path_is_refused(tmp_path: Path) -> None:
    _, message, _ = shelf_town(tmp_path)
    good = message.snapshot
    assert good is not None
    message.snapshot = Snapshot(7, 2, good.conf, good.data.replace(b"snapshot-7", b"../ hop -7"))
    with pytest.raises(Exception, match="no server of ours"):
        FileSnapshots(tmp_path).path_of(message.snapshot)


def test_the_status_shows_how_far_a_snapshot_is(tmp_path: Path) -> None:
    town, message, _ = shelf_town(tmp_path)
    town.links[1].send([message])
    assert [status.snapshot for status in town.links[1].status()] == [(0, 25_600)]
    town.wires.let_pass()
    assert [status.snapshot for status in town.links[1].status()] == [None]


def test_the_pause_of_a_snapshot_may_end_while_the_link_is_being_made_again(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(catch_up_limiter, "BURST_BYTES", 10_000)
    town, message, arrived = shelf_town(tmp_path, replace(LIMITS, retry_first_s=2.0))
    town.ears[1].is_patient = True
    town.links[1].send([message])
    town.wires.let_pass()
    town.wires.pipes[0][0].abortConnection()
    town.wires.let_pass(5, step=0.25)
    assert (town.ears[1].snapshots, arrived.stat().st_size) == ([(2, True)], 25_600)


@pytest.mark.parametrize("members", [{}, {2: ("127.0.0.1", 5)}], ids=["is removed", "has moved"])
def test_a_snapshot_ends_with_its_link_and_is_reported(tmp_path: Path, members: dict[int, tuple[str, int]]) -> None:
    """Until then the core sends that member nothing."""
    town, message, _ = shelf_town(tmp_path)
    town.wires.is_stuck = True
    town.links[1].send([message])
    town.links[1].set_members(members)
    town.wires.let_pass()
    assert town.ears[1].snapshots == [(2, False)]
