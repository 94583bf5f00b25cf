"""Geometric predicates: intersects and includes, which also filter sequences (terms/geo.cc)."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from rewinddb.reql.env import Env
from rewinddb.reql.geo import geometry as geo
from rewinddb.reql.geo import shapes
from rewinddb.reql.ids import Term
from rewinddb.reql.registry import SINGLE_SERVER
from rewinddb.reql.terms.obj_or_seq import FILTER, obj_or_seq
from rewinddb.reql.traits import ALL, SIZE_SCALAR
from rewinddb.reql.values import datum_of

GEOMETRIES = frozenset({"GEOMETRY"})


class _LazyShape:
    """The second argument, made into a shape when it is first needed and kept for all objects of a sequence."""

    __slots__ = ("_geometry", "_shape")

    def __init__(self, geometry: Any) -> None:
        self._geometry = geometry
        self._shape: shapes.Shape | None = None

    def shape(self) -> shapes.Shape:
        if self._shape is None:
            self._shape = shapes.cached_shape_of(geo.as_geometry_at(self._geometry, 1))
        return self._shape


@obj_or_seq(
    Term.INTERSECTS,
    "intersects",
    "2",
    poly=FILTER,
    takes=(datum_of,),
    ptypes=GEOMETRIES,
    determinism=SINGLE_SERVER,
    traits=SIZE_SCALAR,
    lifts=ALL,
)
def intersects(env: Env, geometry: Any) -> Callable[[dict[str, Any]], bool]:
    other = _LazyShape(geometry)
    return lambda obj: shapes.intersects(shapes.shape_of(_geometry(obj)), other.shape())


@obj_or_seq(
    Term.INCLUDES,
    "includes",
    "2",
    poly=FILTER,
    takes=(datum_of,),
    ptypes=GEOMETRIES,
    determinism=SINGLE_SERVER,
    traits=SIZE_SCALAR,
    lifts=ALL,
)
def includes(env: Env, geometry: Any) -> Callable[[dict[str, Any]], bool]:
    other = _LazyShape(geometry)
    return lambda obj: shapes.includes(shapes.polygon_of(_geometry(obj)), other.shape())


def _geometry(obj: dict[str, Any]) -> Any:
    return geo.as_geometry_at(obj, 0)
