"""Detection of sustained read load, which starts the readers on demand."""

from types import SimpleNamespace

import pytest
from twisted.internet.task import Clock

from rewinddb.proxy.connection import Connection
from rewinddb.server.readers.read_load import IDLE_S, SUSTAINED_ALONE_S, SUSTAINED_S, IdleDetector, ReadLoadDetector


class Counted(Connection):
    """A fake connection with query counts."""

    query_count = all_writes = 0

    def __init__(self):
        self.session = None


@pytest.fixture
def server():
    """A server with two connections. `second` simulates one second and returns whether readers start."""
    clock, worked, waited = Clock(), SimpleNamespace(s=0.0), SimpleNamespace(s=0.0)
    drivers = [Counted(), Counted()]
    clients = SimpleNamespace(connections=dict(enumerate(drivers)))
    need = ReadLoadDetector(clients, clock.seconds, lambda: worked.s, lambda: waited.s)

    def second(work_s=0.8, reads=(0, 0), writes=(0, 0), can_help=True, wait_s=0.0, is_burst=False):
        worked.s += work_s
        waited.s += wait_s
        clock.advance(1)
        for driver, read, written in zip(drivers, reads, writes, strict=True):
            driver.query_count += read + written
            driver.all_writes += written
        return need.is_sustained(can_help, is_burst)

    return SimpleNamespace(second=second, need=need, clients=clients)


def test_several_reading_clients_start_readers(server):
    assert [server.second(reads=(100, 1)) for _ in range(SUSTAINED_S)] == [False] * (SUSTAINED_S - 1) + [True]


def test_connection_burst_starts_readers(server):
    assert [server.second(is_burst=True) for _ in range(SUSTAINED_S)][-1]


def test_cpu_starved_busy_server_starts_readers(server):
    assert any(server.second(0.2, (100, 100), wait_s=0.7) for _ in range(SUSTAINED_S))


@pytest.mark.parametrize(
    "asked",
    [
        {"reads": (100, 100), "work_s": 0.3},  # the server is not busy
        {"reads": (100, 100), "work_s": 0.1, "wait_s": 0.6},  # but other programs are
        {"reads": (1000, 0)},  # a single client with sequential queries
        {"reads": (100, 100), "writes": (30, 30)},
        {"reads": (100, 100), "can_help": False},  # this server is a follower
        {},
    ],
)
def test_other_loads_start_no_readers(server, asked):
    assert not any(server.second(**asked) for _ in range(10 * SUSTAINED_S))


@pytest.mark.parametrize(
    ("others", "seconds"),
    [({}, SUSTAINED_ALONE_S), ({"reads": (0, 9)}, SUSTAINED_S), ({"writes": (0, 9)}, SUSTAINED_S)],
)
def test_long_scan_starts_readers_sooner_if_it_delays_others(server, others, seconds):
    started = []
    server.clients.connections[0].session = SimpleNamespace(queries={1: "the scan"})
    for _ in range(seconds):
        server.need.scan_offered()
        started.append(server.second(**others))
    assert started == [False] * (seconds - 1) + [True]


def test_separate_short_loads_do_not_add_up(server):
    for _ in range(10):
        assert not any(server.second(reads=(100, 100)) for _ in range(SUSTAINED_S - 1))
        assert not any(server.second(work_s=0.1) for _ in range(SUSTAINED_S - 1))


def test_queries_of_new_connections_count(server):
    """Some programs open a connection for each request."""
    for number in range(SUSTAINED_S):
        fresh = {number * 2 + at: Counted() for at in range(2)}
        for connection in fresh.values():
            connection.query_count = 1
        server.clients.connections = fresh
        started = server.second()
    assert started


@pytest.mark.parametrize(("queries", "rows", "is_busy"), [(1000, 0, False), (1, 100_000, False), (0, 0, True)])
def test_readers_are_idle_a_minute_after_their_last_load(queries, rows, is_busy):
    detector = IdleDetector(0)
    assert not any(detector.is_idle(0, is_busy=False) for _ in range(IDLE_S - 1))
    detector.rows_read += rows
    assert not detector.is_idle(queries, is_busy=is_busy)
    seconds = [detector.is_idle(queries + 10 * second, is_busy=False) for second in range(IDLE_S)]
    assert seconds == [False] * (IDLE_S - 1) + [True]
