"""Identical feeds share their evaluation, and report what a feed on its own does."""

import random
from unittest.mock import patch

import pytest
from rethinkdb import r

from rewinddb.reql.feeds.channel import Subscription
from rewinddb.reql.feeds.ranking import PrefixUpdate, SliceOrder
from rewinddb.reql.feeds.streams import SharingFeed
from tests.reql.feeds.kit import CONTINUE, Server
from tests.reql.feeds.random_feeds import INDEXES, T, random_feed, random_write

TOP = T.order_by(index=r.desc("id")).limit(3)


class Subscriber:
    """`outcome` is how the feed has ended."""

    def __init__(self, server, query):
        self.driver, self.outcome = server.connect(), None
        self.elements = self.driver.open_feed(1, query)
        self.driver.send(1, CONTINUE)

    def read(self):
        while responses := self.driver.read_responses():
            [(_, response)] = responses
            if "b" in response:
                self.outcome = response["e"], response["r"]
            else:
                self.elements += response["r"]
                self.outcome = "ended" if response["t"] == 2 else self.driver.send(1, CONTINUE)
        return self.elements, self.outcome

    def close(self):
        self.driver.connection.connection_lost(None)


def counting(owner, name):
    return patch.object(owner, name, autospec=True, side_effect=getattr(owner, name))


@pytest.mark.parametrize("seed", range(10))
def test_routed_and_shared_feeds_report_what_unoptimized_ones_do(seed):
    rng, server, pairs = random.Random(seed), Server(), []
    server.write(r.expr(INDEXES))
    server.write(T.index_wait())
    queries = [random_feed(rng) for _ in range(12)]
    for _ in range(30):
        for query, plain in rng.sample(queries, 2):
            pairs.append((Subscriber(server, query), Subscriber(server, plain), query))
        server.write(random_write(rng))
        for one, reference, query in pairs:
            assert one.read() == reference.read(), query
        if rng.random() < 0.5:
            for one in pairs.pop(rng.randrange(len(pairs)))[:2]:
                one.close()
    assert any(one.elements for one, _, _ in pairs)


@pytest.mark.parametrize(
    "query",
    [
        T.changes().pluck({"new_val": "a"}),
        T.changes()["new_val"].merge(lambda row: {"b": row["a"] + 1}).with_fields("b"),
        T.changes().concat_map(lambda change: [change["new_val"]["a"], 1]),
        T.filter(r.row["a"] > 1, default=True).changes(squash=True).without("old_val"),
        T.get(8).changes(include_positions=True).map(lambda change: [change["position"]]),
        TOP.changes()["new_val"]["a"],
        T.max(index="id").changes(),
    ],
    ids=str,
)
def test_change_is_evaluated_once_for_subscribers_that_came_at_different_times(query):
    server, subscribers = Server(), []
    for number in range(5):
        subscribers.append(Subscriber(server, query))
        server.write(T.get(8).update({"a": 10 + number}))
        for one in subscribers:
            one.read()[0].clear()
    with counting(SharingFeed, "_output_of") as steps, counting(PrefixUpdate, "apply") as rankings:
        server.write(T.get(8).update({"a": 99}))
        first, *others = (one.read()[0] for one in subscribers)
    assert first and others == [first] * 4
    assert steps.call_count == 1 >= rankings.call_count


@pytest.mark.parametrize(
    "step", [lambda feed: feed.merge({"x": r.uuid()}), lambda feed: feed.map(lambda _: r.random())]
)
def test_nondeterministic_steps_are_not_shared(step):
    server = Server()
    one, other = (Subscriber(server, step(TOP.changes())) for _ in range(2))
    server.write(T.get(8).update({"a": 99}))
    assert one.read() != other.read()


@pytest.mark.parametrize(
    "query", [TOP.changes(), T.filter(r.row["a"] > 50).changes(), T.changes().filter(r.row["new_val"]["a"] > 50)]
)
def test_change_without_output_wakes_one_subscriber(query):
    server = Server()
    subscribers = [Subscriber(server, query) for _ in range(10)]
    server.write(T.get(0).update({"a": 19}))  # the first subscriber began to wait before there was a group
    with counting(Subscription, "wake_reader") as wakeups:
        for number in range(3):
            server.write(T.get(0).update({"a": 20 + number}))
    assert wakeups.call_count == 3
    server.write(T.insert({"id": 99, "a": 99}))
    assert [[change["new_val"]["id"] for change in one.read()[0]] for one in subscribers] == [[99]] * 10


def test_newcomer_joins_a_ranking_without_reading_the_table():
    server = Server()
    server.connect().open_feed(1, TOP.changes())
    server.write(T.insert({"id": 99}))
    with counting(SliceOrder, "read_prefix") as reads:
        initial = Subscriber(server, TOP.changes(include_initial=True)).elements
    assert ([one["new_val"]["id"] for one in initial], reads.call_count) == ([99, 8, 7], 0)


@pytest.mark.costly
@pytest.mark.parametrize("seed", range(10))
def test_shared_ranking_stays_correct_when_its_subscribers_yield_lag_and_leave(seed, monkeypatch):
    for name, value in (("feeds.limit.MAX_STEPS", 6), ("terms.changes.MAX_STEPS", 6), ("feeds.ranking.MARGIN", 1)):
        monkeypatch.setattr(f"rewinddb.reql.{name}", value)
    rng, server, subscribers, due = random.Random(seed), Server(), [], []
    feed = TOP.changes(include_initial=True, include_offsets=True, changefeed_queue_size=8, squash=seed % 3 == 2)
    monkeypatch.setattr(server.clock, "callLater", lambda delay, call: due.append(call) if not delay else None)

    def step():
        for queue in (due, server.world.soon):
            if queue and (queue is not due or server.fibers.run_queue_length):
                queue.pop(0)()

    for _ in range(200):
        server.fibers._slice_s = 1
        if len(subscribers) < 4:
            subscribers.append(Subscriber(server, feed))
        server.fibers._slice_s = rng.choice([0, 1])
        server.world.run(random_write(rng))
        for _ in range(rng.randrange(4)):
            step()
        rng.choice(subscribers).read()
        if rng.random() < 0.03:
            subscribers.pop(rng.randrange(len(subscribers))).close()
    for _ in range(200):
        step()
        for one in subscribers:
            one.read()
    for one in subscribers:
        rows = []
        for change in one.elements:
            if change.get("old_offset") is not None:
                assert rows.pop(change["old_offset"]) == change["old_val"]
            if change["new_offset"] is not None:
                rows.insert(change["new_offset"], change["new_val"])
        assert rows == server.world.run(TOP)
