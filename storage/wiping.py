"""Physically erases deleted and overwritten rows from a RocksDB directory.

RocksDB normally keeps such rows until compaction. Invariant: when `close_erased` returns, no file in the directory
contains deleted or overwritten data, including RocksDB's info logs and manifest. `wipe_deleted` does the same for key
ranges of an open engine, except for files that an open view still reads.

RocksDB frees a compaction's inputs only at its end, and does not report one that fails. Every function here therefore
checks for room first, and examines the files afterwards.
"""

import os
import time
from collections.abc import Callable, Collection, Mapping
from itertools import pairwise
from pathlib import Path
from typing import Final

from rewinddb.model.errors import DiskFull, RewindError
from rewinddb.model.text.formatting import format_size
from rewinddb.operating_system.paths import entries
from rewinddb.storage.compaction_sizes import Ranges, files_within
from rewinddb.storage.engine import StoredFile, WriteSet
from rewinddb.storage.layout import UNUSED_PREFIX
from rewinddb.storage.rocks import RocksEngine
from rewinddb.storage.rocks_options import MAX_MANIFEST_BYTES, RocksSettings

INFO_LOGS: Final = "LOG*"  # RocksDB's info logs, which can contain keys
MANIFEST_POINTER: Final = "CURRENT"  # the file that names the manifest
RENEWAL_STEPS: Final = 4
COMPACTION_WAIT_S: Final = 60.0
DELETION_S: Final = 2.0  # a compaction's inputs are deleted in the background
POLL_S: Final = 0.1

SpareBytes = Callable[[Path], int]
"""Returns the space that a rewrite may use on the disk of a directory."""


class NotRewritten(RewindError):
    """A storage file that may hold deleted data is still in use."""

    def __init__(self, directory: Path, what: str) -> None:
        super().__init__(
            f"The storage engine failed to rewrite {what} in {directory}, so deleted data may remain.",
            "Check the disk and its free space. The file LOG in that directory has the engine's error.",
        )


def wipe_deleted(engine: RocksEngine, ranges: Ranges, spare: SpareBytes) -> None:
    """Erases the deleted and overwritten data of the ranges. Blocks. Raises RewindError or OSError."""
    engine.flush()
    _require_room(engine, rewrite_bytes(engine.files(), ranges), spare)
    _rewrite(engine, ranges)
    _renew_manifest(engine)
    for path in entries(engine.directory, INFO_LOGS):
        os.truncate(path, 0)  # the engine keeps the newest one open


def _renew_manifest(engine: RocksEngine) -> None:
    """Replaces RocksDB's manifest, which has the first and last key of every file that was ever written.

    RocksDB does that only when it opens, or when the manifest exceeds its limit. One key of that size would suffice,
    but the disk would briefly hold it ten times: in its file's data and index, and in the records of two manifests.
    """
    pointer = engine.directory / MANIFEST_POINTER
    manifest = pointer.read_text()
    for _ in range(RENEWAL_STEPS + 1):  # RocksDB checks the limit before a write
        engine.grow_manifest(MAX_MANIFEST_BYTES // RENEWAL_STEPS)
        if pointer.read_text() != manifest:
            return
    raise NotRewritten(engine.directory, manifest.strip())


def rewrite_bytes(files: Collection[StoredFile], ranges: Ranges) -> int:
    """Estimates the free space that rewriting the ranges takes."""
    return sum(file.size_bytes for file in _inputs(files, ranges))


def _inputs(files: Collection[StoredFile], ranges: Ranges) -> set[StoredFile]:
    """Returns the files in the ranges, and those of the next level into which they are merged."""
    inputs = set(_overlapping(files, ranges))
    spans = {level: _spans([file for file in inputs if file.level == level]) for level in {f.level for f in files}}
    for upper, lower in pairwise(sorted(spans)):
        inputs.update(_overlapping([file for file in files if file.level == lower], spans[upper]))
    return inputs


def _overlapping(files: Collection[StoredFile], ranges: Ranges) -> list[StoredFile]:
    return [file for file in files if any(file.first_key < high and low <= file.last_key for low, high in ranges)]


def _spans(files: Collection[StoredFile]) -> Ranges:
    return [(file.first_key, file.last_key + b"\0") for file in files]


def _colliding(files: Collection[StoredFile]) -> list[StoredFile]:
    """Returns the files that may have dead data: those with tombstones, and those that overlap another."""
    ordered, found, reached = sorted(files), [], b""
    for at, file in enumerate(ordered, 1):
        reaches_next = at < len(ordered) and ordered[at].first_key <= file.last_key
        if file.tombstones or file.first_key <= reached or reaches_next:
            found.append(file)
        reached = max(reached, file.last_key)
    return found


def _require_room(engine: RocksEngine, needed: int, spare: SpareBytes) -> None:
    """A running compaction holds space that it frees when it ends, so this waits for that."""
    began_s, until_s = time.monotonic(), 0.0
    while needed > (available := spare(engine.directory)):
        if engine.sizes()["running_compactions"]:
            until_s = min(time.monotonic() + DELETION_S, began_s + COMPACTION_WAIT_S)
        if time.monotonic() < until_s:
            time.sleep(POLL_S)
            continue
        raise DiskFull(
            f"Rewriting the storage files in {engine.directory} takes {format_size(needed)} of disk space, but only "
            f"{format_size(available)} can be spared.",
            "Free disk space.",
        )


def _rewrite(engine: RocksEngine, ranges: Ranges) -> None:
    """Compacts the ranges to the last level. Raises NotRewritten unless every file that covered them is gone."""
    errors = engine.sizes()["background_errors"]
    earlier = {file.name for file in _overlapping(engine.files(), ranges)}
    engine.compact(ranges, rewrites_all=True)
    if engine.sizes()["background_errors"] == errors:  # RocksDB skips a file that spans a range without a key in it
        skipped = {file.first_key for file in engine.files() if file.name in earlier}
        engine.compact([(key, key + b"\0") for key in sorted(skipped)], rewrites_all=True)
    for file in engine.files():
        if file.name in earlier:
            raise NotRewritten(engine.directory, file.name.lstrip("/"))
    if engine.sizes()["background_errors"] > errors:  # at a lower level, after the earlier files were replaced
        raise NotRewritten(engine.directory, "a file")


class WipingEngine(RocksEngine):
    def __init__(self, directory: Path, settings: RocksSettings, spare: SpareBytes) -> None:
        super().__init__(directory, settings)
        self._settings = settings
        self._spare = spare

    def wipe(self, ranges: Ranges) -> None:
        """Deletes the ranges, so that no file contains their data on return. Raises RewindError."""
        changes = WriteSet()
        for low, high in ranges:
            changes.delete_range(low, high)
        self.write(changes, self.applied_index)
        self.flush()
        inputs = _inputs(self.files(), ranges)
        copied = inputs.difference(files_within(inputs, ranges))
        _require_room(self, sum(file.size_bytes for file in copied), self._spare)
        _rewrite(self, ranges)

    def put(self, values: Mapping[bytes, bytes | None]) -> None:
        """Sets single keys; None deletes one."""
        changes = WriteSet()
        for key, value in values.items():
            if value is None:
                changes.delete(key)
            else:
                changes.put(key, value)
        self.write(changes, self.applied_index)

    def close_erased(self) -> None:
        """Erases all remaining deleted and overwritten data, and closes the engine. Raises RewindError."""
        self.flush()
        _require_room(self, sum(file.size_bytes for file in _colliding(self.files())), self._spare)
        self.compact([(b"\0", UNUSED_PREFIX)])
        _rewrite(self, _spans(_colliding(self.files())))
        for file in _colliding(self.files()):
            raise NotRewritten(self.directory, file.name.lstrip("/"))
        self.close()
        RocksEngine(self.directory, self._settings).close()  # reopening writes a manifest without the deleted files
        for path in entries(self.directory, INFO_LOGS):
            path.unlink()
