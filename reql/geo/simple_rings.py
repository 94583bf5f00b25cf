"""Fast validity and containment tests for star-shaped rings, which avoid building a slow S2 polygon.

A gnomonic projection maps great circles to straight lines, so both tests reduce to plane geometry. Borderline cases
return None and are left to S2.
"""

import math
from collections.abc import Sequence
from typing import Final

from rewinddb.reql.geo.geometry import Position

UnitVector = tuple[float, float, float]
"""A unit vector as a comparable, hashable tuple."""

_RADIANS: Final = math.pi / 180
MIN_AXIS_COORDINATE: Final = 0.3  # minimum coordinate along the projection axis: at most 73 degrees away from it
MIN_RELIABLE_AREA: Final = 1e-14  # smallest triangle area, for a ring of size 1, whose sign is unaffected by rounding
EDGE_TOLERANCE: Final = 1e-12  # a point further than this from an edge is not on it


def unit_vector(position: Position) -> UnitVector:
    """Returns the unit vector of a longitude and latitude. Longitudes 180 and -180 give the same vector."""
    longitude, latitude = position
    theta, phi = (-180.0 if longitude == 180.0 else longitude) * _RADIANS, latitude * _RADIANS
    across = math.cos(phi)
    return math.cos(theta) * across, math.sin(theta) * across, math.sin(phi)


class SimpleRing:
    """A ring on the unit sphere. `vertices` have the interior on their left, without the closing duplicate."""

    __slots__ = ("_across", "_axis", "_up", "vertices")

    def __init__(self, vertices: list[UnitVector], axis: int, across: list[float], up: list[float]) -> None:
        self.vertices = vertices
        self._axis = axis
        self._across = across
        self._up = up

    def contains(self, point: UnitVector) -> bool | None:
        """Tests containment. Returns None if the point is on or near an edge, or level with a vertex."""
        axis = self._axis
        towards = point[axis]
        if towards * self.vertices[0][axis] <= 0:
            return False
        across, up = point[axis - 2] / towards, point[axis - 1] / towards
        is_inside = False
        x1, y1 = self._across[-1] - across, self._up[-1] - up
        for x2, y2 in zip(self._across, self._up, strict=True):
            x2, y2 = x2 - across, y2 - up
            if -EDGE_TOLERANCE <= y2 <= EDGE_TOLERANCE:
                return None
            if (y1 > 0) != (y2 > 0):
                side = x1 * y2 - x2 * y1
                if abs(side) <= EDGE_TOLERANCE * (abs(x2 - x1) + abs(y2 - y1)):
                    return None
                is_inside ^= (side > 0) == (y2 > 0)
            x1, y1 = x2, y2
        return is_inside


def simple_ring(vertices: Sequence[UnitVector]) -> SimpleRing | None:
    """Returns a Shell if the ring is certainly valid: its edges circle the centroid once, in one direction."""
    first = vertices[0]
    sizes = [abs(first[0]), abs(first[1]), abs(first[2])]
    axis = sizes.index(max(sizes))
    towards = [vertex[axis] for vertex in vertices]
    is_front = first[axis] > 0
    if (min(towards) < MIN_AXIS_COORDINATE) if is_front else (max(towards) > -MIN_AXIS_COORDINATE):
        return None
    across = [vertex[axis - 2] / vertex[axis] for vertex in vertices]
    up = [vertex[axis - 1] / vertex[axis] for vertex in vertices]
    x, y = sum(across) / len(across), sum(up) / len(up)
    min_area = MIN_RELIABLE_AREA * (max(across) - min(across) + max(up) - min(up))
    x1, y1 = across[-1] - x, up[-1] - y
    left_turns = right_turns = halves = 0
    for x2, y2 in zip(across, up, strict=True):
        x2, y2 = x2 - x, y2 - y
        area = x1 * y2 - x2 * y1
        left_turns += area > min_area
        right_turns += area < -min_area
        halves += (y1 > 0) != (y2 > 0)
        x1, y1 = x2, y2
    if halves != 2 or len(vertices) not in (left_turns, right_turns):
        return None
    is_left = (left_turns > 0) is is_front
    return SimpleRing(list(vertices) if is_left else list(vertices[::-1]), axis, across, up)
