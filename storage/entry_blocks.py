"""The entries of a secondary index in blocks, independent of the index's ID, as backups store them.

A block is two lists, like a block of rows. The key of most entries ends with their value, the primary key, which is
then stored once:

    head                      tail
    index key                 primary key
    the whole key             FF | value          an entry with a tag or a long key, or of an omitted row
"""

from collections.abc import Iterable, Iterator, Sequence
from collections.abc import Set as AbstractSet
from itertools import compress
from typing import Final

from rewinddb.model.catalog import Index
from rewinddb.model.index_function import OMITTED, lists_omitted_rows
from rewinddb.storage.checkpoint_reader import CheckpointReader
from rewinddb.storage.layout import sindex_prefix
from rewinddb.storage.sindex import LONG_KEYS, SHORT_KEYS, primary_key_of

ENCODING: Final = 2
"""Increase it whenever a row's entries change: with the key encoding, or with the result of any index function."""
BLOCK_BYTES: Final = 4 << 20
_WHOLE: Final = b"\xff"  # no primary key begins with this byte, and the value of every long key does
_ANY_PREFIX: Final = sindex_prefix(0)

Columns = tuple[list[bytes], list[bytes]]


def is_reusable(reader: CheckpointReader, index: Index) -> bool:
    """Whether an index is complete and has the entries that this version would compute."""
    has_omitted = reader.knows_omitted_rows(index) or not lists_omitted_rows(index.definition)
    return has_omitted and reader.index_mark(index.index_id) in (SHORT_KEYS, LONG_KEYS)


def entry_blocks(reader: CheckpointReader, index_id: int) -> Iterator[Columns]:
    return (pack_entries(keys, values) for keys, values in reader.entries(index_id, BLOCK_BYTES))


def pack_entries(keys: Sequence[bytes], values: list[bytes]) -> Columns:
    """Returns (heads, tails) for sorted keys without the index's prefix."""
    if keys[-1] < OMITTED and not has_long_keys(values) and all(map(bytes.endswith, keys, values, strict=True)):
        return list(map(bytes.removesuffix, keys, values, strict=True)), values
    pairs = [
        (key.removesuffix(value), value)
        if key < OMITTED and value < _WHOLE and key.endswith(value)
        else (key, _WHOLE + value)
        for key, value in zip(keys, values, strict=True)
    ]
    return [head for head, _ in pairs], [tail for _, tail in pairs]


def unpack_entries(block: Columns, prefix: bytes = b"", without: AbstractSet[bytes] = frozenset()) -> Columns:
    """Returns the (keys, values) of a block, except those of the rows with the primary keys `without`."""
    heads, tails = block
    if max(tails, default=b"") < _WHOLE:
        if without:
            kept = [tail not in without for tail in tails]
            heads, tails = list(compress(heads, kept)), list(compress(tails, kept))
        return [prefix + head + tail for head, tail in zip(heads, tails, strict=True)], tails
    keys, values = [], []
    for head, tail in zip(heads, tails, strict=True):
        key, value = (head + tail, tail) if tail < _WHOLE else (head, tail[1:])
        if primary_key_of(_ANY_PREFIX + key, value) not in without:
            keys.append(prefix + key)
            values.append(value)
    return keys, values


def has_long_keys(values: Iterable[bytes]) -> bool:
    return max(values, default=b"") >= _WHOLE
