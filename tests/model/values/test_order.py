"""The order of types, as RethinkDB 2.4.4 sorts them."""

import itertools

from rewinddb.model.pacing import never_yield
from rewinddb.model.values.datum_types import MAXVAL, MINVAL
from rewinddb.model.values.order import compare, equal, hashable_key, offsets
from rewinddb.model.values.pseudo_binary import binary_size, make_binary
from rewinddb.model.values.pseudo_time import make_time

ASCENDING = [
    MINVAL,
    [],
    [1],
    [1, 0],
    [2],
    False,
    True,
    None,
    -1.5,
    0,
    1,
    {},
    {"a": 1},
    {"a": 1, "b": 0},
    {"b": 0},
    make_binary(b""),
    make_binary(b"\xff"),
    {"$reql_type$": "GEOMETRY", "coordinates": [0, 1], "type": "Point"},
    {"$reql_type$": "GEOMETRY", "coordinates": [0, 2], "type": "Point"},
    make_time(1),
    make_time(2),
    "",
    "a",
    "a\0",
    "b",
    "\uffff",
    "\U0001f600",
    MAXVAL,
]


def test_every_pair_is_in_order():
    for (left, before), (right, after) in itertools.product(enumerate(ASCENDING), repeat=2):
        assert compare(before, after) == (left > right) - (left < right)
        assert equal(before, after) == (left == right)


def test_equal_but_not_identical():
    assert equal(1, 1.0) and equal(0, -0.0)
    assert equal(make_time(1, "+01:00"), make_time(1))
    assert not equal(1, True) and not equal([0], [False]) and not equal({"a": 1}, {"a": True})  # noqa: FBT003
    assert hashable_key(1) != hashable_key(True) and hashable_key("a") != hashable_key(["a"])  # noqa: FBT003


def test_offsets_are_those_of_the_equal_items():
    items = [*ASCENDING, -0.0, 2, 2, "2", "", [True], make_time(0), {**make_time(0), "timezone": "+01:00"}]
    for datum in items:
        assert offsets(items, datum, never_yield, 5) == [at + 5 for at, item in enumerate(items) if equal(item, datum)]


def test_size_of_a_binary_follows_from_its_text():
    sizes = list(range(300))
    assert [binary_size(make_binary(bytes(size))) for size in sizes] == sizes
