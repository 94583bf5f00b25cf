"""Peer links over an in-memory network: delivery, refusals, and slow or silent peers."""

from collections.abc import Callable
from copy import replace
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
)
from rewinddb.consensus.link_protocol import Channel, LinkHandshake, LinkIdentity, LinkLimits
from rewinddb.consensus.messages import ConfState, Entry, Kind, Message, Snapshot, encode_message
from rewinddb.consensus.peers import MAX_REFUSALS, NoSnapshotStore, PeerLinks
from rewinddb.consensus.snapshot_transfer import SnapshotOffer, encode_transfer_message, transfer_id_of
from rewinddb.model.errors import BadSetting
from rewinddb.model.tls_signs import is_tls
from tests.consensus.file_snapshots import FileSnapshots, describe
from tests.consensus.memory_network import MemoryNetwork, Pipe
from tests.consensus.peer_kit import LIMITS, Ear, Servers, append, behind


def test_messages_arrive_in_order_and_unchanged() -> None:
    servers = Servers(3)
    servers.open()
    sent = [append(1, 2, size, size + 1) for size in (0, 10, 100_000)] + [append(1, 3)]
    servers.links[1].send(sent)
    servers.wires.let_pass()
    assert servers.ears[2].messages == sent[:3]
    assert servers.ears[3].messages == sent[3:]


def test_large_message_is_sliced_and_keeps_order() -> None:
    servers = Servers()
    servers.open()
    sent = [append(1, 2, 5, 1), append(1, 2, 5 * SLICE_BYTES, 2), append(1, 2, 6, 3), append(1, 2, 2 * SLICE_BYTES, 4)]
    written: list[int] = []
    pipe = servers.wires.pipes[0][0]
    pipe.bend = lambda data: written.append(len(data)) or data  # type: ignore[func-returns-value]
    servers.wires.part_bytes = 1 << 30
    servers.links[1].send(sent)
    connection = servers.links[1]._links[2].connection
    assert connection is not None
    assert connection.queued_bytes > 7 * SLICE_BYTES
    servers.wires.let_pass()
    assert servers.ears[2].messages == sent
    assert max(written) <= SLICE_BYTES + 1000
    assert connection.queued_bytes == 0


def test_connection_schedules_one_send_at_a_time() -> None:
    servers = Servers()
    servers.open()
    due: list[Callable[[], None]] = []
    servers.links[1].soon = due.append  # type: ignore[assignment]
    servers.wires.buffer_bytes = 1 << 30
    servers.links[1].send([append(1, 2, 2 * SLICE_BYTES, index) for index in range(1, 4)])
    reactor = 0
    while due:
        assert len(due) == 1
        due.pop()()
        reactor += 1
    assert reactor > 9
    servers.wires.let_pass()
    assert len(servers.ears[2].messages) == 3


def test_catch_up_is_throttled_without_delaying_others() -> None:
    servers = Servers(limits=replace(LIMITS, frame_bytes=8 << 20, buffer_bytes=64 << 20))
    servers.open()
    servers.ears[1].can_wait = True
    heartbeat = Message(Kind.HEARTBEAT, 2, 1, 1)
    old = [behind(index, 3 << 20) for index in range(1, 6)]
    new = append(1, 2, 10, 6)
    servers.links[1].send([*old, new, heartbeat])
    servers.wires.let_pass()
    assert [message for message in servers.ears[2].messages if message.kind is Kind.APPEND] == old[:3]
    assert heartbeat in servers.ears[2].messages
    servers.wires.let_pass(PERIOD_S)
    assert [message for message in servers.ears[2].messages if message.kind is Kind.APPEND] == [*old, new]


@pytest.mark.slow
def test_new_entries_are_never_throttled() -> None:
    servers = Servers(limits=replace(LIMITS, frame_bytes=8 << 20, buffer_bytes=64 << 20))
    servers.open()
    servers.ears[1].can_wait = True
    sent = [append(1, 2, 3 << 20, index) for index in range(1, 10)]
    servers.links[1].send(sent)
    servers.wires.let_pass()
    assert servers.ears[2].messages == sent


@pytest.mark.slow
def test_needed_member_is_not_throttled() -> None:
    servers = Servers(limits=replace(LIMITS, frame_bytes=8 << 20, buffer_bytes=64 << 20))
    servers.open()
    sent = [behind(index, 3 << 20) for index in range(1, 10)]
    servers.links[1].send(sent)
    servers.wires.let_pass()
    assert servers.ears[2].messages == sent


def test_throttled_messages_are_dropped_on_disconnect() -> None:
    servers = Servers(limits=replace(LIMITS, frame_bytes=8 << 20, buffer_bytes=64 << 20))
    servers.open()
    servers.ears[1].can_wait = True
    servers.links[1].send([behind(index, 3 << 20) for index in range(1, 10)])
    servers.wires.let_pass()
    servers.wires.pipes[0][0].abortConnection()
    servers.wires.let_pass(2)
    assert servers.ears[1].unreachable == [2]
    assert len(servers.ears[2].messages) == 3
    servers.links[1].send([behind(4, 10)])
    servers.wires.let_pass()
    assert servers.ears[2].messages[-1] == behind(4, 10)


def test_queries_reach_their_destination() -> None:
    servers = Servers()
    servers.open()
    assert servers.links[1].send_query(2, b"hello")
    assert not servers.links[1].send_query(9, b"hello")
    servers.wires.let_pass()
    assert servers.queries == [(2, 1, b"hello")]


def test_late_server_is_connected() -> None:
    servers = Servers()
    servers.links[1].set_members({2: ("127.0.0.1", 2)})
    servers.links[1].start()
    servers.wires.let_pass(1)
    assert not servers.status(1, 2)[0]
    servers.links[1].send([append(1, 2)])
    servers.wires.let_pass()
    assert servers.ears[1].unreachable == [2]
    servers.open()
    servers.wires.let_pass(5)
    assert servers.status(1, 2) == (True, "")


def test_incoming_connection_skips_backoff() -> None:
    servers = Servers()
    first, second = servers.links[1], servers.links[2]
    servers.wires.listen(1, first)
    first.set_members({2: ("127.0.0.1", 2)})
    first.start()
    servers.wires.advance(10.0)
    assert servers.status(1, 2)[0] is False
    servers.wires.listen(2, second)
    second.set_members({1: ("127.0.0.1", 1)})
    second.start()
    servers.wires.let_pass()
    assert servers.status(1, 2)[0] is True


def test_reconnects_back_off() -> None:
    servers = Servers()
    servers.links[1].set_members({2: ("127.0.0.1", 2)})
    calls: list[float] = []
    connect = servers.wires.connect
    servers.wires.connect = lambda *args: calls.append(servers.wires.seconds()) or connect(*args)  # type: ignore[func-returns-value,method-assign]
    servers.links[1].start()
    servers.wires.let_pass(60)
    gaps = [later - earlier for earlier, later in pairwise(calls)]
    assert gaps[0] < 0.2
    assert all(1.4 <= gap <= 3.2 for gap in gaps[-10:])


@pytest.mark.parametrize(
    ("change", "reason"),
    [
        ({"secret": b"other"}, "secret"),
        ({"cluster_id": "village"}, "another cluster"),
        ({"member_id": 3}, "this is member 3"),
    ],
)
def test_unauthenticated_peer_is_refused_with_reason(change: dict[str, object], reason: str) -> None:
    servers = Servers()
    servers.links[2].identity = replace(servers.links[2].identity, **change)  # type: ignore[arg-type]
    servers.open()
    servers.wires.let_pass(1)
    is_up, problem = servers.status(1, 2)
    assert not is_up
    assert reason in problem


def test_non_member_is_refused() -> None:
    servers = Servers()
    servers.open()
    servers.links[2].set_members({})
    servers.wires.let_pass(1)
    assert "Member 1 is unknown" in servers.status(1, 2)[1]
    assert not servers.links[2].incoming


def test_duplicate_server_is_refused_while_original_runs() -> None:
    """Two processes with copies of one data directory would both vote as the same member."""
    servers = Servers()
    servers.open()
    servers.wires.let_pass(30)  # it only pings
    copy = PeerLinks(replace(servers.identity(1), process="copy"), Ear(), reactor=servers.wires, limits=LIMITS)
    copy.set_members({2: ("127.0.0.1", 2)})
    copy.start()
    servers.wires.let_pass(10)
    [status] = copy.status()
    assert not status.is_up and "--as-new-cluster" in status.problem
    assert servers.status(1, 2) == (True, "")
    servers.links[1].stop()
    servers.wires.let_pass(30)
    [status] = copy.status()
    assert status.is_up
    copy.stop()


def test_lost_connection_is_reopened_and_reported() -> None:
    servers = Servers()
    servers.open()
    servers.wires.pipes[0][0].abortConnection()
    servers.wires.let_pass()
    assert servers.ears[1].unreachable == [2]
    assert servers.links[1]._links[2].connection is None, "otherwise it still counts as connected"
    servers.wires.let_pass(2)
    assert servers.status(1, 2)[0]


def test_a_member_that_has_moved_is_found_at_its_new_address() -> None:
    servers = Servers()
    servers.open()
    servers.wires.ports[5] = servers.wires.ports.pop(2)
    servers.links[1].set_members({2: ("127.0.0.1", 5)})
    servers.wires.let_pass(1)
    assert servers.status(1, 2) == (True, "")
    [status] = servers.links[1].status()
    assert status.address == "127.0.0.1:5"
    servers.links[1].send([append(1, 2)])
    servers.wires.let_pass()
    assert servers.ears[2].messages == [append(1, 2)]


def test_no_reconnects_after_stop() -> None:
    servers = Servers(3)
    servers.open()
    servers.links[3].stop()
    servers.wires.let_pass(1)  # the others try to reach it
    for links in servers.links.values():
        links.stop()
    servers.wires.let_pass()
    made = len(servers.wires.pipes)
    assert servers.wires.getDelayedCalls() == []
    assert len(servers.wires.pipes) == made


def test_other_cluster_and_dismissal_are_reported() -> None:
    servers, strangers, dismissed = Servers(3), list[str](), list[str]()
    servers.links[1].on_other_cluster = lambda hello: strangers.append(hello.cluster_id)
    servers.links[1].on_dismissed = dismissed.append
    servers.links[2].identity = replace(servers.links[2].identity, cluster_id="village")
    servers.open()
    assert strangers == ["village"] and dismissed == []
    servers.links[3].set_members({})
    servers.wires.let_pass(1)
    assert dismissed and "Member 1 is unknown" in dismissed[0]


def test_removing_member_closes_both_connections() -> None:
    servers = Servers(3)
    servers.open()
    servers.links[1].set_members({2: ("127.0.0.1", 2)})
    servers.wires.let_pass()
    assert sorted(servers.unheard) == [(1, 3), (3, 1)]
    assert servers.status(1, 2)[0]


def test_lost_incoming_connection_is_reported() -> None:
    """Each direction has its own connection, so replies arrive on the other one."""
    servers = Servers()
    servers.open()
    assert servers.links[2].has_incoming(1) and not servers.unheard
    servers.links[2].incoming[1].abort("for the test")
    servers.wires.let_pass()
    assert not servers.links[2].has_incoming(1)
    assert servers.unheard == [(2, 1)]
    servers.wires.let_pass(1.0)
    assert servers.links[2].has_incoming(1)
    # A second connection replaces the first, whose last messages may still be in flight.
    servers.links[1]._links[2].connect()
    servers.wires.let_pass()
    assert servers.unheard == [(2, 1)] * 2
    assert servers.links[2].has_incoming(1)


def test_silent_member_is_reconnected() -> None:
    servers = Servers()
    servers.open()
    servers.wires.is_stuck = True
    servers.wires.let_pass(7)
    assert not servers.status(1, 2)[0]
    servers.wires.is_stuck = False
    servers.wires.let_pass(10)
    assert servers.status(1, 2)[0]


def test_overflow_to_slow_member_is_dropped_and_reported() -> None:
    servers = Servers()
    servers.open()
    servers.wires.is_stuck = True
    for _ in range(40):
        servers.links[1].send([append(1, 2, 50_000)])
    waiting = servers.links[1]._links[2].connection
    assert waiting is not None
    assert waiting.queued_bytes <= LIMITS.buffer_bytes
    servers.wires.let_pass()
    assert servers.ears[1].unreachable == [2]


def test_a_message_above_the_frame_limit_is_dropped() -> None:
    servers = Servers()
    servers.open()
    servers.links[1].send([append(1, 2, LIMITS.frame_bytes + 1), append(1, 2)])
    servers.wires.let_pass()
    assert (servers.ears[2].messages, servers.ears[1].unreachable) == ([append(1, 2)], [2])
    assert not servers.links[1].send_query(2, bytes(LIMITS.frame_bytes + 1))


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
def test_forged_sender_closes_connection(message: Message) -> None:
    servers = Servers()
    servers.open()
    link = servers.links[1]._links[2]
    link.send(message)
    servers.wires.let_pass()
    assert not servers.ears[2].messages
    assert not servers.status(1, 2)[0]


def test_forwarded_read_may_have_another_sender() -> None:
    servers = Servers()
    servers.open()
    message = Message(Kind.READ_INDEX, 2, 3, entries=[Entry(0, 0, data=b"r")])
    servers.links[1].send([message])
    servers.wires.let_pass()
    assert servers.ears[2].messages == [message]


def test_corrupted_bytes_close_connection() -> None:
    servers = Servers()
    servers.open()
    servers.wires.pipes[0][0].bend = lambda data: data[:-1] + bytes([data[-1] ^ 1])
    servers.links[1].send([append(1, 2)])
    servers.wires.let_pass()
    assert not servers.ears[2].messages
    assert servers.ears[1].unreachable


def test_unauthenticated_connections_time_out_and_are_limited() -> None:
    servers = Servers()
    servers.open()
    factory = servers.wires.ports[2]
    for _ in range(LIMITS.unauthenticated + 5):
        servers.wires._connect(2, _Mute())
    servers.wires.let_pass()
    assert len(servers.links[2].unauthenticated) == LIMITS.unauthenticated
    servers.wires.let_pass(6)
    assert not servers.links[2].unauthenticated
    assert factory is not None


def test_tls_client_on_plain_port_gets_protocol_mismatch(
    caplog: pytest.LogCaptureFixture,
) -> None:
    servers, caller = Servers(), _Mute()
    servers.open()
    servers.wires._connect(2, caller)
    caller.transport.write(b"\x16\x03\x01\x02\x00\x01\x00\x01\xfc\x03\x03" + bytes(32))  # the start of a TLS handshake
    servers.wires.let_pass()
    assert caller.received == NO_TLS_BANNER
    assert not servers.links[2].unauthenticated
    assert f"from 192.0.2.1 was refused (1 times): {LOCAL_TLS_MISSING}" in caplog.text


def test_connection_failure_is_logged_once_per_reason(caplog: pytest.LogCaptureFixture) -> None:
    servers = Servers()
    servers.links[1].set_members({2: ("127.0.0.1", 2)})
    servers.links[1].start()
    servers.wires.let_pass(20)
    assert [text.partition(" at ")[0] for text in caplog.messages] == ["no connection to member 2"]
    servers.wires.listen(2, servers.links[2])
    servers.wires.let_pass(20)
    warnings = [record.getMessage() for record in caplog.records if "to member 2" in record.getMessage()]
    assert len(warnings) == 2
    assert "Member 1 is unknown" in warnings[1]


def test_each_new_link_is_logged_with_its_member(caplog: pytest.LogCaptureFixture) -> None:
    with caplog.at_level("INFO", "rewinddb"):
        Servers().open()
    assert sorted(text for text in caplog.messages if "connected" in text) == [
        "connected to member 1",
        "connected to member 2",
    ]


@pytest.mark.slow
def test_refusals_are_logged_with_decreasing_frequency(caplog: pytest.LogCaptureFixture) -> None:
    links = Servers().links[1]
    for _ in range(100):
        links.log_refusal("192.0.2.1", "it does not greet")
    assert [record.args[1] for record in caplog.records] == [1, 2, 4, 8, 16, 32, 64]  # type: ignore[index]
    for number in range(3 * MAX_REFUSALS):
        links.log_refusal("192.0.2.1", f"reason {number}")
    assert len(links._refused) <= MAX_REFUSALS


class _Mute:
    """A client that sends nothing."""

    received = b""

    def buildProtocol(self, _address: object) -> _Mute:
        return self

    def makeConnection(self, transport: Any) -> None:
        self.transport = transport

    def dataReceived(self, data: bytes) -> None:
        self.received += data

    def connectionLost(self, reason: object) -> None:
        pass


def test_links_need_a_secret_or_certificates() -> None:
    with pytest.raises(BadSetting, match="secret"):
        PeerLinks(LinkIdentity("town", 1, "server", b""), Ear, reactor=MemoryNetwork())


# -- connecting


def calls_of(servers: Servers) -> list[float]:
    """Records the time of each later connection attempt."""
    calls, connect = list[float](), servers.wires.connect
    servers.wires.connect = lambda *args: calls.append(servers.wires.seconds()) or connect(*args)  # type: ignore[func-returns-value,method-assign]
    return calls


def test_each_member_is_dialed_once() -> None:
    servers = Servers(3)
    calls, links = calls_of(servers), servers.links[1]
    members = {number: ("127.0.0.1", number) for number in servers.links}
    links.set_members(members)
    assert calls == []
    servers.open()
    links.start()
    links.set_members(members)
    servers.wires.let_pass(2 * LIMITS.ping_timeout_s, step=0.5)
    assert (len(calls), servers.unheard, servers.ears[1].unreachable) == (6, [], [])
    links.stop()
    assert links.status() == []
    links.set_members(members)
    assert len(calls) == 6


def test_stop_closes_connections_in_every_state() -> None:
    servers, given_up = Servers(), list[int]()
    servers.open()
    servers.wires.connect("127.0.0.1", 1, _Mute(), None, 1.0)
    servers.wires.let_pass()
    servers.wires.connect = lambda host, port, *_: SimpleNamespace(cancel=lambda: given_up.append(port))  # type: ignore[method-assign,assignment,misc]
    servers.links[1].set_members({2: ("127.0.0.1", 2), 3: ("127.0.0.1", 3)})
    servers.links[1].stop()
    assert ([pipe.is_open for pipe, _ in servers.wires.pipes], given_up) == ([False] * 3, [3])


def test_backoff_doubles_and_resets_after_success(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("random.uniform", lambda low, high: high)
    servers = Servers(limits=replace(LIMITS, retry_first_s=1.0, retry_max_s=8.0))
    calls = calls_of(servers)
    servers.links[1].set_members({2: ("127.0.0.1", 2)})
    servers.links[1].start()
    servers.wires.let_pass(24, step=1.0)
    assert [later - earlier for earlier, later in pairwise(calls)] == [1, 2, 4, 8, 8]
    servers.open()
    servers.wires.let_pass(10, step=1.0)
    assert len(servers.wires.pipes) == 2, "the call that was due is not made as well"
    for pipe, _ in servers.wires.pipes:
        pipe.abortConnection()
    servers.wires.let_pass(1, step=1.0)
    assert servers.status(1, 2) == servers.status(2, 1) == (True, "")


def test_moved_member_keeps_its_incoming_connection() -> None:
    servers = Servers()
    servers.open()
    servers.links[1].set_members({2: ("127.0.0.1", 5)})
    servers.wires.let_pass()
    assert servers.links[1].has_incoming(2)


def test_unconnected_member_can_be_removed() -> None:
    links = Servers().links[1]
    for members in ({2: ("127.0.0.1", 2)}, {}):
        links.set_members(members)
    assert links.status() == []


def test_admitted_member_needs_no_known_address() -> None:
    servers = Servers()
    servers.links[2].admit = lambda member, server: ""
    servers.wires.listen(2, servers.links[2])
    servers.links[1].set_members({2: ("127.0.0.1", 2)})
    servers.links[1].start()
    servers.wires.let_pass()
    assert servers.links[2].has_incoming(1)


# -- dropped messages


def test_messages_without_link_are_dropped_and_reported() -> None:
    servers = Servers()
    links, ear = servers.links[1], servers.ears[1]
    links.set_members({2: ("127.0.0.1", 2)})
    assert not links.send_query(2, b"hello")
    read = Message(Kind.READ_INDEX, 2, 1, entries=[Entry(0, 0, data=b"r")])
    links.send([Message(Kind.HEARTBEAT, 2, 1), Message(Kind.APPEND, 2, 1), read, append(1, 9)])
    servers.wires.let_pass()
    assert (ear.unreachable, ear.snapshots) == ([], [])
    for count in (1, 2):
        links.send([append(1, 2), behind(2, 10)])
        assert len(ear.unreachable) == count - 1, "not from inside the work of the node"
        servers.wires.let_pass()
        assert ear.unreachable == [2] * count
    assert [status.dropped for status in links.status()] == [7]


def test_paused_socket_queues_and_resumes_in_order() -> None:
    servers = Servers(limits=replace(LIMITS, buffer_bytes=3 * SLICE_BYTES))
    servers.open()
    links, pipe = servers.links[1], servers.wires.pipes[0][0]
    sizes = [10, 2 * SLICE_BYTES, SLICE_BYTES - 20, 11, 10]
    for _ in range(2):
        servers.queries.clear()
        pipe.producer.pauseProducing()
        assert [links.send_query(2, bytes(size)) for size in sizes] == [True, True, True, False, True]
        servers.wires.let_pass()
        assert servers.queries == []
        pipe.producer.resumeProducing()
        servers.wires.let_pass()
        assert [len(payload) for *_, payload in servers.queries] == [size for size in sizes if size != 11]


def test_frame_larger_than_buffer_is_sent_alone() -> None:
    servers = Servers(limits=replace(LIMITS, buffer_bytes=SLICE_BYTES))
    servers.open()
    links, pipe = servers.links[1], servers.wires.pipes[0][0]
    servers.wires.is_stuck = True
    assert links.send_query(2, bytes(LIMITS.frame_bytes))
    servers.wires.let_pass()
    assert SLICE_BYTES <= len(pipe.buffer) < 2 * SLICE_BYTES
    assert not links.send_query(2, b"x")
    servers.wires.is_stuck = False
    servers.wires.let_pass()
    pipe.write(b"")
    servers.wires.let_pass()
    assert servers.queries == [(2, 1, bytes(LIMITS.frame_bytes))]


def test_small_frame_waits_only_for_sliced_frame() -> None:
    servers = Servers()
    servers.open()
    links, pipe, due = servers.links[1], servers.wires.pipes[0][0], list[Callable[[], None]]()
    links.soon, servers.wires.buffer_bytes = due.append, 1 << 30
    links.send_query(2, b"first")
    assert (pipe.buffer.endswith(b"first"), due) == (True, [])
    links.send_query(2, bytes(2 * SLICE_BYTES))
    for _ in range(3):
        due.pop()()
    links.send_query(2, b"last")
    while due:
        due.pop()()
    servers.wires.let_pass()
    assert [payload for *_, payload in servers.queries] == [b"first", bytes(2 * SLICE_BYTES), b"last"]


def test_sliced_frame_needs_no_resume_on_unpaused_socket(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(Pipe, "registerProducer", lambda *_, streaming: None)
    servers, sent = Servers(), [append(1, 2), append(1, 2, 2 * SLICE_BYTES), append(1, 2, 5)]
    servers.open()
    servers.wires.let_pass(2 * LIMITS.ping_timeout_s, step=0.5)
    servers.links[1].send(sent)
    servers.wires.let_pass()
    assert (servers.ears[2].messages, servers.unheard) == (sent, [])


# -- catch up rate limit


@pytest.fixture
def paced(monkeypatch: pytest.MonkeyPatch) -> Servers:
    """Server 1 may throttle server 2, and a burst is one message of 100 bytes."""
    monkeypatch.setattr(catch_up_limiter, "BURST_BYTES", 100)
    servers = Servers()
    servers.open()
    servers.ears[1].can_wait = True
    return servers


def test_throttled_entry_holds_back_later_ones(paced: Servers) -> None:
    sent = [behind(1, 100, commit=2), behind(2, 100, commit=2), Message(Kind.APPEND, 2, 1, 1, commit=2)]
    timers = len(paced.wires.getDelayedCalls())
    paced.links[1].send(sent)
    paced.wires.let_pass()
    assert (paced.ears[2].messages, len(paced.wires.getDelayedCalls())) == (sent[:1], timers + 1)
    paced.wires.let_pass(3 * PERIOD_S)
    assert paced.ears[2].messages == sent


def test_bursts_grow_while_lag_does_not_shrink(paced: Servers) -> None:
    paced.links[1].send([behind(index, 100, commit=1000 + 5 * index) for index in range(1, 61)])
    paced.wires.let_pass(15 * PERIOD_S)
    assert len(paced.ears[2].messages) == 60


@pytest.mark.parametrize(("latency_s", "received"), [(None, 6), (0.001, 1 + 2 + 4 + 8 + 16 + 32)])
def test_bursts_grow_while_latency_holds(paced: Servers, latency_s: float | None, received: int) -> None:
    paced.wires.let_pass(10 * PERIOD_S)
    paced.ears[1].latency_s = latency_s
    paced.links[1].send([behind(index, 100) for index in range(1, 200)])
    paced.wires.let_pass(5.7 * PERIOD_S, step=0.01)
    assert received / 2 < len(paced.ears[2].messages) <= received


def test_no_burst_is_due_after_a_stop(paced: Servers) -> None:
    paced.links[1].send([behind(index, 100) for index in range(1, 4)])
    for links in paced.links.values():
        links.stop()
    paced.wires.let_pass()
    assert paced.wires.getDelayedCalls() == []


# -- timeouts and close reasons


def test_member_that_drains_data_is_not_silent() -> None:
    servers = Servers()
    servers.open()
    caller, called = servers.wires.pipes[0]
    called.write = lambda data: None  # type: ignore[method-assign]
    for _ in range(10):
        servers.links[1].send_query(2, b"x")
        servers.wires.let_pass(1, step=1.0)
    assert caller.is_open


def test_link_stays_up_while_its_ping_waits_in_a_slow_network() -> None:
    servers = Servers()
    servers.open()
    caller, called = servers.wires.pipes[0]
    caller.write = (in_transit := bytearray()).extend  # type: ignore[method-assign]
    servers.links[1].send_query(2, bytes(20_000))
    for _ in range(21):
        called.protocol.dataReceived(bytes(in_transit[:1000]))
        del in_transit[:1000]
        servers.wires.let_pass(1, step=1.0)
    assert (caller.is_open, len(servers.queries)) == (True, 1)


def test_own_stall_is_not_the_silence_of_a_peer() -> None:
    servers = Servers()
    servers.open()
    servers.wires.let_pass(30, step=10.0)
    assert all(caller.is_open for caller, _ in servers.wires.pipes)


def test_one_ping_is_outstanding_until_timeout() -> None:
    servers = Servers()
    servers.open()
    caller, _ = servers.wires.pipes[0]
    servers.wires.is_stuck = True
    servers.wires.let_pass(1, step=1.0)
    ping = caller.buffer
    servers.wires.let_pass(LIMITS.ping_timeout_s - 2, step=1.0)
    assert ping and (caller.buffer, servers.status(1, 2)) == (ping, (True, ""))
    servers.wires.let_pass(2, step=1.0)
    assert not caller.is_open


def test_restarted_server_replaces_silent_connection() -> None:
    servers = Servers()
    servers.open()
    old, _ = servers.wires.pipes[0]
    old.write = lambda data: None  # type: ignore[method-assign]
    servers.wires.let_pass(2.5 * LIMITS.ping_interval_s, step=0.5)
    again = PeerLinks(servers.identity(1), Ear, reactor=servers.wires, limits=LIMITS)
    again.set_members({2: ("127.0.0.1", 2)})
    again.start()
    servers.wires.let_pass()
    assert ([status.is_up for status in again.status()], old.is_open) == ([True], False)
    assert (servers.links[2].has_incoming(1), servers.unheard) == (True, [(2, 1)])


@pytest.mark.parametrize(
    ("end", "problem"),
    [
        ("ends", CLOSED_BY_PEER),
        ("ends unheard", CLOSED_BEFORE_HANDSHAKE),
        ("is mute", "timed out"),
        ("babbles", "limit is 4096"),
    ],
)
def test_status_has_close_reason(end: str, problem: str) -> None:
    servers, other = Servers(limits=replace(LIMITS, retry_first_s=60.0)), _Mute()
    servers.wires.ports[2] = other
    servers.links[1].set_members({2: ("127.0.0.1", 2)})
    servers.links[1].start()
    servers.wires.let_pass()
    other.transport.write({"ends": b"\x00", "babbles": b"HTTP/1.1 400 Bad Request"}.get(end, b""))
    if end.startswith("ends"):
        other.transport.loseConnection()
    servers.wires.let_pass(LIMITS.handshake_timeout_s + 1, step=1.0)
    assert (problem in servers.status(1, 2)[1], other.transport.is_open) == (True, False)


def test_only_refusals_are_logged_as_refusals(caplog: pytest.LogCaptureFixture) -> None:
    servers, probe = Servers(), _Mute()
    servers.open()
    servers.wires.connect("127.0.0.1", 2, probe, None, 1.0)
    servers.links[1]._links[2].connect()  # replaces the first connection
    servers.wires.let_pass()
    probe.transport.loseConnection()
    servers.wires.let_pass()
    assert ("was refused" in caplog.text, servers.links[2].unauthenticated) == (False, set())


@pytest.mark.parametrize(
    ("data", "found"),
    [
        (b"\x14\x03", True),
        (b"\x17\x03\x03", True),
        *((data, False) for data in (b"\x16", b"\x13\x03", b"\x18\x03", b"\x16\x00")),
    ],
)
def test_tls_record_detection(data: bytes, found: bool) -> None:
    assert is_tls(data) is found


def test_tls_detection_applies_only_to_first_bytes() -> None:
    servers = Servers()
    servers.open()
    servers.wires.part_bytes = 2
    servers.links[1].send_query(2, b"\x16\x03" * 4 + b"." + b"\x16\x03" * 4)
    servers.wires.let_pass()
    assert len(servers.queries) == 1


def test_frames_with_end_of_handshake_are_delivered() -> None:
    servers, other = Servers(), _Mute()
    servers.wires.ports[2] = other
    servers.links[1].set_members({2: ("127.0.0.1", 2)})
    servers.links[1].start()
    greeting, answers = LinkHandshake(servers.identity(2), b"l" * 32), list[bytes]()
    servers.links[1].contents.open = lambda snapshot: SimpleNamespace(size=1, close=list)  # type: ignore[method-assign,assignment,return-value]
    servers.links[1].send([Message(Kind.SNAPSHOT, 2, 1, 2, snapshot=Snapshot(7, 2))])
    for pongs in (0, 2):
        servers.wires.let_pass()
        assert list(greeting.receive(other.received, answers.append)) == []
        answers += [greeting.outgoing.pack(Channel.PONG, b"") for _ in range(pongs)]
        other.transport.write(b"".join(answers))
        other.received, answers = b"", []
    servers.wires.let_pass()
    assert servers.status(1, 2) == (True, "")
    assert [channel for channel, _ in greeting.receive(other.received, answers.append)] == [Channel.SNAPSHOT]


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
def test_malformed_frame_closes_connection(channel: Channel, payload: bytes) -> None:
    servers = Servers()
    servers.open()
    servers.wires.pipes[0][0].protocol.send(channel, payload)
    servers.wires.let_pass()
    assert (servers.ears[2].messages, servers.unheard) == ([], [(2, 1)])


# -- snapshots


def snapshot_servers(tmp_path: Path, limits: LinkLimits = LIMITS, size: int = 25_600) -> tuple[Servers, Message, Path]:
    """Two servers with snapshot stores, and a snapshot in the first."""
    for number in (1, 2):
        (tmp_path / str(number)).mkdir()
    servers = Servers(2, limits, lambda number: FileSnapshots(tmp_path / str(number)))
    servers.open()
    file = tmp_path / "1" / "snapshot-7"
    file.write_bytes(bytes(range(256)) * (size // 256))
    snapshot = Snapshot(7, 2, ConfState((1, 2)), describe(file))
    return servers, Message(Kind.SNAPSHOT, 2, 1, 2, snapshot=snapshot), tmp_path / "2" / "snapshot-7"


def test_snapshot_is_complete_before_delivery_to_core(tmp_path: Path) -> None:
    servers, message, arrived = snapshot_servers(tmp_path)
    servers.links[1].send([message])
    servers.wires.let_pass()
    assert servers.ears[2].messages == [message]
    assert arrived.read_bytes() == bytes(range(256)) * 100
    assert servers.ears[1].snapshots == [(2, True)]


@pytest.mark.slow
def test_snapshot_transfer_is_throttled(tmp_path: Path) -> None:
    servers, message, arrived = snapshot_servers(
        tmp_path, replace(LIMITS, chunk_bytes=64 << 10, buffer_bytes=64 << 20), 30 << 20
    )
    servers.ears[1].can_wait = True
    servers.links[1].send([message])
    came = []
    for _ in range(20):
        servers.wires.let_pass(PERIOD_S / 5)
        partial = arrived.with_name("snapshot-7.arriving")
        came.append(partial.stat().st_size if partial.exists() else 30 << 20)
    assert servers.ears[1].snapshots == [(2, True)]
    assert came[0] <= BURST_BYTES + (64 << 10)
    gains = [later - earlier for earlier, later in pairwise(came)]
    assert max(gains) <= BURST_BYTES + (64 << 10)
    assert sum(gain > 0 for gain in gains) == 3
    assert arrived.stat().st_size == 30 << 20


def test_interrupted_snapshot_transfer_resumes(tmp_path: Path) -> None:
    servers, message, arrived = snapshot_servers(tmp_path)
    servers.links[1].send([message])
    passed = 0

    def count(data: bytes) -> bytes:
        nonlocal passed
        passed += len(data)
        if passed > 12_000:
            servers.wires.pipes[0][0].abortConnection()
        return data

    servers.wires.part_bytes = 500
    servers.wires.pipes[0][0].bend = count
    servers.wires.let_pass()
    partial = arrived.with_name("snapshot-7.arriving")
    began = partial.stat().st_size
    assert 5_000 < began < 20_000
    assert not servers.ears[2].messages
    sent_before = servers.links[1]._links[2].status.sent_bytes
    servers.wires.let_pass(3)
    assert arrived.read_bytes() == bytes(range(256)) * 100
    connection = servers.links[1]._links[2].connection
    assert connection is not None
    assert connection.sent_bytes < 25_600 - began + 3_000
    assert sent_before > began
    assert servers.ears[1].snapshots == [(2, True)]


def test_snapshot_with_wrong_hash_is_rejected(tmp_path: Path) -> None:
    servers, message, arrived = snapshot_servers(tmp_path)
    (tmp_path / "1" / "snapshot-7").write_bytes(bytes(25_600))
    servers.links[1].send([message])
    servers.wires.let_pass()
    assert not arrived.exists()
    assert not servers.ears[2].messages
    assert servers.ears[1].snapshots == [(2, False)]


def test_snapshot_for_absent_member_times_out(tmp_path: Path) -> None:
    servers, message, _ = snapshot_servers(tmp_path)
    servers.links[2].stop()
    servers.wires.let_pass()
    servers.links[1].send([message])
    servers.wires.let_pass(30)
    assert servers.ears[1].snapshots == [(2, False)]


def test_snapshot_times_out_when_receiver_stalls(tmp_path: Path) -> None:
    servers, message, _ = snapshot_servers(tmp_path)
    servers.links[2].incoming[1]._send_transfer_reply = lambda data: None  # type: ignore[method-assign]
    receiver = servers.links[2].incoming[1]._receiver
    assert receiver is not None
    receiver.write = lambda data: None
    servers.links[1].send([message])
    servers.wires.let_pass(LIMITS.transfer_timeout_s - 1)
    assert servers.ears[1].snapshots == []
    servers.wires.let_pass(3)
    assert servers.ears[1].snapshots == [(2, False)]
    receiver.close()


def test_undeliverable_snapshot_is_reported(tmp_path: Path) -> None:
    """The receiver is not a member, the sender has no snapshot, or the receiver accepts none."""
    servers, message, _ = snapshot_servers(tmp_path)
    servers.links[1].send([Message(Kind.SNAPSHOT, 9, 1, 2, snapshot=message.snapshot)])
    servers.wires.let_pass()
    assert servers.ears[1].snapshots == [(9, False)]
    plain = Servers()
    plain.open()
    plain.links[1].send([message])
    plain.wires.let_pass()
    assert plain.ears[1].snapshots == [(2, False)]
    servers.links[2].contents = NoSnapshotStore()
    servers.links[2].incoming[1].abort("for the test")
    servers.wires.let_pass(1)
    servers.links[1].send([message])
    servers.wires.let_pass()
    assert servers.ears[1].snapshots[1:] == [(2, False)]


def test_missing_snapshot_is_reported(tmp_path: Path) -> None:
    servers, message, _ = snapshot_servers(tmp_path)
    (tmp_path / "1" / "snapshot-7").unlink()
    servers.links[1].send([message])
    servers.wires.let_pass()
    assert servers.ears[1].snapshots == [(2, False)]


def test_a_snapshot_named_like_a_path_is_refused(tmp_path: Path) -> None:
    _, message, _ = snapshot_servers(tmp_path)
    good = message.snapshot
    assert good is not None
    message.snapshot = Snapshot(7, 2, good.conf, good.data.replace(b"snapshot-7", b"../ hop -7"))
    with pytest.raises(Exception, match="no server of ours"):
        FileSnapshots(tmp_path).path_of(message.snapshot)


def test_status_shows_snapshot_progress(tmp_path: Path) -> None:
    servers, message, _ = snapshot_servers(tmp_path)
    servers.links[1].send([message])
    assert [status.snapshot for status in servers.links[1].status()] == [(0, 25_600)]
    servers.wires.let_pass()
    assert [status.snapshot for status in servers.links[1].status()] == [None]


def test_snapshot_pause_may_end_during_reconnect(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(catch_up_limiter, "BURST_BYTES", 10_000)
    servers, message, arrived = snapshot_servers(tmp_path, replace(LIMITS, retry_first_s=2.0))
    servers.ears[1].can_wait = True
    servers.links[1].send([message])
    servers.wires.let_pass()
    servers.wires.pipes[0][0].abortConnection()
    servers.wires.let_pass(5, step=0.25)
    assert (servers.ears[1].snapshots, arrived.stat().st_size) == ([(2, True)], 25_600)


@pytest.mark.parametrize("members", [{}, {2: ("127.0.0.1", 5)}], ids=["is removed", "has moved"])
def test_closing_link_fails_its_snapshot(tmp_path: Path, members: dict[int, tuple[str, int]]) -> None:
    """Until the report, the core sends that member nothing."""
    servers, message, _ = snapshot_servers(tmp_path)
    servers.wires.is_stuck = True
    servers.links[1].send([message])
    servers.links[1].set_members(members)
    servers.wires.let_pass()
    assert servers.ears[1].snapshots == [(2, False)]
