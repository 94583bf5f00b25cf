"""Random feeds and writes on one table, with nulls, missing fields and values of the wrong type."""

from rethinkdb import r

T = r.table("t")
INDEXES = [T.index_create("a"), T.index_create("tags", multi=True)]
SCALARS = [0, 1, 1.0, 2, True, "x"]
ODD_VALUES = [None, [], [1, "x"], [[1]], {"c": 1}, {"c": [2]}, [{"c": 1}, None], 7, "y", r.epoch_time(1)]

TESTS = [
    lambda row, v, w: row["a"] == v,
    lambda row, v, w: (row["a"] == v) | (row["b"] == v),
    lambda row, v, w: (row["a"] == v) | (row["a"] == w),
    lambda row, v, w: (row["a"] == v) | (row["b"] > w),
    lambda row, v, w: (row["a"] == v) & ((row["b"] == w) | row["tags"].contains(w)),
    lambda row, v, w: r.expr([v, w]).contains(row["a"]),
    lambda row, v, w: r.expr([]).contains(row["o"]["c"]),
    lambda row, v, w: r.expr(w).contains(row["b"]) & (row["a"] == v),
    lambda row, v, w: row["tags"].contains(v),
    lambda row, v, w: row["tags"].contains(v, w),
    lambda row, v, w: row["tags"].default([]).contains(v) | (row["a"] == w),
    lambda row, v, w: row["o"]["c"] == v,
    lambda row, v, w: row["o"]["c"].contains(v),
    lambda row, v, w: row["a"].default(w) == v,
    lambda row, v, w: (row["a"] == v).default(w),
    lambda row, v, w: row["o"].has_fields("c") & (row["a"] == v),
    lambda row, v, w: (row["b"] + 1 > 1) & (row["a"] == v),
    lambda row, v, w: (row["a"] == v) & (row["b"] + 1 > 1),
    lambda row, v, w: ((row["a"] == v) & (row["b"] + 1 > 1)) | (row["b"] == w),
    lambda row, v, w: ~(row["a"] == v),
]
STEPS = [
    lambda feed: feed.pluck({"new_val": ["id", "a"]}),
    lambda feed: feed.map(lambda change: change["new_val"]["a"].default(0) + 1),
    lambda feed: feed.merge(lambda change: {"is_new": change["old_val"].default(None).eq(None)}),
    lambda feed: feed.concat_map(lambda change: change["new_val"]["tags"].default([])),
    lambda feed: feed.merge({"now": r.now().type_of()}),
    lambda feed: feed.fold(0, lambda count, _: count + 1, emit=lambda count, change, _: [[count, change]]),
    lambda feed: feed.limit(3),
]


def _value(rng, usual=None):
    return rng.choice(ODD_VALUES) if rng.random() < 0.15 else usual or rng.choice(SCALARS)


def _row(rng):
    fields = {
        "a": _value(rng),
        "b": _value(rng, rng.randint(1, 2)),
        "tags": _value(rng, [_value(rng) for _ in range(rng.randint(1, 3))]),
        "o": _value(rng, {"c": _value(rng)}),
    }
    return {"id": rng.randrange(8), **{name: value for name, value in fields.items() if rng.random() < 0.85}}


def random_write(rng):
    if rng.random() < 0.2:
        return T.get(rng.randrange(8)).delete()
    rows = {row["id"]: row for row in (_row(rng) for _ in range(rng.choice([1, 1, 3])))}
    return T.insert(list(rows.values()), conflict="replace")


def _test(rng):
    test, values = rng.choice(TESTS), [None if rng.random() < 0.1 else _value(rng) for _ in range(2)]
    return lambda row: test(row, *values)


def _later_filter(rng):
    one, other, value, side = _test(rng), _test(rng), _value(rng), rng.choice(["new_val", "old_val"])
    return rng.choice(
        [
            lambda feed: feed.filter(lambda change: one(change[side])),
            lambda feed: feed.filter(lambda change: one(change[side]), default=True),
            lambda feed: feed.filter(lambda change: one(change["new_val"]).default(False) | other(change["old_val"])),  # noqa: FBT003
            lambda feed: feed.filter(lambda change: one(change["new_val"]) & other(change["old_val"])),
            lambda feed: feed.filter(lambda change: one(change[side])).filter({"new_val": {"b": value}}),
            lambda feed: feed.has_fields(side).filter({side: {"o": {"c": value}}}),
            lambda feed: feed[side].filter(one),
            lambda feed: feed[side]["o"].filter({"c": value}),
        ]
    )


def random_feed(rng):
    """Returns a feed, and one with the same output that is neither routed by its filters nor shared."""
    ordered = [T.order_by(index="id"), T.order_by(index=r.desc("a"))]
    ranges = [T, T, T, T.between(1, 6), T.get_all(*rng.sample(SCALARS, 2), index=rng.choice(["a", "tags"]))]
    is_limited = rng.random() < 0.25
    source, tests = rng.choice(ordered if is_limited else ranges), [_test(rng) for _ in range(rng.choice([0, 0, 1, 2]))]
    later = [step for step in (_later_filter(rng), rng.choice(STEPS)) if rng.random() < 0.5]
    options = {"include_types": rng.random() < 0.2, "include_offsets": is_limited, "squash": rng.random() < 0.1}

    def feed_of(rows):
        for test in tests:
            rows = rows.filter(test)
        feed = (rows.limit(3) if is_limited else rows).changes(**options)
        for step in later:
            feed = step(feed)
        return feed

    return feed_of(source), feed_of(source.map(lambda row: r.branch(r.now(), row, None)))
