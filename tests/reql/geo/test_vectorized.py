"""Vectorized distances are bit-identical to the scalar ones."""

from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st
from rethinkdb import r

from rewinddb.reql.geo import shapes, vectorized
from rewinddb.reql.geo.batch_distance import MIN_VECTORIZED_POINTS
from rewinddb.reql.geo.karney import Geodesics

ELLIPSOIDS = [Geodesics(6378137.0, 1 / 298.257223563), Geodesics(1.0, 0.0), Geodesics(1.0, 0.02)]
places = st.tuples(
    st.one_of(st.floats(-180, 180), st.sampled_from([-180.0, -90.0, 0.0, 10.5, 180.0])),
    st.one_of(st.floats(-90, 90), st.sampled_from([-90.0, -10.5, 0.0, 10.5, 90.0])),
)


@given(st.sampled_from(ELLIPSOIDS), st.lists(places, min_size=1, max_size=20), places)
def test_vectorized_results_equal_scalar_results(earth: Geodesics, many: Any, other: Any) -> None:
    expected = [shapes.Point(list(place)).position for place in many]
    found = vectorized.on_sphere(many)
    assert list(map(tuple, found.T.tolist())) == expected
    for place, metres in zip(expected, vectorized.distances(ELLIPSOIDS[0], found, other), strict=True):
        assert metres is None or metres == ELLIPSOIDS[0].distance(*place, *other)
    for place, metres in zip(expected, vectorized.distances(earth, found, other), strict=True):
        assert metres is None or metres == earth.distance(*place, *other)


def test_nearby_points_need_no_scalar_fallback() -> None:
    many = [(10 + at / 100, 50 + at % 7 / 10) for at in range(100)]
    assert None not in vectorized.distances(ELLIPSOIDS[0], vectorized.on_sphere(many), (10.055, 49.9))


POINTS: list[Any] = [r.point(at / 7, 50 - at / 9) for at in range(3 * MIN_VECTORIZED_POINTS)] + [
    r.point(180, 0),
    r.point(0, 90),
]
MIXED: list[Any] = [*POINTS, r.line([0, 0], [1, 1]), r.polygon([0, 0], [1, 1], [0, 1])]
AREAS: list[Any] = [
    r.polygon([at, 3], [at + 1, 3], [at + 1.5, 5], [at, 4 + at / 50]) if at % 3 else r.line([at, 3], [at + 1, 7])
    for at in range(3 * MIN_VECTORIZED_POINTS)
]
PLACE = r.point(3, 4)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("places", "measure"),
    [
        (MIXED, lambda row: r.distance(row["at"], PLACE)),
        (MIXED, lambda row: r.distance(PLACE, row["at"], unit="km")),
        (MIXED, lambda row: r.distance(row["at"], PLACE, geo_system="unit_sphere")),
        (MIXED, lambda row: row["at"].do(lambda place: r.distance(place, PLACE))),
        (MIXED, lambda row: r.branch(row["id"] < 5, -1, r.distance(row["at"], PLACE))),
        (MIXED, lambda row: r.distance(row["nowhere"], PLACE).default("absent")),
        (MIXED, lambda row: r.distance(row["at"], r.point(row["id"] / 9, 4))),
        (AREAS, lambda row: r.distance(row["at"], PLACE)),
        (AREAS + POINTS, lambda row: r.distance(PLACE, row["at"], unit="km")),
        (AREAS, lambda row: r.branch(row["id"] < 5, -1, r.distance(row["at"], PLACE))),
        (POINTS, lambda row: r.distance(row["at"], r.line([3, 4], [5, 5]))),
        (POINTS, lambda row: r.distance(row["at"], row["at"])),
        (POINTS, lambda row: r.expr([1, 2]).map(lambda n: r.distance(r.point(n, n), row["at"]))),
    ],
)
def test_row_distances_equal_individual_distances(run: Any, table: Any, places: Any, measure: Any) -> None:
    table("t", [])
    run(r.table("t").insert([{"id": at, "at": place} for at, place in enumerate(places)]))
    one_by_one = [run(r.table("t").get(at).do(lambda row: [row["id"], measure(row)])) for at in range(len(places))]
    assert sorted(run(r.table("t").map(lambda row: [row["id"], measure(row)]))) == one_by_one


def test_invalid_origin_fails_only_rows_that_use_it(run: Any, table: Any, failure: Any) -> None:
    table("t", [{"id": at} for at in range(3 * MIN_VECTORIZED_POINTS)])
    nowhere = r.distance(r.point(r.row["id"], 1), r.expr("nowhere"))
    assert run(r.table("t").map(r.branch(r.row["id"] >= 0, 1, nowhere)).sum()) == 3 * MIN_VECTORIZED_POINTS
    assert failure(r.table("t").map(nowhere))[1] == 'Not a GEOMETRY pseudotype: `"nowhere"`.'


@pytest.mark.parametrize(
    "broken",
    [
        {"type": "Point"},
        {"type": ["Point"], "coordinates": [1, 2]},
        {"type": "Point", "coordinates": ["east", "north"]},
        {"type": "Point", "coordinates": [1, 200]},
        {"type": "Polygon", "coordinates": [[[0, 0], [1, 1]]]},
    ],
)
def test_invalid_geometry_fails_its_row(table: Any, failure: Any, broken: dict[str, Any]) -> None:
    whole = {"$reql_type$": "GEOMETRY", "type": "Point", "coordinates": [1, 2]}
    rows = [{"id": at, "at": whole} for at in range(3 * MIN_VECTORIZED_POINTS)]
    rows[50]["at"] = {"$reql_type$": "GEOMETRY", **broken}
    table("t", rows)
    of_one = failure(r.table("t").get(50).do(lambda row: r.distance(row["at"], PLACE)))
    assert failure(r.table("t").map(lambda row: r.distance(row["at"], PLACE)))[:2] == of_one[:2]
