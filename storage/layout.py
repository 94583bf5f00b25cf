"""The engine's key layout: one letter, then big-endian numbers, then the remaining sort key.

    c1 uuid                      catalog: a database            (storage/catalog_documents)
    c2 table_id                  catalog: a table
    c3 table_id index_id         catalog: a secondary index
    c4 collection 0 key          catalog: a system document
    c5 table_id                  catalog: a kept table, which also has its rows, index entries, count and markers
    c9                           catalog: the next free ID
    i index_id  key pk tag       secondary index entry -> primary key bytes
    i index_id  FF kind pk       a row that the index omits -> 01
    k 0 receipt_id               receipt of an idempotency key: its expiry and record   (storage/receipts)
    k 1 expiry receipt_id        the same receipt, by the time of its expiry -> nothing
    m ...                        engine metadata: applied index, format
    n table_id                   row count, 8 bytes
    o index_id                   present when the index's list of omitted rows is complete
    r table_id  pk               row: the JSON text
    x index_id                   unused; the first builds may have left such keys
    y index_id                   present when the secondary index is complete on this replica

The rows of a table and the entries of a secondary index each form one contiguous range, so a drop is a single range
delete. IDs are 4 bytes and are never reused.
"""

from typing import Final

CATALOG_LOW: Final = b"c"
CATALOG_HIGH: Final = b"d"
COUNTS_LOW: Final = b"n"
COUNTS_HIGH: Final = b"o"
OMITTED_LOW: Final = b"o"
OMITTED_HIGH: Final = b"p"
READY_LOW: Final = b"y"
READY_HIGH: Final = b"z"
STARTUP_RANGES: Final = ((CATALOG_LOW, CATALOG_HIGH), (COUNTS_LOW, OMITTED_HIGH), (READY_LOW, READY_HIGH))
RECEIPTS_PREFIX: Final = b"k\0\0\0\0"
EXPIRIES_PREFIX: Final = b"k\0\0\0\1"
UNUSED_PREFIX: Final = b"~"  # no value is stored from here on
PREFIX_BYTES: Final = 5  # of rows and of secondary index entries


def table_prefix(table_id: int) -> bytes:
    return b"r" + table_id.to_bytes(4, "big")


def sindex_prefix(index_id: int) -> bytes:
    return b"i" + index_id.to_bytes(4, "big")


def prefix_end(prefix: bytes) -> bytes:
    """The exclusive upper bound of the keys with a table's or secondary index's prefix."""
    return prefix[:1] + (int.from_bytes(prefix[1:], "big") + 1).to_bytes(4, "big")


def count_key(table_id: int) -> bytes:
    return b"n" + table_id.to_bytes(4, "big")


def ready_key(index_id: int) -> bytes:
    return b"y" + index_id.to_bytes(4, "big")


def omitted_key(index_id: int) -> bytes:
    return b"o" + index_id.to_bytes(4, "big")


def id_in_key(key: bytes) -> int:
    """The table or index ID in a key."""
    return int.from_bytes(key[1:5], "big")
