"""A stalled subscriber keeps the text of its changes alive, but not what other feeds derive from them."""

import tracemalloc

import pytest
from rethinkdb import r

from rewinddb.reql.feeds import channel, limit, shared_change
from rewinddb.reql.feeds.cache_budget import CacheBudget
from tests.reql.feeds.draining import drain
from tests.reql.feeds.kit import CONTINUE, Server, T

WRITES = 60
TAGS = [{"name": f"tag {n}"} for n in range(100)]


def queue_bytes(*others):
    """Returns the growth of the heap while one feed stalls and the others keep up."""
    server = Server()
    stalled, active = server.connect(), [server.connect() for _ in others]
    stalled.open_feed(1, T.changes())
    for driver, feed in zip(active, others, strict=True):
        driver.open_feed(1, feed)
        driver.send(1, CONTINUE)
    server.write(T.get(0).update({"tags": TAGS}))
    tracemalloc.start()
    try:
        for _ in range(WRITES):
            server.write(T.get(0).update({"a": r.row["a"] + 1}))
            assert all(map(drain, active))
        size, _ = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    stalled.send(1, CONTINUE)
    server.world.deliver()
    assert [change["new_val"]["a"] for change in drain(stalled)] == list(range(WRITES + 1))
    return size


@pytest.mark.slow
@pytest.mark.parametrize(
    "other",
    [T.changes(include_types=True), T.filter(r.row["a"] >= 0).changes(), T.order_by(index="id").limit(1).changes()],
    ids=["plain", "filter", "limit"],
)
def test_other_feeds_do_not_enlarge_a_stalled_queue(other, monkeypatch):
    monkeypatch.setattr(shared_change, "DECODED_ROWS", CacheBudget(1000))
    monkeypatch.setattr(channel, "FEED_OUTPUT", CacheBudget(1000))
    monkeypatch.setattr(limit, "MAX_STEPS", 1)
    assert queue_bytes(other, other) < queue_bytes() + 200_000
