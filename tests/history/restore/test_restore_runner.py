"""The restore job: compaction pauses, source fallback, progress and cleanup."""

from collections.abc import Iterator
from functools import partial
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
from twisted.internet.defer import Deferred, DeferredLock, ensureDeferred, execute, succeed
from twisted.internet.task import Clock

from rewinddb.backup.recovery.reading.target_scan import PastTable
from rewinddb.backup.recovery.restore.chunk_transfer import ChunksTaken, send_chunks
from rewinddb.backup.recovery.restore.row_chunks import RowChunk
from rewinddb.backup.service.checkpoints.lifecycle import RetainedHistory
from rewinddb.backup.service.documents import BACKUPS, VAULTS, BackupJob, StoredImage, parse_vault
from rewinddb.backup.service.history_reader import HistoryReader
from rewinddb.backup.vault_requests import ProbeVault
from rewinddb.history.queries.restore_jobs import PastDocument, RowsCounted, TablesFound, TablesRead
from rewinddb.history.restore.leftovers import RestoreLeftovers
from rewinddb.history.restore.request import RestoreJob
from rewinddb.history.restore.restore_runner import RestoreRunner
from rewinddb.history.restore.row_receiver import RestorePorts
from rewinddb.history.service import describe_restore
from rewinddb.model.catalog import Catalog
from rewinddb.model.documents import replace, to_datum
from rewinddb.model.errors import ReqlOpFailedError, RewindError
from rewinddb.model.log.effect import Kind
from rewinddb.model.log.packed_rows import encode_rows, pack_rows
from rewinddb.model.selection import TableName
from rewinddb.reql.context.responses import WaitTimeout
from rewinddb.reql.execution.evaluator import ReqlEvaluator  # noqa: F401  (fills the registry before functions are compiled)
from rewinddb.server.data.disk_usage import DiskUsage
from rewinddb.server.jobs import queue
from rewinddb.server.jobs.documents import SystemDocuments, Timestamp
from rewinddb.server.jobs.launcher import WorkerFailed
from rewinddb.server.jobs.messages import Progress
from rewinddb.server.jobs.sleeper import Sleeper

TABLE = PastTable(table_id=7, uuid="u7", name=TableName("shop", "orders"), database_uuid="d7")
RESULT = TablesRead(log_index=5, time_ms=1000)
RESTORE = RestoreJob(
    id="r", name="n", requested=Timestamp.at(0), requested_by="admin", to="latest", tables=["shop.orders"]
)


class Job:
    cancelled = ""
    on_cancel = None
    has_overtaken = False

    def __init__(self, **fields: Any) -> None:
        self.row = replace(RESTORE, **{"vault": {"name": "vault", "url": "file:///v"}, **fields})

    def progress(self, percent: float, rows: int, size: int) -> None:
        self.row = replace(self.row, percent=percent, rows=rows, bytes=size)

    def postpone(self) -> None:
        """No other job is queued."""

    wait_for = queue.Job.wait_for

    def check_cancelled(self) -> None:
        if self.cancelled:
            raise RewindError(self.cancelled)


class Server:
    """Fakes the launcher, its worker, the fibers and the compactions."""

    generation = unknown_index = 0
    is_deleting = False

    def __init__(self, folder: Path) -> None:
        self.clock = Clock()
        self.seconds, self.call_later = self.clock.seconds, self.clock.callLater
        self.last_output_s = 0.0
        self.catalog = Catalog()
        self.tasks = 0
        self.are_paused = False
        self.calls: list[str] = []
        self.writing: Deferred[Any] = Deferred()
        self.done: Deferred[Any] = Deferred()
        self.statuses = {"v1": SimpleNamespace(shipped_index=9, display_state="ok")}
        self.cluster_id = "c"
        self.archivable_index = 0
        self.folder = "/log"
        self.oldest = None
        self.disk_usage = DiskUsage()
        self.leads = True
        records = SystemDocuments(
            lambda: self.catalog, None, lambda: self.leads, lambda: 5, lambda: None, DeferredLock()
        )
        sleeper = Sleeper(self.clock)
        history = HistoryReader(
            documents=records,
            launcher=self,
            archiver=self,
            state=self,
            checkpoints=self,
            sleeper=sleeper,
            scratch_dir=folder,
            check_time=lambda time_ms: None,
        )
        ports = RestorePorts(
            data=self,
            fibers=self,
            launcher=self,
            compactions=self,
            sleeper=sleeper,
            stall_s=60.0,
            history=history,
            in_thread=self.in_thread,
            is_compacting=bool,
        )
        self.runner = RestoreRunner(ports, records, self, is_damaged=lambda: False)

    def describe_start(self) -> str:
        return ""

    def retained(self) -> RetainedHistory:
        return RetainedHistory(1, (), Path("/kept"), ())

    def add_vault(self, key: str, name: str) -> None:
        self.catalog.apply(VAULTS.put(self.catalog, key, parse_vault(key, {"name": name, "url": f"file:///{name}"}, 0)))

    async def in_thread(self, work, *arguments):
        work(*arguments)

    def start(self, request, on_event=None, on_progress=None):
        if isinstance(request, ProbeVault):
            return SimpleNamespace(done=succeed(None), kill=lambda why: None)
        self.on_event, self.on_progress = on_event, on_progress
        self.request = request
        self.last_output_s = self.seconds()
        self.done = Deferred()
        return self

    def kill(self, why, is_of_source=False):
        self.killed = why
        if is_of_source:
            self.done.errback(WorkerFailed(why, is_of_source=is_of_source))

    def send(self, order):
        self.calls.append(order)

    def wait_for(self, begin, timeout_s=None):
        """Returns control to the test instead of blocking."""
        begin(lambda *_: None)
        raise WaitTimeout

    def maybe_yield(self):
        """No time slice ever ends."""

    def run_task(self, work):
        if isinstance(work, partial) and work.func.__name__ != "publish":  # a check, which waits for nothing
            return execute(work)
        if isinstance(work, partial):  # the publication of the tables
            return succeed(work.args[0])
        self.tasks += 1
        self.work = work
        self.written = getattr(work, "__self__", None)
        return self.writing

    def pause(self):
        self.are_paused = True
        self.calls.append("pause")

    def resume(self):
        self.are_paused = False
        self.calls.append("resume")

    def begin(self, **request: Any) -> list[Any]:
        ended: list[Any] = []
        self.running = Job(**request)
        running = ensureDeferred(self.runner.restore(self.running))
        running.addCallbacks(ended.append, lambda failure: ended.append(failure.value))
        return ended

    def end(self) -> None:
        """Fails whatever is still running."""
        for one in (self.writing, self.done):
            if not one.called:
                one.errback(WorkerFailed("the test is over"))

    def send_tables(self) -> None:
        self.on_event(TablesFound(plan={}, lines=[], tables=[TABLE]))


@pytest.fixture
def server(tmp_path: Path) -> Iterator[Server]:
    server = Server(tmp_path / "backup")
    yield server
    server.end()


def test_compactions_pause_while_rows_arrive(server: Server) -> None:
    ended = server.begin()
    assert not server.are_paused
    server.send_tables()
    assert server.are_paused
    server.done.callback(RESULT)
    assert not server.are_paused and not ended
    server.writing.callback((3, 30))
    assert ended[0].rows == 3


def test_compactions_resume_when_worker_fails(server: Server) -> None:
    ended = server.begin()
    server.send_tables()
    server.done.errback(WorkerFailed("a block is damaged"))
    assert not ended, "the fiber is still rolling back"
    with pytest.raises(WorkerFailed) as caught:
        server.written.take()
    server.writing.errback(caught.value)
    assert not server.are_paused
    assert isinstance(ended[0], RewindError) and "damaged" in str(ended[0])


def test_compactions_resume_when_write_fails(server: Server) -> None:
    ended = server.begin()
    server.send_tables()
    server.writing.errback(RewindError("the disk is full"))
    server.done.errback(WorkerFailed(server.killed))
    assert not server.are_paused
    assert "disk is full" in str(ended[0])


def test_worker_gets_hashes_of_own_images(server: Server) -> None:
    own = StoredImage(vault="main", url="file:///main", image="i1", manifest_sha256="m1")
    images = [own, replace(own, vault="far", image="i2"), replace(own, image="i3", manifest_sha256=None)]
    backup = BackupJob(id="b", name="b", requested=Timestamp.at(0), requested_by="admin", vaults=[], images=images)
    server.add_vault("v1", "main")
    server.catalog.apply(BACKUPS.put(server.catalog, "b", backup))
    server.begin(vault=None)
    assert server.request.source.own_images == {"i1": "m1"}
    server.done.callback(RESULT)
    server.begin(vault={"name": "vault", "url": "file:///v"})
    assert not server.request.source.own_images, "nothing is known about a foreign vault"


def test_dry_run_does_not_pause_compactions(server: Server) -> None:
    ended = server.begin(dry_run=True)
    server.send_tables()
    server.done.callback(RESULT)
    assert (server.request.first, server.request.second) == ("index:5", "latest")
    server.done.callback(SimpleNamespace(tables=[]))
    assert "pause" not in server.calls and ended[0].phase == "planned"
    assert [preview.table for preview in ended[0].effects] == ["shop.orders"]


def add_vaults(server: Server) -> None:
    """Adds v1, which has more of the log, and v2."""
    for name, shipped in (("v1", 9), ("v2", 5)):
        server.add_vault(name, name)
        server.statuses[name] = SimpleNamespace(shipped_index=shipped, display_state="ok")


def test_damaged_vault_falls_back_to_next(server: Server) -> None:
    add_vaults(server)
    ended = server.begin(vault=None)
    assert server.request.source.vault.access.name == "v1"
    server.done.errback(WorkerFailed("a block is damaged", is_of_source=True))
    assert server.request.source.vault.access.name == "v2"
    server.send_tables()
    server.done.callback(RESULT)
    server.writing.callback((3, 30))
    assert ended[0].rows == 3


def test_stalled_vault_falls_back_to_next(server: Server) -> None:
    add_vaults(server)
    server.begin(vault=None)
    server.clock.pump([1.0] * 60)
    assert server.request.source.vault.access.name == "v1"
    server.last_output_s = 30.0
    server.clock.pump([1.0] * 30)
    assert server.request.source.vault.access.name == "v1"
    server.clock.pump([1.0] * 2)
    assert "seems to hang" in server.killed and server.request.source.vault.access.name == "v2"


def test_worker_blocked_by_server_is_not_stalled(server: Server) -> None:
    server.begin()
    server.send_tables()
    server.clock.pump([1.0] * 200)  # the server is busy writing
    assert not hasattr(server, "killed")


def test_stall_timer_restarts_after_acknowledgment(server: Server) -> None:
    """The first chunk takes long to write; the worker then gets the full timeout for the next."""
    server.begin()
    server.send_tables()
    pipe = SimpleNamespace(send=server.on_event)
    keys, rows = [b"a"], [b"{}"]
    chunk = RowChunk(7, pack_rows(keys, rows), encode_rows(keys, rows), 1, 2)
    send_chunks(pipe, server.request.scratch, [chunk])
    server.clock.pump([1.0] * 200)
    assert server.written.take().rows == rows
    with pytest.raises(WaitTimeout):
        server.written.take()
    server.clock.pump([1.0] * 59)
    assert not hasattr(server, "killed")
    server.clock.pump([1.0] * 3)
    assert "seems to hang" in server.killed and ChunksTaken(1) in server.calls


def test_named_image_is_read_from_vaults_only(server: Server) -> None:
    """The local checkpoints could reach the target, but would prove nothing about that base backup."""
    add_vaults(server)
    server.oldest = SimpleNamespace(log_index=0, time_ms=0)
    ended = server.begin(vault=None, image="i1")
    for name in ("v1", "v2"):
        assert (server.request.source.vault.access.name, server.request.image) == (name, "i1")
        server.done.errback(WorkerFailed(f"{name} lacks it", is_of_source=True))
    assert str(ended[0]) == "v1 lacks it"


DOCUMENTS = [PastDocument(1, '{"id":1}'), PastDocument(2, None)]


def test_document_dry_run_counts_only_those_keys(server: Server, monkeypatch) -> None:
    monkeypatch.setattr("rewinddb.history.restore.restore_runner.put_documents", lambda *given: given[-1])
    ended = server.begin(keys=[1, 2], dry_run=True)
    server.send_tables()
    server.done.callback(replace(RESULT, documents=DOCUMENTS))
    server.writing.callback(server.work())
    counts = {"rows": 1, "inserted": 1, "changed": 0, "deleted": 0}
    assert to_datum(ended[0])["effects"] == [{"table": "shop.orders", "from": "shop.orders", **counts}]
    assert ended[0].not_there == [2]


def test_failed_document_write_fails_restore(server: Server) -> None:
    ended = server.begin(keys=[1, 2])
    server.send_tables()
    server.done.callback(replace(RESULT, documents=DOCUMENTS))
    server.writing.errback(ReqlOpFailedError("The disk is full."))
    assert (type(ended[0]), str(ended[0])) == (RewindError, "The disk is full.")


def test_progress_and_result(server: Server) -> None:
    add_vaults(server)
    ended = server.begin(vault=None, databases=["logs"], history="h")
    server.done.errback(WorkerFailed("a block is damaged", is_of_source=True))
    assert server.running.row.phase == "reading from vault v2"
    assert (server.request.to, server.request.names, server.request.history) == ("latest", ["logs", "shop.orders"], "h")
    scratch = server.request.scratch
    scratch.mkdir()
    server.send_tables()
    shown = []
    for step in (
        lambda: server.on_progress(Progress("log", 0, 0)),
        lambda: server.on_progress(Progress("log", 0, 0, percent=50)),
        lambda: server.on_event(RowsCounted(20)),
        lambda: server.written.on_rows(5, 50),
        lambda: server.written.on_rows(25, 250),
    ):
        step()
        shown.append(tuple(getattr(server.running.row, name) for name in ("percent", "rows", "bytes")))
    assert shown == [(0, 0, 0), (20, 0, 0), (20, 0, 0), (40, 5, 50), (100, 25, 250)]
    server.done.callback(RESULT)
    server.writing.callback((25, 250))
    assert not scratch.exists()
    assert (
        to_datum(ended[0]).items()
        >= {
            "log_index": 5,
            "moment": "1970-01-01T00:00:01.000Z",
            "plan": {},
            "restored": ["shop.orders"],
            "warnings": ["vault v1 could not be used: a block is damaged"],
            "phase": None,
            "rows": 25,
            "bytes": 250,
        }.items()
    )


def test_document_restore_is_unwatched_and_reports_missing_keys(server: Server, monkeypatch) -> None:
    monkeypatch.setattr("rewinddb.history.restore.restore_runner.put_documents", lambda *given: given[-1])
    ended = server.begin(keys=[1, 2])
    server.clock.pump([1.0] * 100)
    server.send_tables()
    server.done.callback(replace(RESULT, time_ms=0, documents=DOCUMENTS))
    server.writing.callback(server.work())
    reported = {"rows": 1, "bytes": 8, "not_there": [2], "moment": None}
    assert to_datum(ended[0]).items() >= reported.items() and "pause" not in server.calls


@pytest.mark.parametrize(
    ("state", "dry_run", "message"),
    [
        ("successful", False, "restore successful: n: 5 rows in 2 s"),
        ("successful", True, "restore planned: n"),
        ("failed", True, "restore preview failed: n: why"),
    ],
)
def test_backup_log_event(state, dry_run, message) -> None:
    same = {"name": "n", "rows": 5, "bytes": 50, "log_index": 9, "seconds": 2, "error": "why"}
    reported = describe_restore(replace(RESTORE, **same, state=state, dry_run=dry_run))
    assert reported == (message.partition(":")[0], message, {**same, "restore": "r"})


def test_leftovers_are_dropped_once_after_regaining_leadership(
    server: Server,
) -> None:
    leftovers = RestoreLeftovers(server, server, lambda: server.leads, lambda: server.runner.scratch_uuid)
    leftovers.tick()
    server.begin()
    server.send_tables()
    server.catalog.apply((int(Kind.CREATE_DATABASE), server.written.scratch.uuid, "restoring_1"))
    server.end()
    server.writing, server.tasks = Deferred(), 0
    for server.leads, sweeps in ((False, 0), (True, 1), (True, 1)):
        leftovers.tick()
        assert server.tasks == sweeps
