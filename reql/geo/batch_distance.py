"""Batch distances from one point to many geometries, for generated row code.

This is a fast path of `geodesy.distance`. A result of None falls back to that function.
"""

from functools import cache
from importlib import import_module
from importlib.util import find_spec
from typing import Any, Final

from rewinddb.model.values import datum as d
from rewinddb.reql.context.env import Env
from rewinddb.reql.geo import geodesy, shapes
from rewinddb.reql.geo import geometry as geo

MIN_VECTORIZED_POINTS: Final = 32  # for fewer points, building the arrays costs more than it saves

SUPPORTED_TYPES: Final = frozenset({"Point", "LineString", "Polygon"})


@cache
def _vectorized() -> Any:
    """Imports the vectorized module. Returns None without numpy; points are then measured one by one."""
    return None if find_spec("numpy") is None else import_module("rewinddb.reql.geo.vectorized")


def _load_vectorized(env: Env) -> Any:
    """Like `_vectorized`, but does the first import in a thread, since importing numpy takes 0.2 s."""
    if _vectorized.cache_info().currsize or env.world.threads is None:
        return _vectorized()
    return env.world.threads.run(env, _vectorized)


class DistanceFromPoint:
    """Measures distances from a fixed point."""

    __slots__ = ("_on", "_point", "_unit")

    def __init__(self, geometry: Any, on: geodesy.Ellipsoid, unit: float) -> None:
        self._point = shapes.point_of(geometry) if geo.type_of(geometry) == "Point" else None
        self._on = on
        self._unit = 1.0 / unit

    def to_each(self, env: Env, values: list[Any], is_unconditional: bool) -> list[int | float | None]:
        """Returns the distance to each value.

        Lines and polygons are slower, and are measured only if every distance will be needed (`is_unconditional`).
        """
        if self._point is None or not values:
            return [None] * len(values)
        here = self._point.position
        kinds = {_kind(value) for value in values}
        vectorized = _load_vectorized(env) if len(values) >= MIN_VECTORIZED_POINTS else None
        if kinds == {"Point"}:
            if vectorized is None:
                metres = [self._on.distance(shapes.point_of(value).position, here) for value in values]
            else:
                points = [geo.checked_position(value.get("coordinates")) for value in values]
                metres = self._on.distances(vectorized, vectorized.on_sphere(points), here)
        elif is_unconditional and kinds <= SUPPORTED_TYPES:
            metres = self._to_nearest(vectorized, [_nearest(env, self._point, value) for value in values])
        else:
            return [None] * len(values)
        found = [one * self._unit for one in metres]
        return [d.number(one) if one.is_integer() else one for one in found]

    def _to_nearest(self, vectorized: Any, points: list[geo.Position | None]) -> list[float]:
        """Returns the metres to each nearest point. None stands for the origin itself."""
        assert self._point is not None
        here = self._point.position
        away = [position for position in points if position is not None]
        if vectorized is None or len(away) < MIN_VECTORIZED_POINTS:
            metres = [self._on.distance(here, position) for position in away]
        else:
            metres = self._on.distances(vectorized, vectorized.columns(away), here)
        found = iter(metres)
        return [0.0 if position is None else next(found) for position in points]


def _kind(value: Any) -> Any:
    """The type of a geometry, None for other values."""
    if value.__class__ is not dict or value.get(d.PTYPE_KEY) != d.GEOMETRY:
        return None
    return value["type"] if value.get("type").__class__ is str else None


def _nearest(env: Env, point: shapes.Point, value: Any) -> geo.Position | None:
    """Returns the point of a geometry nearest to `point`, or None if that is `point` itself."""
    env.fibers.maybe_yield()
    shape = shapes.shape_of(value, env.pace)
    return shape.position if isinstance(shape, shapes.Point) else shapes.nearest(point, shape, env.pace)
