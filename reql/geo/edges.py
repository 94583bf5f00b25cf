"""Finds the nearest point on a chain of edges, in plain double arithmetic.

RethinkDB considers a point to be on a line if the line's nearest point is bit-identical to it. Near a boundary the
result therefore depends on the order of operations, and this module follows that of the S2 of 2011; current S2 rounds
differently. This code is slow, so predicates use it only for points that touch a boundary.

An edge may be so short that the squared length of its normal is 0. It is then treated as its endpoints.
"""

import math
from collections.abc import Iterable, Sequence

from rewinddb.model.pacing import MaybeYield, stepwise

Vector = tuple[float, float, float]


def _minus(a: Vector, b: Vector) -> Vector:
    return a[0] - b[0], a[1] - b[1], a[2] - b[2]


def dot(a: Vector, b: Vector) -> float:
    return a[0] * b[0] + a[1] * b[1] + a[2] * b[2]


def cross(a: Vector, b: Vector) -> Vector:
    return a[1] * b[2] - a[2] * b[1], a[2] * b[0] - a[0] * b[2], a[0] * b[1] - a[1] * b[0]


def distance2(a: Vector, b: Vector) -> float:
    """The squared Euclidean distance."""
    delta = _minus(a, b)
    return dot(delta, delta)


def scaled_to_unit(a: Vector) -> Vector:
    length = math.sqrt(dot(a, a))
    scale = 1.0 / length if length else 0.0
    return a[0] * scale, a[1] * scale, a[2] * scale


def ortho(a: Vector) -> Vector:
    """Returns a fixed vector orthogonal to `a`: S2's reference direction around a vertex."""
    largest = max(range(2, -1, -1), key=lambda axis: abs(a[axis]))
    other = [0.012, 0.0053, 0.00457]
    other[largest - 1] = 1.0
    return scaled_to_unit(cross(a, (other[0], other[1], other[2])))


def _turns_left(a: Vector, b: Vector, c: Vector) -> bool:
    return dot(cross(c, a), b) > 0


def axis_of(a: Vector, b: Vector) -> Vector:
    """Returns an unnormalized normal of the great circle through a and b."""
    axis = cross((b[0] + a[0], b[1] + a[1], b[2] + a[2]), _minus(b, a))
    return ortho(a) if axis == (0.0, 0.0, 0.0) else axis


def _is_beside(x: Vector, a: Vector, b: Vector, axis: Vector) -> bool:
    """Whether the perpendicular from x meets the great circle between a and b."""
    return _turns_left(axis, a, x) and _turns_left(x, b, axis)


def _distances(x: Vector, edges: Iterable[tuple[Vector, Vector]]) -> list[float]:
    """Returns the radians from x to each edge. Helpers are inlined, since this dominates polygon distances."""
    x0, x1, x2 = x
    out = []
    for a, b in edges:
        a0, a1, a2 = a
        b0, b1, b2 = b
        s0, s1, s2, d0, d1, d2 = b0 + a0, b1 + a1, b2 + a2, b0 - a0, b1 - a1, b2 - a2
        n0, n1, n2 = s1 * d2 - s2 * d1, s2 * d0 - s0 * d2, s0 * d1 - s1 * d0
        if n0 == n1 == n2 == 0.0:
            n0, n1, n2 = ortho(a)
        length = math.sqrt(n0 * n0 + n1 * n1 + n2 * n2)
        if (
            length
            and (x1 * n2 - x2 * n1) * a0 + (x2 * n0 - x0 * n2) * a1 + (x0 * n1 - x1 * n0) * a2 > 0
            and (n1 * x2 - n2 * x1) * b0 + (n2 * x0 - n0 * x2) * b1 + (n0 * x1 - n1 * x0) * b2 > 0
        ):
            out.append(math.asin(min(1.0, abs(x0 * n0 + x1 * n1 + x2 * n2) / length)))
            continue
        a0, a1, a2, b0, b1, b2 = x0 - a0, x1 - a1, x2 - a2, x0 - b0, x1 - b1, x2 - b2
        square = min(a0 * a0 + a1 * a1 + a2 * a2, b0 * b0 + b1 * b1 + b2 * b2)
        out.append(2 * math.asin(min(1.0, 0.5 * math.sqrt(square))))
    return out


def _nearest_of_edge(x: Vector, a: Vector, b: Vector) -> Vector:
    axis = axis_of(a, b)
    square = dot(axis, axis)
    if square:
        share = dot(x, axis) / square
        foot = _minus(x, (axis[0] * share, axis[1] * share, axis[2] * share))
        if _is_beside(foot, a, b, axis):
            return scaled_to_unit(foot)
    return a if distance2(x, a) <= distance2(x, b) else b


def nearest_of(x: Vector, edges: Sequence[tuple[Vector, Vector]], pace: MaybeYield) -> Vector:
    """The nearest point of the nearest edge; of several at the same distance, the first counts."""
    distances = _distances(x, stepwise(edges, pace))
    a, b = edges[distances.index(min(distances))]
    return _nearest_of_edge(x, a, b)
