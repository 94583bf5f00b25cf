"""A child process's two lines to the server: a job and orders come in, events go out."""

from __future__ import annotations

import io
import json
import threading
from types import SimpleNamespace

import pytest

from rewinddb.server.jobs import pipe as server_pipe
from rewinddb.server.jobs.pipe import EXIT_ORPHANED, PROGRESS_INTERVAL_S, ServerPipe


@pytest.fixture
def clock(monkeypatch):
    clock = SimpleNamespace(now_s=100.0)
    monkeypatch.setattr(server_pipe, "time", SimpleNamespace(monotonic=lambda: clock.now_s))
    return clock


@pytest.fixture
def pipe(monkeypatch):
    """The server sends a job and three orders, and ends."""
    lines = [{"job": "drill"}, {"n": 1}, {"n": 2}, {"n": 3}]
    ended, codes = threading.Event(), []
    text = "".join(json.dumps(line) + "\n" for line in lines).encode()
    monkeypatch.setattr(server_pipe.sys, "stdin", SimpleNamespace(buffer=io.BytesIO(text)))
    monkeypatch.setattr(server_pipe, "os", SimpleNamespace(_exit=lambda code: (codes.append(code), ended.set())))
    pipe = ServerPipe()
    assert ended.wait(10) and codes == [EXIT_ORPHANED], "a child never outlives its server"
    return pipe


def test_orders_are_taken_in_turn_or_only_the_newest(pipe):
    assert pipe.job == {"job": "drill"}
    assert pipe.next_command(1) == {"n": 1}
    assert pipe.latest_command(1) == {"n": 3}
    assert pipe.next_command(0) is None and pipe.latest_command(0) is None


def test_progress_is_told_a_few_times_a_second(pipe, clock, capsys):
    pipe.progress("rows", 5, 100)
    pipe.progress("rows", 6, 120)
    clock.now_s += PROGRESS_INTERVAL_S
    pipe.step("log", 1, 3)
    pipe.step("log", 2, 3)
    clock.now_s += PROGRESS_INTERVAL_S
    pipe.step("log", 0, 0)
    pipe.send_event("ready", index=7)
    assert [json.loads(line) for line in capsys.readouterr().out.splitlines()] == [
        {"event": "progress", "what": "rows", "rows": 5, "bytes": 100},
        {"event": "progress", "what": "log", "phase": "log", "rows": 0, "bytes": 0, "percent": 33.3},
        {"event": "progress", "what": "log", "phase": "log", "rows": 0, "bytes": 0, "percent": 0.0},
        {"event": "ready", "index": 7},
    ]


def test_an_event_leaves_the_process_at_once(pipe, monkeypatch):
    """The server waits for it before it gives the next order."""
    sent = io.BytesIO()
    monkeypatch.setattr(server_pipe.sys, "stdout", io.TextIOWrapper(sent))
    pipe.send_event("entered", name="\udcff\n")
    assert sent.getvalue() == b'{"event":"entered","name":"\\udcff\\n"}\n'


def test_a_server_that_ends_before_it_names_a_job_has_given_none(monkeypatch):
    ended = threading.Event()
    monkeypatch.setattr(server_pipe.sys, "stdin", SimpleNamespace(buffer=io.BytesIO()))
    monkeypatch.setattr(server_pipe, "os", SimpleNamespace(_exit=lambda code: ended.set()))
    assert ServerPipe().job == {} and ended.wait(10)
