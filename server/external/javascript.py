"""Runs `r.js` scripts in a small pool of worker processes (`javascript_worker`), never in the server process.

The reactor only waits for a Deferred. One thread per busy worker communicates with it, and kills it if a script does
not stop soon after its timeout or if its query is cancelled.
"""

import json
import logging
import os
import select
import subprocess
import sys
import time
from collections.abc import Callable
from itertools import count
from pathlib import Path
from threading import Lock
from typing import Any, Final

import orjson
from twisted.internet.defer import CancelledError, Deferred
from twisted.python.failure import Failure

from rewinddb.model.errors import ReqlError
from rewinddb.proxy.user_slots import UserSlots
from rewinddb.reql.context.env import Env
from rewinddb.server.host.work_threads import CallFromThread, UserThreads

log = logging.getLogger("rewinddb.server")

WORKER: Final = Path(__file__).with_name("javascript_worker.py")
MAX_WORKERS: Final = 6  # concurrent scripts, at most 4 per user; others are queued
RESERVED_FOR_ADMIN: Final = 1
STARTUP_TIMEOUT_S: Final = 30.0
GRACE_S: Final = 0.5  # time for a worker to report a script's timeout itself
MAX_MS: Final = 86_400_000

WorkerMessage = list[Any]
CRASHED: Final[WorkerMessage] = ["crash"]
TIMED_OUT: Final[WorkerMessage] = ["timeout"]


class WorkerExited(Exception):
    """The worker process exited before answering."""


class JavascriptWorker:
    """One process. Only one thread uses it at a time, but any thread may `kill` it."""

    def __init__(self) -> None:
        self.last_session = 0
        self._process = subprocess.Popen(
            [sys.executable, "-I", str(WORKER)], stdin=subprocess.PIPE, stdout=subprocess.PIPE, env={}, cwd="/"
        )
        assert self._process.stdin is not None
        assert self._process.stdout is not None
        self._input = self._process.stdin.fileno()
        self._output = self._process.stdout.fileno()
        self._read(time.monotonic() + STARTUP_TIMEOUT_S)

    def request(self, request: WorkerMessage, answers: int, limit_s: float) -> list[WorkerMessage]:
        """Sends a request and reads up to `answers` replies, each within `limit_s`. The last may be a failure."""
        raw = json.dumps(request).encode()
        out: list[WorkerMessage] = []
        try:
            self._write(len(raw).to_bytes(4, "big") + raw)
            while len(out) < answers:
                answer = self._read(time.monotonic() + limit_s + GRACE_S)
                out.append(answer)
                if answer[0] not in ("value", "function"):
                    break
        except TimeoutError:
            self.kill()
            out.append(TIMED_OUT)
        except WorkerExited, OSError:
            self.kill()
            out.append(CRASHED)
        return out

    @property
    def is_alive(self) -> bool:
        return self._process.poll() is None

    def kill(self) -> None:
        self._process.kill()
        self._process.wait()

    def _write(self, raw: bytes) -> None:
        view = memoryview(raw)
        while view:
            view = view[os.write(self._input, view) :]

    def _read(self, deadline: float) -> WorkerMessage:
        size = int.from_bytes(self._read_bytes(4, deadline), "big")
        answer: WorkerMessage = orjson.loads(self._read_bytes(size, deadline))
        return answer

    def _read_bytes(self, size: int, deadline: float) -> bytes:
        poll = select.poll()
        poll.register(self._output, select.POLLIN)
        out = bytearray()
        while len(out) < size:
            left_s = deadline - time.monotonic()
            if left_s <= 0 or not poll.poll(left_s * 1000):
                raise TimeoutError
            raw = os.read(self._output, min(size - len(out), 1 << 20))
            if not raw:
                raise WorkerExited
            out += raw
        return bytes(out)


class JavascriptSession:
    """The scripts of one query, which see each other's global variables as long as their worker lives."""

    def __init__(self, engines: JavascriptEngines, number: int) -> None:
        self._engines = engines
        self._number = number

    def evaluate(self, env: Env, source: str, limit_ms: int, array_limit: int) -> WorkerMessage:
        """Evaluates a script: ["value", JSON], ["function"], ["array"], ["timeout"], ["crash"] or ["error", why]."""
        return self._request(env, [self._number, source, None, limit_ms, array_limit], 1, limit_ms)[0]

    def call(
        self, env: Env, source: str, calls: list[list[Any]], limit_ms: int, array_limit: int
    ) -> list[WorkerMessage]:
        """Calls the function that a script evaluates to. Returns one answer per call, up to the first failure."""
        return self._request(env, [self._number, source, calls, limit_ms, array_limit], len(calls), limit_ms)

    def _request(self, env: Env, request: WorkerMessage, answers: int, limit_ms: int) -> list[WorkerMessage]:
        limit_ms = min(limit_ms, MAX_MS)
        request[3] = limit_ms
        deferred = self._engines.submit(
            lambda worker: worker.request(request, answers, limit_ms / 1000), self._number, env.user
        )
        found: list[WorkerMessage] = env.fibers.wait(deferred)
        return found


class JavascriptEngines:
    """The worker pool, started on demand. `soon` schedules a function on the reactor thread."""

    def __init__(self, soon: CallFromThread) -> None:
        self._threads = UserThreads(UserSlots(MAX_WORKERS, RESERVED_FOR_ADMIN), "javascript", soon)
        self._lock = Lock()
        self._idle: list[JavascriptWorker] = []
        self._busy: set[JavascriptWorker] = set()
        self._numbers = count(1)
        self._closed = False

    def session(self) -> JavascriptSession:
        return JavascriptSession(self, next(self._numbers))

    def submit(
        self, work: Callable[[JavascriptWorker], list[WorkerMessage]], session: int, user: str
    ) -> Deferred[list[WorkerMessage]]:
        """Runs `work` with a worker, in a thread. Cancelling the Deferred kills that worker."""
        acquired: list[JavascriptWorker] = []
        is_cancelled = False

        def run() -> list[WorkerMessage]:
            if is_cancelled:
                return []
            worker = self._acquire(session)
            acquired.append(worker)
            if is_cancelled:  # cancelled during startup, when there was no worker to kill
                worker.kill()
            try:
                return work(worker)
            finally:
                self._release(worker, session)

        def cancel() -> None:
            nonlocal is_cancelled
            is_cancelled = True
            if acquired and acquired[0] in self._busy:
                acquired[0].kill()

        def report_crash(failure: Failure) -> list[WorkerMessage]:
            if isinstance(failure.value, CancelledError | ReqlError):
                failure.raiseException()
            log.error("JavaScript worker failed: %s", failure.value)
            return [CRASHED]

        return self._threads.submit(user, run, cancel).addErrback(report_crash)

    def close(self) -> None:
        """Kills all workers."""
        with self._lock:
            self._closed = True
            workers = [*self._idle, *self._busy]
            self._idle.clear()
        for worker in workers:
            worker.kill()
        self._threads.close()

    def _acquire(self, session: int) -> JavascriptWorker:
        with self._lock:
            for worker in sorted(self._idle, key=lambda worker: worker.last_session != session):
                self._idle.remove(worker)
                if worker.is_alive:
                    self._busy.add(worker)
                    return worker
        worker = JavascriptWorker()
        with self._lock:
            self._busy.add(worker)
            if self._closed:  # closed during its startup, when `close` could not see it
                worker.kill()
        return worker

    def _release(self, worker: JavascriptWorker, session: int) -> None:
        worker.last_session = session
        with self._lock:
            self._busy.discard(worker)
            if worker.is_alive and not self._closed:
                self._idle.append(worker)
                return
        worker.kill()
