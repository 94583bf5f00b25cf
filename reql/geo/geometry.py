"""Builds and parses GeoJSON geometries, with RethinkDB's error messages.

This module handles only coordinates; their meaning on the sphere is in `shapes`.
"""

from collections.abc import Sequence
from typing import Any, Final

from rewinddb.model.errors import ReqlQueryLogicError
from rewinddb.model.pacing import MaybeYield, never_yield, stepwise
from rewinddb.model.values import datum as d
from rewinddb.reql.context.env import NO_ENV, Env
from rewinddb.reql.runtime.missing_field import MissingFieldError
from rewinddb.reql.runtime.values import datum_of
from rewinddb.reql.syntax.registry import fail

Position = tuple[float, float]
"""Longitude and latitude in degrees."""

RECTANGLE: Final = "$reql_LatLngRect$"
UNSUPPORTED: Final = frozenset(
    {"MultiPoint", "MultiLineString", "MultiPolygon", "GeometryCollection", "Feature", "FeatureCollection"}
)


def as_geometry(env: Env, value: Any) -> dict[str, Any]:
    """Converts to a geometry. As in RethinkDB any pseudo-type passes here, and fails later for missing fields."""
    value = datum_of(env, value)
    if not d.is_ptype(value):
        raise ReqlQueryLogicError(f"Not a GEOMETRY pseudotype: `{d.trunc_print(value)}`.")
    return value  # type: ignore[no-any-return]


def as_geometry_at(value: Any, at: int) -> dict[str, Any]:
    """Like `as_geometry` for a datum, blaming argument `at`."""
    try:
        return as_geometry(NO_ENV, value)
    except ReqlQueryLogicError as error:
        error.at = at
        raise


def exact(value: float) -> str:
    """Formats a number as RethinkDB does at full precision."""
    return f"{value:.20g}"


# ---- construction ----------------------------------------------------------------------------------------------


def _geometry(type_name: str, coordinates: list[Any]) -> dict[str, Any]:
    return {"$reql_type$": d.GEOMETRY, "type": type_name, "coordinates": coordinates}


def _pair(position: Sequence[float]) -> list[int | float]:
    return [d.number(position[0]), d.number(position[1])]


def point_of(position: Position) -> dict[str, Any]:
    return _geometry("Point", _pair(position))


def line_of(positions: Sequence[Position], pace: MaybeYield) -> dict[str, Any]:
    return _geometry("LineString", [_pair(position) for position in stepwise(positions, pace)])


def polygon_of(shell: Sequence[Position], pace: MaybeYield = never_yield) -> dict[str, Any]:
    """Builds a polygon from a line, closing it if needed."""
    ring = [_pair(position) for position in stepwise(shell, pace)]
    if ring and ring[0] != ring[-1]:
        ring.append(ring[0])
    return _geometry("Polygon", [ring])


# ---- parsing ---------------------------------------------------------------------------------------------------


def field(geometry: Any, name: str) -> Any:
    """A field of a geometry or of GeoJSON; raises RethinkDB's errors if there is none."""
    d.expect(geometry, "OBJECT")
    if name not in geometry:
        raise MissingFieldError(name, geometry)
    return geometry[name]


def type_of(geometry: Any) -> str:
    """Returns the `type` field, without checking that it is a known type."""
    name = field(geometry, "type")
    d.expect(name, "STRING")
    return name  # type: ignore[no-any-return]


def items(array: Any) -> list[Any]:
    d.expect(array, "ARRAY")
    return array  # type: ignore[no-any-return]


def _number(value: Any) -> float:
    d.expect(value, "NUMBER")
    return float(value)


_NUMBERS: Final = frozenset((int, float))


def position(coordinates: Any) -> Position:
    """Parses a GeoJSON position without checking its range."""
    if type(coordinates) is list and len(coordinates) == 2:
        longitude, latitude = coordinates
        if type(longitude) in _NUMBERS and type(latitude) in _NUMBERS:
            return float(longitude), float(latitude)
    count = len(items(coordinates))
    if count < 2:
        fail("Too few coordinates.  Need at least longitude and latitude.")
    if count > 3:
        fail(f"Too many coordinates.  GeoJSON position should have no more than three coordinates, but got {count}.")
    if count == 3:
        fail("A third altitude coordinate in GeoJSON positions was found, but is not supported.")
    return _number(coordinates[0]), _number(coordinates[1])


def checked_position(coordinates: Any) -> Position:
    """Parses a GeoJSON position and checks its range."""
    longitude, latitude = position(coordinates)
    if not -180.0 <= longitude <= 180.0:
        fail(f"Longitude must be between -180 and 180.  Got {exact(longitude)}.")
    if not -90.0 <= latitude <= 90.0:
        fail(f"Latitude must be between -90 and 90.  Got {exact(latitude)}.")
    return longitude, latitude


def expect_type(geometry: Any, expected: str) -> Any:
    """Checks a geometry's type and returns its coordinates."""
    name = type_of(geometry)
    coordinates = field(geometry, "coordinates")
    if name != expected:
        fail(f"Expected geometry of type `{expected}` but found `{name}`.")
    return coordinates


def point_argument(datum: Any) -> Position:
    """Parses a point geometry or an array of two numbers, without checking the range."""
    if d.is_ptype(datum, d.GEOMETRY):
        return position(expect_type(datum, "Point"))
    count = len(items(datum))
    if count != 2:
        fail(f"Expected point coordinate pair.  Got {count} element array instead of a 2 element one.")
    return _number(datum[0]), _number(datum[1])


def line_positions(geometry: Any, pace: MaybeYield) -> list[Position]:
    return [position(item) for item in stepwise(items(expect_type(geometry, "LineString")), pace)]


def expect_default_coordinates(geojson: Any) -> None:
    """Rejects GeoJSON with a non-default coordinate reference system."""
    d.expect(geojson, "OBJECT")
    if geojson.get("crs") is not None:
        fail(
            "Non-default coordinate reference systems are not supported in GeoJSON objects.  "
            "Make sure the `crs` field of the geometry is null or non-existent."
        )
