"""A feed proves that it has told all: on its own connection, and not while something still comes."""

import select
import socket
from collections import deque
from threading import Thread
from types import SimpleNamespace

import pytest

from rewinddb.migration.replication.worker.feed_barrier import ROUND_TRIPS, BarrierRounds, FeedBarrier


class Cursor:
    """Of the feed. to_come: what it gets when questions are answered, in turn."""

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


def arrival(rounds, cursor):
    asked, proved = [], []

    def ask(connection):
        asked.append(connection)
        if cursor.to_come and (told := cursor.to_come.popleft()):
            cursor.items.append(told)

    return FeedBarrier(rounds, ask, proved.append), asked, proved


def test_nothing_is_proved_while_something_comes(wires, connection):
    rounds, cursor = BarrierRounds(), Cursor(None, "late", None, "later")
    here, asked, proved = arrival(rounds, cursor)
    rounds.ask(7)
    for told in ("late", "later"):
        here.rest(connection, cursor)
        assert list(cursor.items) == [told]
        assert proved == []
        cursor.items.clear()
    wires[1].send(b"more")
    here.rest(connection, cursor)
    assert proved == [7]
    assert len(asked) == 3 * ROUND_TRIPS
    here.rest(connection, cursor)
    assert proved == [7]  # once for each round


def test_who_waits_for_changes_hears_of_a_round(wires, connection):
    rounds, cursor = BarrierRounds(), Cursor()
    here, _, proved = arrival(rounds, cursor)
    waiting = Thread(target=here.rest, args=(connection, cursor))
    waiting.start()
    for number in (1, 2):
        rounds.ask(number)
        while number not in proved:
            waiting.join(0.001)
    wires[1].send(b"more")
    waiting.join()
    assert proved == [1, 2]


def test_a_feed_that_has_ended_is_not_waited_for(connection):
    cursor = Cursor()
    cursor.error = EOFError()
    here, asked, proved = arrival(BarrierRounds(), cursor)
    here.rest(connection, cursor)
    assert asked == proved == []


def test_what_tls_has_received_already_is_not_waited_for(monkeypatch):
    """The socket has nothing to read then. More is asked for before anything is waited for."""
    wire, cursor = SimpleNamespace(pending=lambda: 5), Cursor()
    monkeypatch.setattr("rewinddb.migration.replication.worker.feed_barrier.get_socket", lambda connection: wire)
    here, asked, _ = arrival(BarrierRounds(), cursor)
    here.rest(object(), cursor)
    assert (cursor.fetched, asked) == (1, [])


def is_readable(file):
    poll = select.poll()
    poll.register(file, select.POLLIN)
    return bool(poll.poll(0))


def test_each_round_ends_the_one_before_and_no_other():
    rounds, asked = BarrierRounds(), []
    for number in (1, 2, 3):
        asked.append(rounds.asked.over)
        rounds.ask(number)
        assert [is_readable(file) for file in (*asked, rounds.asked.over)] == [True] * number + [False]
