"""Fetches the index entries that a restore can reuse into local files, for `index_reuse`.

The files do not depend on IDs, which a restore into a running server assigns later and in another process.
"""

from collections.abc import Callable, Iterable, Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from pathlib import Path
from threading import Lock
from typing import Final

import msgspec

from rewinddb.backup.images.image_loading import Progress
from rewinddb.backup.recovery.reading.image_rows import image_catalog
from rewinddb.backup.recovery.reading.log_entries import rejecting_malformed_effects
from rewinddb.backup.recovery.reading.sources import RestoreSource
from rewinddb.backup.recovery.restore.changed_keys import ChangedKeys
from rewinddb.backup.vaults.format.manifest import TableImage
from rewinddb.backup.vaults.format.vault import VaultUnavailable
from rewinddb.model.catalog import Table
from rewinddb.model.errors import Corrupt, NoSpace, UnfitArchive

MAX_CHANGED_SHARE: Final = 0.5  # beyond it, scanning all rows is cheaper than looking up the changed ones
CONCURRENT_INDEXES: Final = 8


class StagedTable(msgspec.Struct, frozen=True):
    """Files with the sorted keys of the changed rows, and with the blocks of each index by its name at the target."""

    table_id: int
    changed_keys: Path
    indexes: dict[str, list[Path]]


class EntryStaging:
    """Pass `changed` to the rebuild of `source`, and call `stage` afterwards."""

    def __init__(self, source: RestoreSource) -> None:
        self._rows = source.rows
        self._images = {table.table_id: table for table in source.plan.image.tables}
        with rejecting_malformed_effects():
            tables = image_catalog(source.plan.image).tables.values()
        self.changed = ChangedKeys(one.table_id for one in tables if one.indexes and one.table_id in self._images)
        self.warnings: list[str] = []

    def stage(self, tables: Iterable[Table], directory: Path, progress: Progress) -> list[StagedTable]:
        """`tables` are those at the target. An index whose entries are unusable gets a warning. Raises NoSpace."""
        lock, pool = Lock(), ThreadPoolExecutor(CONCURRENT_INDEXES, thread_name_prefix="vault")

        def heartbeat() -> None:
            with lock:
                progress("indexes", 0, 1)

        def fetch(index_id: int, blocks: Iterator[bytes]) -> list[Path]:
            paths = []
            for number, block in enumerate(blocks):
                paths.append(directory / f"{index_id}-{number}.entries")
                paths[-1].write_bytes(block)
                heartbeat()
            return paths

        try:
            directory.mkdir(mode=0o700, parents=True, exist_ok=True)
            started = []
            for table in tables:
                path, stored = directory / f"{table.table_id}.keys", self._stored(table)
                if stored and self._write_changed(self._images[table.table_id], path, heartbeat):
                    futures = {name: pool.submit(fetch, table.indexes[name].index_id, stored[name]) for name in stored}
                    started.append((table, path, futures))
            staged = [StagedTable(one.table_id, path, self._collect(one, futures)) for one, path, futures in started]
        except OSError as error:
            raise NoSpace(f"Index entries could not be written to {directory}: {error}.") from error
        finally:
            pool.shutdown(cancel_futures=True)
        return [table for table in staged if table.indexes]

    def _stored(self, table: Table) -> dict[str, Iterator[bytes]]:
        """Indexes are matched by ID, since a name may have passed to another function."""
        if table.table_id not in self.changed.tables:
            return {}
        image = self._images[table.table_id]
        found = {name: self._rows.entries(image, index.index_id) for name, index in table.indexes.items()}
        return {name: blocks for name, blocks in found.items() if blocks is not None}

    def _write_changed(self, table: TableImage, path: Path, heartbeat: Callable[[], None]) -> bool:
        """Returns False if too many rows have changed."""
        for batch in self._rows.changed_keys(table):
            self.changed.add(table.table_id, batch)
            heartbeat()
        keys = self.changed.tables.get(table.table_id)
        if keys is None or len(keys) > MAX_CHANGED_SHARE * table.rows:
            return False
        path.write_bytes(msgspec.msgpack.encode(sorted(keys)))
        return True

    def _collect(self, table: Table, futures: dict[str, Future[list[Path]]]) -> dict[str, list[Path]]:
        fetched = {}
        for name, future in futures.items():
            try:
                fetched[name] = future.result()
            except (UnfitArchive, VaultUnavailable, Corrupt) as error:
                self.warnings.append(f"The index `{name}` of {table.name} is rebuilt from its rows. {error.message}")
        return fetched
