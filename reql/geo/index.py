"""Geospatial index keys: a geometry is indexed under the S2 cells that cover it.

A key is the letter G, the cell ID, and a byte that is 0 if it is the geometry's only cell and 1 otherwise. A cell's
descendants form a contiguous ID range around it. Keys only narrow the search: lookups test every candidate row, so
coverings may differ between S2 versions.
"""

from collections.abc import Iterable
from typing import Any, Final

from rewinddb.model.errors import ReqlError
from rewinddb.model.pacing import MaybeYield
from rewinddb.model.values import datum as d
from rewinddb.reql.geo import shapes
from rewinddb.reql.geo.s2 import s2

INDEX_CELLS: Final = 8
QUERY_CELLS: Final = 16
SINGLE_CELL: Final = b"\x00"
MULTIPLE_CELLS: Final = b"\x01"
FACE_BIT: Final = 1 << 60  # the lowest set bit in the IDs of the six face cells

KeyRange = tuple[bytes, bytes]


def index_keys_of(values: Iterable[Any]) -> list[bytes]:
    """Returns a row's keys. Non-geometries are skipped; an invalid geometry excludes the whole row."""
    try:
        coverings = [
            _covering(shapes.shape_of(value), INDEX_CELLS) for value in values if d.is_ptype(value, d.GEOMETRY)
        ]
    except ReqlError:
        return []
    return [
        _key(number) + (SINGLE_CELL if len(cells) == 1 else MULTIPLE_CELLS) for cells in coverings for number in cells
    ]


def shapes_of(values: Iterable[Any], pace: MaybeYield) -> list[shapes.Shape]:
    """The shapes among a row's indexed values, by the same rule."""
    try:
        return [shapes.shape_of(value, pace) for value in values if d.is_ptype(value, d.GEOMETRY)]
    except ReqlError:
        return []


def ranges_of(shape: shapes.Shape) -> list[KeyRange]:
    """Returns the sorted [low, high) key ranges of all cells that intersect a covering of the shape.

    These are the descendants and ancestors of the covering cells. An ID's lowest set bit gives the cell's level, and
    the ID is in the middle of its descendants' range, which grows fourfold per level.
    """
    ranges = set()
    above = set()
    for number in _covering(shape, QUERY_CELLS):
        bit = number & -number
        ranges.add((_key(number - bit + 1), _key(number + bit)))
        while bit < FACE_BIT:
            bit <<= 2
            above.add(number & -bit | bit)
    ranges.update((_key(number), _key(number + 1)) for number in above)
    return sorted(ranges)


def is_single_cell(entry: bytes) -> bool:
    """Whether an index entry is the only one of its geometry."""
    return entry[9] == SINGLE_CELL[0]


def _key(number: int) -> bytes:
    return b"G" + number.to_bytes(8, "big")


def _covering(shape: shapes.Shape, cells: int) -> list[int]:
    """Returns the IDs of at most `cells` covering cells (a few more at face corners); one for a point."""
    if isinstance(shape, shapes.Point):
        return [s2.S2CellId(shape.point).id()]
    coverer = s2.S2RegionCoverer()
    coverer.set_max_cells(cells)
    region = shape.line if isinstance(shape, shapes.Line) else shape.polygon
    return [cell.id() for cell in coverer.GetCovering(region)]
