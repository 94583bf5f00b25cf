"""What an attempt of an atomic query has read, and whether the writes of others since its snapshot have changed it.

Memory is bounded: beyond MAX_TRACKED_BYTES, reads and foreign writes are tracked by table instead of by key. That can
report a conflict where there is none, but never misses one.
"""

from bisect import bisect_right
from collections.abc import Callable, Iterable
from math import inf
from typing import Final, NamedTuple

from rewinddb.model.catalog import Catalog
from rewinddb.model.log.effect import Effect
from rewinddb.model.log.effect_types import (
    DropDatabase,
    PutRows,
    RenameDatabase,
    SingleRowEffect,
    SystemEffect,
    TableEffect,
    named,
)
from rewinddb.server.data.overlay import PRIMARY, EntriesOf, Span

MAX_TRACKED_BYTES: Final = 16 << 20  # for the reads of an attempt, and again for the foreign writes
ITEM_BYTES: Final = 150  # the memory of a tracked key or range, excluding its bytes

RowId = tuple[int, bytes]
GetRow = Callable[[int, bytes], bytes | None]


class ForeignWrite(NamedTuple):
    """The effects of another query, reduced to what conflicts depend on. All running attempts share it.

    Attributes:
        size: The memory of `rows`; infinite if they are incomplete.
        tables: Those whose rows it changes.
        redefined: The tables whose existence, name, indexes or settings it changes.
    """

    rows: list[RowId]
    size: float
    tables: set[int]
    redefined: set[int]

    @classmethod
    def of(cls, effects: Iterable[Effect], catalog: Catalog) -> ForeignWrite:
        rows: list[RowId] = []
        size = 0.0
        tables: set[int] = set()
        redefined: set[int] = set()
        for effect in effects:
            if effect[0] in SystemEffect.kinds:
                continue
            match named(effect):
                case SingleRowEffect(table_id, key):
                    rows.append((table_id, key))
                    size += ITEM_BYTES + len(key)
                    tables.add(table_id)
                case PutRows(table_id):
                    size = inf
                    tables.add(table_id)
                case TableEffect(table_id):
                    redefined.add(table_id)
                case DropDatabase(uuid) | RenameDatabase(uuid) if uuid in catalog.databases_by_uuid:
                    redefined.update(one.table_id for one in catalog.databases_by_uuid[uuid].tables.values())
        return cls(rows, size, tables, redefined)


class ReadSet:
    """The reads of one attempt. Without `may_write` it tracks only tables, since no write of rows concerns it."""

    __slots__ = (
        "_counted", "_foreign", "_foreign_room", "_keys", "_ranges", "_read_whole", "_redefined", "_room",
        "_written_whole", "tables",
    )  # fmt: skip

    def __init__(self, may_write: bool) -> None:
        self.tables: set[int] = set()  # all that were read
        self._keys: set[RowId] = set()
        self._ranges: dict[int, dict[int, list[tuple[bytes, bytes]]]] = {}  # by table and index
        self._counted: set[int] = set()
        self._read_whole: set[int] = set()
        self._foreign: list[list[RowId]] = []  # not validated yet
        self._written_whole: set[int] = set()
        self._redefined: set[int] = set()
        self._room = MAX_TRACKED_BYTES if may_write else 0
        self._foreign_room: float = self._room

    def add_key(self, table_id: int, key: bytes) -> None:
        self.tables.add(table_id)
        if self._room <= 0:
            self._read_whole.add(table_id)
        elif (table_id, key) not in self._keys:
            self._keys.add((table_id, key))
            self._room -= ITEM_BYTES + len(key)

    def add_range(self, table_id: int, span: Span) -> None:
        self.tables.add(table_id)
        if self._room <= 0:
            self._read_whole.add(table_id)
        elif span.low < span.high:
            self._ranges.setdefault(table_id, {}).setdefault(span.index_id, []).append((span.low, span.high))
            self._room -= ITEM_BYTES + len(span.low) + len(span.high)

    def add_count(self, table_id: int) -> None:
        self.tables.add(table_id)
        self._counted.add(table_id)

    def add_foreign(self, write: ForeignWrite) -> None:
        self._redefined |= write.redefined
        if write.size > self._foreign_room:
            self._written_whole |= write.tables
        elif write.rows:
            self._foreign.append(write.rows)
            self._foreign_room -= write.size

    @property
    def has_redefined_table(self) -> bool:
        """Whether the catalog, which attempts read live, may not match the snapshot of a table that was read."""
        return not self._redefined.isdisjoint(self.tables)

    def is_current(self, then: GetRow, now: GetRow, entries_of: EntriesOf, maybe_yield: Callable[[], object]) -> bool:
        """Whether no foreign write has changed what was read, including writes made while this call yields.

        Args:
            then: Reads the attempt's snapshot.
            now: Reads the end of the log.
        """
        bounds: dict[int, dict[int, list[bytes]]] = {}
        while self._foreign:
            for table_id, key in self._foreign.pop():
                if table_id in self._read_whole or (table_id, key) in self._keys:
                    return False
                if table_id in self._ranges or table_id in self._counted:
                    if table_id not in bounds:
                        ranges = self._ranges.get(table_id, {})
                        bounds[table_id] = {index_id: merge_ranges(found) for index_id, found in ranges.items()}
                    old, new = then(table_id, key), now(table_id, key)
                    if table_id in self._counted and (old is None) != (new is None):
                        return False
                    if old != new and _is_in_ranges(key, (old, new), bounds[table_id], entries_of):
                        return False
                maybe_yield()
        return self._written_whole.isdisjoint(self.tables) and not self.has_redefined_table


def _is_in_ranges(
    key: bytes, versions: tuple[bytes | None, ...], bounds: dict[int, list[bytes]], entries_of: EntriesOf
) -> bool:
    """Whether a version of a row lies in one of the ranges, which are given by index as `merge_ranges` returns them."""
    for index_id, ends in bounds.items():
        for row in filter(None, versions):
            entries = [key] if index_id == PRIMARY else entries_of(index_id, key, row)
            if any(bisect_right(ends, entry) % 2 for entry in entries):
                return True
    return False


def merge_ranges(ranges: list[tuple[bytes, bytes]]) -> list[bytes]:
    """The sorted ends of the union of half-open ranges. A key is inside if an odd number of ends is not above it."""
    ends: list[bytes] = []
    for low, high in sorted(ranges):
        if ends and low <= ends[-1]:
            ends[-1] = max(ends[-1], high)
        else:
            ends += (low, high)
    return ends
