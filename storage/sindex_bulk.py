"""Completes secondary indexes with SST files that were computed from a checkpoint, while rows may keep changing.

    begin: entry changes are deferred ──► checkpoint ──► files ──► ingest ──► write the deferred changes ──► ready

Invariant: the files, overwritten by the deferred changes, are the entries of the current rows. That holds for any
checkpoint taken after the build began, because the deferred changes have the last state of every entry that changed
since. Like any unfinished build, this one starts over after a restart.
"""

from collections import deque
from collections.abc import Iterable
from pathlib import Path
from typing import Final, cast

from msgspec import Struct

from rewinddb.model.errors import Overloaded
from rewinddb.storage.engine import WriteSet, may_have_keys
from rewinddb.storage.layout import omitted_key, prefix_end
from rewinddb.storage.machine import Machine
from rewinddb.storage.rocks import RocksEngine
from rewinddb.storage.sindex import WRITE_ENTRIES, DeferredEntries, Sindex

MAX_DEFERRED_BYTES: Final = 64 << 20
STEP_INDEXES: Final = 256  # swept or completed in one step


class IndexFiles(Struct, frozen=True):
    """SST files with all entries of some indexes, and the IDs of those that have long keys.

    The omitted rows of an index that is not in `with_omitted_rows` are listed afterwards, in the background.
    """

    paths: list[Path]
    with_long_keys: list[int]
    with_omitted_rows: list[int] = []


class BulkIndexBuild:
    """Takes waiting indexes away from a machine's builder. Use it on the machine's thread, and end with `close`."""

    def __init__(self, machine: Machine, index_ids: Iterable[int], max_deferred_bytes: int = MAX_DEFERRED_BYTES):
        self._machine = machine
        self._engine = cast(RocksEngine, machine.engine)
        self._builder = machine.builds.builder
        self._deferred = DeferredEntries(max_deferred_bytes)
        self._sindexes = [self._builder.defer(index_id, self._deferred) for index_id in index_ids]  # until complete
        self._paths: deque[Path] = deque()
        self._unswept = self._sindexes.copy()
        self._lacking_omitted = {sindex.index_id for sindex in self._sindexes}

    @property
    def is_complete(self) -> bool:
        return not self._sindexes

    @property
    def is_obsolete(self) -> bool:
        """Whether the build cannot go on: an index was dropped, the state was replaced, or too many rows changed."""
        is_current = all(sindex.index_id in self._machine.builds.builder.deferred for sindex in self._sindexes)
        return not is_current or self._machine.builds.builder is not self._builder or self._deferred.has_overflowed

    def set_progress(self, share: float) -> None:
        """Sets the progress that `index_status` shows, from 0 to 1."""
        for sindex in self._sindexes:
            if sindex.table_id in self._machine.catalog.tables:
                sindex.rows_done = int(share * self._machine.store.count(sindex.table_id))

    def supply(self, files: IndexFiles) -> None:
        """Provides the files, which must be on the engine's file system and are moved into it by `step`."""
        self._paths.extend(files.paths)
        self._lacking_omitted.difference_update(files.with_omitted_rows)
        for sindex in self._sindexes:
            sindex.has_long_keys |= sindex.index_id in files.with_long_keys

    def step(self) -> bool:
        """Does a few milliseconds of work, after `supply`. Returns whether work remains.

        Raises Overloaded if it has to be called again later, and otherwise as `Engine.write`.
        """
        if self.is_obsolete:
            return False
        if self._machine.has_partial_entry:
            raise Overloaded("an entry is being applied")
        if self._unswept:
            self._sweep()
        elif self._paths:
            self._engine.check_ingest_room()
            self._engine.ingest([self._paths[0]])
            self._paths.popleft()  # only now, since the step may be repeated
        else:
            return self._write_deferred()
        return True

    def close(self) -> None:
        """Returns the indexes that are not ready to the builder, which starts them over."""
        for sindex in self._sindexes:
            self._builder.resume(sindex)

    def _sweep(self) -> None:
        """Deletes what an earlier build left. A needless tombstone would keep the files out of the lowest level."""
        changes = WriteSet()
        for sindex in self._unswept[-STEP_INDEXES:]:
            if may_have_keys(self._engine, sindex.prefix, prefix_end(sindex.prefix)):
                changes.delete_range(sindex.prefix, prefix_end(sindex.prefix))
        if changes.ranges:
            self._engine.write(changes, self._engine.applied_index)
        del self._unswept[-STEP_INDEXES:]

    def _write_deferred(self) -> bool:
        changes = WriteSet()
        changes.rows = self._deferred.take(WRITE_ENTRIES)
        completed = [] if self._deferred.changes else self._sindexes[:STEP_INDEXES]
        markers = self._markers(completed)
        changes.rows.update(markers)
        try:
            self._engine.write(changes, self._engine.applied_index)
        except Overloaded:
            self._deferred.record({key: value for key, value in changes.rows.items() if key not in markers})
            raise
        del self._sindexes[: len(completed)]
        for sindex in completed:
            self._builder.complete(sindex)
            if sindex.index_id in self._lacking_omitted:
                self._machine.builds.require_omitted_rows(sindex)
        return not self.is_complete

    def _markers(self, sindexes: list[Sindex]) -> dict[bytes, bytes | None]:
        markers = {key: value for sindex in sindexes for key, value in sindex.markers.items()}
        return markers | {omitted_key(one.index_id): None for one in sindexes if one.index_id in self._lacking_omitted}
