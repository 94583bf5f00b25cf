"""Orders the parallel batches of a load that replaces rows, so that the last row with a primary key wins."""

import threading
from collections.abc import Hashable, Sequence
from dataclasses import dataclass, field
from functools import cache
from typing import Any

import msgspec

from rewinddb.model.selection import TableName


@dataclass(frozen=True, slots=True)
class BatchOrder:
    """A batch must wait for the events in `after`, and set `written`."""

    after: Sequence[threading.Event] = ()
    written: threading.Event = field(default_factory=threading.Event)


class WriteOrder:
    """The primary keys of the batches that are not written yet. Only one thread may add batches."""

    def __init__(self) -> None:
        self._pending: list[tuple[TableName, set[Hashable] | None, threading.Event]] = []

    def add(self, table: TableName, primary_key: str, rows: Sequence[bytes]) -> BatchOrder:
        keys = _keys_of(rows, primary_key)
        self._pending = [batch for batch in self._pending if not batch[2].is_set()]
        order = BatchOrder(
            [
                written
                for name, others, written in self._pending
                if name == table and (keys is None or others is None or not keys.isdisjoint(others))
            ]
        )
        self._pending.append((table, keys, order.written))
        return order


def _keys_of(rows: Sequence[bytes], primary_key: str) -> set[Hashable] | None:
    """Returns None if the keys cannot be decoded. The server then decides whether the rows are valid."""
    try:
        return {_comparable(row.key) for row in map(_key_decoder(primary_key).decode, rows) if row.key is not None}
    except msgspec.DecodeError, ValueError, OverflowError, RecursionError:
        return None


@cache
def _key_decoder(primary_key: str) -> msgspec.json.Decoder[Any]:
    return msgspec.json.Decoder(msgspec.defstruct("Keyed", [("key", Any, None)], rename={"key": primary_key}))


def _comparable(key: Any) -> Hashable:
    """Returns a value that is equal for keys that the server considers equal."""
    if isinstance(key, str) or key is None:
        return key
    if isinstance(key, list):
        return tuple(map(_comparable, key))
    if isinstance(key, dict):  # binary, or a time, whose zone does not count
        return _comparable(key.get("data", key.get("epoch_time")))
    return round(float(key), 3) if isinstance(key, float) else float(key)  # times are stored in milliseconds
