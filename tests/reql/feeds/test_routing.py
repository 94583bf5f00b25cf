"""Routing delivers the same changes as a feed that receives all of its table, and wakes no feeds of other keys."""

from unittest.mock import patch

import orjson
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from rethinkdb import r

from rewinddb.reql.feeds.routing import RangeSet
from rewinddb.reql.terms import changes
from tests.example_counts import examples
from tests.reql.feeds.kit import FeedWorld

T = r.table("t")


def indexed_world():
    world = FeedWorld()
    world.run(T.index_create("a"))
    world.run(T.index_create("ab", [r.row["a"], r.row["b"]]))
    world.run(T.index_create("tags", multi=True))
    return world


def queued(cursor):
    response = cursor.next_changes()
    return [] if response is None else [orjson.loads(item) for item in response.items]


KEYS = st.binary(max_size=3).map(lambda raw: bytes(byte % 3 for byte in raw))
RANGES = st.tuples(KEYS, KEYS).filter(lambda keys: b"" < keys[0] < keys[1])


@given(st.lists(RANGES, max_size=30), st.lists(KEYS, min_size=1))
def test_range_set_finds_the_ranges_that_contain_a_key(toggled, keys):
    ranges, model = RangeSet(), set()
    for one in toggled:
        (ranges.remove if one in model else ranges.add)(one)
        model ^= {one}
    for key in keys:
        assert sorted(ranges.containing(key)) == sorted(one for one in model if one[0] <= key < one[1])


IDS = st.integers(0, 5)
SCALARS = st.sampled_from([0, 1, 1.0, 2, True, "x", "x\x01"])
VALUES = SCALARS | SCALARS | st.sampled_from([None, [1], {"c": 1}, {"c": "x"}, [{"c": 1}], r.epoch_time(1)])
ROWS = st.fixed_dictionaries({"id": IDS}, optional={"a": VALUES, "b": VALUES, "tags": st.lists(SCALARS, max_size=3)})
WRITES = st.one_of(
    st.lists(ROWS, min_size=1, max_size=3).map(lambda rows: T.insert(rows, conflict="replace")),
    ROWS.map(lambda row: T.insert(row, conflict="update")),
    IDS.map(lambda key: T.get(key).delete()),
)
BOUNDS = st.fixed_dictionaries(dict.fromkeys(["left_bound", "right_bound"], st.sampled_from(["open", "closed"])))
RANGE_SOURCES = st.one_of(
    st.just((T, "id")),
    st.builds(lambda low, bounds: (T.between(low, low + 2, **bounds), "id"), IDS, BOUNDS),
    st.builds(
        lambda low, index, bounds: (T.between(low, r.maxval, index=index, **bounds), index),
        SCALARS,
        st.sampled_from(["a", "tags"]),
        BOUNDS,
    ),
    SCALARS.map(lambda a: (T.between([a, r.minval], [a, r.maxval], index="ab"), "ab")),
)
LOOKUPS = st.one_of(
    st.builds(
        lambda keys, index: T.get_all(*keys, index=index),
        st.lists(SCALARS, min_size=1, max_size=3),
        st.sampled_from(["id", "a", "tags"]),
    ),
    st.builds(lambda a, b: T.get_all([a, b], index="ab"), SCALARS, SCALARS),
)
STEPS = [
    lambda rows, value: rows.filter({"a": value}),
    lambda rows, value: rows.filter({"a": 1, "b": value}),
    lambda rows, value: rows.filter({"b": {"c": value}}),
    lambda rows, value: rows.filter({"b": value}, default=True),
    lambda rows, value: rows.filter(r.row["a"] == value),
    lambda rows, value: rows.filter(lambda row: r.eq(value, row["b"]["c"])),
    lambda rows, value: rows.filter(lambda row: (row["id"] > 0) & (row["b"] == value)),
    lambda rows, value: rows.filter(lambda row: (row["a"] == 1) | (row["b"] == value)),
    lambda rows, value: rows.filter(lambda row: row["a"] == row["b"]),
    lambda rows, value: rows.filter(lambda row: row["a"].default(value) == value),
    lambda rows, value: rows.merge({"a": value}).filter({"a": value}),
]


@st.composite
def feeds(draw):
    kind = draw(st.sampled_from(["lookup", "range", "limit"]))
    rows, index = (draw(LOOKUPS), None) if kind == "lookup" else draw(RANGE_SOURCES)
    if kind == "limit":
        rows = rows.order_by(index=draw(st.sampled_from([r.asc, r.desc]))(index))
    for step in draw(st.lists(st.sampled_from(STEPS), max_size=2)):
        rows = step(rows, draw(VALUES))
    return (rows.limit(2) if kind == "limit" else rows).changes(include_initial=draw(st.booleans()))


@pytest.mark.slow
@settings(max_examples=examples(200))
@given(
    st.lists(feeds(), min_size=1, max_size=6),
    st.lists(st.lists(WRITES, min_size=1, max_size=3), min_size=2, max_size=6),
)
def test_routed_feeds_report_what_unrouted_feeds_do(queries, rounds):
    worlds = routed_world, plain_world = indexed_world(), indexed_world()
    routed = [routed_world.start(query).cursor for query in queries]
    with patch.object(changes, "route_of", return_value=None):
        plain = [plain_world.start(query).cursor for query in queries]
    for writes in rounds:
        for world in worlds:
            for write in writes:
                world.run(write)
        assert list(map(queued, routed)) == list(map(queued, plain))
        if len(routed) > 3:
            routed.pop(0).close()
            plain.pop(0).close()
    for cursor in routed:
        cursor.close()
    assert (routed_world.feeds.open_count, routed_world.machine.watched) == (0, set())


@pytest.mark.parametrize(
    "selection",
    [
        lambda n: T.get_all(n),
        lambda n: T.get_all(n, -n, index="a"),
        lambda n: T.get_all([n, "x"], index="ab"),
        lambda n: T.get_all(n, index="tags"),
        lambda n: T.between(n, n + 1),
        lambda n: T.between(n, n + 1, index="a"),
        lambda n: T.between([n, r.minval], [n, r.maxval], index="ab").order_by(index=r.desc("ab")).limit(3),
        lambda n: T.order_by(index="id").filter({"a": n}).limit(3),
        lambda n: T.filter({"b": "x", "a": n}),
        lambda n: T.filter({"nested": {"c": n}}).pluck("id"),
        lambda n: T.filter(r.row["a"] == n),
        lambda n: T.filter(lambda row: (row["id"] > 0) & (row["nested"]["c"] == n)),
        lambda n: T.get_all("x", index="tags").filter({"a": n}),
        lambda n: T.get_all(n, index="a").filter({"b": "x"}),
        lambda n: T.filter((r.row["a"] == n) | (r.row["id"] == n)),
        lambda n: T.filter(lambda row: r.expr([n, None]).contains(row["a"])),
        lambda n: T.has_fields("a").filter(lambda row: row["tags"].contains(n)),
    ],
)
def test_write_wakes_only_the_feed_that_it_concerns(selection):
    check_only_one_is_woken(lambda n: selection(n).changes())


@pytest.mark.parametrize(
    "feed_of",
    [
        lambda n: T.changes().filter(r.row["new_val"]["a"] == n).limit(5),
        lambda n: T.changes().filter({"new_val": {"nested": {"c": n}}}),
        lambda n: T.changes().filter((r.row["new_val"]["a"] == n) | (r.row["old_val"]["a"] == n)),
        lambda n: T.changes().filter(r.row["new_val"]["tags"].contains(n) & (r.row["new_val"]["id"] + 1 > 0)),
        lambda n: T.changes().filter(r.row["old_val"].eq(None))["new_val"].filter({"a": n}),
        lambda n: T.get_all("x", index="tags").union(T.get_all(0)).changes().filter(r.row["new_val"]["a"] == n),
    ],
)
def test_filter_after_changes_routes_too(feed_of):
    check_only_one_is_woken(feed_of)


def check_only_one_is_woken(feed_of):
    world, woken = indexed_world(), []
    for n in range(20, 25):
        assert world.start(feed_of(n)).cursor.listen(lambda n=n: woken.append(n)) is None
    world.run(T.insert({"id": 22, "a": 22, "b": "x", "tags": [22, "x"], "nested": {"c": 22}}))
    world.deliver()
    assert woken == [22]


def test_changes_of_other_keys_do_not_overflow_the_queue():
    world = indexed_world()
    cursor = world.start(T.get_all(7, index="a").changes(changefeed_queue_size=2)).cursor
    world.run(T.insert([{"id": n, "a": n} for n in range(10, 20)]))
    world.run(T.insert({"id": 20, "a": 7}))
    assert queued(cursor) == [{"old_val": None, "new_val": {"id": 20, "a": 7}}]


def test_feeds_before_and_after_an_index_is_redefined_keep_their_own_function():
    world = indexed_world()
    query = T.get_all(7, index="a").changes()
    before = world.start(query).cursor
    world.run(T.index_drop("a"))
    world.run(T.index_create("a", r.row["b"]))
    after = world.start(query).cursor
    world.run(T.insert([{"id": 20, "a": 7}, {"id": 21, "b": 7}]))
    assert [[change["new_val"]["id"] for change in queued(cursor)] for cursor in (before, after)] == [[20], [21]]
