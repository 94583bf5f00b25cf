"""A row change as all feeds of a table share it."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Protocol

from rewinddb.model import datum as d


class RowChange(Protocol):
    """A row change as the state machine reports it. None means that the row does not exist."""

    @property
    def table_id(self) -> int: ...
    @property
    def key(self) -> bytes: ...
    @property
    def old(self) -> bytes | None: ...
    @property
    def new(self) -> bytes | None: ...


class SharedChange:
    """A change shared by all feeds of a table, so that it is decoded and serialized at most once.

    Attributes:
        ordinal: Its position among its table's effects in the log entry.
        write: A number shared by the changes of one write.
    """

    __slots__ = ("_index_keys", "_new", "_old", "_text", "key", "log_index", "new_text", "old_text", "ordinal", "write")

    def __init__(self, log_index: int, change: RowChange, ordinal: int = 0, is_alone: bool = False) -> None:
        self.log_index = log_index
        self.ordinal = ordinal
        self.write = ordinal if is_alone else 0
        self.key = change.key
        self.old_text = change.old
        self.new_text = change.new
        self._old: Any = None
        self._new: Any = None
        self._text: bytes | None = None
        self._index_keys: dict[int, tuple[list[bytes], list[bytes]]] | None = None

    @property
    def size(self) -> int:
        return len(self.old_text or b"") + len(self.new_text or b"")

    def old(self) -> Any:
        if self._old is None and self.old_text is not None:
            self._old = d.loads(self.old_text)
        return self._old

    def new(self) -> Any:
        if self._new is None and self.new_text is not None:
            self._new = d.loads(self.new_text)
        return self._new

    def index_keys(self, index_id: int, keys_of: Callable[[Any], list[bytes]]) -> tuple[list[bytes], list[bytes]]:
        """The keys of the old and the new row in an index."""
        known = self._index_keys
        if known is None:
            known = self._index_keys = {}
        keys = known.get(index_id)
        if keys is None:
            old, new = self.old(), self.new()
            keys = known[index_id] = ([] if old is None else keys_of(old), [] if new is None else keys_of(new))
        return keys

    def text(self) -> bytes:
        """The element of a plain feed: {"new_val": ..., "old_val": ...} as JSON."""
        if self._text is None:
            self._text = pair_text(self.old_text, self.new_text)
        return self._text


def pair_text(old: bytes | None, new: bytes | None) -> bytes:
    """Builds the JSON text of a change from the texts of the old and new row."""
    return b'{"new_val":%b,"old_val":%b}' % (new or b"null", old or b"null")
