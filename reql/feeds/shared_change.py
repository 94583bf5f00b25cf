"""A row change as all feeds of a table share it."""

from collections.abc import Callable
from typing import Any, Protocol

from rewinddb.model.values import datum as d
from rewinddb.reql.feeds.cache_budget import DECODED_ROWS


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
    """A change shared by all feeds of a table, so that those which keep up decode it only once.

    Attributes:
        ordinal: Its position among its table's effects in the log entry.
        write: A number shared by the changes of one write.
    """

    __slots__ = (
        "__weakref__", "_index_keys", "_new", "_old", "key", "log_index", "new_text", "old_text", "ordinal", "write",
    )  # fmt: skip

    def __init__(self, log_index: int, change: RowChange, ordinal: int = 0, is_alone: bool = False) -> None:
        self.log_index = log_index
        self.ordinal = ordinal
        self.write = ordinal if is_alone else 0
        self.key = change.key
        self.old_text = change.old
        self.new_text = change.new
        self._old: Any = None
        self._new: Any = None
        self._index_keys: dict[int, tuple[list[bytes], list[bytes]]] | None = None

    @property
    def size(self) -> int:
        return len(self.old_text or b"") + len(self.new_text or b"")

    def old(self) -> Any:
        if self._old is None and self.old_text is not None:
            DECODED_ROWS.charge(self, len(self.old_text))
            self._old = d.loads(self.old_text)
        return self._old

    def new(self) -> Any:
        if self._new is None and self.new_text is not None:
            DECODED_ROWS.charge(self, len(self.new_text))
            self._new = d.loads(self.new_text)
        return self._new

    def index_keys(self, index_id: int, keys_of: Callable[[Any], list[bytes]]) -> tuple[list[bytes], list[bytes]]:
        """The keys of the old and the new row in an index."""
        keys = None if self._index_keys is None else self._index_keys.get(index_id)
        if keys is None:
            old, new = self.old(), self.new()
            keys = [] if old is None else keys_of(old), [] if new is None else keys_of(new)
            DECODED_ROWS.charge(self, 0)
            self._index_keys = {**(self._index_keys or {}), index_id: keys}
        return keys

    def clear_cache(self) -> None:
        self._old = self._new = self._index_keys = None

    def text(self) -> bytes:
        """The element of a plain feed: {"new_val": ..., "old_val": ...} as JSON."""
        return pair_text(self.old_text, self.new_text)


def pair_text(old: bytes | None, new: bytes | None) -> bytes:
    """Builds the JSON text of a change from the texts of the old and new row."""
    return b'{"new_val":%b,"old_val":%b}' % (new or b"null", old or b"null")
