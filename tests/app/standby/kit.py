"""A standby and the vault that it follows."""

import fcntl
import secrets
from contextlib import contextmanager

import msgspec

from rewinddb.app.standby import control
from rewinddb.app.standby.files import Request, StandbyFiles
from rewinddb.app.standby.job import StandbyJob
from rewinddb.backup.images.purge import purge_before
from rewinddb.backup.vaults.format.manifest import ArchivedSegment, encode_segment, merged_name
from rewinddb.backup.vaults.format.plan import IdleMark
from rewinddb.backup.vaults.format.vault_contents import list_segments, mark_name
from rewinddb.conf.settings import Bootstrap
from rewinddb.history.erasure.member import PURGE_KEY, PURGES
from rewinddb.model.documents import put_effect
from rewinddb.operating_system.os_calls import locked_directory
from tests.backup.indexed_history import IndexedHistory
from tests.backup.random_history import CLUSTER
from tests.backup.vault_kit import OfflineVault, no_progress, objects


class Site:
    """A cluster's history and vault, and a standby. Each entry takes a second, on both clocks."""

    def __init__(self, folder, seed, url=None):
        self.folder, self.history = folder, IndexedHistory(folder / "history", seed)
        self.vault = OfflineVault(url or (folder / "vault").as_uri())
        self.vault.claim(CLUSTER, 1)
        self.first = self.history.back_up(self.vault)
        (folder / "data").mkdir()
        self.files = StandbyFiles(folder / "data")
        self.files.create()
        self.lines, self.job, self.slept_s, self.on_sleep = [], None, 0, lambda: None

    def seconds(self):
        return self.history.last_index + self.slept_s

    def sleep(self, seconds):
        self.slept_s += seconds
        self.on_sleep()

    def start(self, delay_s=0):
        if self.job is not None:
            self.job.close()
        settings = Bootstrap(self.vault.url, standby=True, delay_ms=1000 * delay_s)
        clocks = {"seconds": self.seconds, "now_s": self.seconds, "sleep": self.sleep}
        self.job = StandbyJob(settings, self.files, self.lines.append, **clocks)

    def follow(self):
        self.history.ship(self.vault)
        assert any(self.job.step() for _ in range(100))
        return self.status()

    def status(self):
        with locked_directory(self.files.path):
            return control.read_status(self.files)

    @property
    def restores(self):
        return sum("Restoring the base backup" in line for line in self.lines)

    @contextmanager
    def requesting(self, to, without_vault=False):
        with self.files.request.open("wb", buffering=0) as file:
            file.write(msgspec.json.encode(Request(secrets.token_hex(4), to, without_vault)))
            fcntl.flock(file, fcntl.LOCK_EX)
            yield file

    def refusal(self, to=None, without_vault=False):
        with self.requesting(to, without_vault):
            assert self.job.step() is not None and self.files.promotion.read() is None
        return self.files.refusal.read()

    def promote(self, to=None, log_index=None, without_vault=False):
        before = objects(self.vault)
        with self.requesting(to, without_vault):
            assert self.job.step() is None, self.lines
        assert objects(self.vault) == before
        self.history.check_directory(self.folder / "data/staging/rows", log_index or self.history.last_index)

    def compact(self):
        if len(parts := list_segments(self.vault)[-3:]) > 1:
            entries = self.history.log[parts[0].first_index - 1 : parts[-1].last_index]
            self.vault.put(merged_name(parts).name, encode_segment(ArchivedSegment(CLUSTER, entries)))
            self.vault.delete_many(part.name for part in parts)

    def purge(self, log_index):
        image = self.history.back_up(self.vault, limit=0)
        self.follow()
        purge_before(self.vault, image.image, no_progress)
        self.history.write(put_effect(PURGES.name, PURGE_KEY, {"log_index": log_index, "members": [1]}))

    def mark(self):
        self.vault.put(mark_name(IdleMark(self.history.last_index, int(1000 * self.seconds()))), b"")

    def close(self):
        self.job.close()
        self.history.close()
