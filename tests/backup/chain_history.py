"""A random history whose base backups are incremental where possible, as a server's are."""

import random
import secrets
from pathlib import Path

from rewinddb.backup.images.capture import capture
from rewinddb.backup.images.table_reader import read_rows, whole_table
from rewinddb.backup.recovery.backups.incremental import capture_incremental
from rewinddb.backup.recovery.restore.rebuild import rebuild
from rewinddb.backup.vault_requests import IncrementalOptions
from rewinddb.backup.vaults.format.manifest import CaptureRequest, ImageManifest, image_name
from rewinddb.backup.vaults.format.plan import StopPoint, plan_restore
from rewinddb.backup.vaults.format.vault import Vault
from rewinddb.backup.vaults.format.vault_contents import list_contents
from rewinddb.consensus.logstore import LogStore
from rewinddb.consensus.messages import ConfState, Entry, EntryKind, Snapshot
from rewinddb.model.log.effect import DELETE_ROW, PUT_ROW, Kind
from rewinddb.model.values.keys import primary_key_bytes
from rewinddb.storage.checkpoint_reader import CheckpointReader
from rewinddb.wal.log_tail import Known
from tests.backup.plain_source import vault_source
from tests.backup.random_history import CLUSTER, History, ModelTable, Rows
from tests.backup.vault_kit import no_progress

BASE = 1000  # the ID of the table `main.base`, which random steps leave alone, so that a chain can always continue


class ChainHistory(History):
    """`reason` says why the last backup was full, or is ""."""

    def __init__(self, folder: Path, seed: int = 0) -> None:
        folder.mkdir(exist_ok=True)
        super().__init__(folder, random.Random(seed))
        self.reason = ""
        self._base = ModelTable("base", "main")
        self.model.databases["main"], self.model.tables[BASE] = "main", self._base
        self.write(
            (int(Kind.CREATE_DATABASE), "main", "main"), (int(Kind.CREATE_TABLE), BASE, "t", "main", "base", "id", {})
        )

    def drop_database(self) -> list:
        return []

    def drop_table(self) -> list:
        """Drops any table but `base`."""
        others = sorted(self.model.tables.keys() - {BASE})
        return [(int(Kind.DROP_TABLE), one) for one in others[:1] if self.model.tables.pop(one)]

    def change(self, numbers, text: str | None = "") -> None:
        """Writes rows of `base`, or deletes them if `text` is None."""
        effects = []
        for number in numbers:
            key = primary_key_bytes(number)
            if text is None:
                self._base.rows.pop(key, None)
                effects.append((DELETE_ROW, BASE, key))
            else:
                noise = self.rng.randbytes(50).hex()
                self._base.rows[key] = f'{{"id":{number},"text":"{text}{noise}"}}'.encode()
                effects.append((PUT_ROW, BASE, key, self._base.rows[key]))
        self.write(*effects)

    def begin_backup(self, *selection: str, first: int = 1, limit: int = 14):
        """Stores a job's document and takes a checkpoint. Returns a function that backs it up into a vault.

        Args:
            first: the first entry of the local log.
            limit: the most incremental backups in a chain; 0 for a full backup.
        """
        index = self.write((int(Kind.PUT_SYSTEM), "backups", secrets.token_hex(8), {}))
        folder, time_ms = self.folder / f"backup-{index}", self.time_ms(index)
        folder.mkdir()
        self.machine.checkpoint(folder / "checkpoint")
        log = self._store_log(folder / "log", first)
        options = IncrementalOptions(max_incrementals=limit, log=log, log_dir=folder / "log", scratch=folder / "keys")

        def run(vault: Vault, progress=no_progress) -> ImageManifest:
            request = CaptureRequest(image_name(time_ms, index), CLUSTER, self.raft_term, time_ms, "test", selection)
            with CheckpointReader(folder / "checkpoint") as image:
                if not limit:
                    return capture(image, vault, request, progress).manifest
                result, self.reason = capture_incremental(image, vault, request, options, progress)
                return result.manifest

        return run

    def back_up(self, vault: Vault, *selection: str, **options: int) -> ImageManifest:
        """Like `begin_backup`, but archives the log and takes the backup at once."""
        run = self.begin_backup(*selection, **options)
        self.ship(vault)
        return run(vault)

    def _store_log(self, folder: Path, first: int) -> Known:
        before = Snapshot(first - 1, self.log[max(first - 2, 0)][1], ConfState(voters=(1,)))
        store = LogStore(folder, first - 1, installed=before, segment_bytes=1 << 16)
        store.append(
            [Entry(at, term, EntryKind(kind), data) for at, term, kind, data in self.log[first - 1 :]], None, None
        )
        known = Known(first, self.last_index, tuple(store.term_runs(first - 1, self.last_index)))
        store.close()
        return known

    def rows_at(self, index: int) -> dict[int, Rows]:
        return {table_id: table.rows for table_id, table in self.states[index].tables.items()}

    def check_image(self, vault: Vault, image: ImageManifest) -> None:
        """Asserts that a base backup has the model's names, counts and rows."""
        model = self.states[image.log_index].by_name()
        selected = {name: one for name, one in model.items() if not image.selection or name[0] in image.selection}
        assert {(table.database, table.name) for table in image.tables} == selected.keys()
        for table in image.tables:
            stored = [pair for batch in read_rows(vault, whole_table(table)) for pair in zip(*batch, strict=True)]
            assert stored == sorted(selected[table.database, table.name].rows.items())
            assert table.rows == len(stored)

    def check_restore(self, vault: Vault, index: int, workers: int = 0) -> None:
        """Asserts that a restore to a log index yields the model's rows."""
        contents, folder = list_contents(vault), self.folder / f"restored-{secrets.token_hex(4)}"
        plan = plan_restore(contents.images, contents.segments, StopPoint(index=index))
        rebuild(vault_source(vault, plan), folder, no_progress, workers=workers)
        with CheckpointReader(folder) as found:
            rows = {
                table_id: {key: row for part in found.blocks(table_id) for key, row in zip(*part[1:], strict=True)}
                for table_id in found.catalog.tables
            }
        assert rows == self.rows_at(index)
