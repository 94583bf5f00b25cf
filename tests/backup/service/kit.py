"""A `BackupContext` with scripted workers and a log that applies proposals late, for tests of single components."""

from pathlib import Path
from types import SimpleNamespace

from twisted.internet.defer import Deferred, succeed
from twisted.internet.task import Clock

from rewinddb.backup.service.context import BackupContext
from rewinddb.backup.service.documents import BACKUPS, VAULTS, BackupJob, StoredImage, VaultDocument
from rewinddb.backup.vaults.planning.inventory import ListedImage, VaultListing
from rewinddb.model.documents import Collection, replace
from rewinddb.server.jobs.documents import Timestamp
from rewinddb.server.jobs.launcher import WorkerFailed
from rewinddb.server.jobs.queue import SUCCESSFUL, Job, JobQueue
from rewinddb.server.jobs.sleeper import Sleeper
from tests.server.jobs.kit import LateLog


class ScriptedWorker:
    """A worker that does what the test says. `commands` holds what the server has sent to it."""

    def __init__(self, request, on_event, on_progress, now_s):
        self.request = request
        self.emit = on_event
        self.report = on_progress
        self.done = Deferred()
        self.commands = []
        self.send = self.commands.append
        self.last_output_s = now_s
        self.is_killed = False

    def kill(self, reason, is_of_source=False):
        self.is_killed = True
        if not self.done.called:
            self.fail(reason)

    def fail(self, reason, kind=""):
        self.done.errback(WorkerFailed(reason, kind=kind))


class ScriptedServer(LateLog):
    """The documents, clock and workers of one server. `advance` moves both the monotonic and the log's clock."""

    def __init__(self, data_dir=Path("/data"), clock=None, **settings):
        super().__init__()
        self.clock = clock or Clock()
        self.workers = []
        self.context = BackupContext(
            documents=self.documents,
            launcher=SimpleNamespace(seconds=self.clock.seconds, call_later=self.clock.callLater, start=self._start),
            sleeper=Sleeper(self.clock),
            in_thread=lambda call, *arguments: succeed(call(*arguments)),
            data_dir=data_dir,
            cluster_id="c1",
            server_version="1.0",
            **{"stall_s": 60.0, "max_bytes_per_s": 0, **settings},
        )

    def _start(self, request, on_event=id, *, on_progress=id):
        self.workers.append(ScriptedWorker(request, on_event, on_progress, self.clock.seconds()))
        return self.workers[-1]

    def advance(self, seconds):
        self.apply_all()
        self.now_ms += round(1000 * seconds)
        self.clock.advance(seconds)

    def add_vault(self, name="main", **fields):
        self.put(VAULTS, VaultDocument(**{"id": name, "name": name, "url": f"file:///{name}", **fields}))

    def vault(self, name="main"):
        return self.all(VAULTS)[name]

    def change_vault(self, name="main", **fields):
        self.put(VAULTS, replace(self.vault(name), **fields))

    def add_backup(self, name, **fields):
        """Records a backup that has just finished in the vault `main`."""
        finished = {"state": SUCCESSFUL, "finished": Timestamp.at(self.now_ms), "images": [stored_image(name)]}
        self.put(BACKUPS, backup_job(name, **{**finished, **fields}))

    def running_job(self, document):
        collection = Collection("jobs", type(document))
        queue = JobQueue(collection, self.documents, seconds=self.clock.seconds, work=None, describe=None)
        return Job(document, queue, 0.0)


def backup_job(name="b", **fields):
    return BackupJob(
        **{
            "id": name,
            "name": name,
            "requested": Timestamp.at(0),
            "requested_by": "admin",
            "vaults": ["main"],
            **fields,
        }
    )


def stored_image(name, vault="main", **fields):
    return StoredImage(**{"vault": vault, "url": f"file:///{vault}", "image": name, **fields})


def listing(selection=(), **times_ms):
    """A listing of base backups, given as name=time."""
    images = [ListedImage(image=name, log_index=1, time_ms=ms, selection=[*selection]) for name, ms in times_ms.items()]
    return VaultListing(url="file:///main", images=images)


def outcome_of(deferred):
    """Returns the result or the exception of a Deferred, or None if it has not fired."""
    outcomes = []
    deferred.addCallbacks(outcomes.append, lambda failure: outcomes.append(failure.value))
    return outcomes[0] if outcomes else None
