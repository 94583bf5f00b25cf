"""Distances and circles on a reference ellipsoid, and distance units.

Lengths are in metres internally, and are converted on input and output.
"""

import math
from collections.abc import Callable
from functools import lru_cache
from typing import Any, Final

from rewinddb.model.pacing import MaybeYield
from rewinddb.reql.geo import geometry as geo
from rewinddb.reql.geo import shapes
from rewinddb.reql.geo.karney import Geodesics
from rewinddb.reql.syntax.registry import fail

METRES: Final = {"m": 1.0, "km": 1000.0, "mi": 1609.344, "nm": 1852.0, "ft": 0.3048}
NON_FINITE_MESSAGE: Final = "Non-finite number: nan"  # the error for extreme coordinates or ellipsoids
VERTICES_PER_YIELD: Final = 32
INRADIUS_LEEWAY: Final = 1.01
EXRADIUS_LEEWAY: Final = 0.99


class Ellipsoid:
    """A reference ellipsoid: its equator's radius in metres and its flattening."""

    __slots__ = ("_geodesics", "equator_radius", "poles_radius")

    def __init__(self, equator_radius: float, flattening: float) -> None:
        self._geodesics = Geodesics(equator_radius, flattening)
        self.equator_radius = equator_radius
        self.poles_radius = (1.0 - flattening) * equator_radius

    def distance(self, a: geo.Position, b: geo.Position) -> float:
        """Metres along the surface."""
        try:
            return self._geodesics.distance(*a, *b)
        except ArithmeticError, ValueError:
            fail(NON_FINITE_MESSAGE)

    def distances(self, vectorized: Any, points: Any, other: geo.Position) -> list[float]:
        """Returns the metres from `other` to each of `points`, an array built by the module `vectorized`."""
        found: list[float | None] = vectorized.distances(self._geodesics, points, other)
        return [
            self.distance(tuple(points[:, at].tolist()), other) if one is None else one for at, one in enumerate(found)
        ]

    def at(self, start: geo.Position, distance: float, azimuth: float) -> geo.Position:
        """Returns the point `distance` metres from `start` along an azimuth (degrees from north)."""
        try:
            return self._geodesics.at(*start, azimuth, distance)
        except ArithmeticError, ValueError:
            fail(NON_FINITE_MESSAGE)


WGS84: Final = Ellipsoid(6378137.0, 1.0 / 298.257223563)
UNIT_SPHERE: Final = Ellipsoid(1.0, 0.0)


@lru_cache(maxsize=64)
def ellipsoid(equator_radius: float, flattening: float) -> Ellipsoid:
    return Ellipsoid(equator_radius, flattening)


def metres_in(unit: str) -> float:
    """Returns the metres per unit. Raises RethinkDB's error for an unknown unit."""
    if unit not in METRES:
        fail(f"Unrecognized distance unit `{unit}`.")
    return METRES[unit]


def distance(point: shapes.Point, other: shapes.Shape, on: Ellipsoid, pace: MaybeYield) -> float:
    """Returns the metres from a point to the nearest point of a shape.

    As in RethinkDB, the nearest point is found on the sphere, and only the distance is measured on the ellipsoid.
    """
    if isinstance(other, shapes.Point):
        return on.distance(point.position, other.position)
    nearest = shapes.nearest(point, other, pace)
    return 0.0 if nearest is None else on.distance(point.position, nearest)


def circle(
    centre: geo.Position, radius: float, vertices: int, on: Ellipsoid, maybe_yield: Callable[[], object] = lambda: None
) -> list[geo.Position]:
    """Returns a closed line of vertices that are `radius` metres from the centre. A vertex may take 50 µs."""
    if radius <= 0.0:
        fail("Radius must be positive")
    largest = 0.5 * math.pi * min(on.equator_radius, on.poles_radius)
    if radius >= largest:
        fail(
            "Radius must be smaller than a quarter of the circumference along the minor axis of the reference "
            f"ellipsoid.  Got {geo.exact(radius)}m, but must be smaller than {geo.exact(largest)}m."
        )
    line = []
    for number in range(vertices):
        line.append(on.at(centre, radius, -180.0 + (360.0 / vertices * number)))
        if number % VERTICES_PER_YIELD == VERTICES_PER_YIELD - 1:
            maybe_yield()
    return [*line, line[0]]


def polygon_around(centre: geo.Position, inradius: float, vertices: int, on: Ellipsoid) -> dict[str, Any]:
    """Returns a polygon that contains all points within `inradius` metres of the centre."""
    larger, smaller = max(on.equator_radius, on.poles_radius), min(on.equator_radius, on.poles_radius)
    distortion = larger / smaller if smaller else math.inf
    radius = inradius * INRADIUS_LEEWAY / math.cos(math.pi / vertices) * distortion
    return geo.polygon_of(circle(centre, radius, vertices, on))


def ring_within(centre: geo.Position, exradius: float, vertices: int, on: Ellipsoid) -> list[Any]:
    """Returns the coordinates of a ring that lies entirely within `exradius` metres of the centre."""
    inner = geo.polygon_of(circle(centre, exradius * EXRADIUS_LEEWAY, vertices, on))
    ring: list[Any] = inner["coordinates"][0]
    return ring
