"""Reads the rows of one table of a base backup, whether the backup is full or incremental.

A table consists of layers (`TableImage.layers`): all its rows at some backup, then the changes of each later one. The
newest layer that has a key decides. Memory use is a few blocks per layer, whatever the size of the table.
"""

import heapq
from bisect import bisect_left, bisect_right
from collections.abc import Collection, Iterable, Iterator, Sequence
from contextlib import ExitStack, closing
from dataclasses import replace
from functools import cache, reduce
from itertools import groupby
from typing import NamedTuple

from rewinddb.backup.images.blocks import BlockContent, first_key, read_ahead, read_block, read_content
from rewinddb.backup.vaults.format.manifest import DELETED, ImageBlock, TableImage
from rewinddb.backup.vaults.format.vault import Vault
from rewinddb.model.log.packed_rows import encode_rows

Rows = tuple[list[bytes], list[bytes]]
"""(keys, rows) in key order."""
Blocks = Sequence[ImageBlock]


class TablePart(NamedTuple):
    """The rows of consecutive `blocks` of the oldest layer, and the `changes` to the keys from `low` up to `high`."""

    blocks: Blocks
    changes: Sequence[Blocks] = ()
    low: bytes = b""
    high: bytes | None = None


def whole_table(table: TableImage) -> TablePart:
    blocks, *changes = table.layers
    return TablePart(blocks, [layer for layer in changes if layer])


def reading_order(parts: Iterable[TablePart]) -> Iterator[ImageBlock]:
    """Yields the blocks in about the order in which `read_rows` needs them: each layer's first, then by key."""
    for part in parts:
        layers = (part.blocks, *part.changes)
        yield from (layer[0] for layer in layers if layer)
        yield from heapq.merge(*(layer[1:] for layer in layers), key=lambda block: block.first_key)


def split_table(vault: Vault, table: TablePart, runs: Sequence[Blocks]) -> Iterator[TablePart]:
    """Splits a whole table into parts that can be read independently. `runs` divides its oldest layer."""
    if not table.changes:
        yield from map(TablePart, runs)
        return
    low = b""
    for at, run in enumerate(runs or [()], 1):
        high = first_key(vault, runs[at][0]) if at < len(runs) else None
        yield TablePart(run, [_overlapping(layer, low, high) for layer in table.changes], low, high)
        low = high or b""


def _overlapping(layer: Blocks, low: bytes, high: bytes | None) -> Blocks:
    begin = max(bisect_right(layer, low, key=lambda block: block.low) - 1, 0)
    return layer[begin : None if high is None else bisect_left(layer, high, key=lambda block: block.low)]


def read_rows(vault: Vault, part: TablePart) -> Iterator[Rows]:
    """Yields the rows in key order, in batches of about one block. Raises UnfitArchive or VaultUnavailable."""
    with ExitStack() as readers:
        rows = readers.enter_context(closing(read_ahead(read_block, vault, part.blocks)))
        if not part.changes:
            yield from rows
            return
        layers = [readers.enter_context(closing(read_ahead(read_block, vault, layer, 1))) for layer in part.changes]
        changes = reduce(overlay, (_within(layer, part.low, part.high) for layer in layers))
        yield from overlay(rows, changes, applies_deletions=True)


def read_contents(vault: Vault, table: TableImage) -> Iterator[BlockContent]:
    """Yields the rows as blocks. They are the stored ones, still compressed, unless the table has changes."""
    part = whole_table(table)
    if not part.changes:
        yield from read_ahead(read_content, vault, part.blocks)
        return
    for keys, rows in read_rows(vault, part):
        block = replace(part.changes[-1][0], rows=len(rows), row_bytes=sum(map(len, rows)), first_key="")
        yield BlockContent(block, None, encode_rows(keys, rows))


def regroup(batches: Iterable[Rows], block_bytes: int) -> Iterator[Rows]:
    """Regroups rows into blocks of about that size."""
    keys: list[bytes] = []
    rows: list[bytes] = []
    size = 0
    for batch in batches:
        for key, row in zip(*batch, strict=True):
            keys.append(key)
            rows.append(row)
            size += len(key) + len(row)
            if size >= block_bytes:
                yield keys, rows
                keys, rows, size = [], [], 0
    if keys:
        yield keys, rows


def _within(batches: Iterable[Rows], low: bytes, high: bytes | None) -> Iterator[Rows]:
    for keys, rows in batches:
        span = slice(bisect_left(keys, low), None if high is None else bisect_left(keys, high))
        yield keys[span], rows[span]


def overlay(older: Iterator[Rows], newer: Iterator[Rows], applies_deletions: bool = False) -> Iterator[Rows]:
    """Merges two layers. With `applies_deletions`, the keys that `newer` deletes are left out."""
    old, new = _next_batch(older), _next_batch(newer)
    while old[0] or new[0]:
        last = min(keys[-1] for keys, _ in (old, new) if keys)
        (old_head, old), (new_head, new) = _cut(old, last), _cut(new, last)
        merged = _merge(old_head, new_head, applies_deletions)
        if merged[0]:
            yield merged
        old, new = old if old[0] else _next_batch(older), new if new[0] else _next_batch(newer)


def _next_batch(batches: Iterator[Rows]) -> Rows:
    return next((batch for batch in batches if batch[0]), ([], []))


def _cut(batch: Rows, last: bytes) -> tuple[Rows, Rows]:
    """Splits a batch after the key `last`."""
    keys, rows = batch
    if not keys or keys[-1] <= last:
        return batch, ([], [])
    at = bisect_right(keys, last)
    return (keys[:at], rows[:at]), (keys[at:], rows[at:])


def _merge(old: Rows, new: Rows, applies_deletions: bool) -> Rows:
    """Takes one step per new row. The old rows between them are copied as slices."""
    old_keys, old_rows = old
    keys: list[bytes] = []
    rows: list[bytes] = []
    begin = 0
    for key, row in zip(*new, strict=True):
        end = bisect_left(old_keys, key, begin)
        keys += old_keys[begin:end]
        rows += old_rows[begin:end]
        begin = end + (end < len(old_keys) and old_keys[end] == key)
        if row != DELETED or not applies_deletions:
            keys.append(key)
            rows.append(row)
    return keys + old_keys[begin:], rows + old_rows[begin:]


def find_rows(vault: Vault, table: TableImage, keys: Collection[bytes]) -> Iterator[tuple[bytes, bytes]]:
    """Yields (key, row) for those of `keys` that exist, in any order. Holds one block at a time."""
    remaining = set(keys)
    for layer in reversed(table.layers):
        for key, row in _look_up(vault, layer, sorted(remaining)):
            remaining.discard(key)
            if row != DELETED:
                yield key, row


def _look_up(vault: Vault, layer: Blocks, keys: list[bytes]) -> Iterator[tuple[bytes, bytes]]:
    """Reads only the blocks whose key range has one of the sorted `keys`."""
    low_of = cache(lambda at: first_key(vault, layer[at]))
    for after, group in groupby(keys, lambda key: bisect_right(range(len(layer)), key, key=low_of)):
        if after:
            rows = dict(zip(*read_block(vault, layer[after - 1]), strict=True))
            yield from ((key, rows[key]) for key in group if key in rows)
