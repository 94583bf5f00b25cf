"""Only the changes that a reader will receive count towards its queue size."""

import random

import pytest
from rethinkdb import r

from rewinddb.reql.feeds import channel
from tests.reql.feeds.draining import drain
from tests.reql.feeds.kit import CONTINUE, Server, T

QUEUE = {"changefeed_queue_size": 10}
HIGH = r.row["a"] > 100


def read_late(feed, *writes, delivers=True):
    """Opens a feed, and reads it only after all writes."""
    server = Server()
    driver = server.connect()
    driver.open_feed(1, feed)
    for write in writes:
        (server.write if delivers else server.world.run)(write)
    driver.send(1, CONTINUE)
    server.world.deliver()
    return drain(driver)


def insert(low, high, a):
    return T.insert([{"id": n, "a": a} for n in range(low, high)])


@pytest.mark.parametrize("delivers", [True, False])
@pytest.mark.parametrize(
    "feed",
    [T.filter(HIGH).changes(**QUEUE), T.changes(**QUEUE).filter(r.row["new_val"]["a"] > 100)],
    ids=["before", "after"],
)
def test_changes_that_a_filter_drops_do_not_count(feed, delivers):
    writes = insert(10, 12, 101), insert(100, 400, 1), insert(12, 13, 101), insert(400, 405, 1)
    assert [change["new_val"]["id"] for change in read_late(feed, *writes, delivers=delivers)] == [10, 11, 12]


def test_changes_of_other_fields_do_not_count():
    writes = [T.update({"b": n}) for n in range(9)]
    found = read_late(T.pluck("a").changes(**QUEUE), *writes, T.get(0).update({"a": 7}))
    assert found == [{"old_val": {"a": 0}, "new_val": {"a": 7}}]


@pytest.mark.parametrize("selection", [T, T.get(0), T.get_all(0), T.filter(r.row["a"] >= 0)], ids=range(4))
def test_squashed_changes_count_once(selection):
    found = read_late(selection.changes(squash=True, **QUEUE), *[T.get(0).update({"a": n}) for n in range(1, 50)])
    assert found == [{"old_val": {"id": 0, "a": 0}, "new_val": {"id": 0, "a": 49}}]


def test_overflow_reports_the_number_of_changes_that_the_reader_lost():
    found = read_late(T.filter(HIGH).changes(**QUEUE), insert(10, 35, 101), insert(100, 200, 1), insert(35, 36, 101))
    assert found[0] == {"error": "Changefeed cache over array size limit, skipped 22 elements."}
    assert [change["new_val"]["id"] for change in found[1:]] == [32, 33, 34, 35]


LATER_TERMS = {
    "filter": lambda feed: feed.filter(r.row["new_val"]["a"] > 100),
    "field": lambda feed: feed["new_val"],
    "pluck": lambda feed: feed.pluck("new_val"),
    "map": lambda feed: feed.map(lambda change: change["new_val"].default(None)),
    "has_fields": lambda feed: feed.has_fields("new_val"),
    "union": lambda feed: feed.union(T.get(-1).changes())["new_val"],
}


@pytest.mark.parametrize("name", LATER_TERMS)
def test_feed_fails_if_its_terms_remove_the_notice_of_an_overflow(name):
    server = Server()
    driver = server.connect()
    driver.open_feed(1, LATER_TERMS[name](T.changes(**QUEUE)))
    server.write(insert(10, 35, 101))
    driver.send(1, CONTINUE)
    server.world.deliver()
    [(_, response)] = driver.read_responses()
    assert "skipped 22 elements" in response["r"][0] and "was closed" in response["r"][0]


@pytest.mark.parametrize("options", [{}, {"squash": True}, {"include_positions": True}], ids=str)
@pytest.mark.parametrize("selection", [T, T.between(50, 500), T.filter(HIGH), T.union(T.get_all(-1))], ids=range(4))
def test_changes_of_a_large_write_that_fit_after_an_overflow_are_delivered(selection, options):
    error, *rest = read_late(selection.changes(changefeed_queue_size=100, **options), insert(100, 300, 101))
    assert error == {"error": "Changefeed cache over array size limit, skipped 101 elements."}
    assert [change["new_val"]["id"] for change in rest] == list(range(201, 300))


def test_dropped_changes_do_not_count_towards_the_size_limit(monkeypatch):
    monkeypatch.setattr(channel, "MAX_QUEUED_BYTES", 4000)
    writes = [T.insert({"id": n, "a": 1, "text": "x" * 200}) for n in range(100, 200)]
    assert len(read_late(T.filter(HIGH).changes(), insert(10, 11, 101), *writes)) == 1


def test_change_that_is_slow_to_examine_is_kept_for_the_reader():
    slow = T.filter(lambda row: r.range(row["a"].mul(100)).count() > 10_000).changes(**QUEUE)
    found = read_late(slow, insert(10, 11, 101), insert(11, 12, 99), insert(100, 130, 0))
    assert [change["new_val"]["id"] for change in found] == [10]


def test_limit_feed_never_overflows():
    first = T.order_by(index="id").limit(1).changes(**QUEUE)
    found = read_late(first, insert(100, 1300, 1), T.get(0).delete())
    assert found == [{"old_val": {"id": 0, "a": 0}, "new_val": {"id": 1, "a": 1}}]


@pytest.mark.costly
@pytest.mark.parametrize("seed", range(10))
def test_copy_of_a_lagging_reader_matches_the_query(seed):
    rng, server = random.Random(seed), Server()
    selection, driver = T.filter(r.row["a"] >= 2).pluck("id", "a"), server.connect()
    copy = {row["id"]: row for row in server.world.run(selection)}
    driver.open_feed(1, selection.changes(squash=True, **QUEUE))
    for _ in range(10):
        for _ in range(rng.randint(1, 40)):
            row = {"id": rng.randrange(10), "a": rng.randrange(4), "b": rng.random()}
            server.write(T.insert(row, conflict="replace") if rng.random() < 0.8 else T.get(row["id"]).delete())
        if not server.clients.active:
            driver.send(1, CONTINUE)
        for change in drain(driver):
            key = (change["old_val"] or change["new_val"])["id"]
            assert copy.pop(key, None) == change["old_val"]
            if change["new_val"] is not None:
                copy[key] = change["new_val"]
        assert copy == {row["id"]: row for row in server.world.run(selection)}
