"""Decodes the log in batches, for readers that need all its writes but not the entry of each.

Nearly all entries only put and delete single rows. The types below make the checks of `decode_stored` for those, in C.
Any entry that they do not accept, valid or not, is left to `decode_stored`.
"""

from collections.abc import Iterable, Iterator
from typing import Any, ClassVar, Final, Literal, NamedTuple

import msgspec

from rewinddb.backup.vaults.format.entries import LogEntry
from rewinddb.model.log.effect import DELETE_ROW, PUT_ROW, Effect, decode_stored
from rewinddb.model.undecodable import UNDECODABLE
from rewinddb.wal.record import Record

BATCH_BYTES: Final = 32 << 10  # of payloads; the objects of a larger batch would trigger the garbage collector


class _RowWrite(msgspec.Struct, array_like=True, forbid_unknown_fields=True, gc=False):
    table_id: int
    key: bytes


class _Put(_RowWrite, tag=PUT_ROW):
    row: bytes
    mark: Any = None


class _Delete(_RowWrite, tag=DELETE_ROW):
    row: ClassVar[None] = None
    mark: Any = None


class _Payload(msgspec.Struct, array_like=True, gc=False):
    version: Literal[1, 3]  # the receipts of the latter are skipped
    time_ms: int
    writes: list[_Put | _Delete]


_DECODER: Final = msgspec.msgpack.Decoder(_Payload)


class WriteBatch[E: LogEntry | Record](NamedTuple):
    """At least one entry. If the last is not made of single rows, its effects are in `others`, and not in `writes`."""

    entries: list[E]
    size: int
    writes: list[_Put | _Delete]
    others: list[Effect]


def write_batches[E: LogEntry | Record](entries: Iterable[E]) -> Iterator[WriteBatch[E]]:
    """Yields all the entries, in order. Raises Corrupt."""
    remaining, decode = iter(entries), _DECODER.decode
    while True:
        taken, size, writes, others = [], 0, [], []
        for entry in remaining:
            taken.append(entry)
            size += len(payload := entry.payload)
            try:
                writes += decode(payload).writes
            except UNDECODABLE:
                others = decode_stored(payload).effects if payload else []
                break
            if size >= BATCH_BYTES:
                break
        if not taken:
            return
        yield WriteBatch(taken, size, writes, others)
