"""The tree of boxes misses no edge that S2 would find."""

from itertools import pairwise, starmap
from random import Random

import pytest

from rewinddb.model.pacing import never_yield
from rewinddb.reql.geo.edge_tree import EdgeTree
from rewinddb.reql.geo.s2 import s2
from rewinddb.reql.geo.simple_rings import unit_vector


@pytest.mark.parametrize("degrees", [1e-7, 1, 89])
@pytest.mark.parametrize("seed", range(5))
def test_all_crossing_edges_are_near(seed, degrees):
    rng = Random(seed)
    points = [unit_vector((rng.uniform(-2, 2) * degrees, rng.uniform(-1, 1) * degrees)) for _ in range(60)]
    edges, legs = list(pairwise(points[:40])), pairwise(points[35:])  # some vertices are shared
    tree = EdgeTree(edges, never_yield)
    for leg in legs:
        crossing = {edge for edge in edges if s2.CrossingSign(*starmap(s2.S2Point_FromRaw, leg + edge)) >= 0}
        assert crossing <= set(tree.near(*leg, never_yield))


def test_distant_edges_are_not_near():
    tree = EdgeTree(list(pairwise(unit_vector((n / 100, 0)) for n in range(200))), never_yield)
    assert len(tree.near(unit_vector((1.005, -0.01)), unit_vector((1.005, 0.01)), never_yield)) == 1
