"""Clips a line against a polygon boundary, to decide whether any segment lies inside or outside.

In RethinkDB a line intersects a polygon if some segment is inside, and is included if none is outside. Any two
crossings that are not bit-identical bound a segment. Current S2 merges nearby crossings, so this code follows the
arithmetic of the S2 of 2011. It is slow and is used only for lines that reach the boundary.
"""

import math
from collections.abc import Sequence
from itertools import starmap

from rewinddb.model.pacing import MaybeYield, stepwise
from rewinddb.reql.geo.edge_tree import Edge, EdgeTree
from rewinddb.reql.geo.edges import Vector, axis_of, cross, distance2, dot, ortho, scaled_to_unit
from rewinddb.reql.geo.s2 import s2

Crossing = tuple[float, Vector]
"""A boundary crossing on an edge: (fraction of the edge's length, point)."""


def have_crossing(first: Sequence[Edge], second: Sequence[Edge], pace: MaybeYield) -> bool:
    """Whether any two edges cross or share a vertex, as S2 tests two lines."""
    tree = EdgeTree(second, pace)
    return any(
        _crossing_sign(a, b, c, d) >= 0
        for a, b in stepwise(first, pace)
        for c, d in stepwise(tree.near(a, b, pace), pace)
    )


def _crossing_sign(*vertices: Vector) -> int:
    """Positive if the edges a-b and c-d cross, and 0 if they share a vertex."""
    return int(s2.CrossingSign(*starmap(s2.S2Point_FromRaw, vertices)))


def has_remaining_segment(line: Sequence[Edge], begins_inside: bool, edges: Sequence[Edge], pace: MaybeYield) -> bool:
    """Whether clipping leaves any part of the line. `begins_inside`: its first vertex is in the kept region."""
    boundary = EdgeTree(edges, pace)
    inside = begins_inside
    for a, b in line:
        pace()
        hits: list[Crossing] = []
        for c, d in stepwise(boundary.near(a, b, pace), pace):
            sign = _crossing_sign(a, b, c, d)
            if sign > 0:
                hits.append(_crossing(a, b, c, d))
            elif sign == 0 and _crosses_at_vertex(a, b, c, d):
                hits.append((0.0, a) if a in (c, d) else (1.0, b))
        if inside:
            hits.append((0.0, a))
        inside = len(hits) % 2 == 1
        if inside:
            hits.append((1.0, b))
        hits.sort()
        if any(hits[at] != hits[at + 1] for at in range(0, len(hits), 2)):
            return True
    return False


def _crosses_at_vertex(a: Vector, b: Vector, c: Vector, d: Vector) -> bool:
    """For two edges that share a vertex, whether a-b is further around it than c-d, from a fixed direction."""
    if a == b or c == d:
        return False
    if a == d:
        return _is_ordered(ortho(a), c, b, a)
    if b == c:
        return _is_ordered(ortho(b), d, a, b)
    if a == c:
        return _is_ordered(ortho(a), d, b, a)
    return _is_ordered(ortho(b), c, a, b)


def _is_ordered(a: Vector, b: Vector, c: Vector, centre: Vector) -> bool:
    """Whether b comes after a and not after c, anticlockwise round the centre."""
    return bool(s2.OrderedCCW(*(s2.S2Point_FromRaw(*vertex) for vertex in (a, b, c, centre))))


def _crossing(a: Vector, b: Vector, c: Vector, d: Vector) -> Crossing:
    position = _intersection(a, b, c, d)
    before, after = _angle(position, a), _angle(position, b)
    length = before + after
    return before / length if length else 0.0, position


def _intersection(a: Vector, b: Vector, c: Vector, d: Vector) -> Vector:
    """Returns the intersection of two crossing edges. It lies on both, even if they are nearly collinear."""
    first, second = scaled_to_unit(axis_of(a, b)), scaled_to_unit(axis_of(c, d))
    position = scaled_to_unit(axis_of(first, second))
    middle = tuple((a[i] + b[i]) + (c[i] + d[i]) for i in range(3))
    if dot(position, (middle[0], middle[1], middle[2])) < 0:
        position = (-position[0], -position[1], -position[2])
    if _is_ordered(a, position, b, first) and _is_ordered(c, position, d, second):
        return position
    ends = [end for end in (a, b) if _is_ordered(c, end, d, second)]
    ends += [end for end in (c, d) if _is_ordered(a, end, b, first)]
    return min(ends, key=lambda end: (distance2(position, end), end), default=position)


def _angle(a: Vector, b: Vector) -> float:
    normal = cross(a, b)
    return math.atan2(math.sqrt(dot(normal, normal)), dot(a, b))
