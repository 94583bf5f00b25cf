"""Responses and the chunks behind them are bounded by bytes, whatever the size of the rows."""

import orjson
import pytest
from hypothesis import given
from hypothesis import strategies as st
from rethinkdb import r

from rewinddb.reql.context.responses import PARTIAL
from rewinddb.reql.streams.batches import DEFAULT_BATCH_BYTES, split_batch
from rewinddb.reql.syntax.chunk_size import FIRST_ROWS
from tests.reql.feeds.kit import FeedWorld

LARGE = r.table("large")
COUNT = 60
ROW_BYTES = 100_000

READS = {
    "table": LARGE,
    "reverse": LARGE.order_by(index=r.desc("id")),
    "index": LARGE.between(0, 2, index="kind"),
    "get_all": LARGE.get_all(*range(COUNT)),
    "get_all by index": LARGE.get_all(1, index="kind"),
    "filter": LARGE.filter({"kind": 1}),
    "map": LARGE.merge({"more": 1}),
    "union": LARGE.between(0, 30).union(LARGE.between(30, COUNT)),
    "join": r.range(COUNT).eq_join(lambda n: n, LARGE)["right"],
}


@pytest.fixture(scope="module")
def world():
    world = FeedWorld()
    world.make_table("large", [{"id": n, "kind": 1, "text": "x" * ROW_BYTES} for n in range(COUNT)])
    world.run(LARGE.index_create("kind"))
    return world


def batches(world, query, **optargs):
    """The items of each response, up to the one that completes COUNT rows."""
    response = world.start(query, **optargs)
    found = [response.items]
    while response.kind == PARTIAL and sum(map(len, found)) < COUNT:
        response = response.cursor.next_batch()
        found.append(response.items)
    if response.cursor is not None:
        response.cursor.close()
    return found


@pytest.mark.parametrize(
    "query",
    [
        *READS.values(),
        r.range(COUNT).map(lambda n: LARGE.get(n)),
        LARGE.changes(include_initial=True)["new_val"],
        LARGE.order_by(index="id").limit(COUNT).changes(include_initial=True)["new_val"],
    ],
    ids=[*READS, "computed", "feed", "limit feed"],
)
def test_response_ends_with_the_row_that_reaches_the_limit(world, query):
    found = batches(world, query)
    assert max(sum(map(len, items[:-1])) for items in found) < DEFAULT_BATCH_BYTES
    assert sorted(orjson.loads(item)["id"] for items in found for item in items) == list(range(COUNT))


@pytest.mark.parametrize("name", READS)
def test_first_response_reads_few_large_rows(world, name):
    counters = world.traffic(world.machine.catalog.tables_by_uuid[world.run(LARGE.config()["id"])].table_id)
    before = counters.read
    world.start(READS[name]).cursor.close()
    assert 0 < counters.read - before <= 2 * FIRST_ROWS


def test_min_batch_rows_overrides_the_size(world):
    assert {len(items) for items in batches(world, LARGE, min_batch_rows=20)} == {20}


@given(st.lists(st.binary(min_size=1, max_size=5)), st.integers(1, 4), st.integers(4, 9), st.integers(1, 20))
def test_split_matches_adding_one_row_at_a_time(items, min_rows, max_rows, max_bytes):
    count = 0
    while count < min(len(items), max_rows) and (count < min_rows or len(b"".join(items[:count])) < max_bytes):
        count += 1
    size = len(b"".join(items))
    assert split_batch(items, size, min_rows, max_rows, max_bytes) == (items[:count], items[count:])
