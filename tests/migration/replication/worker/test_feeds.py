"""A feed from its beginning to its end: whose turn it is, what it tells, how long it rests, what it leaves open."""

import queue
import socket
import threading
from dataclasses import dataclass, field
from itertools import count
from types import SimpleNamespace

import pytest
from rethinkdb import r

from rewinddb.dump.driver_client import ConnectionParams, ServerUnreachable, get_socket
from rewinddb.migration.replication.worker import feeds, outbox
from rewinddb.migration.replication.worker.feed_barrier import BarrierRounds
from rewinddb.migration.replication.worker.feeds import (
    MAX_CONCURRENT_OPENS,
    PERSISTENT_ERROR_DELAY_S,
    REOPEN_DELAY_S,
    SourceFeed,
)
from rewinddb.migration.replication.worker.outbox import CHANGES, EventOutbox, unpack_changes
from rewinddb.model.keys import primary_key_bytes
from tests.whole_server import in_thread, whole_server

SYSTEM = r.db("rethinkdb")
WAIT_S = 20
NUMBERS = count()


@pytest.fixture(scope="module")
def source(tmp_path_factory):
    with whole_server(tmp_path_factory.mktemp("source") / "data") as server:
        yield server


def new_table(source):
    """Its row of `table_config`."""
    return source.ask(r.table_create(f"t{next(NUMBERS)}", primary_key="key")["config_changes"][0]["new_val"])


@dataclass(frozen=True)
class Watched(ConnectionParams):
    connections: list = field(default_factory=list)

    def connect(self):
        self.connections.append(super().connect())
        return self.connections[-1]

    @property
    def still_open(self):
        return [connection for connection in self.connections if connection.is_open()]


class Child:
    """Has feeds, and hears what they tell. A pause is an event, too, and lasts until the test ends it."""

    def __init__(self, monkeypatch):
        self.rounds, self.feeds, self.threads, self.pauses = BarrierRounds(), [], [], []
        self.events = events = queue.SimpleQueue()
        pauses = self.pauses

        class Pause(threading.Event):
            def __init__(self):
                super().__init__()
                self.ends = threading.Semaphore(0)
                pauses.append(self)

            def set(self):
                super().set()
                self.ends.release()

            def wait(self, timeout):
                events.put(("pause", timeout))
                self.ends.acquire()

        def thread(**options):
            self.threads.append(threading.Thread(**options))
            return self.threads[-1]

        monkeypatch.setattr(
            feeds, "threading", SimpleNamespace(**{**vars(threading), "Event": Pause, "Thread": thread})
        )
        monkeypatch.setattr(feeds, "OPEN_SLOT_TIMEOUT_S", 10 * WAIT_S)

    def send_event(self, event, size, **fields):
        self.events.put((event, fields))

    def follow(self, target, table):
        self.feeds.append(SourceFeed(target, table, EventOutbox(self), self.rounds))
        return self.feeds[-1]

    def hears(self, wanted):
        """The next event, which has to be of this kind."""
        event, told = self.events.get(timeout=WAIT_S)
        assert event == wanted, told
        return told

    def go_on(self):
        self.pauses[-1].ends.release()

    def stop(self):
        for feed in self.feeds:
            feed.stop()

    def has_ended(self):
        for thread in self.threads:
            thread.join(WAIT_S)
        return not any(thread.is_alive() for thread in self.threads)


@pytest.fixture
def child(monkeypatch):
    child = Child(monkeypatch)
    yield child
    child.stop()


@in_thread
def test_a_feed_tells_each_change_until_it_is_stopped_and_leaves_nothing(source, child):
    table, target = new_table(source), Watched("127.0.0.1", source.port)
    feed = child.follow(target, table)
    about = {"table": table["id"], "feed": child.hears("opened")["feed"]}
    [connection] = target.still_open
    if hasattr(socket, "TCP_KEEPIDLE"):
        assert get_socket(connection).getsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPIDLE) <= 30, (
            "a dead link is noticed"
        )
    rows, first, second = feed.query(), b'{"key":1}', b'{"key":1,"n":2}'
    for write, old, new in (
        (rows.insert({"key": 1}), None, first),
        (rows.update({"n": 2}), first, second),
        (rows.delete(), second, None),
    ):
        source.ask(write)
        told = child.hears(CHANGES)
        assert unpack_changes(told["data"]) == [(primary_key_bytes(1), old, new)]
        assert about.items() <= told.items()
    feed.stop()
    assert about.items() <= child.hears("closed").items()
    assert child.has_ended()
    assert (feed.number, target.still_open) == (0, [])


@in_thread
def test_a_table_that_nobody_writes_to_proves_again_and_again_that_all_has_arrived(source, child):
    """The last answers to the questions of a proof come after it, and are no change that could be waited for."""
    table, target = new_table(source), Watched("127.0.0.1", source.port)
    feed = child.follow(target, table)
    about = {"table": table["id"], "feed": child.hears("opened")["feed"]}
    cursors = target.still_open[0]._instance._cursor_cache
    for number in (1, 2):
        child.rounds.ask(number)
        assert child.hears("arrived") == {**about, "round": number}
        assert any(len(cursors) == 1 or source.ask(r.expr(False)) for _ in range(1000)), "only the feed stays open"
    source.ask(feed.query().insert({"key": 1}))
    child.hears(CHANGES)


@in_thread
def test_a_feed_is_opened_anew_after_a_pause_which_is_long_where_there_is_no_hope(source, child, monkeypatch):
    table, target = new_table(source), Watched("127.0.0.1", source.port)
    monkeypatch.setattr(outbox, "MAX_DOCUMENT_BYTES", 20)
    feed, numbers = child.follow(target, table), []
    for end, pause_s in (
        (lambda: feed.restart(7.0), 7.0),
        (lambda: source.ask(feed.query().insert({"key": "x" * 20})), PERSISTENT_ERROR_DELAY_S),
        (lambda: get_socket(target.still_open[0]).shutdown(socket.SHUT_RDWR), REOPEN_DELAY_S),
    ):
        numbers.append(child.hears("opened")["feed"])
        end()
        assert child.hears("closed")["feed"] == numbers[-1]
        assert (child.hears("pause"), feed.number, target.still_open) == (pause_s, 0, [])
        if len(numbers) < 3:
            child.go_on()
    assert numbers == sorted(set(numbers))


@in_thread
def test_a_table_that_may_not_be_read_is_seldom_tried(source, child):
    source.ask(SYSTEM.table("users").insert({"id": "eve", "password": False}))
    target = Watched("127.0.0.1", source.port, "eve")
    child.follow(target, new_table(source))
    assert "`read` permission" in child.hears("closed")["why"]
    assert (child.hears("pause"), target.still_open) == (PERSISTENT_ERROR_DELAY_S, [])


@in_thread
def test_a_feed_that_is_stopped_before_it_has_its_connection_is_not_opened(source, child):
    target, connecting, stopped = Watched("127.0.0.1", source.port), threading.Event(), threading.Event()

    def connect_late():
        connecting.set()
        stopped.wait(WAIT_S)
        return target.connect()

    feed = child.follow(SimpleNamespace(connect=connect_late), new_table(source))
    assert connecting.wait(WAIT_S)
    feed.stop()
    stopped.set()
    child.hears("closed")
    assert child.has_ended()
    assert (len(target.connections), target.still_open) == (1, [])


@in_thread
def test_a_feed_that_is_open_keeps_no_other_from_being_opened(source, child):
    table, target = new_table(source), ConnectionParams("127.0.0.1", source.port)
    for _ in range(MAX_CONCURRENT_OPENS + 1):
        child.follow(target, table)
        child.hears("opened")
    child.stop()
    assert child.has_ended()


class Hanging:
    """A source that keeps each connection waiting until the test has it refused."""

    def __init__(self):
        self.came, self.refusals = threading.Semaphore(0), threading.Semaphore(0)
        self.most = 0
        self._waiting = []

    def connect(self):
        self._waiting.append(None)
        self.most = max(self.most, len(self._waiting))
        self.came.release()
        self.refusals.acquire(timeout=2 * WAIT_S)
        self._waiting.pop()
        raise ServerUnreachable("It does not answer.")

    def is_reached_by(self, number):
        return all(self.came.acquire(timeout=WAIT_S) for _ in range(number))


def test_so_many_feeds_are_opened_at_once_and_one_that_fails_makes_room_for_the_next(child):
    source, before = Hanging(), set(threading.enumerate())
    for _ in range(MAX_CONCURRENT_OPENS + 2):
        child.follow(source, {"id": "t"})
    assert source.is_reached_by(MAX_CONCURRENT_OPENS)
    for _ in range(2):
        source.refusals.release()
        assert child.hears("closed")["why"] == "It does not answer."
        assert child.hears("pause") == REOPEN_DELAY_S
        assert source.is_reached_by(1)
    assert source.most == MAX_CONCURRENT_OPENS
    timers = [thread for thread in set(threading.enumerate()) - before if isinstance(thread, threading.Timer)]
    child.stop()
    source.refusals.release(MAX_CONCURRENT_OPENS)
    assert child.has_ended()
    assert all(timer.daemon and timer.finished.wait(WAIT_S) for timer in timers)


def test_tables_that_hang_keep_others_waiting_for_a_while_only(child, monkeypatch):
    monkeypatch.setattr(feeds, "OPEN_SLOT_TIMEOUT_S", 0.0)
    source = Hanging()
    for _ in range(MAX_CONCURRENT_OPENS + 1):
        child.follow(source, {"id": "t"})
    assert source.is_reached_by(MAX_CONCURRENT_OPENS + 1)
    child.stop()
    source.refusals.release(MAX_CONCURRENT_OPENS + 1)
    assert child.has_ended()
