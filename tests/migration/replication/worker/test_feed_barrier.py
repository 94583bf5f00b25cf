"""A feed passes a barrier only when no change is in flight."""

import select
import socket
from collections import deque
from threading import Thread
from types import SimpleNamespace

import pytest

from rewinddb.migration.replication.worker.feed_barrier import ROUND_TRIPS, BarrierRounds, FeedBarrier


class Cursor:
    """A feed's cursor. `to_come` has the change that arrives during each round trip, if any."""

    def __init__(self, *to_come):
        self.items = deque()
        self.error = None
        self.to_come = deque(to_come)
        self.fetched = 0
        self.conn = SimpleNamespace(_cursor_cache={1: self})

    def _maybe_fetch_batch(self):
        self.fetched += 1


@pytest.fixture
def wires():
    ours, theirs = socket.socketpair()
    with ours, theirs:
        yield ours, theirs


@pytest.fixture
def connection(wires, monkeypatch):
    monkeypatch.setattr("rewinddb.migration.replication.worker.feed_barrier.get_socket", lambda connection: wires[0])
    return object()


def make_barrier(rounds, cursor):
    queried, passed = [], []

    def query_shards(connection):
        queried.append(connection)
        if cursor.to_come and (change := cursor.to_come.popleft()):
            cursor.items.append(change)

    return FeedBarrier(rounds, query_shards, passed.append), queried, passed


def test_barrier_is_not_passed_while_changes_arrive(wires, connection):
    rounds, cursor = BarrierRounds(), Cursor(None, "late", None, "later")
    barrier, queried, passed = make_barrier(rounds, cursor)
    rounds.request(7)
    for change in ("late", "later"):
        barrier.wait(connection, cursor)
        assert list(cursor.items) == [change]
        assert passed == []
        cursor.items.clear()
    wires[1].send(b"more")
    barrier.wait(connection, cursor)
    assert passed == [7]
    assert len(queried) == 3 * ROUND_TRIPS
    barrier.wait(connection, cursor)
    assert passed == [7]  # once per round


def test_blocked_feed_wakes_for_barrier(wires, connection):
    rounds, cursor = BarrierRounds(), Cursor()
    barrier, _, passed = make_barrier(rounds, cursor)
    waiting = Thread(target=barrier.wait, args=(connection, cursor))
    waiting.start()
    for number in (1, 2):
        rounds.request(number)
        while number not in passed:
            waiting.join(0.001)
    wires[1].send(b"more")
    waiting.join()
    assert passed == [1, 2]


def test_ended_feed_does_not_block(connection):
    cursor = Cursor()
    cursor.error = EOFError()
    barrier, queried, passed = make_barrier(BarrierRounds(), cursor)
    barrier.wait(connection, cursor)
    assert queried == passed == []


def test_buffered_tls_data_does_not_block(monkeypatch):
    wire, cursor = SimpleNamespace(pending=lambda: 5), Cursor()
    monkeypatch.setattr("rewinddb.migration.replication.worker.feed_barrier.get_socket", lambda connection: wire)
    barrier, queried, _ = make_barrier(BarrierRounds(), cursor)
    barrier.wait(object(), cursor)
    assert (cursor.fetched, queried) == (1, [])


def is_readable(file):
    poll = select.poll()
    poll.register(file, select.POLLIN)
    return bool(poll.poll(0))


def test_new_round_supersedes_all_earlier_ones():
    rounds, queried = BarrierRounds(), []
    for number in (1, 2, 3):
        queried.append(rounds.current.superseded_fd)
        rounds.request(number)
        assert [is_readable(file) for file in (*queried, rounds.current.superseded_fd)] == [True] * number + [False]
