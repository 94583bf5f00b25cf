"""Pooled processes ignore Ctrl-C, and end with their block or their parent."""

import os
import signal
import threading
from concurrent.futures import ThreadPoolExecutor
from concurrent.futures.process import BrokenProcessPool
from multiprocessing import active_children, resource_tracker
from types import SimpleNamespace

import pytest

from rewinddb.model.errors import RewindError
from rewinddb.server.jobs import process_pool
from rewinddb.server.jobs.process_pool import ProcessPool


@pytest.mark.slow
def test_processes_ignore_sigint_and_are_killed_by_an_exception():
    """A worker that died holding the lock of the shared pipe would deadlock its parent."""
    resource_tracker._resource_tracker._stop()  # which the first process that is spawned starts, as in a new server
    with pytest.raises(KeyboardInterrupt), ProcessPool(2, "waited", int) as pool:
        assert signal.SIGINT in pool.submit(signal.pthread_sigmask, signal.SIG_BLOCK, ()).result()
        assert signal.SIGINT not in signal.pthread_sigmask(signal.SIG_BLOCK, ())
        stuck = [pool.submit(signal.pause) for _ in range(3)]
        processes = active_children()
        raise KeyboardInterrupt
    assert active_children() == [] and -signal.SIGKILL in [process.exitcode for process in processes]
    assert all(future.cancelled() or isinstance(future.exception(), BrokenProcessPool) for future in stuck)


def test_sigint_is_deferred_until_a_submission_has_ended(monkeypatch):
    reached = []

    def submit(function):
        signal.raise_signal(signal.SIGINT)
        reached.append("the end")

    monkeypatch.setattr(process_pool, "ProcessPoolExecutor", lambda *how: SimpleNamespace(submit=submit))
    before = signal.signal(signal.SIGINT, signal.default_int_handler)  # shells start what is in the background without
    try:
        with pytest.raises(KeyboardInterrupt):
            ProcessPool(1, "waited", int).submit(int)
    finally:
        signal.signal(signal.SIGINT, before)
    assert reached == ["the end"]


def test_dead_process_is_an_error():
    message = "A process that loaded rows has ended unexpectedly"
    with pytest.raises(RewindError, match=message), ProcessPool(1, "loaded rows", int) as pool:
        pool.submit(os._exit, 1).result()


def test_process_exits_with_its_parent(monkeypatch):
    """Waiting for that does not keep it from exiting earlier."""
    happened, given, ended = [], [], threading.Event()
    parent = SimpleNamespace(join=lambda: happened.append(("waits", threading.current_thread().daemon)))
    monkeypatch.setattr(process_pool, "parent_process", lambda: parent)
    monkeypatch.setattr(process_pool, "os", SimpleNamespace(_exit=lambda code: (happened.append(code), ended.set())))
    monkeypatch.setattr(process_pool, "ProcessPoolExecutor", lambda count, _, *start: ThreadPoolExecutor(1, "", *start))
    with ProcessPool(1, "waited", given.append, "vault") as pool:
        assert pool.submit(list, given).result() == ["vault"]
    assert ended.wait(60) and happened == [("waits", True), 1]
