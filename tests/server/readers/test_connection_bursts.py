"""Readers accept connections directly during connection bursts."""

from types import SimpleNamespace

import pytest

from rewinddb.server.readers.read_load import BURST_CONNECTIONS_PER_S, ConnectionBurstDetector


class Reader:
    """A fake `ReaderHandle`."""

    is_available, is_scanner, is_accepting = True, False, False

    def accept(self, listening):
        self.is_accepting, self.listening = True, list(listening)

    def stop_accepting(self):
        self.is_accepting = False


@pytest.fixture
def server():
    """`second(opened)` simulates a second in which `opened` clients connect."""
    clients = SimpleNamespace(connections_total=0, connection_count=1, limits=SimpleNamespace(max_connections=100))
    detector, reader = ConnectionBurstDetector(clients, lambda: [7, 8]), Reader()

    def second(opened, is_leader=True):
        clients.connections_total += opened
        detector.update()
        detector.share_listening_sockets([reader], is_leader)
        return reader.is_accepting

    return SimpleNamespace(second=second, clients=clients, reader=reader)


def test_burst_detection_has_hysteresis(server):
    assert [
        server.second(opened)
        for opened in (
            BURST_CONNECTIONS_PER_S - 1,
            BURST_CONNECTIONS_PER_S,
            BURST_CONNECTIONS_PER_S - 1,
            BURST_CONNECTIONS_PER_S // 2,
            BURST_CONNECTIONS_PER_S // 2 - 1,
            BURST_CONNECTIONS_PER_S - 1,
        )
    ] == [
        False,
        True,
        True,
        True,
        False,
        False,
    ]
    assert server.reader.listening == [7, 8]


def test_readers_of_a_follower_do_not_accept(server):
    assert not server.second(BURST_CONNECTIONS_PER_S, is_leader=False)
    assert server.second(BURST_CONNECTIONS_PER_S)
    assert not server.second(BURST_CONNECTIONS_PER_S, is_leader=False)


def test_readers_do_not_accept_near_the_connection_limit(server):
    assert server.second(BURST_CONNECTIONS_PER_S)
    server.clients.connection_count = 50
    assert not server.second(BURST_CONNECTIONS_PER_S)


@pytest.mark.parametrize("state", [{"is_available": False}, {"is_scanner": True}])
def test_unavailable_or_scan_reader_does_not_accept(server, state):
    vars(server.reader).update(state)
    assert not server.second(BURST_CONNECTIONS_PER_S)
