"""A server with an archiver and a fake log."""

from rewinddb.backup.service.archiver import Archiver
from rewinddb.backup.vault_requests import ArchiveReady, SegmentArchived
from tests.backup.service.kit import ScriptedServer

LABEL = {"id": "location"}


class FakeLog:
    """A `LogEnd` with 1000 bytes per entry."""

    def __init__(self):
        self.first_index = 1
        self.archivable_index = 10
        self.is_idle = True
        self.may_be_deposed = False
        self.changes = {}  # entry -> timestamp; other entries change no data
        self.folder = "/log"

    def terms(self, low, high):
        return [(low, 1)]

    def next_change_ms(self, after_index):
        return min((ms for index, ms in self.changes.items() if index > after_index), default=None)

    def bytes_from(self, index):
        return 1000 * max(self.archivable_index + 1 - index, 0)


class Server(ScriptedServer):
    """Has the vault `main`, which was added at entry 10. Its stall timeout is 60 seconds."""

    def __init__(self):
        super().__init__(stall_s=20.0)
        self.log = FakeLog()
        self.log_limit = 50_000
        self.tokens = []
        self.archiver = Archiver(
            self.context, self.log, log_limit=lambda: self.log_limit, on_token=lambda *token: self.tokens.append(token)
        )
        self.add_vault()

    def add_vault(self, name="main", **fields):
        super().add_vault(name, since_index=10, noted_index=10, **fields)

    def tick(self, entries=0, times=1):
        for _ in range(times):
            self.advance(1)
            self.log.archivable_index += entries
            self.archiver.tick()

    def worker(self, name="main"):
        return next(worker for worker in reversed(self.workers) if worker.request.vault.access.name == name)

    def ready(self, index=10):
        self.tick()
        self.worker().emit(ArchiveReady(index, LABEL))

    def ship(self, index, name="main"):
        self.worker(name).emit(SegmentArchived(index, 7))

    @property
    def status(self):
        return self.archiver.statuses["main"]

    @property
    def state(self):
        return self.status.display_state, self.status.error

    @property
    def gap(self):
        return self.archiver.gap_s(self.status)
