"""A query with very many terms lets other queries run while it is parsed, evaluated and freed."""

import pytest

from rewinddb.reql.syntax.large_trees import LARGE_TERMS, free_nodes
from rewinddb.reql.syntax.shapes import MAX_ITEMS, lift
from tests.reql.conftest import SmallWorld


def sums(count):
    return [24, [[24, [1, 2]] for _ in range(count)]]


@pytest.mark.slow
def test_lifting_stops_once_the_query_is_too_large_for_the_cache():
    key, parameters = lift([1, [24, [sums(100) for _ in range(1000)]], {}])
    assert key is None and len(parameters) <= 2 * MAX_ITEMS


@pytest.mark.slow
def test_large_query_yields_while_it_runs_and_is_freed_in_slices(monkeypatch):
    while free_nodes(1 << 20):
        pass
    world, events = SmallWorld(), []
    monkeypatch.setattr(world.fibers, "maybe_yield", lambda: events.append("yield"))
    monkeypatch.setattr(world, "now_s", lambda: events.append("running") or 0.0)
    assert world.run([24, [[102, [[103, []]]], sums(LARGE_TERMS)]]) == 3 * LARGE_TERMS
    assert len(events) - events.index("running") > 20
    assert sum(1 for _ in iter(lambda: free_nodes(1000), False)) > 20  # noqa: FBT003
