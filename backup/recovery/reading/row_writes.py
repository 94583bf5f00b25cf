"""Reads single row writes from the log, in log order. `row_versions` groups them by key."""

import mmap
from collections.abc import Collection, Container, Iterable, Iterator
from itertools import compress
from operator import itemgetter
from typing import Final, NamedTuple

from msgspec import Struct

from rewinddb.backup.vaults.format.entries import LogEntry
from rewinddb.backup.vaults.format.row_filter import MAX_HASHES, payload_test
from rewinddb.model.erasure import HIDDEN_KEY
from rewinddb.model.log.effect import PUT_ROW, decode_for_tables, is_packed
from rewinddb.model.log.effect_types import RawEffect, SingleRowEffect

FILTER_SLOTS: Final = 1 << 24  # of `TouchedKeys`; a million rows fill 6 % of them
ENTRY_ROWS: Final = 1 << 24  # more than an entry can write
_KEY: Final = itemgetter(2)  # of a row effect


def write_position(log_index: int, number: int) -> int:
    """Returns the global position of the `number`th row write of an entry."""
    return log_index * ENTRY_ROWS + number


class InPlaceRestore(NamedTuple):
    """A table took over at `log_index`, with the rows as of `source_index`, which is 0 if unknown."""

    log_index: int
    table_id: int
    source_index: int = 0


class Write(Struct, array_like=True, omit_defaults=True, gc=False):
    """A version of a row. `family` is the table's ID, unless a reader sets it.

    `row` is None for a deletion. `restore` is set if no query wrote it, but its table took the place of another.
    """

    family: int
    key: bytes
    position: int
    table_id: int = 0
    row: bytes | None = None
    is_target: bool = False
    restore: InPlaceRestore | None = None

    @property
    def log_index(self) -> int:
        return self.position // ENTRY_ROWS


class TouchedKeys:
    """A set of keys in fixed memory, which may contain some more. `exact` has them until they exceed MAX_HASHES."""

    def __init__(self) -> None:
        self.exact: set[bytes] | None = set()
        self._slots = mmap.mmap(-1, FILTER_SLOTS)  # zeroed page by page, as it is used

    def add(self, key: bytes) -> None:
        self.update((key,))

    def update(self, keys: Collection[bytes]) -> None:
        slots = self._slots
        for key in keys:
            slots[hash(key) % FILTER_SLOTS] = 1
        if self.exact is not None:
            self.exact.update(keys)
            if len(self.exact) > MAX_HASHES:
                self.exact = None

    def __contains__(self, key: object) -> bool:
        return self._slots[hash(key) % FILTER_SLOTS] == 1


Keys = Collection[bytes] | TouchedKeys | None
"""A selection of primary keys. None selects all."""


def exact_keys(keys: Keys) -> Collection[bytes] | None:
    return keys.exact if isinstance(keys, TouchedKeys) else keys


def row_writes(
    entries: Iterable[LogEntry], table_ids: Container[int], keys: Keys = None, *, is_target: bool = False
) -> Iterator[Write]:
    """Yields the writes to some tables, or to some keys in them, except erased ones. Raises Corrupt."""
    exact, kinds = exact_keys(keys), SingleRowEffect.kinds
    has_key, selected = payload_test(exact), keys if exact is None else frozenset(exact)
    for log_index, _, _, payload in entries:
        if has_key(payload) or is_packed(payload):
            writes: list[RawEffect] = [one for one in decode_for_tables(payload, table_ids).effects if one[0] in kinds]
            positions: Iterable[int] = range(len(writes))
            first = write_position(log_index, 0)
            if selected is not None:
                positions = compress(positions, map(selected.__contains__, map(_KEY, writes)))
            for at in positions:
                effect = writes[at]
                table_id, key = effect[1], effect[2]
                if table_id in table_ids and key != HIDDEN_KEY:
                    row = effect[3] if effect[0] == PUT_ROW else None
                    yield Write(table_id, key, first + at, table_id, row, is_target)
