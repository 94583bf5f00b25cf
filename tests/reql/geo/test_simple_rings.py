"""Simple rings either agree with S2 or defer to it."""

import math

import pytest
from hypothesis import assume, given
from hypothesis import strategies as st

from rewinddb.reql.geo.s2 import s2
from rewinddb.reql.geo.simple_rings import UnitVector, simple_ring, unit_vector

longitudes = st.one_of(st.floats(-180, 180), st.sampled_from([-180.0, 0.0, 90.0, 180.0]))
latitudes = st.one_of(st.floats(-90, 90), st.sampled_from([-90.0, 0.0, 45.0]))
offsets = st.lists(st.tuples(st.floats(0, 2 * math.pi), st.floats(0.1, 1)), min_size=3, max_size=9, unique=True)


def around(longitude: float, latitude: float, size: float, offset: tuple[float, float]) -> UnitVector:
    """Returns the point at an (angle, fraction of `size` degrees) from the center."""
    east, north = math.cos(offset[0]) * offset[1] * size, math.sin(offset[0]) * offset[1] * size
    return unit_vector((max(-180.0, min(180.0, longitude + east)), max(-90.0, min(90.0, latitude + north))))


@pytest.mark.slow
@given(longitudes, latitudes, st.sampled_from([1e-5, 0.1, 3.0, 40.0]), offsets, st.booleans(), offsets)
def test_validity_and_containment_match_s2(
    longitude: float,
    latitude: float,
    size: float,
    ring: list[tuple[float, float]],
    is_sorted: bool,
    others: list[tuple[float, float]],
) -> None:
    vertices = [around(longitude, latitude, size, offset) for offset in (sorted(ring) if is_sorted else ring)]
    shell = simple_ring(vertices)
    assume(shell is not None)
    assert shell is not None
    loop = s2.S2Loop([s2.S2Point_FromRaw(*vertex) for vertex in vertices])
    assert loop.IsValid()
    loop.Normalize()
    assert shell.vertices == [s2.S2Point_ToRaw(loop.vertex(at)) for at in range(len(vertices))]
    for other in [around(longitude, latitude, size, offset) for offset in others]:
        assert shell.contains(other) in (None, loop.Contains(s2.S2Point_FromRaw(*other)))


def test_convex_ring_decides_points_away_from_its_edges() -> None:
    corners = [(10.0, 50.0), (10.3, 50.02), (10.34, 50.25), (10.1, 50.3), (9.95, 50.2)]
    shell = simple_ring([unit_vector(corner) for corner in corners])
    assert shell is not None
    assert shell.contains(unit_vector((10.1, 50.1))) is True
    assert shell.contains(unit_vector((11.0, 50.1))) is False
    assert shell.contains(unit_vector((-170.0, -50.1))) is False
    assert shell.contains(unit_vector(corners[0])) is None


def test_self_intersecting_ring_is_left_to_s2() -> None:
    assert simple_ring([unit_vector(corner) for corner in [(0.0, 0.0), (1.0, 1.0), (1.0, 0.0), (0.0, 1.0)]]) is None
