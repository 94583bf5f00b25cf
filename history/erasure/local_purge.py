"""Removes the bytes of erased rows from a running server's data directory, except from its branches.

Invariant: when `run` returns, every storage file that could hold an erased row has been rewritten, every WAL file is
newer than the call, and no link to an old file is left.
"""

import os
import shutil
import tempfile
from collections.abc import Callable, Collection, Iterator
from contextlib import suppress
from pathlib import Path
from typing import Final

from msgspec import Struct

from rewinddb.backup.recovery.reading.checkpoints import CHECKPOINTS_DIR, FILTERS_DIR
from rewinddb.backup.service.checkpoints.lifecycle import CheckpointManager
from rewinddb.backup.service.documents import VAULTS
from rewinddb.backup.service.service import BackupService
from rewinddb.conf.settings import CONVERTED_DIR
from rewinddb.history.erasure.request import ERASURES
from rewinddb.model.catalog import Catalog
from rewinddb.model.erasure import ERASURE_LIST
from rewinddb.model.errors import DiskFull, RewindError, ToolFailed
from rewinddb.operating_system.paths import entries, exists, walk
from rewinddb.operating_system.publishing import LOST_AND_FOUND
from rewinddb.server.context import ServerContext
from rewinddb.server.data.cursor_files import PURGE_GRACE_S, release_for_purge
from rewinddb.server.data.disk_space import measure, spare_bytes
from rewinddb.server.data.log_retention import LogRetention
from rewinddb.server.host.background_task import BackgroundTask
from rewinddb.server.host.leftovers import DAMAGED_DIR, SNAPSHOTS_DIR, exclusive_bytes
from rewinddb.server.host.rethinkdb_files import CONVERSION_RECORD, is_rethinkdb_file, rethinkdb_files
from rewinddb.server.integrity.records import delete_damaged_files
from rewinddb.storage.layout import UNUSED_PREFIX, prefix_end, sindex_prefix, table_prefix
from rewinddb.storage.machine import Machine
from rewinddb.storage.replaced_rows import REPLACED_NAME
from rewinddb.storage.rocks import RocksEngine
from rewinddb.storage.rocks_options import MAX_MANIFEST_BYTES
from rewinddb.storage.wiping import rewrite_bytes, wipe_deleted

POLL_S: Final = 0.2
RELEASE_WAIT_S: Final = 60.0  # for compactions, readers and backups to give up the files that they still hold
RETRY_S: Final = 1.0
RENEWAL_BYTES: Final = 6 * MAX_MANIFEST_BYTES  # a new manifest briefly takes up to this, whatever the size of the rows
NOT_SEARCHED: Final = ("branches", "superseded-", LOST_AND_FOUND)  # other data sets, and what only root can read


class PurgePorts(Struct, frozen=True, kw_only=True):
    """`unlink_copies` makes caches and reader processes give up their links to the storage files."""

    checkpoints: CheckpointManager
    retention: LogRetention
    unlink_copies: Callable[[], None]


class LocalPurge:
    """One server's purges.

    Attributes:
        phase: what it is doing or waiting for.
        percent: how much of the storage files it has rewritten.
        log_start: the first entry that it will leave in the WAL, once that is known. Vaults need all before it.
    """

    def __init__(self, server: ServerContext, backups: BackupService, ports: PurgePorts) -> None:
        self._server = server
        self._context = backups.context
        self._key_filters = backups.key_filters
        self._ports = ports
        self.phase = ""
        self.percent = 0.0
        self.log_start = 0
        self._room_bytes = 0
        self._measuring = BackgroundTask("measuring the room for a purge")

    def tick(self) -> None:
        """Keeps `spare_bytes` up to date while a purge is requested."""
        if not any(job.purge and not job.finished for job in self._server.documents.all(ERASURES).values()):
            self._room_bytes = 0
        else:
            self._measuring.start(self._measure_and_pause)

    async def _measure_and_pause(self) -> None:
        await self._measure_room()
        await self._context.sleeper.sleep(RETRY_S / 2)

    async def _measure_room(self) -> int:
        """Returns the spare disk space, and that of the files which a purge deletes or a compaction is replacing."""
        directory, engine = self._server.directory, self._server.machine.engine
        assert isinstance(engine, RocksEngine)
        others = [directory.path / name for name in (CHECKPOINTS_DIR, SNAPSHOTS_DIR, DAMAGED_DIR)]
        kept, free_bytes = engine.file_inodes(), measure(directory.path).free_bytes
        with os.scandir(directory.rows) as entries:
            kept.update(entry.inode() for entry in entries if not entry.name.endswith(".sst"))
        free_bytes -= engine.sizes()["memtable_bytes"]  # they are flushed first
        held: int = await self._context.in_thread(
            exclusive_bytes, directory.path, [directory.rows, directory.log, *others], kept
        )
        space = measure(directory.path)
        self._room_bytes = min(free_bytes, space.free_bytes) + held - space.levels.margin
        return self._room_bytes

    def spare_bytes(self) -> int:
        """Returns the disk space that a purge can use."""
        try:
            return max(spare_bytes(self._server.directory.path), self._room_bytes)
        except OSError:  # the data directory is gone, and the server about to stop
            return 0

    def rethinkdb_directory(self) -> str:
        """Returns the directory around a converted one while it has RethinkDB's files, which no purge can rewrite."""
        path = self._server.directory.path.absolute()
        try:
            has_files = path.name == CONVERTED_DIR and any(map(is_rethinkdb_file, rethinkdb_files(path.parent)))
        except ToolFailed:  # it cannot be listed
            has_files = exists(path / CONVERSION_RECORD)
        return str(path.parent) if has_files else ""

    async def run(self) -> None:
        """Purges the data directory. Raises RewindError or OSError."""
        server, in_thread = self._server, self._context.in_thread
        self.log_start, self.percent = 0, 0.0
        engine = server.machine.engine
        assert isinstance(engine, RocksEngine)
        await self._rewrite(engine)
        files_version, until_s = engine.files_version, server.launcher.seconds() + PURGE_GRACE_S
        rewritten_ns = await in_thread(_file_time_ns, server.directory.path)
        current = await in_thread(engine.file_inodes)
        server.machine.replaced.restart(server.machine.applied_index + 1)
        (server.directory.rows / REPLACED_NAME).unlink(missing_ok=True)
        await self._replace_log()
        self.phase = "deleting the checkpoints"
        self._require_sound_rows()
        current |= await in_thread(engine.file_inodes)  # a flush may have written its file, but not yet listed it
        await self._ports.checkpoints.restart_history(self._context.sleeper.sleep)
        current |= await in_thread(engine.file_inodes)
        while self._key_filters.is_running:
            await self._context.sleeper.sleep(POLL_S)
        with suppress(FileNotFoundError):  # they hold copies of the documents of jobs
            shutil.rmtree(server.directory.path / CHECKPOINTS_DIR / FILTERS_DIR)
        self._ports.unlink_copies()
        while True:
            await in_thread(delete_damaged_files, server.directory.path)
            if not (old := await in_thread(_first_old_file, server.directory.path, rewritten_ns, current)):
                return
            self.phase = f"waiting for a query, backup or snapshot that still reads {old}"
            if server.launcher.seconds() >= until_s:
                release_for_purge(server.machine.store.states, files_version)
            await self._context.sleeper.sleep(POLL_S)

    async def _rewrite(self, engine: RocksEngine) -> None:
        """Rewrites the storage files. The history is deleted first only if that needs its space.

        Otherwise it stays for a repair, in case the rewrite meets damage.
        """
        server, until_s = self._server, float("inf")
        peak_bytes = required_bytes(server.machine, ()) + engine.sizes()["memtable_bytes"] + RENEWAL_BYTES
        if peak_bytes > spare_bytes(server.directory.path):
            await self._make_room()
        while True:
            self.phase = "rewriting the storage files"
            self._require_sound_rows()
            try:
                await self._wipe(engine)
                return
            except DiskFull:
                until_s = min(until_s, server.launcher.seconds() + RELEASE_WAIT_S)
                if server.launcher.seconds() > until_s or not await self._make_room():
                    raise

    async def _wipe(self, engine: RocksEngine) -> None:
        """The engine reports no progress of a compaction, so the files that appear meanwhile are measured."""
        ranges, in_thread = affected_ranges(self._server.machine.catalog), self._context.in_thread
        earlier = await in_thread(_file_sizes, engine.directory)
        expected, written = rewrite_bytes(engine.files(), ranges), dict[str, int]()
        wiping = in_thread(wipe_deleted, engine, ranges, spare_bytes)
        while not wiping.called:
            written |= await in_thread(_file_sizes, engine.directory)
            done = sum(size for name, size in written.items() if name not in earlier)
            self.percent = max(self.percent, min(100 * done / max(expected, 1), 100))
            await self._context.sleeper.sleep(POLL_S)
        await wiping
        self.percent = 100

    async def _make_room(self) -> bool:
        """Deletes the history if the rewrite fits without it, and returns whether it does."""
        server, sleep = self._server, self._context.sleeper.sleep
        if required_bytes(server.machine, ()) > await self._measure_room():
            return False
        self._require_sound_rows()
        await self._context.in_thread(delete_damaged_files, server.directory.path)
        if not self.log_start:
            await self._replace_log()
        self.phase = "waiting for disk space"
        self._require_sound_rows()
        await self._ports.checkpoints.restart_history(sleep, takes_checkpoint=False)
        self._ports.unlink_copies()
        release_for_purge(server.machine.store.states, server.machine.engine.files_version)
        await sleep(RETRY_S)
        return True

    def _require_sound_rows(self) -> None:
        if self._ports.checkpoints.is_frozen:
            raise RewindError(
                "The server's storage is damaged, and its repair may need the files that a purge deletes."
            )

    async def _replace_log(self) -> None:
        server, sleep = self._server, self._context.sleeper.sleep
        store, self.phase = server.log_store, "starting a new log file"
        store.drop_spares()  # a recycled file keeps old entries beyond its end
        first = store.segments[-1]
        if first.first_index <= store.last_index():  # otherwise an earlier attempt has started it
            last_number = first.number
            store.roll()
            while (first := store.segments[-1]).number == last_number:
                await sleep(POLL_S)
        self.phase, self.log_start = "waiting for the log to be archived", first.first_index
        while any(vault.noted_index + 1 < self.log_start for vault in server.documents.all(VAULTS).values()):
            await sleep(POLL_S)
        self.phase = "waiting for other members and replication to read the old log"
        self._ports.retention.discard_before = self.log_start
        while store.segments[0].number < first.number:
            await server.node.flush()
            await sleep(POLL_S)
        store.keep_spares()
        for torn in entries(store.directory, "*.broken"):
            torn.unlink()


def required_bytes(machine: Machine, planned: Collection[int]) -> int:
    """Estimates the disk space that a purge takes after an erasure in the tables `planned`."""
    engine = machine.engine
    assert isinstance(engine, RocksEngine)
    return rewrite_bytes(engine.files(), affected_ranges(machine.catalog, planned)) + engine.sizes()["memtable_bytes"]


def affected_ranges(catalog: Catalog, planned: Collection[int] = ()) -> list[tuple[bytes, bytes]]:
    """Returns all key ranges but those of the existing tables in which nothing was erased, and of their indexes.

    `planned` has the IDs of the tables in which rows are about to be erased.
    """
    erased = {table_id for erasure in ERASURE_LIST.all(catalog).values() for table_id, _ in erasure.tables}
    tables = [
        table for table in catalog.tables.values() if table.table_id not in erased and table.table_id not in planned
    ]
    spared = [table_prefix(table.table_id) for table in tables]
    spared += [sindex_prefix(index.index_id) for table in tables for index in table.indexes.values()]
    spared.sort()
    ranges = zip([b"\0", *map(prefix_end, spared)], [*spared, UNUSED_PREFIX], strict=True)
    return [(low, high) for low, high in ranges if low < high]


def _file_sizes(rows: Path) -> dict[str, int]:
    sizes = {}
    for path in entries(rows, "*.sst"):
        with suppress(FileNotFoundError):
            sizes[path.name] = path.stat().st_size
    return sizes


def _file_time_ns(directory: Path) -> int:
    """Returns a time just after that of all existing files. A network file system dates them by another clock."""
    with tempfile.TemporaryFile(dir=directory) as file:
        return os.fstat(file.fileno()).st_mtime_ns + 1


def _first_old_file(data_dir: Path, rewritten_ns: int, current: Collection[int]) -> str:
    """Returns a storage file from before the rewrite whose inode is not among `current`, or ""."""
    for path in _storage_files(data_dir):
        try:
            stat = path.stat()
        except FileNotFoundError:
            continue
        if stat.st_mtime_ns < rewritten_ns and stat.st_ino not in current:
            return str(path.relative_to(data_dir))
    return ""


def _storage_files(data_dir: Path) -> Iterator[Path]:
    for directory, below, names in walk(data_dir):
        below[:] = [name for name in below if not name.startswith(NOT_SEARCHED)]
        yield from (Path(directory, name) for name in names if name.endswith(".sst"))
