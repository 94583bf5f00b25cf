"""Geospatial terms: constructors, distances, predicates and index lookups (terms/geo.cc).

All returned geometries are valid. Except for `point`, results may differ in the last bit between machines.
"""

from collections.abc import Callable
from functools import lru_cache, partial
from typing import Any, Final

from rewinddb.model.catalog import Index
from rewinddb.model.errors import THE_TERM, ReqlError, wrong_name
from rewinddb.model.pacing import MaybeYield, never_yield
from rewinddb.model.values import datum as d
from rewinddb.model.values.pseudo_geometry import validated
from rewinddb.reql.context.env import Env
from rewinddb.reql.geo import geodesy, shapes
from rewinddb.reql.geo import geometry as geo
from rewinddb.reql.runtime.stored_values import Selection, Table
from rewinddb.reql.runtime.values import (
    as_bool,
    as_datum,
    as_integer,
    as_number,
    as_string,
    as_table,
    check_array_size,
    datum_of,
    wrong_type,
)
from rewinddb.reql.syntax.ids import Term
from rewinddb.reql.syntax.nodes import convert_argument
from rewinddb.reql.syntax.registry import SINGLE_SERVER, fail, fail_non_existence, term
from rewinddb.reql.syntax.traits import ALL, CHEAP, RETURNS_OBJECT, RETURNS_ROWS, SIZE_SCALAR
from rewinddb.reql.tables.geo_lookups import IntersectingRows, NearestSearch
from rewinddb.reql.tables.stored_tables import FailingStream, StoredTable
from rewinddb.reql.terms.obj_or_seq import FILTER, obj_or_seq

_geo_term: Final = partial(term, determinism=SINGLE_SERVER, lifts=ALL)
_relation: Final = partial(obj_or_seq, poly=FILTER, takes=(datum_of,), determinism=SINGLE_SERVER, lifts=ALL)


@term(Term.POINT, "point", "2", takes=(as_number,), traits=CHEAP, lifts=ALL)
def point(env: Env, longitude: float, latitude: float) -> dict[str, Any]:
    geo.checked_position([longitude, latitude])
    check_array_size(env, 2)
    return geo.point_of((longitude, latitude))


def _as_position(env: Env, value: Any) -> Any:
    """Converts a point to (longitude, latitude), blaming the term itself for invalid data."""
    return convert_argument(_position, env, as_datum(env, value), THE_TERM)


def _position(env: Env, datum: Any) -> Any:
    return geo.point_argument(datum)


@_geo_term(Term.LINE, "line", "2..*", takes=(_as_position,))
def line(env: Env, *points: Any) -> dict[str, Any]:
    check_array_size(env, len(points))
    return _valid(geo.line_of(points, env.pace), env.pace)


@_geo_term(Term.POLYGON, "polygon", "3..*", takes=(_as_position,))
def polygon(env: Env, *points: Any) -> dict[str, Any]:
    check_array_size(env, len(points) + (points[0] != points[-1]))  # the ring is closed
    return _valid(geo.polygon_of(points, env.pace), env.pace)


def _valid(geometry: dict[str, Any], pace: MaybeYield) -> dict[str, Any]:
    shapes.validate(geometry, pace)
    return geometry


@term(Term.GEOJSON, "geojson", "1", takes=(as_datum,), determinism=SINGLE_SERVER)
def geojson(env: Env, value: Any) -> dict[str, Any]:
    """A geometry from a GeoJSON object, of which a `bbox` is dropped."""
    shapes.validate(value, env.pace)
    if d.PTYPE_KEY in value:
        fail("GeoJSON object already had a $reql_type$ field.")
    fields = {key: member for key, member in value.items() if key != "bbox"}
    return validated({d.PTYPE_KEY: d.GEOMETRY, **fields})


@term(Term.TO_GEOJSON, "to_geojson", "1", takes=(geo.as_geometry,), traits=RETURNS_OBJECT)
def to_geojson(env: Env, geometry: dict[str, Any]) -> dict[str, Any]:
    if d.is_ptype(geometry, d.BINARY):
        raise wrong_type("OBJECT", geometry)
    return {key: value for key, value in geometry.items() if key != d.PTYPE_KEY}


@term(Term.FILL, "fill", "1", takes=(geo.as_geometry,), determinism=SINGLE_SERVER)
def fill(env: Env, geometry: Any) -> dict[str, Any]:
    """The polygon within a line."""
    return _valid(geo.polygon_of(geo.line_positions(geometry, env.pace), env.pace), env.pace)


def _as_shell(env: Env, value: Any) -> Any:
    geometry = geo.as_geometry(env, value)
    _expect_shell(geometry)
    return geometry


@term(Term.POLYGON_SUB, "polygon_sub", "2", takes=(_as_shell,), determinism=SINGLE_SERVER)
def polygon_sub(env: Env, outer: Any, inner: Any) -> dict[str, Any]:
    """A polygon with another one cut out of it."""
    if not shapes.includes(shapes.polygon_of(outer, env.pace), shapes.shape_of(inner, env.pace), env.pace):
        fail("The second argument to `polygon_sub` is not contained in the first one.")
    if not inner["coordinates"]:
        fail_non_existence("Index out of bounds: 0")
    rings = [*outer["coordinates"], inner["coordinates"][0]]
    return _valid({d.PTYPE_KEY: d.GEOMETRY, "type": "Polygon", "coordinates": rings}, env.pace)


def _expect_shell(geometry: Any) -> None:
    try:
        name = geo.type_of(geometry)
    except ReqlError as error:
        error.at = THE_TERM
        raise
    if name != "Polygon":
        fail(f"Expected a Polygon but found a {name}.")
    if len(geometry["coordinates"]) > 1:
        fail("Expected a Polygon with only an outer shell.  This one has holes.")


# ---- measuring -------------------------------------------------------------------------------------------------

DISTANCE_OPTARGS: Final = {"geo_system": as_datum, "unit": as_string}
MAX_CACHED_VERTICES: Final = 256


def parse_ellipsoid(env: Env, optargs: dict[str, Any]) -> geodesy.Ellipsoid:
    """Returns the ellipsoid that the `geo_system` optarg names, or defines by `a` and `f`."""
    system = optargs.get("geo_system", "WGS84")
    if system.__class__ is dict and d.is_object(system):
        return _custom_ellipsoid(env, system)
    name = convert_argument(as_string, env, system, "geo_system")
    if name == "WGS84":
        return geodesy.WGS84
    if name != "unit_sphere":
        fail(f'Unrecognized geo system "{name}" (valid options: "WGS84", "unit_sphere").', "geo_system")
    return geodesy.UNIT_SPHERE


def _custom_ellipsoid(env: Env, system: dict[str, Any]) -> geodesy.Ellipsoid:
    radius = as_number(env, geo.field(system, "a"))
    flattening = as_number(env, geo.field(system, "f"))
    if not radius > 0.0:
        fail("The equator radius `a` must be positive.", "geo_system")
    if not 0.0 <= flattening < 1.0:
        fail("The flattening `f` must be in the range [0, 1).", "geo_system")
    return geodesy.ellipsoid(float(radius), float(flattening))


def parse_unit(optargs: dict[str, Any]) -> float:
    """Returns the metres per `unit`."""
    return geodesy.metres_in(optargs.get("unit", "m"))


@_geo_term(Term.DISTANCE, "distance", "2", takes=(None, geo.as_geometry), optargs=DISTANCE_OPTARGS, traits=SIZE_SCALAR)
def distance(env: Env, first: Any, second: Any, **optargs: Any) -> int | float:
    """Returns the distance between a point and any geometry, in either argument order."""
    first = convert_argument(geo.as_geometry, env, first, 0)
    on = parse_ellipsoid(env, optargs)
    unit = parse_unit(optargs)
    if geo.type_of(first) != "Point":
        first, second = second, first
    return d.number(
        geodesy.distance(shapes.point_of(first), shapes.shape_of(second, env.pace), on, env.pace) * (1.0 / unit)
    )


@_geo_term(
    Term.CIRCLE,
    "circle",
    "2",
    takes=(as_datum, as_number),
    optargs={**DISTANCE_OPTARGS, "fill": as_bool, "num_vertices": as_integer},
)
def circle(env: Env, centre: Any, radius: float, **optargs: Any) -> dict[str, Any]:
    """Returns a polygon or line that approximates a circle."""
    vertices = optargs.get("num_vertices", 32)
    if not 0 <= vertices < 2**32:
        fail(f"Integer too large: {vertices}", "num_vertices")
    if vertices == 0:
        fail("num_vertices must be positive.", "num_vertices")
    on = parse_ellipsoid(env, optargs)
    unit = parse_unit(optargs)
    check_array_size(env, vertices + 1)
    middle, metres, filled = geo.point_argument(centre), radius * unit, optargs.get("fill", True)
    if vertices <= MAX_CACHED_VERTICES:
        return _circle(middle, metres, vertices, on, filled)
    return _outlined(geodesy.circle(middle, metres, vertices, on, env.fibers.maybe_yield), filled, env.pace)


@lru_cache(maxsize=64)
def _circle(centre: geo.Position, radius: float, vertices: int, on: geodesy.Ellipsoid, filled: bool) -> dict[str, Any]:
    """Cached, because a filter builds the same circle for every row."""
    return _outlined(geodesy.circle(centre, radius, vertices, on), filled, never_yield)


def _outlined(line: list[geo.Position], filled: bool, pace: MaybeYield) -> dict[str, Any]:
    return _valid(geo.polygon_of(line, pace) if filled else geo.line_of(line, pace), pace)


# ---- predicates --------------------------------------------------------------------------------------------------

GEOMETRIES = frozenset({"GEOMETRY"})


class _LazyShape:
    """The second argument, made into a shape when it is first needed and kept for all objects of a sequence."""

    __slots__ = ("_geometry", "_shape")

    def __init__(self, geometry: Any) -> None:
        self._geometry = geometry
        self._shape: shapes.Shape | None = None

    def shape(self, pace: MaybeYield) -> shapes.Shape:
        if self._shape is None:
            self._shape = shapes.cached_shape_of(geo.as_geometry_at(self._geometry, 1), pace)
        return self._shape


@_relation(Term.INTERSECTS, "intersects", "2", ptypes=GEOMETRIES, traits=SIZE_SCALAR)
def intersects(env: Env, geometry: Any) -> Callable[[dict[str, Any]], bool]:
    other = _LazyShape(geometry)
    return lambda obj: shapes.intersects(shapes.shape_of(_geometry(obj), env.pace), other.shape(env.pace), env.pace)


@_relation(Term.INCLUDES, "includes", "2", ptypes=GEOMETRIES, traits=SIZE_SCALAR)
def includes(env: Env, geometry: Any) -> Callable[[dict[str, Any]], bool]:
    other = _LazyShape(geometry)
    return lambda obj: shapes.includes(shapes.polygon_of(_geometry(obj), env.pace), other.shape(env.pace), env.pace)


def _geometry(obj: dict[str, Any]) -> Any:
    return geo.as_geometry_at(obj, 0)


# ---- index lookups -----------------------------------------------------------------------------------------------


def _check_index(table: Table, name: str | None, term_name: str) -> str:
    if name is None:
        fail(f"{term_name} requires an index argument.")
    if name == table.source.primary_key:
        fail(f"{term_name} cannot use the primary index.")
    return name


def _index(env: Env, table: Table, name: str, term_name: str) -> tuple[StoredTable, Index]:
    """The geospatial index of that name."""
    source = table.source
    if not isinstance(source, StoredTable):
        raise wrong_name(f"Index `{name}` was not found on table `{table.db.name}.{table.name}`.")
    index = source.index(env, name)
    if not index.definition.get("geo"):
        fail(f"Index `{name}` is not a geospatial index.  {term_name} can only be used with a geospatial index.")
    return source, index


@_geo_term(
    Term.GET_INTERSECTING,
    "get_intersecting",
    "2",
    takes=(as_table, None),
    optargs={"index": as_string},
    traits=RETURNS_ROWS,
)
def get_intersecting(env: Env, table: Table, geometry: Any, index: str | None = None) -> Selection:
    name = _check_index(table, index, "get_intersecting")
    geometry = convert_argument(geo.as_geometry, env, geometry, 1)
    try:
        source, found = _index(env, table, name, "get_intersecting")
    except ReqlError as error:
        return Selection.of(table, FailingStream(error))
    return Selection.of(table, IntersectingRows(source, found, geometry))


@_geo_term(
    Term.GET_NEAREST,
    "get_nearest",
    "2",
    takes=(as_table, None),
    optargs={"index": as_string, "max_results": as_integer, "max_dist": as_number, **DISTANCE_OPTARGS},
)
def get_nearest(env: Env, table: Table, centre: Any, index: str | None = None, **optargs: Any) -> list[dict[str, Any]]:
    name = _check_index(table, index, "get_nearest")
    position = geo.point_argument(convert_argument(as_datum, env, centre, 1))
    ellipsoid = parse_ellipsoid(env, optargs)
    unit = parse_unit(optargs)
    max_distance = optargs["max_dist"] * unit if "max_dist" in optargs else 100_000.0
    if not max_distance > 0.0:
        fail("max_dist must be positive.", "max_dist")
    max_results = optargs.get("max_results", 100)
    if max_results <= 0:
        fail("max_results must be positive.", "max_results")
    try:
        source, found = _index(env, table, name, "get_nearest")
    except ReqlError as error:
        error.path = ()  # a read error has no backtrace
        raise
    rows = NearestSearch(source, found, position, max_distance, max_results, ellipsoid).run(env)
    check_array_size(env, len(rows))
    return [{"dist": d.number(distance * (1.0 / unit)), "doc": row} for distance, row in rows]
