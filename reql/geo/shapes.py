"""Points, lines and polygons on the sphere, and their predicates. Built on Google's S2, as in RethinkDB.

Edges are great circle arcs. Every shape that `shape_of` returns is valid.
"""

import math
from itertools import pairwise
from operator import sub
from typing import Any, Final, NoReturn

from rewinddb.model.pacing import MaybeYield, never_yield, stepwise
from rewinddb.reql.geo import geometry as geo
from rewinddb.reql.geo.clip import has_remaining_segment, have_crossing
from rewinddb.reql.geo.edge_tree import Edge
from rewinddb.reql.geo.edges import nearest_of
from rewinddb.reql.geo.s2 import s2
from rewinddb.reql.geo.simple_rings import SimpleRing, UnitVector, simple_ring, unit_vector
from rewinddb.reql.syntax.registry import fail

TOUCH_TOLERANCE: Final = 1e-14  # points closer than this fraction of the radius may be identical
MAX_CACHED_SHAPES: Final = 32
MAX_S2_PAIRS: Final = 500_000  # S2 tests a line against another edge by edge, in one call
MAX_EXACT_EDGES: Final = 1000  # with more edges, the nearest point comes from S2 and is not bit-exact


class Point:
    """A point. `raw` is its unit vector, used for comparisons; `position` is that vector in degrees."""

    __slots__ = ("position", "raw")

    def __init__(self, coordinates: Any) -> None:
        self.raw = unit_vector(geo.checked_position(coordinates))
        self.position = _degrees(self.raw)

    @property
    def point(self) -> Any:
        """The S2 point."""
        return s2.S2Point_FromRaw(*self.raw)


class Line:
    """A line of at least two vertices."""

    __slots__ = ("line", "vertices")

    def __init__(self, coordinates: Any, pace: MaybeYield) -> None:
        positions = geo.items(coordinates)
        if len(positions) < 2:
            fail("GeoJSON LineString must have at least two positions.")
        self.vertices = _unit_vectors(positions, pace)
        self.line = s2.S2Polyline()
        self.line.InitFromS2Points(_s2_points(self.vertices, pace))
        if not self.line.IsValid():
            fail("Invalid LineString.  Are there antipodal or duplicate vertices?")

    def edges(self) -> list[Edge]:
        return list(pairwise(self.vertices))


class Polygon:
    """A shell with holes, or empty if it has no rings. A simple shell is converted to S2 only on demand."""

    __slots__ = ("_outlines", "_polygon", "_shell")

    def __init__(self, coordinates: Any, pace: MaybeYield) -> None:
        self._outlines: list[Any] | None = None
        self._shell: SimpleRing | None = None
        rings = geo.items(coordinates)
        if len(rings) != 1:
            self._polygon = _nested_or_joined([_loop(_ring(ring, pace), pace) for ring in stepwise(rings, pace)], pace)
            return
        vertices = _ring(rings[0], pace)
        if len(vertices) <= MAX_EXACT_EDGES:  # the methods of a simple ring do not yield
            self._shell = simple_ring(vertices)
        self._polygon = s2.S2Polygon(_loop(vertices, pace)) if self._shell is None else None

    @property
    def polygon(self) -> Any:
        """The S2 polygon."""
        if self._polygon is None:
            assert self._shell is not None
            self._polygon = s2.S2Polygon(_loop(self._shell.vertices, never_yield))
        return self._polygon

    @property
    def is_empty(self) -> bool:
        return self._shell is None and bool(self.polygon.num_vertices() == 0)

    def surely_contains(self, point: Point) -> bool | None:
        """Tests containment without S2. Returns None near an edge, or if the polygon is not a simple shell."""
        return None if self._shell is None else self._shell.contains(point.raw)

    def contains(self, point: Point) -> bool:
        is_inside = self.surely_contains(point)
        return bool(self.polygon.Contains(point.point)) if is_inside is None else is_inside

    def rings(self, pace: MaybeYield) -> list[list[Any]]:
        """The vertices of each loop, the first again at the end. They live as long as the polygon."""
        loops = [self.polygon.loop(at) for at in range(self.polygon.num_loops())]
        return [
            [loop.vertex(at) for at in stepwise(range(loop.num_vertices() + 1), pace)] for loop in stepwise(loops, pace)
        ]

    def outlines(self, pace: MaybeYield) -> list[Any]:
        """Each loop as a line."""
        if self._outlines is None:
            outlines = []  # another query may use this shape meanwhile
            for ring in self.rings(pace):
                outlines.append(s2.S2Polyline())
                outlines[-1].InitFromS2Points(ring)
            self._outlines = outlines
        return self._outlines

    def edges(self, pace: MaybeYield) -> list[Edge]:
        """Returns the edges in RethinkDB's order: a shell starts at its second vertex, a hole at its last."""
        if self._shell is not None:
            vertices = self._shell.vertices
            return list(pairwise([*vertices[1:], *vertices[:2]]))
        out: list[Edge] = []
        for number, ring in enumerate(self.rings(pace)):
            edges = list(pairwise(map(s2.S2Point_ToRaw, stepwise(ring, pace))))
            first = -1 if number else 1
            out += edges[first:] + edges[:first]
        return out


Shape = Point | Line | Polygon

_CACHE: dict[int, tuple[Any, Shape]] = {}  # by id(); holds the geometry so that its id is not reused


def shape_of(geometry: Any, pace: MaybeYield = never_yield) -> Shape:
    """Parses a geometry or GeoJSON object. Raises RethinkDB's errors if it is invalid."""
    name = geo.type_of(geometry)
    coordinates = geo.field(geometry, "coordinates")
    if name == "Point":
        return Point(coordinates)
    if name == "LineString":
        return Line(coordinates, pace)
    if name == "Polygon":
        return Polygon(coordinates, pace)
    if name == geo.RECTANGLE:
        _reject_rectangle(coordinates)
    if name in geo.UNSUPPORTED:
        fail(f"GeoJSON type `{name}` is not supported.")
    fail(f"Unrecognized GeoJSON type `{name}`.")


def cached_shape_of(geometry: Any, pace: MaybeYield) -> Shape:
    """Like `shape_of` with a small cache, for geometries that are reused, such as query constants."""
    cached = _CACHE.get(id(geometry))
    if cached is not None and cached[0] is geometry:
        return cached[1]
    shape = shape_of(geometry, pace)
    if isinstance(shape, Polygon) and shape.polygon.num_vertices() <= MAX_EXACT_EDGES:
        if len(_CACHE) >= MAX_CACHED_SHAPES:
            del _CACHE[next(iter(_CACHE))]
        _CACHE[id(geometry)] = geometry, shape
    return shape


def polygon_of(geometry: Any, pace: MaybeYield) -> Polygon:
    """Parses a geometry that must be a polygon."""
    return Polygon(geo.expect_type(geometry, "Polygon"), pace)


def point_of(geometry: Any) -> Point:
    """Parses a geometry that must be a point."""
    return Point(geo.expect_type(geometry, "Point"))


def validate(geojson: Any, pace: MaybeYield) -> None:
    """Raises RethinkDB's error unless the GeoJSON object stands for a valid shape in the default coordinates."""
    geo.expect_default_coordinates(geojson)
    shape_of(geojson, pace)


def _degrees(raw: UnitVector) -> geo.Position:
    """The longitude and latitude of a point of the unit sphere."""
    x, y, z = raw
    longitude, latitude = math.atan2(y, x), math.atan2(z, math.sqrt(x * x + y * y))
    return 180 / math.pi * longitude, 180 / math.pi * latitude


def _reject_rectangle(coordinates: Any) -> NoReturn:
    """RethinkDB's internal shape, which no query can have made."""
    if len(geo.items(coordinates)) != 4:
        fail("LatLngRect must have four angles in its coordinates field.")
    fail("LatLngRect cannot be generated by a user query.  The `$reql_LatLngRect$` type is reserved for internal use.")


# ---- polygons from rings ---------------------------------------------------------------------------------------


def _unit_vectors(positions: list[Any], pace: MaybeYield) -> list[UnitVector]:
    return [unit_vector(geo.checked_position(position)) for position in stepwise(positions, pace)]


def _s2_points(vertices: list[UnitVector], pace: MaybeYield) -> list[Any]:
    return [s2.S2Point_FromRaw(*vertex) for vertex in stepwise(vertices, pace)]


def _ring(ring: Any, pace: MaybeYield) -> list[UnitVector]:
    """Returns the vertices of a ring, without the closing duplicate."""
    positions = geo.items(ring)
    if len(positions) < 4:
        fail("GeoJSON LinearRing must have at least four positions.")
    vertices = _unit_vectors(positions, pace)
    if vertices[0] != vertices.pop():
        fail("First and last vertex of GeoJSON LinearRing must be identical.")
    return vertices


def _nested_or_joined(loops: list[Any], pace: MaybeYield) -> Any:
    polygon = _nested(loops)
    return polygon if polygon.IsValid() else _assembled(loops, pace)


def _loop(ring: list[UnitVector], pace: MaybeYield) -> Any:
    """Builds an S2 loop with its interior on the left, regardless of the ring's orientation."""
    loop = s2.S2Loop(_s2_points(ring, pace))
    if not loop.IsValid():
        fail("Invalid LinearRing.  Are there antipodal or duplicate vertices? Is it self-intersecting?")
    loop.Normalize()
    return loop


def _nested(loops: list[Any]) -> Any:
    polygon = s2.S2Polygon()
    polygon.InitNested(loops)
    return polygon


def _assembled(loops: list[Any], pace: MaybeYield) -> Any:
    """The polygon of rings that share edges or vertices: see `_joined`."""
    polygon = _nested(_joined(loops, pace))
    if not polygon.IsValid():
        fail("Some edges in GeoJSON polygon could not be used.  Are they intersecting?")
    return polygon


def _joined(loops: list[Any], pace: MaybeYield) -> list[Any]:
    """Reassembles loops from the edges of a shell and its reversed holes.

    A hole's edge cancels a coincident shell edge, which turns the hole into a notch. At a vertex with several outgoing
    edges the leftmost is taken, so that touching loops stay separate.
    """
    points: dict[UnitVector, Any] = {}
    outgoing: dict[UnitVector, list[UnitVector]] = {}
    for number, loop in enumerate(loops):
        ring = [loop.vertex(at) for at in stepwise(range(loop.num_vertices()), pace)]
        if number:
            ring.reverse()
        keys = [s2.S2Point_ToRaw(point) for point in stepwise(ring, pace)]
        points.update(zip(keys, ring, strict=True))
        for start, end in zip(stepwise(keys, pace), keys[1:] + keys[:1], strict=True):
            if start in outgoing.get(end, ()):
                outgoing[end].remove(start)
            else:
                outgoing.setdefault(start, []).append(end)
    found = []
    for start in stepwise(outgoing, pace):
        while outgoing[start]:
            found.append(_walk(points, outgoing, start, pace))
    parts = [s2.S2Loop(list(map(points.__getitem__, keys))) for keys in found]
    for part in parts:
        part.Normalize()
    return parts


def _walk(
    points: dict[UnitVector, Any], outgoing: dict[UnitVector, list[UnitVector]], start: UnitVector, pace: MaybeYield
) -> list[UnitVector]:
    """Returns the first cycle on a walk from `start`, and removes its edges."""
    path = [start, outgoing[start][0]]
    passed = {start}
    while path[-1] not in passed:
        pace()
        before, here = path[-2:]
        passed.add(here)
        ahead = outgoing[here]
        best = ahead[0]
        for other in ahead[1:]:
            if best == before or s2.OrderedCCW(points[before], points[other], points[best], points[here]):
                best = other
        path.append(best)
    loop = path[path.index(path[-1]) : -1]
    for begin, end in zip(stepwise(loop, pace), loop[1:] + loop[:1], strict=True):
        outgoing[begin].remove(end)
    return loop


# ---- predicates ------------------------------------------------------------------------------------------------


def intersects(first: Shape, second: Shape, pace: MaybeYield) -> bool:
    """Whether two shapes have a point in common."""
    if isinstance(first, Point):
        return _touches(first, second, pace)
    if isinstance(second, Point):
        return _touches(second, first, pace)
    if isinstance(first, Line):
        if isinstance(second, Line):
            if len(first.vertices) * len(second.vertices) > MAX_S2_PAIRS:
                return have_crossing(first.edges(), second.edges(), pace)
            return bool(second.line.Intersects(first.line))
        return not second.is_empty and _has_segment(first, second, pace, inside=True)
    if isinstance(second, Line):
        return not first.is_empty and _has_segment(second, first, pace, inside=True)
    return not first.is_empty and not second.is_empty and bool(second.polygon.Intersects(first.polygon))


def _touches(point: Point, other: Shape, pace: MaybeYield) -> bool:
    """Whether the point is on or in the shape, that is, equal to the shape's nearest point."""
    if isinstance(other, Point):
        return bool(point.raw == other.raw)
    if isinstance(other, Polygon):
        if other.is_empty:
            return False
        is_inside = other.surely_contains(point)
        if is_inside is not None:
            return is_inside
    gap = max(map(abs, map(sub, s2.S2Point_ToRaw(_projected(point, other)), point.raw, strict=True)))
    return gap <= TOUCH_TOLERANCE and nearest(point, other, pace) is None


def _has_segment(line: Line, polygon: Polygon, pace: MaybeYield, inside: bool) -> bool:
    """Whether any segment of the line is inside the polygon, or outside if not `inside`."""
    begins = bool(polygon.polygon.Contains(line.line.vertex(0))) is inside
    is_small = len(line.vertices) * polygon.polygon.num_vertices() <= MAX_S2_PAIRS
    if is_small and not any(ring.Intersects(line.line) for ring in polygon.outlines(pace)):
        return begins
    return has_remaining_segment(line.edges(), begins, polygon.edges(pace), pace)


def includes(polygon: Polygon, other: Shape, pace: MaybeYield) -> bool:
    """Whether all of `other` is within the polygon."""
    if isinstance(other, Point):
        return _touches(other, polygon, pace)
    if isinstance(other, Line):
        return not _has_segment(other, polygon, pace, inside=False)
    return bool(polygon.polygon.Contains(other.polygon))


def nearest(point: Point, other: Line | Polygon, pace: MaybeYield) -> geo.Position | None:
    """Returns the nearest point of a line or polygon on the sphere, in degrees; None if it is `point` itself."""
    if isinstance(other, Polygon) and other.contains(point):
        return None
    edges = other.edges() if isinstance(other, Line) else other.edges(pace)
    if not edges:
        fail("Cannot compute the distance to an empty polygon.")
    raw = (
        nearest_of(point.raw, edges, pace)
        if len(edges) <= MAX_EXACT_EDGES
        else s2.S2Point_ToRaw(_projected(point, other))
    )
    return None if raw == point.raw else _degrees(raw)


def _projected(point: Point, other: Line | Polygon) -> Any:
    """Returns S2's nearest point, which is fast for any number of edges."""
    return other.line.Project(point.point)[0] if isinstance(other, Line) else other.polygon.Project(point.point)
