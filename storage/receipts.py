"""Stores the receipts of idempotency keys (`model/log/receipts`) beside the rows, so that they take no memory.

Each has two engine keys: one by which a repeat finds it, and one by which the leader finds those that have expired.
"""

from collections.abc import Iterable, Iterator
from itertools import batched
from typing import Final

from rewinddb.model.log.receipts import EXPIRY_BYTES, ReceiptChange
from rewinddb.storage.engine import Reader, WriteSet, scan
from rewinddb.storage.layout import EXPIRIES_PREFIX, PREFIX_BYTES, RECEIPTS_PREFIX, prefix_end

RECEIPT_RANGE: Final = (RECEIPTS_PREFIX, prefix_end(EXPIRIES_PREFIX))
WRITTEN_RECEIPTS: Final = 400  # by one write of `write_sets`


def stage_receipts(rows: dict[bytes, bytes | None], changes: Iterable[ReceiptChange]) -> None:
    """Adds changes to the `rows` of a `WriteSet`."""
    for slot, record in changes:
        if record is None:
            rows[RECEIPTS_PREFIX + slot[EXPIRY_BYTES:]] = rows[EXPIRIES_PREFIX + slot] = None
        else:
            rows[RECEIPTS_PREFIX + slot[EXPIRY_BYTES:]] = slot[:EXPIRY_BYTES] + record
            rows[EXPIRIES_PREFIX + slot] = b""


def write_sets(changes: Iterable[ReceiptChange]) -> Iterator[WriteSet]:
    """Divides many changes into writes, for a directory that no server has open."""
    for some in batched(changes, WRITTEN_RECEIPTS, strict=False):
        part = WriteSet()
        stage_receipts(part.rows, some)
        yield part


def as_change(receipt_id: bytes, value: bytes) -> tuple[bytes, bytes]:
    """Returns the slot and the record of a stored receipt."""
    return value[:EXPIRY_BYTES] + receipt_id, value[EXPIRY_BYTES:]


def stored_receipts(reader: Reader) -> Iterator[tuple[bytes, bytes]]:
    """Yields the slot and the record of each receipt, in the order of their IDs."""
    found = scan(reader, RECEIPTS_PREFIX, prefix_end(RECEIPTS_PREFIX))
    return (as_change(key[PREFIX_BYTES:], value) for key, value in found)


def expired_slots(reader: Reader, now_s: int, limit: int) -> list[bytes]:
    """Returns the first slots that are before this second."""
    end = EXPIRIES_PREFIX + now_s.to_bytes(EXPIRY_BYTES)
    return reader.scan_chunk(EXPIRIES_PREFIX, end, limit, skip=PREFIX_BYTES)[0]
