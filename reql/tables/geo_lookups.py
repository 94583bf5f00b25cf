"""Geospatial index lookups: `get_intersecting` and `get_nearest`.

Each candidate row is read once and tested against the current value of the index function.
"""

import heapq
import math
from collections.abc import Callable, Iterator
from typing import Any, Final

from rewinddb.model.catalog import Index
from rewinddb.model.errors import ReqlError, ReqlQueryLogicError, ReqlResourceLimitError
from rewinddb.model.pacing import MaybeYield
from rewinddb.model.values import datum as d
from rewinddb.reql.compilation.index_functions import compile_function, index_values
from rewinddb.reql.context.env import Env
from rewinddb.reql.geo import geodesy, shapes
from rewinddb.reql.geo import geometry as geo
from rewinddb.reql.geo.index import KeyRange, is_single_cell, ranges_of, shapes_of
from rewinddb.reql.runtime.stored_values import Conditions
from rewinddb.reql.streams.operations import Rows
from rewinddb.reql.streams.stream_base import Stream
from rewinddb.reql.tables.stored_tables import StoredTable

FIRST_RADIUS: Final = 10.0 / 6378137.0  # of get_nearest, in equatorial radii: 10 m on Earth
GROWTH: Final = 2.0
ROWS_PER_ROUND: Final = 100.0  # target number of rows per round of get_nearest
CORNERS: Final = 8  # of the polygon that approximates a round's circle

OVER_LIMIT: Final = "Array size limit exceeded during geospatial index traversal."


def row_shapes(index: Index) -> Callable[[Any, MaybeYield], list[shapes.Shape]]:
    """Returns the function from a row to its indexed shapes."""
    function = compile_function(index.definition["function"])
    multi = bool(index.definition.get("multi"))

    def of_row(row: Any, pace: MaybeYield) -> list[shapes.Shape]:
        pace()
        return shapes_of(index_values(function, multi, row), pace)

    return of_row


class _Candidates:
    """Reads the rows in ranges of cells, without duplicates.

    `once` means that the requested ranges do not overlap, so single-cell rows need not be tracked.
    """

    __slots__ = ("_index_id", "_once", "_seen", "_source")

    def __init__(self, source: StoredTable, index: Index, once: bool) -> None:
        self._source = source
        self._index_id = index.index_id
        self._once = once and not index.definition.get("multi")
        self._seen: set[bytes] = set()

    def chunks(self, env: Env, ranges: list[KeyRange]) -> Iterator[list[bytes]]:
        """The rows' JSON texts, a chunk at a time."""
        for low, high in ranges:
            while True:
                self._source.prepare_read(env)
                limit = self._source.traffic.chunk_rows
                self._source.prefetch(env, self._index_id, (low, high), limit, with_rows=True)
                entries, keys = env.rows.scan_index_chunk(self._index_id, low, high, limit)
                fresh = self._fresh(entries, keys)
                yield list(filter(None, self._source.read_rows(env, fresh))) if fresh else []
                if len(entries) < limit:
                    break
                low = entries[-1] + b"\x00"

    def _fresh(self, entries: list[bytes], keys: list[bytes]) -> list[bytes]:
        """Returns the keys that have not been seen yet."""
        out = []
        seen = self._seen
        for entry, key in zip(entries, keys, strict=True):
            if self._once and is_single_cell(entry):
                out.append(key)
            elif key not in seen:
                seen.add(key)
                out.append(key)
        return out


class IntersectingRows(Stream):
    """The stream of `get_intersecting`. A row appears once for each of its shapes that intersects the geometry."""

    __slots__ = ("_chunks", "_found", "geometry", "index", "source")
    is_stored = is_deterministic = True

    def __init__(self, source: StoredTable, index: Index, geometry: Any) -> None:
        super().__init__()
        self.source = source
        self.index = index
        self.geometry = geometry
        self._chunks: Iterator[Rows] | None = None
        self._found = 0

    @property
    def conditions(self) -> Conditions:
        return (self,)

    def matches(self, env: Env, row: Any) -> bool:
        copies, _ = self.matcher(env.pace)
        return copies(row, env.pace) > 0

    def source_chunk(self, env: Env) -> Rows | None:
        if self._chunks is None:
            self._chunks = self._read(env)
        rows = next(self._chunks, None)
        if rows:
            self._found += len(rows)
            if self._found > env.array_limit:
                raise ReqlResourceLimitError(OVER_LIMIT, ())
        return rows

    def _read(self, env: Env) -> Iterator[Rows]:
        copies, shape = self.matcher(env.pace)
        for texts in _Candidates(self.source, self.index, once=True).chunks(env, ranges_of(shape)):
            yield [row for row in map(d.loads, texts) for _ in range(copies(row, env.pace))]

    def matcher(self, pace: MaybeYield) -> tuple[Callable[[Any, MaybeYield], int], shapes.Shape]:
        """Returns a function that counts a row's intersecting shapes, and the query geometry's shape."""
        try:
            shape = shapes.shape_of(self.geometry, pace)
        except ReqlError as error:
            error.path = ()
            raise
        of_row = row_shapes(self.index)
        return lambda row, pace: sum(shapes.intersects(shape, other, pace) for other in of_row(row, pace)), shape


class NearestSearch:
    """The search of `get_nearest`: scans growing circles until it has enough rows or reaches the maximum distance."""

    def __init__(
        self,
        source: StoredTable,
        index: Index,
        centre: geo.Position,
        max_distance: float,
        max_results: int,
        ellipsoid: geodesy.Ellipsoid,
    ) -> None:
        self._candidates = _Candidates(source, index, once=False)
        self._of_row = row_shapes(index)
        self._centre = centre
        self._max_distance = max_distance
        self._max_results = max_results
        self._ellipsoid = ellipsoid
        self._done = 0.0  # radius in metres that has been fully searched
        self._radius = min(max_distance, FIRST_RADIUS * ellipsoid.equator_radius)

    def run(self, env: Env) -> list[tuple[float, Any]]:
        """Returns (metres, row) pairs by distance. A row appears once for each of its shapes in range."""
        found: list[tuple[float, Any]] = []
        waiting: list[tuple[float, int, Any]] = []  # heap of rows already read that lie outside the circle
        point = shapes.Point(list(self._centre))
        read = 0
        while True:
            for texts in self._candidates.chunks(env, ranges_of(self._ring())):
                for row in map(d.loads, texts):
                    for shape in self._of_row(row, env.pace):
                        read += 1
                        heapq.heappush(waiting, (geodesy.distance(point, shape, self._ellipsoid, env.pace), read, row))
                env.maybe_yield()
            before = len(found)
            while waiting and waiting[0][0] <= self._radius:
                distance, _, row = heapq.heappop(waiting)
                found.append((distance, row))
            if len(found) > env.array_limit:
                raise ReqlResourceLimitError(OVER_LIMIT)
            if not self._grow(len(found) - before) or len(found) >= self._max_results:
                return found[: self._max_results]

    def _grow(self, new: int) -> bool:
        """Grows the radius to cover about GOAL more rows. Returns False if it was already at the maximum."""
        if self._radius >= self._max_distance:
            return False
        area = math.pi * (self._radius * self._radius - self._done * self._done)
        self._done = self._radius
        if new and 0.0 < area < math.inf:
            self._radius = math.sqrt(ROWS_PER_ROUND / math.pi / (new / area) + self._done * self._done)
        else:
            self._radius = self._done * GROWTH
        self._radius = min(self._radius, self._max_distance)
        return True

    def _ring(self) -> shapes.Shape:
        """Returns the current circle minus the area already searched."""
        try:
            outer = geodesy.polygon_around(self._centre, self._radius, CORNERS, self._ellipsoid)
            if self._done > 0.0:
                hole = geodesy.ring_within(self._centre, self._done, CORNERS, self._ellipsoid)
                outer["coordinates"].append(hole)
        except ReqlQueryLogicError as error:
            raise ReqlQueryLogicError(
                "The distance has become too large for continuing the indexed nearest traversal.  Consider specifying "
                f"a smaller `max_dist` parameter.  ({error.message})"
            ) from error
        return shapes.shape_of(outer)
