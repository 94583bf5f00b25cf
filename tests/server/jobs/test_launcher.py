"""Children and the server: jobs in, events out, an end that is always known; none is left behind."""

import asyncio
import gc
import json
import os
import signal
import subprocess
import sys
import time
import weakref
from importlib import import_module
from types import SimpleNamespace

import psutil
import pytest
import pytest_twisted
from twisted.internet.defer import Deferred

from rewinddb.app.worker import JOBS
from rewinddb.app.worker_fork_server import FORKED_JOBS
from rewinddb.backup.vaults.access import access_for_url
from rewinddb.backup.vaults.vault import Vault
from rewinddb.server.jobs import fork_client as forking_module
from rewinddb.server.jobs import launcher as children_module
from rewinddb.server.jobs.launcher import COMMAND, Worker, WorkerFailed, WorkerLauncher
from rewinddb.server.jobs.pipe import EXIT_ORPHANED
from rewinddb.server.jobs.subprocesses import ProcessTransport

ECHO = "import sys,json; job=json.loads(sys.stdin.readline()); print(json.dumps({'event':'progress','job':job})); "


def children_of(script):
    return WorkerLauncher(asyncio.get_event_loop(), time.monotonic, (sys.executable, "-c", script))


async def outcome(worker):
    try:
        return await worker.done
    except WorkerFailed as error:
        return error


@pytest_twisted.ensureDeferred
async def test_a_job_goes_in_and_its_result_comes_out():
    heard = []
    done = 'print(json.dumps({"event": "done", "result": {"rows": 3}}))'
    worker = children_of(ECHO + "print('no event'); " + done).start({"job": "x", "secret": "s"}, heard.append)
    assert await worker.done == {"rows": 3}
    assert heard == [{"event": "progress", "job": {"job": "x", "secret": "s"}}]


@pytest_twisted.ensureDeferred
async def test_when_a_child_was_last_heard_counts_from_its_start():
    """One that never says a word is silent since then."""
    clock = iter(range(5, 100))
    script = ("-c", ECHO + 'print(json.dumps({"event": "done", "result": {}}))')
    worker = WorkerLauncher(asyncio.get_event_loop(), clock.__next__, (sys.executable, *script)).start(
        {}, lambda event: None
    )
    assert worker.last_output_s == 5
    await worker.done
    assert worker.last_output_s > 5


@pytest_twisted.ensureDeferred
async def test_every_other_end_is_a_failure():
    failed = 'print(json.dumps({"event": "failed", "kind": "K", "message": "m", "hint": "h"})); sys.exit(1)'
    error = await outcome(children_of(ECHO + failed).start({}, lambda event: None))
    assert (error.kind, str(error)) == ("K", "m h")
    assert "exit code 5" in str(await outcome(children_of(ECHO + "sys.exit(5)").start({}, lambda event: None)))
    assert "exit code 0" in str(await outcome(children_of(ECHO).start({}, lambda event: None)))
    half = 'print(json.dumps({"event": "done", "result": {}})); sys.stdout.flush(); import os; os.abort()'
    assert "signal 6" in str(await outcome(children_of(ECHO + half).start({}, lambda event: None)))
    nothing = WorkerLauncher(asyncio.get_event_loop(), time.monotonic, ("/nothing/there",))
    assert "could not be started" in str(await outcome(nothing.start({}, lambda event: None)))


@pytest_twisted.ensureDeferred
async def test_a_child_can_be_killed_and_a_stop_kills_all(monkeypatch):
    """`done` fires when the process has ended: one that was only forgotten would hold up the test."""
    monkeypatch.setattr(children_module, "KILL_TIMEOUT_S", 1000.0)
    launcher = children_of(ECHO + "sys.stdin.readline()")
    first = launcher.start({}, lambda event: first.kill("enough"))
    assert str(await outcome(first)) == "enough"
    second = launcher.start({}, lambda event: launcher.stop())
    assert "stopped" in str(await outcome(second))
    assert "stopped" in str(await outcome(launcher.start({}, lambda event: None)))


@pytest_twisted.ensureDeferred
async def test_a_child_that_cannot_end_is_not_waited_for(monkeypatch):
    """The kernel does not let go of who waits for a network file system that is gone, killed or not."""
    monkeypatch.setattr(children_module, "KILL_TIMEOUT_S", 0.01)
    monkeypatch.setattr(ProcessTransport, "kill", lambda program: None)
    worker = children_of(ECHO + "sys.stdout.flush(); sys.stdin.readline()").start(
        {}, lambda event: worker.kill("enough")
    )
    assert str(await outcome(worker)) == "enough"
    worker.send({})  # now it ends, and nobody is told twice
    worker.kill("too late")


@pytest_twisted.ensureDeferred
async def test_what_a_child_writes_beside_its_events_is_in_the_servers_log(caplog):
    """The end of it: it says why the process has ended."""
    script = ECHO + "sys.stderr.write('x' * 9000 + 'out of memory'); sys.exit(9)"
    assert "exit code 9" in str(await outcome(children_of(script).start({}, lambda event: None)))
    assert "xout of memory" in caplog.text and len(caplog.text) < 5000


@pytest_twisted.ensureDeferred
async def test_orders_reach_a_child_that_runs():
    script = (
        ECHO + "sys.stdout.flush(); print(json.dumps({'event': 'done', 'result': json.loads(sys.stdin.readline())}))"
    )
    worker = children_of(script).start({}, lambda event: worker.send({"n": 1}))
    assert await worker.done == {"n": 1}
    worker.send({"n": 2})


def run_child(text, **options):
    return subprocess.run(COMMAND, input=text, capture_output=True, text=True, timeout=60, **options)


def test_the_real_child_ends_with_its_input():
    """A shipping child whose server is gone has no reason to live."""
    job = {"job": "ship", "vault": {"name": "v", "url": "memory://x"}, "log": "/nowhere", "cluster_id": "c"}
    assert run_child(json.dumps({**job, "start_after": 0}) + "\n").returncode == EXIT_ORPHANED


def test_the_real_child_says_why_it_cannot():
    with subprocess.Popen(COMMAND, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as process:
        assert process.stdin is not None and process.stdout is not None
        process.stdin.write('{"job": "dance"}\n')
        process.stdin.flush()
        said = json.loads(process.stdout.readline())
        assert (said["event"], process.wait(30)) == ("failed", 1)
        assert "dance" in said["message"]


@pytest_twisted.ensureDeferred
async def test_what_is_said_to_a_child_before_it_runs_is_heard():
    script = "import sys,json; sys.stdin.readline(); order=json.loads(sys.stdin.readline());"
    done = "print(json.dumps({'event': 'done', 'result': order}))"
    worker = children_of(f"{script}{done}").start({"job": "x"}, lambda event: None)
    worker.send({"taken": 3})
    assert await worker.done == {"taken": 3}


@pytest_twisted.ensureDeferred
async def test_a_child_that_is_killed_before_it_runs_never_does(tmp_path):
    worker = children_of(f"{ECHO}open({str(tmp_path / 'done')!r}, 'w')").start({}, lambda event: None)
    worker.kill("not wanted any more")
    assert str(await outcome(worker)) == "not wanted any more"
    assert not (tmp_path / "done").exists()


@pytest_twisted.ensureDeferred
async def test_a_line_without_an_end_is_not_waited_for(monkeypatch):
    monkeypatch.setattr(children_module, "MAX_LINE_BYTES", 1000)
    script = "import sys; sys.stdout.write('x' * 5000); sys.stdout.flush(); sys.stdin.readline(); sys.stdin.readline()"
    worker = children_of(script).start({}, lambda event: None)
    assert "a line without an end" in str(await outcome(worker))


@pytest_twisted.ensureDeferred
async def test_the_real_child_does_its_job(tmp_path):
    """With a real vault, and one whose damage is the source's fault and no mistake of the job."""
    Vault(f"file://{tmp_path}/vault").claim("c", 1)
    job = {"job": "look", "vault": access_for_url(f"file://{tmp_path}/vault").as_plain(), "is_known": True}
    launcher = WorkerLauncher(asyncio.get_event_loop(), time.monotonic)
    assert (await launcher.start(job, lambda event: None).done)["images"] == []
    (tmp_path / "vault" / "vault.json").unlink()
    error = await outcome(launcher.start(job, lambda event: None))
    assert error.kind == "PlaceLost"
    launcher.stop()


FORK_SERVER = """
import json, os, socket, sys
from rewinddb.server.jobs.fork_server import ForkServer

def run():
    job = json.loads(sys.stdin.readline())
    print(json.dumps({"event": "started", "parent": os.getppid()}), flush=True)
    if job.get("wait"):
        sys.stdin.readline()
    print(json.dumps({"event": "done", "result": {"parent": os.getppid()}}))
    return job.get("code", 0)

ForkServer(socket.socket(fileno=int(sys.argv[-1])), lambda selector: 1 / selector, run).serve()
"""


@pytest.fixture
def forking():
    """Children whose fork server runs a small script, and fails to preload the first job kind."""
    launcher = WorkerLauncher(
        asyncio.get_event_loop(), time.monotonic, fork_command=(sys.executable, "-c", FORK_SERVER)
    )
    yield launcher
    launcher.stop()


def ignore(event):
    pass


@pytest_twisted.ensureDeferred
async def test_forked_children_share_a_fork_server_and_fail_independently(forking):
    waiting = forking.start({"job": "look", "wait": True}, ignore)
    killed = forking.start({"job": "look", "wait": True}, lambda event: killed.kill("enough"))
    assert str(await outcome(killed)) == "enough"
    assert "code 5" in str(await outcome(forking.start({"job": "look", "code": 5}, ignore)))
    assert "code 1" in str(await outcome(forking.start({"job": FORKED_JOBS[0]}, ignore)))
    result = await forking.start({"job": "look"}, ignore).done
    waiting.send({})
    assert await waiting.done == result != {"parent": os.getpid()}


@pytest_twisted.ensureDeferred
async def test_fork_server_is_restarted_after_it_was_killed(forking):
    def kill_fork_server(event):
        os.kill(event["parent"], signal.SIGKILL)
        orphan.send({})

    orphan = forking.start({"job": "look", "wait": True}, kill_fork_server)
    assert isinstance(await outcome(orphan), WorkerFailed)
    assert await forking.start({"job": "look"}, ignore).done


@pytest_twisted.ensureDeferred
async def test_idle_fork_server_exits(forking, monkeypatch):
    monkeypatch.setattr(forking_module, "IDLE_TIMEOUT_S", 0)
    parents = []
    first = await forking.start({"job": "look"}, lambda event: parents.append(psutil.Process(event["parent"]))).done
    await Deferred.fromFuture(asyncio.get_event_loop().run_in_executor(None, parents[0].wait))
    assert await forking.start({"job": "look"}, ignore).done != first


@pytest.mark.parametrize("kind", JOBS)
def test_each_job_has_a_function_that_does_it(kind):
    assert callable(getattr(import_module(JOBS[kind]), kind))


class Process:
    """In the place of a child's process, and of the children that it is one of."""

    def __init__(self):
        self.code = None
        self.is_closed = False
        self.written, self.later, self.heard, self.ends = [], [], [], []
        self.kills = 0
        launcher = SimpleNamespace(seconds=lambda: 0.0, forget=id, call_later=lambda _, call: self.later.append(call))
        self.worker = Worker(launcher, {"job": "x"}, self.heard.append)
        self.worker.done.addCallbacks(self.ends.append, lambda failure: self.ends.append(str(failure.value)))
        self.worker.connection_made(self)

    def get_pipe_transport(self, fd):
        return SimpleNamespace(write=self.written.append, is_closing=lambda: self.is_closed)

    def get_returncode(self):
        return self.code

    def kill(self):
        self.kills += 1

    def end(self, code):
        self.code = code
        self.worker.connection_lost(None)


@pytest.mark.parametrize("size", [1, 7, 1000])
def test_events_are_whole_lines_of_the_output_however_it_is_cut_and_whatever_is_between(size):
    process = Process()
    text = b'{"event": "a"}\n\n[]\n{}\n{"event": "b"}\n{"event": "done", "result": {"rows": 1}}\n'
    for at in range(0, len(text), size):
        process.worker.pipe_data_received(1, text[at : at + size])
        process.worker.pipe_data_received(2, b'{"event": "a warning"}\n')
    assert (process.heard, process.ends) == ([{"event": "a"}, {"event": "b"}], [])
    process.end(0)
    assert process.ends == [{"rows": 1}]


def test_the_first_reason_for_the_end_of_a_child_is_told_and_only_once():
    process = Process()
    for why in ("enough", "and again"):
        process.worker.kill(why)
    process.worker.pipe_data_received(1, b'{"event": "failed", "message": "its pipe broke"}\n')
    process.end(-9)
    for call in process.later:
        call()
    process.worker.kill("too late")
    assert (process.ends, process.kills) == (["enough"], 2)


def test_nothing_is_written_to_a_child_that_has_closed_its_input():
    process = Process()
    for process.is_closed in (False, True):
        process.worker.send({"n": 1})
    assert process.written == [b'{"job":"x"}\n', b'{"n":1}\n']


@pytest_twisted.ensureDeferred
async def test_nothing_is_kept_of_a_child_that_has_ended(monkeypatch):
    """A server starts several for each vault and hour."""
    kept = weakref.WeakSet()

    async def spawn(loop, worker, command, environment):
        kept.add(asyncio.current_task())
        raise OSError("no more processes")

    monkeypatch.setattr(children_module, "spawn", spawn)
    launcher = children_of("")
    for _ in range(5):
        worker = launcher.start({}, print)
        kept.add(worker)
        assert "no more processes" in str(await outcome(worker))
    gc.collect()
    assert len(kept) <= 4, "the last two, which are ending, with their tasks"
