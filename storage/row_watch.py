"""Lets a write over a table scan pass its rows to the row cache, so that they are read from the engine only once.

The scan reads an earlier state, but the write needs the current rows. They differ only where somebody has written:

    keys      a  b  c  d  e  f  g        the write has reached d, so its own changes do not matter
    written   a  b  c        f           of the next chunk, only f is read again

Invariant: `_written` has every key from `_low` on that the engine has written since the watch was opened.
"""

from collections.abc import Callable, Iterable, Sequence
from typing import Final

from rewinddb.storage.layout import prefix_end

MIN_ROWS: Final = 16  # fewer are not worth keeping
MAX_WRITTEN_KEYS: Final = 10_000  # about 2 MB; with more of them, the watch ends


class RowWatch:
    """Implements `model.column_blocks.RowWatch` for the table with a key prefix.

    Args:
        watches: Those to which the engine reports its writes. It is one of them until it is closed.
        keep: Caches rows by their engine keys, after it has read the listed ones again.
    """

    def __init__(
        self, prefix: bytes, watches: set[RowWatch], keep: Callable[[dict[bytes, bytes | None], list[bytes]], None]
    ) -> None:
        self._prefix = self._low = prefix
        self._high = prefix_end(prefix)
        self._written: set[bytes] = set()
        self._watches = watches
        self._keep = keep
        watches.add(self)

    def note(self, names: Iterable[bytes]) -> None:
        """Takes the engine keys of one write."""
        low, high = self._low, self._high
        self._written.update([name for name in names if low <= name < high])
        if len(self._written) > MAX_WRITTEN_KEYS:
            self.close()

    def offer(self, rows: Sequence[tuple[bytes, bytes]]) -> None:
        if len(rows) < MIN_ROWS:
            return
        prefix = self._prefix
        by_name: dict[bytes, bytes | None] = {prefix + key: text for key, text in rows}
        if self not in self._watches or min(by_name) < self._low:
            return
        changed = by_name.keys() & self._written
        self._written -= changed
        self._low = max(by_name) + b"\0"
        self._keep(by_name, list(changed))

    def close(self) -> None:
        self._watches.discard(self)
