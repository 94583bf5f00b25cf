"""The rows and indexes of a standby.

`LogReplay` merges many entries into one batch, so a storage directory that crashed in the middle is at no log index.
The standby therefore works on hard links to a checkpoint, and returns to that after a crash or a failed write.
"""

import secrets
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Final

from msgspec.structs import replace

from rewinddb.app.standby.files import Checkpoint, Position, StandbyFiles
from rewinddb.backup.images.image_loading import Progress
from rewinddb.backup.recovery.reading.erased_rows import remove_erased
from rewinddb.backup.recovery.reading.image_rows import link_storage
from rewinddb.backup.recovery.reading.log_entries import rejecting_malformed_effects
from rewinddb.backup.recovery.reading.sources import RestoreSource
from rewinddb.backup.recovery.restore.index_build import check_and_build_indexes, rebuild_with_indexes
from rewinddb.backup.recovery.restore.rebuild import LogReplay
from rewinddb.backup.recovery.restore.restore_directory import check_space
from rewinddb.backup.vaults.format.entries import LogEntry
from rewinddb.history.erasure.member import PURGES
from rewinddb.model.catalog import Catalog
from rewinddb.model.erasure import ErasureList
from rewinddb.model.errors import DiskFull, RewindError
from rewinddb.model.log.effect import Effect
from rewinddb.model.log.effect_types import PutSystem, named
from rewinddb.model.storage_findings import Finding
from rewinddb.operating_system.os_calls import boot_seconds
from rewinddb.reql.compilation.index_functions import index_function
from rewinddb.server.integrity.records import delete_damaged_files, set_rows_aside
from rewinddb.storage.checking import open_checked
from rewinddb.storage.machine import Machine, MachineListeners
from rewinddb.storage.rocks import RocksEngine
from rewinddb.storage.rocks_options import RocksSettings

ENGINE_SETTINGS: Final = RocksSettings(cache_bytes=128 << 20)  # a replay rarely reads a row twice
CHECKPOINT_INTERVAL_S: Final = 60.0  # the work that a restart repeats


class ReplayedRows:
    """`position` is None until the first restore. `on_replaced` is called before the files are replaced."""

    def __init__(self, files: StandbyFiles, progress: Progress) -> None:
        self._files = files
        self._progress = progress
        self._machine: Machine | None = None
        self._saved_s = boot_seconds()
        self.position: Position | None = None
        self.catalog: Catalog | None = None  # once the rows have been restored or opened
        self.damage: Finding | None = None
        self.on_replaced: Callable[[], None] = lambda: None
        self.revert()

    def restore(
        self, source: RestoreSource, erased_index: int, erased_by: str, say: Callable[[str], None], keeps_purge: bool
    ) -> None:
        """Replaces all files by a restore. The old ones are kept until it is complete, if the disk has room.

        `keeps_purge` says that the old rows are of the same history, so the restore also satisfies their purge.
        """
        image, directory = source.plan.image, self._new_directory()
        purge_index = self.position.purge_index if self.position and keeps_purge else 0
        try:
            check_space(directory, image.row_bytes)
        except DiskFull:
            if self.damage is None:  # until the restore has succeeded, damaged files may be the last copy
                self._files.checkpoint.write(None)
                self.revert()
            check_space(directory, source.plan.stored_bytes)
        try:
            rebuilt, indexes = rebuild_with_indexes(source, directory, self._progress)
            for warning in indexes.warnings:
                say(f"Warning: {warning}")
            position = Position(
                cluster_id=image.cluster_id,
                log_index=rebuilt.log_index,
                raft_term=rebuilt.raft_term,
                time_ms=rebuilt.time_ms,
                erased_index=erased_index,
                erased_by=erased_by if erased_index > rebuilt.log_index else "",
                clean_index=max(image.log_index, purge_index),
            )
            delete_damaged_files(self._files.data_dir)  # any restore may stand for a purge
            self._files.checkpoint.write(Checkpoint(directory.name, position))
            self.catalog = rebuilt.catalog
            was_damaged, self.damage = self.damage is not None, None
            if was_damaged and self.position is not None and erased_index <= self.position.clean_index:
                self.close()
                set_rows_aside(self._files.data_dir, self._files.rows)
        finally:
            self.revert()

    def replay(self, entries: Iterable[LogEntry], last_index: int, cluster_id: str) -> None:
        """Applies a cluster's entries and builds their indexes. Keeps those that precede an error in reading."""
        errors: list[RewindError] = []

        def readable() -> Iterator[LogEntry]:
            try:
                yield from entries
            except RewindError as error:
                errors.append(error)

        with self._changing():
            machine = self._open()
            replay = LogReplay(machine, None, last_index, self._progress)
            with rejecting_malformed_effects():
                replay.apply(readable())
            machine.dropped.clear()
            assert self.position is not None
            if replay.entries and cluster_id != self.position.cluster_id:  # it has crossed a fork
                erased_index = min(self.position.erased_index, self.position.log_index)
                self.position = replace(self.position, cluster_id=cluster_id, erased_index=erased_index)
            if replay.entries:
                time_ms = replay.time_ms or self.position.time_ms
                self._update(log_index=replay.log_index, raft_term=replay.raft_term, time_ms=time_ms)
            if machine.builds.waiting:
                self._flush_and_close()
                check_and_build_indexes(self._files.rows, machine.catalog, self._progress)
        if errors:
            raise errors[0]

    def erase(self, erased: ErasureList, erased_by: str) -> None:
        """Removes the rows that later entries erase."""
        with self._changing():
            self._flush_and_close()
            self.on_replaced()
            remove_erased(self._files.rows, erased, self._progress, wipes=True)
            self._update(erased_index=erased.last_index, erased_by=erased_by)
            self.save()

    def save_if_due(self) -> None:
        if boot_seconds() - self._saved_s >= CHECKPOINT_INTERVAL_S:
            self.save()

    def save(self) -> None:
        """Makes the position durable."""
        saved = self._files.checkpoint.read()
        if saved is not None and self.position is not None and self.position != saved.position:
            with self._changing():
                self.copy_to(directory := self._new_directory())
                self._files.checkpoint.write(Checkpoint(directory.name, self.position))
                self._files.delete_rows(directory.name, self._files.rows.name, has_check=True)
        self._saved_s = boot_seconds()

    def copy_to(self, directory: Path) -> None:
        """Creates a durable storage directory of hard links."""
        self._open().checkpoint(directory)

    def close(self) -> None:
        machine, self._machine = self._machine, None
        if machine is not None:
            machine.close()

    def _flush_and_close(self) -> None:
        self._open().flush()  # `close` does not report a failure
        self.close()

    def _open(self) -> Machine:
        if self._machine is None:
            assert self.position is not None
            open_checked(self._files.rows, self.position.log_index).close()
            engine = RocksEngine(self._files.rows, ENGINE_SETTINGS)
            self._machine = Machine(engine, index_function, listeners=MachineListeners(on_catalog=self._note_purge))
            self._machine.replaced.disable()
            self.catalog = self._machine.catalog
        return self._machine

    def _note_purge(self, effect: Effect) -> None:
        if isinstance(put := named(effect), PutSystem) and put.collection == PURGES.name:
            self._update(purge_index=PURGES.decode(put.document).log_index)

    def _update(self, **fields: int | str) -> None:
        assert self.position is not None
        self.position = replace(self.position, **fields)

    @contextmanager
    def _changing(self) -> Iterator[None]:
        try:
            yield
        except Exception:
            self.revert()
            raise

    def revert(self) -> None:
        """Returns to the checkpoint."""
        self.on_replaced()
        self.close()
        self.position, saved = None, self._files.checkpoint.read()
        self._files.delete_rows(*([saved.directory] if saved else []))
        if saved is not None:
            with suppress(FileNotFoundError):  # the next check or replay reports that
                link_storage(self._files.path / saved.directory, self._files.rows)
            self.position = saved.position

    def _new_directory(self) -> Path:
        return self._files.path / f"checkpoint-{secrets.token_hex(4)}"
