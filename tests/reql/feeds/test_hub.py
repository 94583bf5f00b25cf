"""The feed hub delivers each change once and in order, with bounded queues."""

from itertools import product
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from rewinddb.model.errors import ReqlOpFailedError, ReqlPermissionError
from rewinddb.reql.feeds.channel import MAX_QUEUED_BYTES, Subscription
from rewinddb.reql.feeds.hub import MAX_PAUSE_S, PAUSE_PER_READER_S, ROUND_S, FeedHub
from rewinddb.reql.feeds.resume import PastChange

TABLE = 7


class HubHarness:
    """A hub, the tables that it watches, and a growing log."""

    def __init__(self, *later: Any, **options: Any) -> None:
        self.watched: set[int] = set()
        self.soon: list[Any] = []
        self.hub = FeedHub(self.watched.add, self.watched.discard, self.soon.append, *later, **options)
        self.log_index = 0

    def change(self, *keys: bytes, table_id: int = TABLE, new: bytes = b"1") -> None:
        """Applies one entry that changes these rows."""
        self.log_index += 1
        self.hub.on_changes(self.log_index, 0, [PastChange(table_id, key, None, new) for key in keys])

    def run_iteration(self) -> None:
        """Runs the scheduled callbacks."""
        due, self.soon[:] = list(self.soon), []
        for call in due:
            call()


def taken(feed: Subscription) -> list[tuple[int, bytes, int]]:
    return [(change.log_index, change.key, change.ordinal) for change in feed.take_changes()]


def test_feed_receives_later_changes_in_order():
    harness = HubHarness()
    first = harness.hub.subscribe(TABLE, 100)
    harness.change(b"a", b"b")
    second = harness.hub.subscribe(TABLE, 100)
    harness.change(b"c")
    harness.change(b"x", table_id=TABLE + 1)
    assert taken(second) == [(2, b"c", 0)]
    assert taken(first) == [(1, b"a", 0), (1, b"b", 1), (2, b"c", 0)]
    assert taken(first) == []


def test_a_table_is_watched_while_it_has_feeds():
    harness = HubHarness()
    feeds = [
        harness.hub.subscribe(TABLE, 1),
        harness.hub.subscribe(TABLE, 1, b"a"),
        harness.hub.subscribe(TABLE, 1, b"a"),
    ]
    assert (harness.watched, harness.hub.open_count) == ({TABLE}, 3)
    for feed in feeds:
        assert harness.watched == {TABLE}
        feed.close()
        feed.close()
    assert (harness.watched, harness.hub.open_count) == (set(), 0)


def test_point_feed_ignores_other_rows():
    harness = HubHarness()
    feed = harness.hub.subscribe(TABLE, 100, b"b")
    woken: list[int] = []
    feed.listen(lambda: woken.append(1))
    harness.change(b"a", b"c")
    harness.run_iteration()
    assert (feed.has_changes, woken) == (False, [])
    harness.change(b"a", b"b")
    harness.run_iteration()
    assert woken == [1]
    assert taken(feed) == [(2, b"b", 1)]


class EagerQueue:
    """A model of RethinkDB's overflow rule, with one queue per reader."""

    def __init__(self, limit: int) -> None:
        self.limit = limit
        self.queue: list[int] = []
        self.skipped = 0

    def push(self, number: int) -> None:
        if len(self.queue) >= self.limit:
            self.skipped += len(self.queue) + 1
            self.queue.clear()
        else:
            self.queue.append(number)

    def read(self) -> tuple[int, list[int]]:
        skipped, self.skipped = self.skipped, 0
        taken, self.queue = self.queue, []
        return skipped, taken


@given(
    st.lists(st.integers(1, 6), min_size=1, max_size=4),
    st.lists(st.one_of(st.integers(-9, -1), st.integers(0, 3)), max_size=60),
)
def test_overflow_matches_a_queue_per_feed(limits, steps):
    harness = HubHarness()
    feeds = [harness.hub.subscribe(TABLE, limit) for limit in limits]
    queues = [EagerQueue(limit) for limit in limits]
    for step in [*steps, *range(len(limits))]:
        if step < 0:  # a write of that many rows
            harness.change(*(b"%d" % number for number in range(-step)))
            for queue, ordinal in product(queues, range(-step)):
                queue.push((harness.log_index, ordinal))
        elif step < len(limits):
            skipped, expected = queues[step].read()
            assert feeds[step].take_skipped() == skipped
            assert [(change.log_index, change.ordinal) for change in feeds[step].take_changes()] == expected


def test_backlog_of_idle_reader_is_dropped():
    harness = HubHarness()
    idle_feed, reader = harness.hub.subscribe(TABLE, 10), harness.hub.subscribe(TABLE, 1000)
    for _ in range(30):
        harness.change(b"a")
        assert idle_feed.queued_count <= 15
    assert len(taken(reader)) == 30
    assert (idle_feed.take_skipped(), len(taken(idle_feed))) == (22, 8)


def test_backlog_is_bounded_in_bytes():
    harness = HubHarness()
    idle_feed = harness.hub.subscribe(TABLE, 100_000)
    for _ in range(20):
        harness.change(b"a", new=bytes(MAX_QUEUED_BYTES // 8))
        assert idle_feed.tail.size - idle_feed.at.size <= MAX_QUEUED_BYTES
    assert (idle_feed.take_skipped(), idle_feed.queued_count) == (18, 2)


def test_memory_shortage_overflows_only_the_feeds_that_lag():
    harness = HubHarness()
    stalled, failed, current = (harness.hub.subscribe(TABLE, 1000) for _ in range(3))
    failed.fail(ReqlOpFailedError("It never reads the changes, but keeps them alive."))
    for _ in range(10):
        taken(current)
        harness.change(b"a", new=bytes(100_000))
    [queue] = harness.hub.queues()
    assert queue.queued_bytes() == pytest.approx(1_000_000, rel=0.01)
    queue.overflow()
    assert queue.queued_bytes() == pytest.approx(100_000, rel=0.01)
    assert (stalled.take_skipped(), current.take_skipped(), len(taken(current))) == (10, 0, 1)


@pytest.mark.slow
def test_long_backlog_is_freed_without_recursion():
    harness = HubHarness()
    feed = harness.hub.subscribe(TABLE, 1_000_000)
    for _ in range(200_000):
        harness.change(b"a")
    assert feed.queued_count == 200_000
    feed.at = feed.tail
    feed.close()


def test_take_links_respects_the_byte_limit():
    harness = HubHarness()
    feed = harness.hub.subscribe(TABLE, 100)
    for _ in range(5):
        harness.change(b"a", new=bytes(10))
    assert [len(feed.take_links(25)) for _ in range(3)] == [3, 2, 0]


def test_dropped_table_fails_feeds_after_queued_changes():
    harness = HubHarness()
    feed = harness.hub.subscribe(TABLE, 100)
    woken: list[int] = []
    harness.change(b"a")
    feed.listen(lambda: woken.append(1))
    harness.hub.on_table_dropped(TABLE)
    harness.run_iteration()
    assert woken == [1]
    assert len(feed.take_changes()) == 1
    with pytest.raises(ReqlOpFailedError, match="aborted"):
        feed.take_changes()


def test_revoked_permission_discards_queued_changes():
    harness = HubHarness()
    feed = harness.hub.subscribe(TABLE, 100)

    def guard() -> None:
        raise ReqlPermissionError("no")

    feed.guard = guard
    harness.change(b"a")
    harness.hub.recheck()
    harness.change(b"b")
    assert feed.take_skipped() == 0
    with pytest.raises(ReqlPermissionError):
        feed.take_changes()


def test_cancelled_listener_is_not_woken():
    harness = HubHarness()
    feed, other = harness.hub.subscribe(TABLE, 100), harness.hub.subscribe(TABLE, 100)
    other.listen(lambda: None)
    for _ in range(3):
        feed.listen(lambda: pytest.fail("woken"))
        feed.unlisten()
    assert list(feed.channel.waiting) == [other]
    feed.listen(lambda: pytest.fail("woken"))
    feed.close()
    harness.change(b"a")
    harness.run_iteration()


class ClockedHarness(HubHarness):
    """Adds a clock that only the test advances."""

    def __init__(self) -> None:
        self.now_s = 100.0
        self.later: list[tuple[float, Any]] = []
        super().__init__(lambda seconds, call: self.later.append((seconds, call)), seconds=lambda: self.now_s)


def test_first_change_is_immediate_and_later_ones_are_batched():
    harness = ClockedHarness()
    feeds = [harness.hub.subscribe(TABLE, 100) for _ in range(10)]
    events: list[int] = []

    def listen() -> None:
        for feed in feeds:
            feed.listen(lambda feed=feed: events.append(len(feed.take_changes())))

    listen()
    harness.change(b"a")
    assert (len(harness.soon), harness.later) == (1, [])
    harness.run_iteration()
    assert events == [1] * 10
    listen()
    harness.change(b"a")
    harness.change(b"b")
    harness.run_iteration()  # no write is waiting
    assert events == [1] * 10
    [(seconds, call)] = harness.later
    assert seconds == pytest.approx(10 * PAUSE_PER_READER_S)
    call()
    assert events == [1] * 10 + [2] * 10
    harness.later.clear()
    listen()
    harness.now_s += 1.0
    harness.change(b"c")
    assert (len(harness.soon), harness.later) == (1, [])


def test_reader_that_returns_during_a_pause_joins_the_next_round():
    harness = ClockedHarness()
    feeds = [harness.hub.subscribe(TABLE, 100) for _ in range(10)]
    events: list[int] = []

    def reader(feed: Subscription) -> Any:
        return lambda: events.append(len(feed.take_changes()))

    for feed in feeds:
        assert not feed.waits_for_round(reader(feed))
        feed.listen(reader(feed))
    harness.change(b"a")
    harness.run_iteration()
    harness.change(b"b")
    for feed in feeds:
        assert feed.waits_for_round(reader(feed))
    harness.change(b"c")
    harness.run_iteration()
    assert events == [1] * 10
    [(seconds, call)] = harness.later
    assert seconds == pytest.approx(10 * PAUSE_PER_READER_S)
    harness.now_s += seconds
    call()
    assert events == [1] * 10 + [2] * 10
    harness.now_s += MAX_PAUSE_S
    harness.change(b"d")
    harness.run_iteration()
    harness.now_s += MAX_PAUSE_S
    assert not feeds[0].waits_for_round(reader(feeds[0]))


def test_round_wakes_each_reader_once():
    harness = ClockedHarness()
    feeds = [harness.hub.subscribe(TABLE, 100) for _ in range(100)]
    events: list[Subscription] = []

    def wake(feed: Subscription) -> None:
        events.append(feed)
        feed.take_changes()
        harness.now_s += ROUND_S / 20
        harness.change(b"b")
        assert feed.waits_for_round(lambda: wake(feed))

    for feed in feeds:
        feed.listen(lambda feed=feed: wake(feed))
    harness.change(b"a")
    while harness.soon:
        harness.run_iteration()
    assert events == feeds
    [(seconds, _)] = harness.later
    assert seconds == pytest.approx(MAX_PAUSE_S)


def test_pause_is_capped():
    harness = ClockedHarness()
    feed = harness.hub.subscribe(TABLE, 100)
    for other in [harness.hub.subscribe(TABLE, 100) for _ in range(1000)]:
        other.listen(lambda: None)
    harness.change(b"a")
    harness.run_iteration()
    feed.listen(lambda: None)
    harness.change(b"a")
    assert [seconds for seconds, _ in harness.later] == [pytest.approx(MAX_PAUSE_S)]


def test_round_yields_between_time_slices():
    harness = ClockedHarness()
    events: list[int] = []

    def wake() -> None:
        events.append(1)
        harness.now_s += ROUND_S / 20

    for feed in [harness.hub.subscribe(TABLE, 100) for _ in range(100)]:
        feed.listen(wake)
    harness.change(b"a")
    harness.run_iteration()
    assert 16 <= len(events) <= 48
    while harness.soon:
        harness.run_iteration()
    assert len(events) == 100
    assert harness.later == []


def writer(harness: HubHarness, events: list[Any], name: str) -> None:
    """Changes a row, and acknowledges the write as the log does."""
    harness.change(b"a")
    later = harness.hub.when_delivered(harness.log_index)
    if later is None:
        events.append(name)
    else:
        later.append(lambda: events.append(name))


def test_write_is_acknowledged_after_waiting_readers_are_woken():
    harness = ClockedHarness()
    events: list[Any] = []

    def listen(number: int) -> None:
        feed = harness.hub.subscribe(TABLE, 100)

        def wake() -> None:
            events.append(number)
            harness.now_s += ROUND_S / 20

        feed.listen(wake)

    for number in range(50):
        listen(number)
    writer(harness, events, "first")
    harness.run_iteration()
    assert 0 < len(events) < 50
    writer(harness, events, "second")  # the remaining readers of this round receive it too
    while harness.soon:
        harness.run_iteration()
    assert events == [*range(50), "first", "second"]


def test_write_during_a_round_waits_for_the_next_round():
    harness = ClockedHarness()
    events: list[Any] = []
    early, late = harness.hub.subscribe(TABLE, 100), harness.hub.subscribe(TABLE, 100)

    def wake() -> None:
        events.append("early")
        late.listen(lambda: events.append("late"))
        writer(harness, events, "second")

    early.listen(wake)
    writer(harness, events, "first")
    harness.run_iteration()
    assert events == ["early", "first"]
    [(_, call)] = harness.later
    call()
    assert events == ["early", "first", "late", "second"]


def test_pause_ends_once_the_previous_writers_are_back():
    harness = ClockedHarness()
    events: list[Any] = []

    def listen() -> None:
        harness.hub.subscribe(TABLE, 100).listen(lambda: events.append("a reader"))

    for names in (["one", "two"], ["three", "four"], ["five"]):
        events.clear()
        listen()
        for name in names:
            assert events == []
            writer(harness, events, name)
            if name == "three":
                harness.run_iteration()
        harness.run_iteration()
        if names == ["five"]:
            assert events == []
            harness.later[-1][1]()
        assert events == ["a reader", *names]


def test_write_is_acknowledged_after_busy_readers_finish():
    harness = ClockedHarness()
    events: list[Any] = []
    busy_checks = iter([True, True, True, False])
    harness.hub.subscribe(TABLE, 100).listen(lambda: lambda: next(busy_checks))
    writer(harness, events, "first")
    harness.run_iteration()
    harness.hub.subscribe(TABLE, 100).listen(lambda: events.append("another reader"))
    writer(harness, events, "second")
    for _ in range(2):
        harness.run_iteration()
        assert "first" not in events
    harness.now_s += 1
    for _, call in harness.later:
        call()
    while harness.soon:
        harness.run_iteration()
    assert events == ["another reader", "second", "first"]


def test_write_without_waiting_readers_is_acknowledged_immediately():
    harness = HubHarness()
    events: list[Any] = []
    writer(harness, events, "no feed")
    harness.hub.subscribe(TABLE, 100)
    writer(harness, events, "a feed without a waiting reader")
    harness.hub.subscribe(TABLE + 1, 100).listen(lambda: events.append("another table's"))
    writer(harness, events, "another table")
    assert events == ["no feed", "a feed without a waiting reader", "another table"]
