"""The life cycle of a source feed: opening, events, retry delays and cleanup."""

import os
import queue
import socket
import threading
from dataclasses import dataclass, field
from itertools import count
from pathlib import Path
from types import SimpleNamespace

import pytest
from rethinkdb import r

from rewinddb.dump.driver_client import ConnectionParams, ServerUnreachable, get_socket
from rewinddb.migration.replication.worker import feeds, outbox
from rewinddb.migration.replication.worker.feed_channel import FeedWaker
from rewinddb.migration.replication.worker.feeds import (
    MAX_CONCURRENT_OPENS,
    REOPEN_DELAY_S,
    SourceFeed,
)
from rewinddb.migration.replication.worker.messages import (
    BarrierPassed,
    Changes,
    Delays,
    FeedClosed,
    FeedOpened,
    TableSchema,
)
from rewinddb.migration.replication.worker.outbox import EventOutbox, unpack_changes
from rewinddb.model.values.keys import primary_key_bytes
from tests.migration.replication.worker.kit import schema_of
from tests.whole_server import in_thread, whole_server

SYSTEM = r.db("rethinkdb")
DELAYS = Delays(persistent_error_s=7.0)
WAIT_S = 20
NUMBERS = count()


@pytest.fixture(scope="module")
def source(tmp_path_factory):
    with whole_server(tmp_path_factory.mktemp("source") / "data") as server:
        yield server


def new_table(source):
    return schema_of(source.ask(r.table_create(f"t{next(NUMBERS)}", primary_key="key")["config_changes"][0]["new_val"]))


@dataclass(frozen=True)
class Watched(ConnectionParams):
    connections: list = field(default_factory=list)

    def connect(self):
        self.connections.append(super().connect())
        return self.connections[-1]

    @property
    def still_open(self):
        return [connection for connection in self.connections if connection.is_open()]


class FakeWorker:
    """Runs feeds and collects their events. A retry delay is an event too, and lasts until `resume`."""

    def __init__(self, monkeypatch):
        self.waker, self.feeds, self.threads, self.pauses = FeedWaker(), [], [], []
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
                events.put(timeout)
                self.ends.acquire()

        def thread(**options):
            self.threads.append(threading.Thread(**options))
            return self.threads[-1]

        monkeypatch.setattr(
            feeds, "threading", SimpleNamespace(**{**vars(threading), "Event": Pause, "Thread": thread})
        )
        monkeypatch.setattr(feeds, "OPEN_SLOT_TIMEOUT_S", 10 * WAIT_S)

    def follow(self, target, table):
        self.feeds.append(SourceFeed(target, table, EventOutbox(self.events.put), self.waker, DELAYS))
        return self.feeds[-1]

    def expect(self, kind):
        event = self.events.get(timeout=WAIT_S)
        assert isinstance(event, kind), event
        return event

    def resume(self):
        self.pauses[-1].ends.release()

    def stop(self):
        for feed in self.feeds:
            feed.stop()

    def has_ended(self):
        for thread in self.threads:
            thread.join(WAIT_S)
        return not any(thread.is_alive() for thread in self.threads)


@pytest.fixture
def worker(monkeypatch):
    worker = FakeWorker(monkeypatch)
    yield worker
    worker.stop()


@in_thread
def test_feed_delivers_changes_and_closes_its_connection(source, worker):
    table, target = new_table(source), Watched("127.0.0.1", source.port)
    feed = worker.follow(target, table)
    number = worker.expect(FeedOpened).feed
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
        found = worker.expect(Changes)
        assert unpack_changes(found.data) == [(primary_key_bytes(1), old, new)]
        assert (found.table, found.feed) == (table.id, number)
    feed.stop()
    assert worker.expect(FeedClosed).feed == number
    assert worker.has_ended()
    assert (feed.number, target.still_open) == (0, [])


@in_thread
def test_idle_table_passes_repeated_barriers(source, worker):
    table, target = new_table(source), Watched("127.0.0.1", source.port)
    feed = worker.follow(target, table)
    number = worker.expect(FeedOpened).feed
    open_feeds = SYSTEM.table("jobs").filter({"info": {"client_port": target.still_open[0].client_port()}}).count()
    for barrier in (1, 2):
        feed.barrier = barrier
        worker.waker.wake()
        assert worker.expect(BarrierPassed) == BarrierPassed(table.id, number, barrier)
        assert any(source.ask(open_feeds) == 1 for _ in range(1000)), "only the feed stays open"
    source.ask(feed.query().insert({"key": 1}))
    worker.expect(Changes)


@pytest.mark.slow
def test_barriers_leak_no_descriptor():
    waker = FeedWaker()
    awaited, before = waker.signal, len(list(Path("/dev/fd").iterdir()))
    for _ in range(10_000):
        waker.wake()
    assert os.read(awaited.fd, 1) == b"", "a feed that still waits on an old signal is woken"
    assert len(list(Path("/dev/fd").iterdir())) < before + 10


@in_thread
def test_feed_survives_barrier_under_former_name(source, worker):
    table = new_table(source)
    feed = worker.follow(ConnectionParams("127.0.0.1", source.port), table)
    number = worker.expect(FeedOpened).feed
    source.ask(feed.query().config().update({"name": "renamed"}))
    feed.barrier = 1
    worker.waker.wake()
    source.ask(r.table("renamed").insert({"key": 1}))
    worker.expect(Changes)
    feed.table = schema_of(source.ask(r.table("renamed").config()))
    assert worker.expect(BarrierPassed) == BarrierPassed(table.id, number, 1)


@in_thread
def test_feed_reopens_after_delay_that_depends_on_error(source, worker, monkeypatch):
    table, target = new_table(source), Watched("127.0.0.1", source.port)
    monkeypatch.setattr(outbox, "MAX_DOCUMENT_BYTES", 20)
    feed, numbers = worker.follow(target, table), []
    for end, pause_s in (
        (lambda: feed.restart(is_error_persistent=True), 7.0),
        (lambda: source.ask(feed.query().insert({"key": "x" * 20})), DELAYS.persistent_error_s),
        (lambda: get_socket(target.still_open[0]).shutdown(socket.SHUT_RDWR), REOPEN_DELAY_S),
    ):
        numbers.append(worker.expect(FeedOpened).feed)
        end()
        assert worker.expect(FeedClosed).feed == numbers[-1]
        assert (worker.expect(float), feed.number, target.still_open) == (pause_s, 0, [])
        if len(numbers) < 3:
            worker.resume()
    assert numbers == sorted(set(numbers))


@in_thread
def test_unreadable_table_is_retried_slowly(source, worker):
    source.ask(SYSTEM.table("users").insert({"id": "eve", "password": False}))
    target = Watched("127.0.0.1", source.port, "eve")
    worker.follow(target, new_table(source))
    assert "`read` permission" in worker.expect(FeedClosed).reason
    assert (worker.expect(float), target.still_open) == (DELAYS.persistent_error_s, [])


@in_thread
def test_feed_stopped_while_connecting_is_not_opened(source, worker):
    target, connecting, stopped = Watched("127.0.0.1", source.port), threading.Event(), threading.Event()

    def connect_late():
        connecting.set()
        stopped.wait(WAIT_S)
        return target.connect()

    feed = worker.follow(SimpleNamespace(connect=connect_late), new_table(source))
    assert connecting.wait(WAIT_S)
    feed.stop()
    stopped.set()
    worker.expect(FeedClosed)
    assert worker.has_ended()
    assert (len(target.connections), target.still_open) == (1, [])


@pytest.mark.slow
@in_thread
def test_open_feed_frees_its_slot(source, worker):
    table, target = new_table(source), ConnectionParams("127.0.0.1", source.port)
    for _ in range(MAX_CONCURRENT_OPENS + 1):
        worker.follow(target, table)
        worker.expect(FeedOpened)
    worker.stop()
    assert worker.has_ended()


class Hanging:
    """A source on which connecting blocks until the test refuses it."""

    def __init__(self):
        self.came, self.refusals = threading.Semaphore(0), threading.Semaphore(0)
        self.peak = 0
        self._waiting = []

    def connect(self):
        self._waiting.append(None)
        self.peak = max(self.peak, len(self._waiting))
        self.came.release()
        self.refusals.acquire(timeout=2 * WAIT_S)
        self._waiting.pop()
        raise ServerUnreachable("It does not answer.")

    def is_reached_by(self, number):
        return all(self.came.acquire(timeout=WAIT_S) for _ in range(number))


def test_concurrent_opens_are_limited(worker):
    source, before = Hanging(), set(threading.enumerate())
    for _ in range(MAX_CONCURRENT_OPENS + 2):
        worker.follow(source, TableSchema("t", "test", "t"))
    assert source.is_reached_by(MAX_CONCURRENT_OPENS)
    for _ in range(2):
        source.refusals.release()
        assert worker.expect(FeedClosed).reason == "It does not answer."
        assert worker.expect(float) == REOPEN_DELAY_S
        assert source.is_reached_by(1)
    assert source.peak == MAX_CONCURRENT_OPENS
    timers = [thread for thread in set(threading.enumerate()) - before if isinstance(thread, threading.Timer)]
    worker.stop()
    source.refusals.release(MAX_CONCURRENT_OPENS)
    assert worker.has_ended()
    assert all(timer.daemon and timer.finished.wait(WAIT_S) for timer in timers)


def test_hanging_open_frees_its_slot_after_timeout(worker, monkeypatch):
    monkeypatch.setattr(feeds, "OPEN_SLOT_TIMEOUT_S", 0.0)
    source = Hanging()
    for _ in range(MAX_CONCURRENT_OPENS + 1):
        worker.follow(source, TableSchema("t", "test", "t"))
    assert source.is_reached_by(MAX_CONCURRENT_OPENS + 1)
    worker.stop()
    source.refusals.release(MAX_CONCURRENT_OPENS + 1)
    assert worker.has_ended()
