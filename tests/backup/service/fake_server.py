"""A server with a real log, storage, tables, fibers and backup service, but no network.

Only processes are faked: workers run the same handlers in threads, and exchange the same JSON.
"""

import json
import threading
from collections.abc import Callable, Mapping
from contextlib import suppress
from pathlib import Path
from queue import Empty, SimpleQueue
from types import SimpleNamespace
from typing import Any

from rethinkdb import r
from twisted.internet.defer import Deferred, succeed
from twisted.internet.task import Clock

from rewinddb.app.worker import run_job
from rewinddb.backup.service import archiver
from rewinddb.backup.service.checkpoints.directory import CheckpointDirectory
from rewinddb.backup.service.checkpoints.lifecycle import CheckpointClocks, CheckpointLimits, CheckpointManager
from rewinddb.backup.service.service import BackupService
from rewinddb.backup.service.tables import backup_tables
from rewinddb.conf.settings import Backup
from rewinddb.consensus.logstore import LogStore
from rewinddb.consensus.messages import ConfState, Entry, HardState
from rewinddb.history.service import HistoryService
from rewinddb.model.errors import ReqlError, RewindError
from rewinddb.model.log.effect import Effect, encode
from rewinddb.proxy.fibers import FiberPool
from rewinddb.reql.compilation.index_functions import index_function
from rewinddb.server.data.disk_space import Disk, Space
from rewinddb.server.host.data_directory import DataDirectory
from rewinddb.server.host.log_time import newest_timestamp_ms
from rewinddb.server.jobs import pipe
from rewinddb.server.jobs.documents import SystemDocuments
from rewinddb.server.jobs.launcher import WorkerFailed
from rewinddb.server.jobs.messages import Progress, encode_line, from_wire, message_types, to_wire
from rewinddb.storage.machine import Machine
from rewinddb.storage.rocks import RocksEngine
from rewinddb.storage.rocks_options import RocksSettings
from tests.reql.conftest import InstantLog, SmallWorld

SYSTEM = r.db("rethinkdb")
MAX_ITERATIONS = 3000  # of some hundredths of a second: what takes longer does not come
THREAD_WAIT_S = 0.01
STEP_S = 0.1  # what passes for the server in a turn


class WorkerKilled(BaseException):
    """Ends the thread of a worker that was killed."""


class ThreadWorker:
    """Runs a worker's handler in a thread, exchanging the same JSON as a process. `job` is the request as JSON."""

    def __init__(self, launcher: ThreadLauncher, request: Any, on_event: Any, on_progress: Any) -> None:
        self.request = request
        self.job = json.loads(encode_line(request))
        self.done: Deferred[Any] = Deferred()
        self.last_output_s = launcher.seconds()
        self.is_killed = False
        self.is_over = False
        self.thread = threading.Thread(target=self._run, daemon=True)
        self._commands: SimpleQueue[Any] = SimpleQueue()
        self._types = message_types(type(request))
        self._launcher = launcher
        self._on_event = on_event
        self._on_progress = on_progress

    def send(self, command: Any) -> None:
        self._commands.put(json.loads(encode_line(command)))

    def kill(self, reason: str, is_of_source: bool = False) -> None:
        self.is_killed = True
        self._commands.put(None)
        self.answer(WorkerFailed(reason, is_of_source=is_of_source))

    def say(self, message: Any) -> None:
        """Sends a message to the server, which receives it in its next iteration."""
        line = encode_line(message)
        self._launcher.said.put(lambda: self._receive(json.loads(line)))

    def answer(self, outcome: Any) -> None:
        """Ends the worker with a result or a WorkerFailed."""
        if self.is_over:
            return
        self.is_over = True
        if isinstance(outcome, Exception):
            self.done.errback(outcome)
        else:
            self.done.callback(from_wire(to_wire(outcome), self._types.result))

    def _receive(self, message: Any) -> None:
        self.last_output_s = self._launcher.seconds()
        kind = message["event"]
        if kind == "done":
            self.answer(message["result"])
        elif kind == "failed":
            self.answer(WorkerFailed(**{name: value for name, value in message.items() if name != "event"}))
        elif self.is_killed:
            pass
        elif kind == "progress":
            self._on_progress(from_wire(message, Progress))
        else:
            self._on_event(from_wire(message, self._types.event))

    # -- in the thread

    def _next_command(self, timeout: float) -> Any:
        try:
            return self._commands.get(timeout=timeout)
        finally:
            if self.is_killed:
                raise WorkerKilled

    def _send_message(self, message: Any) -> None:
        if not self.is_killed:
            self.say(message)
        elif threading.current_thread() is self.thread:  # threads that the handler started end by themselves
            raise WorkerKilled

    def _run(self) -> None:
        kind, vault = self.job["job"], self.job.get("vault") or {}
        names = {kind, f"{kind} {vault.get('access', {}).get('name')}"}
        with suppress(WorkerKilled):
            while names & self._launcher.hanging:
                with suppress(Empty):
                    self._next_command(60)
            run_job(self.job, self._send_message, SimpleNamespace(get=self._next_command))


class ThreadLauncher:
    """A `WorkerLauncher` whose workers are threads."""

    def __init__(self, clock: Clock) -> None:
        self.seconds, self.call_later = clock.seconds, clock.callLater
        self.said: SimpleQueue[Callable[[], object]] = SimpleQueue()
        self.hanging: set[str] = set()  # job kinds that do nothing until they are killed; "ship main" names a vault
        self.started: list[ThreadWorker] = []

    def start(self, request: Any, on_event: Any = id, *, on_progress: Any = id) -> ThreadWorker:
        worker = ThreadWorker(self, request, on_event, on_progress)
        self.started.append(worker)
        worker.thread.start()
        return worker

    def stop(self) -> None:
        for worker in self.started:
            worker.done.addErrback(lambda failure: None)
            worker.kill("The server was stopped.")
        self.join()

    def join(self) -> None:
        for worker in self.started:
            worker.thread.join(20)

    def in_thread(self, call: Callable[..., Any], *arguments: Any) -> Deferred[Any]:
        return succeed(call(*arguments))

    def of(self, kind: str) -> list[ThreadWorker]:
        return [worker for worker in self.started if worker.job["job"] == kind]


class DiskLog(InstantLog):
    """A single server's log on disk. Proposals are synced and applied immediately."""

    def __init__(self, machine: Machine, store: LogStore) -> None:
        super().__init__(machine)
        self.store = store

    raft_term = 1
    core: Any = SimpleNamespace(others=())

    @property
    def last_index(self) -> int:
        return self.applied_index

    def propose(self, payload: bytes) -> tuple[int, int]:
        index, synced = self.applied_index + 1, threading.Event()
        self.store.append([Entry(index, self.raft_term, data=payload)], HardState(self.raft_term, 1, index), synced.set)
        assert synced.wait(20)
        self.store.mark_synced()
        return super().propose(payload)


class FakeServer(SmallWorld):
    """One server, whose default database is `test`."""

    def __init__(
        self,
        path: Path,
        monkeypatch: Any,
        folder: DataDirectory | None = None,
        make_log: Callable[[Machine, LogStore], DiskLog] = DiskLog,
        disk_percent: int = 0,
        takes_vaults: bool = True,
        make_launcher: Callable[[Clock], ThreadLauncher] = ThreadLauncher,
    ) -> None:
        """`path` holds the vaults, and the data unless `folder` is given. `disk_percent` limits checkpoints, and
        `takes_vaults` is the setting `backup.enabled`.

        Without checkpoints, past data come from the vaults and the log.
        """
        self.path = path
        self._turns = 0
        self._proposals: list[tuple[bytes, Deferred[None]]] = []
        self.clock = Clock()
        self.clock.advance(1000)
        self.folder = folder or DataDirectory(path / "data")
        self.engine = RocksEngine(self.folder.rows, RocksSettings(cache_bytes=8 << 20, memtable_bytes=1 << 20))
        machine = Machine(self.engine, index_function)
        kept = CheckpointDirectory(self.folder)
        store = LogStore(self.folder.log, machine.applied_index, older=kept)
        for entry in store.entries(machine.applied_index + 1, store.last_index() + 1, 1 << 30):
            machine.apply([(entry.index, entry.data)])
        if not store.last_index():
            store.bootstrap(ConfState(voters=(1,)))
        self.now_ms = 1_700_000_000_000
        self.room_for_log = 1 << 40  # bytes on the disk
        written = lambda: self.now_ms  # noqa: E731
        super().__init__(machine, make_log(machine, store), FiberPool(self.clock), written)
        self.data.past = store
        self.launcher = make_launcher(self.clock)
        monkeypatch.setattr(pipe, "PROGRESS_INTERVAL_S", 0)
        for name in ("SILENCE_S", "IDLE_SILENCE_S"):  # the workers are threads, which do not follow the fake clock
            monkeypatch.setattr(archiver, name, float("inf"))
        in_thread = self.launcher.in_thread
        self.checkpoints = CheckpointManager(
            directory=kept,
            rows=machine,
            store=store,
            clocks=CheckpointClocks(
                self.clock.seconds, lambda: self.now_ms, lambda index: newest_timestamp_ms(store, index)
            ),
            limits=CheckpointLimits(disk_percent, 86_400_000),
            disk=Disk(self.folder.path, lambda path: Space(1 << 40, 1 << 40)),
            in_thread=in_thread,
        )
        self.documents = SystemDocuments(
            catalog=lambda: machine.catalog,
            propose=self._propose_late,
            is_leader=lambda: self.log.can_serve,
            now_ms=written,
            changed=lambda: None,
            lock=self.data.catalog_lock,
        )
        self.server_context = SimpleNamespace(
            settings=SimpleNamespace(backup=Backup()),
            directory=self.folder,
            timers=self.clock,
            fibers=self.fibers,
            log_time=SimpleNamespace(now_ms=written, retention_ms=written, check=lambda time_ms: None),
            machine=machine,
            log_store=store,
            node=self.log,
            replica=self.data,
            documents=self.documents,
            launcher=self.launcher,
        )
        self.service = BackupService(
            self.server_context, checkpoints=self.checkpoints, log_limit=lambda: self.room_for_log, in_thread=in_thread
        )
        self.history_service = HistoryService(self.server_context, self.service)
        for table in (*backup_tables(self.service, takes_vaults), *self.history_service.tables()):
            self.system.add(table)

    def propose(self, effects: list[Effect]) -> None:
        """Applies effects at once, to set up a test."""
        self.apply_proposals()
        self.log.propose(encode(effects, self.now_ms))

    def _propose_late(self, effects: list[Effect]) -> Deferred[None]:
        """Proposes the service's own changes. As in a real log, they apply in the next iteration or query."""
        self._proposals.append((encode(effects, self.now_ms), Deferred()))
        return self._proposals[-1][1]

    def apply_proposals(self) -> None:
        """Applies the proposals in flight, including those that were waiting for them."""
        while self._proposals:
            payload, applied = self._proposals.pop(0)
            try:
                self.log.propose(payload)
            except RewindError as error:
                applied.errback(error)
            else:
                applied.callback(None)

    # -- time

    def before_iteration(self, turn: int) -> None:
        """A hook for tests that observe transient states."""

    def turn(self, wait_s: float = THREAD_WAIT_S, step_s: float = STEP_S) -> None:
        """Runs one iteration: waits for the threads, advances the clock, and ticks the server."""
        self._turns += 1
        self.apply_proposals()
        self.before_iteration(self._turns)
        try:
            self.launcher.said.get(timeout=wait_s)()
            while True:
                self.launcher.said.get_nowait()()
        except Empty:
            pass
        self.clock.advance(step_s)
        self.now_ms += round(1000 * step_s)
        self.machine.build_step()
        self.checkpoints.tick()
        self.service.tick()
        self.history_service.tick()
        self.documents.queues.tick()

    def pass_time(self, seconds: float) -> None:
        """Advances the clock, giving the threads little real time."""
        for _ in range(round(seconds)):
            self.turn(0.001, 1.0)

    def until(self, ask: Callable[[], Any]) -> Any:
        """Runs iterations until `ask` returns a true value, and returns that."""
        for _ in range(MAX_ITERATIONS):
            if answer := ask():
                return answer
            self.turn()
        raise AssertionError("what was waited for did not happen")

    # -- what a driver does

    def ask(self, query: Any, user: str = "admin", **options: Any) -> Any:
        """Runs a query in a fiber and returns its result. `options` are those of a driver's `run`."""

        def run() -> Any:
            self.user = user
            return SmallWorld.run(self, query, **options)

        outcome: list[tuple[bool, Any]] = []
        self.apply_proposals()
        done = self.fibers.run_task(run)
        done.addCallbacks(lambda value: outcome.append((True, value)), lambda why: outcome.append((False, why.value)))
        self.until(lambda: outcome)
        self.apply_proposals()
        [(is_done, value)] = outcome
        if not is_done:
            raise value
        return value

    def do(self, jobs: str, /, **row: Any) -> Any:
        """Runs a job, and returns its final row or its error message."""
        said = self.ask(SYSTEM.table(jobs).insert({**row, "wait": True}, return_changes="always"))
        return said["first_error"] if said["errors"] else said["changes"][0]["new_val"]

    def url(self, name: str) -> str:
        return f"file://{self.path}/{name}"

    def add_vault(self, name: str = "main", **fields: Any) -> None:
        """Adds a vault and waits until archiving works."""
        said = self.ask(SYSTEM.table("vaults").insert({"name": name, "url": self.url(name), **fields}))
        assert said["inserted"] == 1, said
        self.until(lambda: self.is_archiving(name))

    def is_archiving(self, name: str = "main") -> bool:
        """This server has only the backup service, so it takes no base backup by itself."""
        return self.vault(name)["state"] in ("ok", "awaiting backup")

    def vault(self, name: str = "main") -> Any:
        return self.ask(SYSTEM.table("vaults").filter({"name": name}).nth(0))

    def shipped(self, name: str = "main") -> None:
        """Waits until a vault has the whole log."""
        last = self.log.applied_index
        self.until(lambda: (self.vault(name)["shipped_index"] or 0) >= last)

    def stored(self, collection: str) -> Mapping[str, Any]:
        """Returns a collection of system documents as the log stores them."""
        return self.machine.catalog.documents(collection)

    def rows(self, table: str) -> Any:
        try:
            return self.ask(r.db("test").table(table).order_by(index="id").coerce_to("array"))
        except ReqlError as error:
            return error.message

    def stop_children(self) -> None:
        self.documents.queues.stop()
        self.service.stop()
        self.launcher.stop()

    def stop(self) -> None:
        """Shuts down, so that the data directory can be opened again."""
        self.stop_children()
        self.log.store.close()
        self.engine.close()
        self.folder.close()
