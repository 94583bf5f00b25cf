"""Connection placement by workload."""

from collections import Counter
from types import SimpleNamespace

import pytest
from twisted.internet.task import Clock

from rewinddb.proxy.connection import Connection
from rewinddb.server.readers.placement import (
    CHECK_INTERVAL_S,
    INITIAL_QUERIES,
    RECENT_POINT_READ_S,
    SAMPLE_QUERIES,
    SCAN_COOLDOWN_S,
    ReaderPlacement,
    ServerPlacement,
    rebalance,
)


class Counted(Connection):
    """A fake connection with query counts."""

    def __init__(self):
        self.handoff_target = self.session = None
        self.handoff_state = "somebody who was served elsewhere"
        self.inline_count = self.others = self.write_count = 0
        self.is_idle = True
        self.moved = 0

    @property
    def query_count(self):
        return self.inline_count + self.others

    def move(self, send):
        self.moved += self.is_idle
        return self.is_idle


@pytest.fixture
def clock():
    return Clock()


def send(handle, known):
    return True


@pytest.fixture
def clients():
    """Three connections. A work item is identified by its connection's ID."""
    connections = {number: Counted() for number in range(3)}
    return SimpleNamespace(connections=connections, latencies=SimpleNamespace(inline=0), connection_of=connections.get)


@pytest.fixture
def from_reader(clock, clients):
    return clients.connections, ReaderPlacement(clients, send, clock, forwards_scans=False, seconds=clock.seconds)


def test_writing_connections_move_to_the_server(from_reader, clock):
    (writes, reads, mixed), placement = from_reader[0].values(), from_reader[1]
    for _ in range(SAMPLE_QUERIES):
        writes.others += 1
        placement.on_forwarded(0)
        reads.inline_count += 30
        reads.others += 1
        placement.on_forwarded(1)
        mixed.inline_count += 1
        mixed.others += 1
        placement.on_forwarded(2)
    placement.on_forwarded(99)  # closed meanwhile
    assert (writes.handoff_target, reads.handoff_target, mixed.handoff_target) == (send, None, send)


def test_connection_that_starts_with_writes_moves_early(from_reader):
    (writes, mixed, _), placement = from_reader[0].values(), from_reader[1]
    mixed.inline_count = SAMPLE_QUERIES
    for count in range(1, INITIAL_QUERIES + 1):
        assert writes.handoff_target is None
        writes.others = mixed.others = count
        placement.on_forwarded(0)
        placement.on_forwarded(1)
    assert (writes.handoff_target, mixed.handoff_target) == (send, None)


def test_point_readers_leave_a_scanning_reader(from_reader, clock):
    (gets, scans, later), placement = from_reader[0].values(), from_reader[1]
    gets.inline_count, scans.others = 10, 10
    assert placement.is_scan_free
    with placement.scanning():
        clock.advance(0)
        assert (gets.moved, scans.moved, later.moved) == (1, 0, 0)
        later.inline_count = 5
        later.is_idle = False
        clock.advance(CHECK_INTERVAL_S)
        later.is_idle = True
        clock.advance(CHECK_INTERVAL_S)
        assert (scans.moved, later.moved) == (0, 1)
    assert not placement.is_scan_free
    clock.pump([CHECK_INTERVAL_S] * int(SCAN_COOLDOWN_S / CHECK_INTERVAL_S + 2))
    assert placement.is_scan_free
    assert clock.getDelayedCalls() == []


def test_new_connections_leave_a_scanning_reader(from_reader, clock):
    (new, moved, scans), placement = from_reader[0].values(), from_reader[1]
    new.handoff_state = scans.handoff_state = None
    scans.others = 1
    with placement.scanning():
        clock.advance(0)
    assert (new.moved, moved.moved, scans.moved) == (1, 0, 0)


def test_scanning_connection_moves_to_the_scan_reader(clients):
    gets, scans, writes = clients.connections.values()
    gets.inline_count = scans.others = writes.others = writes.write_count = 10
    gets.others = 1
    placement = ServerPlacement(clients, lambda: SimpleNamespace(send_connection=send))
    for number in clients.connections:
        placement.on_long_scan(number)
    placement.on_long_scan(99)  # it has closed meanwhile
    assert (gets.handoff_target, scans.handoff_target, writes.handoff_target) == (None, send, None)


def test_running_write_does_not_ask_for_a_reader(clients):
    _, loading, _ = clients.connections.values()
    loading.others, loading.session = 1, SimpleNamespace(serial=0)
    loading._context, loading._noreply_context = SimpleNamespace(fiber_writes=1), SimpleNamespace(fiber_writes=0)
    ServerPlacement(clients, lambda: pytest.fail("asking for the scan reader starts readers")).on_long_step(1)
    assert loading.handoff_target is None


def test_blocking_query_is_separated_from_others(clients, clock):
    gets, heavy, _ = clients.connections.values()
    gets.inline_count = 10
    scanner = SimpleNamespace(send_connection=send)
    for placement in (
        ReaderPlacement(clients, send, clock, forwards_scans=True),
        ServerPlacement(clients, lambda: scanner),
    ):
        placement.on_long_step(1)
        assert (heavy.handoff_target, gets.handoff_target) == (send, None)
        heavy.handoff_target = None
    heavy.others = heavy.write_count = 10
    placement.on_long_step(1)  # writes belong to the server
    placement.on_long_step("the server's own work")
    assert heavy.handoff_target is None
    ReaderPlacement(clients, send, clock, forwards_scans=False, seconds=clock.seconds).on_long_step(
        1
    )  # the query stays and the other connections leave
    clock.advance(0)
    assert (gets.moved, heavy.moved) == (1, 0)


@pytest.fixture
def from_server(clock, clients):
    worked = SimpleNamespace(s=0.0)
    return clients, worked, ServerPlacement(clients, lambda: None, clock.seconds, lambda: worked.s)


def test_busy_server_sheds_reading_connections(from_server, clock):
    clients, worked, placement = from_server
    reads, writes, idle = clients.connections.values()
    found = []
    for work_s in (0.9, 0.9, 0.1):
        reads.others += 100
        writes.others += 100
        writes.write_count += 90
        worked.s += work_s
        clock.advance(1)
        found.append(placement.surplus())
    assert found == [[], [reads], []]
    assert idle.query_count == 0


def test_low_rate_connection_is_classified_eventually(from_server, clock):
    clients, worked, placement = from_server
    reads, *_ = clients.connections.values()
    found = []
    for _ in range(4):
        reads.others += SAMPLE_QUERIES // 2
        worked.s += 0.9
        clock.advance(1)
        found.append(placement.surplus())
    assert found == [[], [], [reads], []]


class Taker:
    """A reader that accepts every connection."""

    def __init__(self):
        self.given = []

    def send_connection(self, handle, known):
        self.given.append(handle)
        return True


def test_rebalance_distributes_evenly():
    """This includes connections with a running query, which move after its response."""
    readers = {Taker(): 2, Taker(): 0}
    moved, planned = Counter(), Counter()

    class Reading:
        def __init__(self, number):
            self.is_idle = number % 2
            self.handoff_target = None

        def move(self, send):
            moved[send.__self__] += self.is_idle
            return self.is_idle

    crowd = [Reading(number) for number in range(31)]
    rebalance(crowd, dict(readers))
    for connection in crowd:
        if connection.handoff_target is not None:
            planned[connection.handoff_target.__self__] += 1
    has = [before + moved[reader] + planned[reader] for reader, before in readers.items()]
    assert sum(has) == 2 + 20
    assert max(has) - min(has) <= 1
    assert sum(planned.values()) == 10
    rebalance(crowd, {})


def test_recent_point_reads_are_detected(from_server, clock):
    clients, _, placement = from_server
    answers = []
    for count in (0, 100, 0):
        clients.latencies.inline += count
        answers.append(placement.has_recent_point_reads())
        clock.advance(RECENT_POINT_READ_S)
    assert answers == [False, True, False]
