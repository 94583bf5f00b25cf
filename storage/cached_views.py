"""Lets a view use the row cache of the live engine, for the rows that have not been written since it was taken.

A view's own lookup is a seek, which takes several times as long as a cached read.

Invariant: for each view in `WrittenKeys.views`, every key that was written after it has a later version there.
"""

from collections.abc import Sequence
from typing import Final

from rewinddb.storage.engine import Reader, View, WriteSet

MAX_KEY_BYTES: Final = 8 << 20  # beyond this, the older views stop using the cache
KEY_OVERHEAD_BYTES: Final = 100
ROW: Final = ord("r")  # the first byte of the key of a row. Index builds write other keys without the state machine


class WrittenKeys:
    """The keys that were written while a `CachedView` was open. `version` counts those writes."""

    def __init__(self) -> None:
        self.views: set[CachedView] = set()
        self.version = 0
        self.versions: dict[bytes, int] = {}
        self._bytes = 0  # an upper bound

    def add(self, changes: WriteSet) -> None:
        """Must follow each write of the engine, while there are views."""
        if changes.ranges:
            self.forget()
            return
        self.version += 1
        self.versions.update(dict.fromkeys(changes.rows, self.version))
        self._bytes += sum(map(len, changes.rows), KEY_OVERHEAD_BYTES * len(changes.rows))
        if self._bytes > MAX_KEY_BYTES:
            self._forget_older_half()

    def _forget_older_half(self) -> None:
        middle = sorted(self.versions.values())[len(self.versions) // 2]
        self.views = {view for view in self.views if view.version >= middle}
        self.versions = {key: version for key, version in self.versions.items() if version > middle and self.views}
        self._bytes = sum(map(len, self.versions), KEY_OVERHEAD_BYTES * len(self.versions))

    def remove(self, view: CachedView) -> None:
        self.views.discard(view)
        if not self.views:
            self.forget()

    def forget(self) -> None:
        """Makes all open views read by themselves."""
        self.views, self.versions, self._bytes = set(), {}, 0


class CachedView:
    """A `View` of the present state of `live`. If `is_shared`, `view` is freed with its last user."""

    def __init__(self, view: View, live: Reader, written: WrittenKeys, is_shared: bool = False) -> None:
        self.applied_index = view.applied_index
        self.version = written.version
        self.scan_chunk, self.scan_values = view.scan_chunk, view.scan_values
        self._view = view
        self._live = live
        self._written = written
        self._is_shared = is_shared
        written.views.add(self)

    @property
    def uses_cache(self) -> bool:
        return self in self._written.views

    def share(self) -> CachedView:
        """Returns a view of the same state that can be closed independently. This one must be shared."""
        other = CachedView(self._view, self._live, self._written, is_shared=True)
        other.version = self.version
        if not self.uses_cache:
            self._written.remove(other)
        return other

    def get(self, key: bytes) -> bytes | None:
        written = self._written
        if self in written.views and written.versions.get(key, 0) <= self.version and key[0] == ROW:
            return self._live.get(key)
        return self._view.get(key)

    def get_many(self, keys: Sequence[bytes]) -> list[bytes | None]:
        if self not in self._written.views:
            return self._view.get_many(keys)
        rows, versions = self._live.get_many(keys), self._written.versions
        for at, key in enumerate(keys) if not versions.keys().isdisjoint(keys) else ():
            if key in versions and versions[key] > self.version:
                rows[at] = self._view.get(key)
        return rows

    def close(self) -> None:
        self._written.remove(self)
        if not self._is_shared:
            self._view.close()
