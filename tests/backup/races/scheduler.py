"""Runs workers one at a time, in simulated time, in an order that a seed determines.

A worker is a greenlet. It yields at each call of a vault's store, each message and each file lock, for a random time.
Some workers are much slower than others, and any may stall. One that begins to delete may overtake all others, so that
the rest of its job falls between two of their calls.
"""

import fcntl
import os
import random
import sys
from concurrent.futures import Executor, Future
from contextlib import suppress
from functools import partial
from importlib import import_module
from queue import Empty
from types import SimpleNamespace

from greenlet import getcurrent, greenlet
from twisted.internet.defer import Deferred, execute

from rewinddb.app.worker import JOBS
from rewinddb.backup.recovery.checks import verify
from rewinddb.backup.stores import factory
from rewinddb.backup.stores.directory import DirectoryStore
from rewinddb.backup.vaults.archiving import archive_job, maintenance, writers
from rewinddb.storage.compactions import COMPACTIONS
from tests.backup.service.fake_server import ThreadLauncher, ThreadWorker, WorkerKilled
from tests.backup.vault_kit import InlineExecutor

LATENCIES_S = (0.001, 0.01, 0.05)  # each worker has one of these means
STALL_SHARE = 0.03  # of all calls
WRITE_STALL_SHARE = 0.15  # the time between a check and the write that relies on it is where most races are
MAX_STALL_S = 4.0  # far below the timeouts of leases and jobs
OVERTAKE_SHARE = 0.5  # of the workers that delete
POLL_S = 0.05


class Task(greenlet):
    """A thread of the process `owner`, which ends with it."""

    def __init__(self, name, run, owner, latency_s, wake_s):
        super().__init__(run)
        self.has_deleted = self.is_overtaking = False
        self.name, self.owner, self.latency_s, self.wake_s = name, owner, latency_s, wake_s


class Scheduler:
    """`trace` has a line for each step. Until `is_racing` is set, calls take no time."""

    def __init__(self, seed, monkeypatch):
        self.rng = random.Random(seed)
        self.now_s = 0.0
        self.is_racing = False
        self.trace = []
        self._tasks = []
        self._install(monkeypatch, random.Random(f"names {seed}"))

    def spawn(self, name, run, owner=None):
        def guarded():
            with suppress(WorkerKilled):
                self.switch("start", WRITE_STALL_SHARE)
                run()

        self._tasks.append(Task(name, guarded, owner, self.rng.choice(LATENCIES_S), self.now_s))

    def advance(self, seconds):
        until_s = self.now_s + seconds
        while (task := min(self._tasks, key=lambda task: task.wake_s, default=None)) is not None:
            if task.wake_s > until_s:
                break
            self.now_s, task.parent = task.wake_s, getcurrent()
            try:
                task.switch()
            finally:
                if task.dead:
                    self._tasks.remove(task)
        self.now_s = until_s

    # -- in a task

    def switch(self, what, stall_share=STALL_SHARE):
        if not isinstance(task := getcurrent(), Task):
            return
        if not self.is_racing:
            self.sleep(0)
            return
        if what.startswith("delete") and not task.has_deleted:
            task.has_deleted = True
            task.is_overtaking = not task.name.startswith("ship") and self.rng.random() < OVERTAKE_SHARE
        is_stalled = self.rng.random() < stall_share
        delay_s = self.rng.uniform(0, MAX_STALL_S) if is_stalled else self.rng.expovariate(1 / task.latency_s)
        self.sleep(0 if task.is_overtaking else delay_s)
        self.trace.append(f"{self.now_s:8.3f} {task.name}: {what}")

    def sleep(self, seconds):
        """Raises WorkerKilled in a killed process, which therefore cannot clean up in the vault either."""
        task = getcurrent()
        task.wake_s = self.now_s + seconds
        task.parent.switch()
        if task.owner is not None and task.owner.is_killed:
            raise WorkerKilled

    def _install(self, monkeypatch, names):
        """Replaces what would block or differ between runs."""
        flock = fcntl.flock

        def yielding_flock(handle, operation):
            if operation & fcntl.LOCK_NB or not isinstance(getcurrent(), Task):
                return flock(handle, operation)
            while True:
                with suppress(BlockingIOError):
                    flock(handle, operation | fcntl.LOCK_NB)
                    return self.switch("lock", WRITE_STALL_SHARE)
                self.sleep(POLL_S)

        for module in JOBS.values():
            if module.startswith("rewinddb.backup."):
                import_module(module)
        for name, module in list(sys.modules.items()):
            if name.startswith("rewinddb.backup.") and hasattr(module, "ThreadPoolExecutor"):
                pool = TaskExecutor(self) if module is archive_job else InlineExecutor()
                monkeypatch.setattr(module, "ThreadPoolExecutor", lambda *_, pool=pool, **options: pool)
        host = partial(archive_job.ArchiveHost, seconds=lambda: self.now_s, sleep=self.sleep)
        monkeypatch.setattr(archive_job, "ArchiveHost", host)
        monkeypatch.setattr(writers, "JobLease", partial(writers.JobLease, seconds=lambda: self.now_s))
        monkeypatch.setattr(verify, "sleep", self.sleep)
        monkeypatch.setattr(maintenance, "MAX_PAUSE_S", 0)
        monkeypatch.setattr(maintenance, "ROUND_INTERVAL_S", 3)
        monkeypatch.setattr(factory, "DirectoryStore", partial(YieldingStore, self))
        monkeypatch.setattr(COMPACTIONS, "pause", lambda: None)  # a purge would wait for them outside the scheduler
        monkeypatch.setattr(fcntl, "flock", yielding_flock)
        monkeypatch.setattr(os, "fsync", lambda handle: None)  # no power is lost here
        monkeypatch.setattr(os, "urandom", names.randbytes)
        monkeypatch.setattr(random, "_urandom", names.randbytes)  # for `secrets`


class YieldingStore:
    traits = DirectoryStore.traits

    def __init__(self, scheduler, root):
        self._scheduler = scheduler
        self._store = DirectoryStore(root)
        self._prefix = root.rpartition("/")[0]

    def __getattr__(self, method):
        def call(path, *arguments):
            what = f"{method} {path.removeprefix(self._prefix)}"
            self._scheduler.switch(what, WRITE_STALL_SHARE if method == "write" else STALL_SHARE)
            return getattr(self._store, method)(path, *arguments)

        return call


class TaskExecutor(Executor):
    """Runs each call as another task of the calling worker."""

    def __init__(self, scheduler):
        self._scheduler = scheduler

    def submit(self, call, /, *arguments):
        outcome, caller = Future(), getcurrent()

        def result():
            while not outcome.done():
                self._scheduler.sleep(POLL_S)
            return outcome.result().result()

        def run():
            outcome.set_result(InlineExecutor().submit(call, *arguments))

        self._scheduler.spawn(f"{caller.name} (thread)", run, caller.owner)
        return SimpleNamespace(done=outcome.done, result=result)


class ScheduledWorker(ThreadWorker):
    def _next_command(self, timeout):
        scheduler = self._launcher.scheduler
        until_s = scheduler.now_s + timeout
        while self._commands.empty():
            if scheduler.now_s >= until_s:
                raise Empty
            scheduler.sleep(POLL_S)
        return self._commands.get()

    def _send_message(self, message):
        self._launcher.scheduler.switch(f"send {type(message).__name__} {getattr(message, 'message', '')}")
        self.say(message)


class ScheduledLauncher(ThreadLauncher):
    def __init__(self, scheduler, clock):
        super().__init__(clock)
        self.scheduler = scheduler

    def start(self, request, on_event=id, *, on_progress=id):
        self.started.append(worker := ScheduledWorker(self, request, on_event, on_progress))
        self.scheduler.spawn(f"{worker.job['job']} {len(self.started)}", worker._run, worker)
        return worker

    def in_thread(self, call, *arguments):
        done = Deferred()
        self.scheduler.spawn(
            "server (thread)", lambda: self.said.put(partial(execute(call, *arguments).chainDeferred, done))
        )
        return done

    def join(self):
        self.scheduler.is_racing = False
        self.scheduler.advance(archive_job.MAX_RETRY_DELAY_S)
