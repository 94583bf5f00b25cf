"""The launcher delivers a worker's messages, always reports how it ended, and leaves no process behind."""

import asyncio
import gc
import os
import signal
import sys
import time
import weakref
from contextlib import suppress
from types import SimpleNamespace
from typing import Any

import psutil
import pytest
import pytest_twisted
from twisted.internet.defer import Deferred

from rewinddb.server.jobs import fork_client, launcher
from rewinddb.server.jobs.launcher import Worker, WorkerFailed, WorkerLauncher, kill_stalled
from rewinddb.server.jobs.messages import Command, Event, Progress, WorkerRequest
from tests.platforms import needs_linux


class Started(Event, tag="started", frozen=True):
    parent: int


class Resume(Command, tag="resume", frozen=True):
    value: int = 0


class Forked(WorkerRequest[Any, Started, Resume], tag="forked", frozen=True):
    script: str = "done(os.getppid())"


class Spawned(Forked, tag="spawned", frozen=True):
    is_long_running = True


class Unloadable(Forked, tag="unloadable", frozen=True):
    pass


PROGRAM = """
import json, os, socket, sys
from rewinddb.server.jobs.fork_server import ForkServer

def send(event, **fields): print(json.dumps({"event": event, **fields}), flush=True)
def done(result): send("done", result=result)
def receive(): return json.loads(sys.stdin.readline())

def run():
    script = receive()["script"]
    send("started", parent=os.getppid())
    exec(script)
    return 0

if len(sys.argv) > 1:
    ForkServer(socket.socket(fileno=int(sys.argv[1])), ["forked"].index, run).serve()
else:
    run()
"""
ECHO = "done(receive()['value'])"


@pytest.fixture
def workers():
    workers = WorkerLauncher(asyncio.get_event_loop(), time.monotonic, (sys.executable, "-c", PROGRAM))
    yield workers
    workers.stop()


@pytest.fixture(params=[Forked, Spawned])
def request_type(request):
    return request.param


async def failure_of(worker):
    with pytest.raises(WorkerFailed) as caught:
        await worker.done
    return caught.value


@pytest_twisted.ensureDeferred
async def test_events_progress_and_result_are_delivered(workers, request_type):
    events, reports = [], []
    script = "print('noise'); send('progress', what='t', rows=1, bytes=2); done(3)"
    worker = workers.start(request_type(script), events.append, on_progress=reports.append)
    started_s = worker.last_output_s
    assert await worker.done == 3
    assert reports == [Progress("t", 1, 2)]
    assert [event.parent == os.getpid() for event in events] == [request_type is Spawned]
    assert worker.last_output_s > started_s


@pytest_twisted.ensureDeferred
async def test_reported_failure_keeps_its_fields(workers):
    script = "send('failed', kind='K', message='m', hint='h', is_of_source=True); os._exit(1)"
    error = await failure_of(workers.start(Forked(script)))
    assert (error.kind, error.message, error.hint, error.is_of_source) == ("K", "m", "h", True)


@pytest.mark.slow
@pytest.mark.sampled
@pytest.mark.parametrize(
    ("script", "named"),
    [
        ("done(1); os._exit(5)", "5"),
        ("pass", "0"),
        ("done(1); os.kill(os.getpid(), 9)", "9"),
        ("send('unknown'); receive()", "unknown"),
        ("send('started', parent='text'); receive()", "parent"),
    ],
)
@pytest_twisted.ensureDeferred
async def test_any_other_end_is_a_failure(workers, request_type, script, named):
    assert named in str(await failure_of(workers.start(request_type(script))))


@pytest.mark.slow
@pytest_twisted.ensureDeferred
async def test_missing_program_is_a_failure_and_leaks_nothing(request_type):
    workers, ended = WorkerLauncher(asyncio.get_event_loop(), time.monotonic, ("/nothing/there",)), weakref.WeakSet()
    for _ in range(5):
        ended.add(worker := workers.start(request_type()))
        assert "/nothing/there" in str(await failure_of(worker))
    gc.collect()
    assert len(ended) <= 2


@pytest.mark.slow
@pytest_twisted.ensureDeferred
async def test_kill_and_stop_end_the_process(workers, request_type, monkeypatch):
    monkeypatch.setattr(launcher, "KILL_TIMEOUT_S", 1000.0)
    first = workers.start(request_type(ECHO), lambda event: first.kill("enough"))
    assert str(await failure_of(first)) == "enough"
    await failure_of(workers.start(request_type(ECHO), lambda event: workers.stop()))
    await failure_of(workers.start(request_type()))


@pytest_twisted.ensureDeferred
async def test_worker_that_has_finished_unnoticed_does_not_count_as_stalled(workers, request_type):
    def finish_and_check(event):
        """Blocks the event loop until the worker has exited."""
        [process] = [child for child in psutil.Process(event.parent).children() if child not in earlier]
        worker.send(Resume(7))
        with suppress(psutil.NoSuchProcess):
            while process.status() != psutil.STATUS_ZOMBIE:
                os.sched_yield()
        kill_stalled([worker], workers.seconds() + 3600, 600)

    earlier = psutil.Process().children()
    worker = workers.start(request_type(ECHO), finish_and_check)
    assert await worker.done == 7


@pytest_twisted.ensureDeferred
async def test_stalled_worker_fails_and_its_source_is_blamed(workers, request_type):
    worker = workers.start(request_type(ECHO), lambda event: kill_stalled([worker], workers.seconds() + 3600, 600))
    error = await failure_of(worker)
    assert "600 seconds" in str(error) and error.is_of_source


BUSY_STEP = """
global lines
import time
from rewinddb.server.jobs import activity
activity.INTERVAL_S, lines = 0.001, []
activity.report_activity_regularly(lambda message: (send(**message), lines.append(message)))
while not lines:
    open("/dev/zero", "rb").read(1 << 20)
time.sleep(0.05)
done(len(lines))
"""


@needs_linux("/proc/self/io")
@pytest.mark.slow
@pytest_twisted.ensureDeferred
async def test_silent_worker_is_heard_from_only_while_it_moves_data(workers):
    events = []
    assert await workers.start(Spawned(BUSY_STEP), events.append).done in (1, 2)
    assert [type(event) for event in events] == [Started]


@pytest_twisted.ensureDeferred
async def test_worker_killed_before_it_starts_does_nothing(workers, tmp_path):
    worker = workers.start(Spawned(f"open({str(tmp_path / 'done')!r}, 'w')"))
    worker.kill("enough")
    assert str(await failure_of(worker)) == "enough"
    assert not (tmp_path / "done").exists()


@pytest_twisted.ensureDeferred
async def test_end_of_stderr_is_logged(workers, caplog):
    await failure_of(workers.start(Spawned("sys.stderr.write('x' * 9000 + 'out of memory')")))
    assert "xout of memory" in caplog.text and len(caplog.text) < 5000


@pytest_twisted.ensureDeferred
async def test_commands_arrive_before_and_after_the_start(workers, request_type):
    early = workers.start(request_type(ECHO))
    early.send(Resume(1))
    late = workers.start(request_type(ECHO), lambda event: late.send(Resume(2)))
    assert (await early.done, await late.done) == (1, 2)
    late.send(Resume(3))


@pytest_twisted.ensureDeferred
async def test_oversized_message_kills_the_worker(workers, monkeypatch):
    monkeypatch.setattr(launcher, "MAX_LINE_BYTES", 1000)
    worker = workers.start(Forked("print('x' * 5000, end='', flush=True); receive()"))
    assert "1000" in str(await failure_of(worker))


@pytest_twisted.ensureDeferred
async def test_forked_workers_share_a_fork_server_and_fail_independently(workers):
    waiting = workers.start(Forked("receive(); done(os.getppid())"))
    killed = workers.start(Forked(ECHO), lambda event: killed.kill("enough"))
    await failure_of(killed)
    await failure_of(workers.start(Unloadable()))
    parent = await workers.start(Forked()).done
    waiting.send(Resume())
    assert await waiting.done == parent


@pytest.mark.slow
@pytest_twisted.ensureDeferred
async def test_fork_server_is_restarted_after_it_was_killed(workers):
    def kill_fork_server(event):
        os.kill(event.parent, signal.SIGKILL)
        orphan.send(Resume())

    orphan = workers.start(Forked(ECHO), kill_fork_server)
    await failure_of(orphan)
    assert await workers.start(Forked()).done


@pytest.mark.slow
@pytest_twisted.ensureDeferred
async def test_idle_fork_server_exits(workers, monkeypatch):
    monkeypatch.setattr(fork_client, "IDLE_TIMEOUT_S", 0)
    parents = []
    first = await workers.start(Forked(), lambda event: parents.append(psutil.Process(event.parent))).done
    await Deferred.fromFuture(asyncio.get_event_loop().run_in_executor(None, parents[0].wait))
    assert await workers.start(Forked()).done != first


class FakeProcess:
    """The transport of a worker, and its launcher."""

    def __init__(self):
        self.code = None
        self.timers, self.events, self.outcomes = [], [], []
        owner = SimpleNamespace(seconds=lambda: 0.0, forget=id, call_later=lambda _, call: self.timers.append(call))
        self.worker = Worker(owner, Forked(), self.events.append, print)
        self.worker.done.addCallbacks(self.outcomes.append, lambda failure: self.outcomes.append(str(failure.value)))
        self.worker.connection_made(self)

    def get_pipe_transport(self, fd):
        return SimpleNamespace(write=len)

    def get_returncode(self):
        return self.code

    def kill(self):
        pass

    def exit(self, code):
        self.code = code
        self.worker.connection_lost(None)


@pytest.mark.parametrize("size", [1, 7, 1000])
def test_messages_are_reassembled_from_any_chunks(size):
    process = FakeProcess()
    output = b'{"event": "started", "parent": 1}\n\n[]\n{}\n{"event": "done", "result": null}\n'
    for at in range(0, len(output), size):
        process.worker.pipe_data_received(1, output[at : at + size])
        process.worker.pipe_data_received(2, b'{"event": "a warning"}\n')
    assert (process.events, process.outcomes) == ([Started(1)], [])
    process.exit(0)
    assert process.outcomes == [None]


def test_unkillable_worker_fails_once_with_the_first_reason():
    """A process that waits for a lost network file system survives SIGKILL."""
    process = FakeProcess()
    process.worker.kill("enough")
    process.worker.kill("again")
    process.worker.pipe_data_received(1, b'{"event": "failed", "message": "broken pipe"}\n')
    process.timers[0]()
    assert process.outcomes == ["enough"]
    process.exit(-9)
    assert process.outcomes == ["enough"]
