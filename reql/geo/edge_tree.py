"""Finds the edges of a chain that may meet another edge, so that comparing two long chains is not quadratic.

Consecutive edges lie close together, so a tree of boxes over runs of them needs no sorting:

    level 2   [               edges 0-15               ]
    level 1   [  0-3  ] [  4-7  ] [  8-11  ] [  12-15  ]
    level 0   one box for each edge
"""

from collections.abc import Sequence
from typing import Final

from rewinddb.model.pacing import MaybeYield, stepwise
from rewinddb.reql.geo.edges import Vector, distance2

FAN_OUT: Final = 4
ROUNDING: Final = 1e-12

Edge = tuple[Vector, Vector]
_Box = tuple[float, ...]
"""The least x, y and z, then the greatest."""


class EdgeTree:
    """The bounding boxes of a chain of edges."""

    __slots__ = ("_edges", "_levels")

    def __init__(self, edges: Sequence[Edge], pace: MaybeYield) -> None:
        self._edges = edges
        self._levels = [boxes := [_box_of(*edge) for edge in stepwise(edges, pace)]]
        while len(boxes) > FAN_OUT:
            boxes = [_union(boxes[at : at + FAN_OUT]) for at in stepwise(range(0, len(boxes), FAN_OUT), pace)]
            self._levels.insert(0, boxes)

    def near(self, a: Vector, b: Vector, pace: MaybeYield) -> list[Edge]:
        """Returns at least the edges that have a point in common with the arc from a to b."""
        x0, y0, z0, x1, y1, z1 = _box_of(a, b)
        found = [0]
        for boxes in self._levels:
            parents, found = found, []
            for parent in stepwise(parents, pace):
                first = parent * FAN_OUT
                for at, (u0, v0, w0, u1, v1, w1) in enumerate(boxes[first : first + FAN_OUT], first):
                    if u0 <= x1 and x0 <= u1 and v0 <= y1 and y0 <= v1 and w0 <= z1 and z0 <= w1:
                        found.append(at)
        return [self._edges[at] for at in found]


def _box_of(a: Vector, b: Vector) -> _Box:
    """An arc of angle t is at most 1 - cos(t/2) from its chord, which is below sin²(t/2) = chord² / 4."""
    margin = distance2(a, b) / 4 + ROUNDING
    (x0, y0, z0), (x1, y1, z1) = map(min, a, b, strict=True), map(max, a, b, strict=True)
    return x0 - margin, y0 - margin, z0 - margin, x1 + margin, y1 + margin, z1 + margin


def _union(boxes: Sequence[_Box]) -> _Box:
    columns = list(zip(*boxes, strict=True))
    return (*map(min, columns[:3]), *map(max, columns[3:]))
