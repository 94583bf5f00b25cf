"""Short groups are written by the caller and synced asynchronously, one at a time. The thread does the rest."""

import asyncio
import contextlib
import errno
import os
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from types import SimpleNamespace

import pytest

from rewinddb.model.errors import RewindError, SyncFailed
from rewinddb.wal import disk_full
from rewinddb.wal.async_sync import AioSyncer, open_aio_syncer
from rewinddb.wal.reader import open_log
from rewinddb.wal.record import Kind, Record
from rewinddb.wal.writer import SHORT_BYTES, LogWriter
from tests.platforms import needs_linux
from tests.wal.kit import entries
from tests.wal.log_session import ManualSyncer
from tests.wal.lossy_disk import FOLDER, LossyDisk


class Log:
    """An idle writer whose thread has already opened a segment."""

    def __init__(self, disk=None, on_failure=None):
        self.disk = disk or LossyDisk()
        self.kernel = ManualSyncer(self.disk)
        self.results = []
        self.writer = LogWriter(open_log(FOLDER, self.disk), files=self.disk, syncs=self.kernel, on_failure=on_failure)
        self.writer.start()
        self.append(1)
        self.wait_until_idle()

    def append(self, index, size=100):
        self.writer.append(entries(index, 1, size=size), lambda: self.results.append((index, threading.get_ident())))

    def wait_until_idle(self):
        """Waits for the thread by queueing another command."""
        idle = threading.Event()
        self.writer._enqueue(([], idle.set))
        assert idle.wait(60)
        while self.writer._enqueued != self.writer._finished or self.writer._held or self.kernel.in_flight:
            if self.kernel.in_flight:
                self.kernel.wait()
            elif self.writer._held:
                self.kernel.calls.get(timeout=60)()

    def slow_thread(self):
        """Makes the thread's syncs set the first event and wait for the second."""
        started, proceed = threading.Event(), threading.Event()
        datasync = self.disk.datasync

        def slow(handle):
            if threading.current_thread() is self.writer._thread:
                started.set()
                assert proceed.wait(60)
            datasync(handle)

        self.disk.datasync = slow
        return started, proceed

    def on_disk(self):
        found = open_log(FOLDER, LossyDisk.after_power_loss(self.disk, NeverKept()))
        return found.log_state.last_index


def test_new_segment_waits_for_async_sync():
    log, idle = Log(), threading.Event()
    log.append(2)
    assert log.kernel.in_flight
    log.writer.roll()
    log.writer._enqueue(([], idle.set))
    assert idle.wait(60)
    log.kernel.wait()
    log.wait_until_idle()
    log.append(3)
    log.wait_until_idle()
    assert (log.writer.failed, len(log.writer.segments), log.on_disk()) == (None, 2, 3)
    log.writer.close()


class NeverKept:
    """An RNG that makes a power loss keep only synced data."""

    def choice(self, options):
        return options[0]

    def random(self):
        return 0.5


def test_short_group_is_written_inline_and_acknowledged_after_sync():
    log = Log()
    log.append(2)
    assert log.kernel.in_flight is not None
    assert [index for index, _ in log.results] == [1]
    assert log.on_disk() == 1
    log.kernel.wait()
    assert log.results[-1] == (2, threading.get_ident())
    assert log.on_disk() == 2
    assert log.writer.queued_bytes == 0
    assert [record.log_index for record in log.writer.reader().read(1, 3, 1 << 20)] == [1, 2]
    log.writer.close()


def test_appends_during_sync_form_next_group():
    log = Log()
    for index in (2, 3, 4):
        log.append(index)
    groups = log.writer.synced_groups
    handle, ended = log.kernel.in_flight
    log.kernel.in_flight = None
    log.disk.datasync(handle)
    ended(None)
    assert [index for index, _ in log.results] == [1, 2]
    assert log.on_disk() == 2  # the next group is written, not synced
    log.kernel.wait()
    assert [index for index, _ in log.results] == [1, 2, 3, 4]
    assert log.writer.synced_groups == groups + 2
    assert log.kernel.started == 2
    log.writer.close()


@pytest.mark.parametrize("size", [SHORT_BYTES // 2 + 1, SHORT_BYTES])
def test_thread_handles_long_group_and_followers_until_idle(size):
    log = Log()
    log.append(2, size=size)
    assert log.kernel.in_flight is None
    log.append(3)
    log.wait_until_idle()
    assert [index for index, _ in log.results] == [1, 2, 3]
    assert log.results[1][1] != threading.get_ident()
    log.append(4)
    log.kernel.wait()
    assert log.results[-1] == (4, threading.get_ident())
    log.writer.close()


def test_short_appends_do_not_keep_thread_busy():
    """Otherwise a steady load would never return to asynchronous syncs."""
    log = Log()
    thread_writes, proceed = log.slow_thread()
    log.append(2, size=SHORT_BYTES)
    assert thread_writes.wait(60)
    for index in (3, 4):
        log.append(index)
    log.append(5, size=SHORT_BYTES)  # nor may it overtake them
    log.append(6)
    proceed.set()
    log.kernel.calls.get(timeout=60)()
    assert log.kernel.started == 0  # if one of the held items is long, the thread writes them all in order
    log.wait_until_idle()
    assert [index for index, _ in log.results] == [1, 2, 3, 4, 5, 6]
    log.append(7)
    assert log.kernel.started >= 1
    log.writer.close()
    assert [index for index, _ in log.results] == [1, 2, 3, 4, 5, 6, 7]


def test_held_appends_become_one_short_group():
    log = Log()
    thread_writes, proceed = log.slow_thread()
    log.writer._enqueue((entries(2, 1), None))
    assert thread_writes.wait(60)
    for index in (3, 4, 5):
        log.append(index)
    proceed.set()
    log.kernel.calls.get(timeout=60)()
    assert log.kernel.started == 1
    log.kernel.wait()
    assert [index for index, _ in log.results] == [1, 3, 4, 5]
    log.writer.close()


def test_long_group_is_queued_directly_while_thread_writes():
    log, written = Log(), threading.Event()
    thread_writes, proceed = log.slow_thread()
    log.append(2, size=SHORT_BYTES)
    assert thread_writes.wait(60)
    log.writer.append(entries(3, 1, size=SHORT_BYTES), written.set)
    proceed.set()
    assert written.wait(60)
    log.writer.close()


def test_command_does_not_overtake_held_appends():
    log = Log()
    thread_writes, proceed = log.slow_thread()
    log.append(2, size=SHORT_BYTES)
    assert thread_writes.wait(60)
    log.append(3)
    log.writer.roll()
    proceed.set()
    log.writer.close()
    assert [segment.first_index for segment in log.writer.segments] == [1, 4]


def test_stale_idle_notification_is_ignored():
    """The event loop may receive it late."""
    log = Log()
    thread_writes, proceed = log.slow_thread()
    log.append(2, size=SHORT_BYTES)
    assert thread_writes.wait(60)
    log.append(3)
    proceed.set()
    wait_until_idle = log.kernel.calls.get(timeout=60)
    wait_until_idle()
    log.append(4)
    wait_until_idle()
    assert (log.kernel.started, log.writer.failed) == (1, None)
    log.kernel.wait()
    wait_until_idle()
    assert (log.kernel.started, log.on_disk()) == (2, 4)
    log.writer.close()


def test_append_racing_with_idle_thread_is_not_lost():
    log = Log()
    thread_writes, proceed = log.slow_thread()
    log.append(2, size=SHORT_BYTES)
    assert thread_writes.wait(60)

    class HeldLate(list):
        def append(self, item):
            proceed.set()
            assert checked.wait(60)
            super().append(item)

        def __bool__(self):
            is_held = len(self) > 0
            if threading.current_thread() is log.writer._thread:
                checked.set()
            return is_held

    checked, log.writer._held = threading.Event(), HeldLate()
    log.append(3)
    log.kernel.wait()
    assert [index for index, _ in log.results] == [1, 2, 3]
    log.writer.close()


def test_close_on_another_thread_leaves_completion_to_loop():
    log, requested = Log(), threading.Event()

    class Elsewhere(ManualSyncer):
        is_completion_thread = property(lambda self: requested.set() or False)

    log.append(2)
    log.kernel.__class__ = Elsewhere
    with ThreadPoolExecutor(1) as other:
        closed = other.submit(log.writer.close)
        assert requested.wait(60)
        log.kernel.wait()
        closed.result(60)
    assert log.results[-1] == (2, threading.get_ident())


def test_failed_async_sync_closes_files():
    log = Log()
    log.append(2)
    log.disk.fail_at = 1
    log.kernel.wait()
    log.writer._thread.join(60)
    assert log.disk.handles == {}


def test_rejected_async_sync_falls_back_to_thread():
    log = Log()
    log.kernel.has_room = False
    log.append(2)
    log.append(3)
    log.wait_until_idle()
    assert [index for index, _ in log.results] == [1, 2, 3]
    assert log.on_disk() == 3
    log.writer.close()
    assert log.kernel.started == 0


def test_a_short_group_that_finds_no_space_waits_for_it_in_the_thread(monkeypatch):
    monkeypatch.setattr(disk_full, "RETRY_S", 0)
    log, requested = Log(), []
    log.writer.space.begin()
    log.writer.space._free_space = lambda: (requested.append(threading.get_ident()), setattr(log.disk, "fail_at", None))
    log.disk.fail_with, log.disk.only, log.disk.fail_at = errno.ENOSPC, "write", log.disk.operations + 1
    log.append(2)
    log.wait_until_idle()
    assert [index for index, _ in log.results] == [1, 2]
    assert len(requested) == 1 and requested[0] != threading.get_ident()
    assert (log.writer.failed, log.on_disk()) == (None, 2)
    log.writer.close()


def test_truncate_roll_and_release_wait_for_sync():
    log = Log()
    log.append(2)
    log.writer.truncate_after(1, 1)
    log.writer.append(entries(2, 1, raft_term=2))
    log.writer.roll()
    assert len(log.writer.segments) == 1
    log.kernel.wait()
    log.wait_until_idle()
    assert len(log.writer.segments) == 2
    assert [(r.log_index, r.raft_term) for r in log.writer.reader().read(1, 3, 1 << 20)] == [(1, 1), (2, 2)]
    log.writer.release_before(3)
    log.wait_until_idle()
    assert len(log.writer.segments) == 1
    log.writer.close()


def test_close_waits_for_sync_and_held_items():
    log = Log()
    log.append(2)
    log.append(3)
    log.writer.close()
    assert [index for index, _ in log.results] == [1, 2, 3]
    assert open_log(FOLDER, log.disk).log_state.last_index == 3


def test_close_while_thread_writes_loses_nothing():
    log = Log()
    thread_writes, proceed = log.slow_thread()
    log.append(2, size=SHORT_BYTES)
    assert thread_writes.wait(60)
    log.append(3)
    proceed.set()
    log.writer.close()
    assert [index for index, _ in log.results] == [1, 2, 3]
    assert open_log(FOLDER, log.disk).log_state.last_index == 3


def test_error_in_held_item_fails_log():
    failures = []
    log = Log(on_failure=failures.append)
    log.append(2)
    log.writer.append([Record(Kind.ENTRY, 1, -5)])
    log.kernel.wait()
    assert [index for index, _ in log.results] == [1, 2]
    assert [type(failure).__name__ for failure in failures] == ["SyncFailed"]
    with pytest.raises(type(failures[0])):
        log.append(3)
    log.writer.close()


def test_first_failure_is_reported_and_stops_writes():
    failures = []
    log = Log(on_failure=failures.append)
    log.writer.append(entries(2, 1), lambda: 1 / 0)
    log.append(3)
    log.disk.only, log.disk.fail_at = "write", log.disk.operations + 2  # the `synced` file, then the held items
    log.kernel.wait()
    operations = log.disk.operations
    log.writer.close()
    assert failures == [log.writer.failed] and "write failed" in failures[0].message
    assert ([index for index, _ in log.results], log.disk.operations) == ([1], operations)


def test_held_bytes_count_as_queued():
    log = Log()
    for index in (2, 3, 4):
        log.append(index, size=50)
    assert log.writer.queued_bytes == 300
    handle, ended = log.kernel.in_flight
    log.kernel.in_flight = None
    log.disk.datasync(handle)
    ended(None)
    assert log.writer.queued_bytes == 200
    log.writer.close()
    assert log.writer.queued_bytes == 0


def test_non_blocking_close_returns_during_sync():
    log = Log()
    log.append(2)
    log.writer.close(wait=False)
    assert log.kernel.in_flight and [index for index, _ in log.results] == [1]
    log.writer.close()
    assert log.on_disk() == 2


def syncs_of(path, loop):
    """Real AIO syncs, which must be available on Linux."""
    syncs = open_aio_syncer(path, loop)
    if syncs is None:
        loop.close()
    assert syncs is not None, "io_submit does not work here, so AIO syncs cannot be tested"
    return syncs


@needs_linux("AIO")
def test_aio_sync_completes_on_loop(tmp_path):
    """Uses its own thread, since the test's thread may already have a loop."""
    with ThreadPoolExecutor(1) as threads:
        threads.submit(append_on_a_loop, tmp_path).result()


def append_on_a_loop(path):
    loop = asyncio.new_event_loop()
    syncs = syncs_of(path, loop)
    directory = path / "log"
    writer = LogWriter(open_log(directory), syncs=syncs)
    writer.start()
    threads = []

    async def append(index):
        done = loop.create_future()

        def results():
            threads.append(threading.get_ident())
            loop.call_soon_threadsafe(done.set_result, None)

        writer.append(entries(index, 1), results)
        await done

    async def run():
        syncs.wait()  # a spurious wakeup
        called = loop.create_future()
        await asyncio.to_thread(syncs.soon, lambda: called.set_result(threading.get_ident()))
        assert await called == threading.get_ident()
        for index in range(1, 50):
            await append(index)
        await asyncio.gather(*[append(index) for index in range(50, 100)])

    loop.run_until_complete(run())
    assert threads.count(threading.get_ident()) > 90
    writer.append(entries(100, 1))
    writer.close()
    loop.close()
    assert open_log(directory).log_state.last_index == 100


@needs_linux("AIO")
def test_aio_sync_reports_errno(tmp_path):
    loop = asyncio.new_event_loop()
    syncs = syncs_of(tmp_path, loop)
    answers = []
    with ThreadPoolExecutor(1) as other:
        assert (syncs.is_completion_thread, other.submit(lambda: syncs.is_completion_thread).result()) == (True, False)
    assert not os.get_inheritable(syncs._context.fileno), "child processes would keep it open"
    reading, writing = os.pipe()
    assert not syncs.begin(reading, answers.append)  # a pipe has nothing to sync
    os.close(reading)
    os.close(writing)
    with (tmp_path / "file").open("wb") as file:
        assert syncs.begin(file.fileno(), answers.append)
        syncs.wait()
    assert answers == [None]
    loop.close()


class FakeAioContext:
    """A stub for caio's Context with scripted results. Like caio, it swallows exceptions from callbacks."""

    fileno = 0

    def __init__(self, answer):
        self.answer = answer
        self.results = None
        self.unreadable = []

    def set_callback(self, results):
        self.results = results

    def submit(self, operation):
        return 1

    def poll(self):
        if self.unreadable:
            raise self.unreadable.pop()
        return 1

    def process_events(self, max_requests, min_requests=0, timeout=0):
        if isinstance(self.answer, Exception):
            error, self.answer = self.answer, 0
            raise error
        results, self.results = self.results, None
        with contextlib.suppress(Exception):
            results(self.answer)


def fake_aio_syncer(answer, monkeypatch):
    """A syncer on such a stub, and its poll callback."""
    monkeypatch.setattr(os, "set_inheritable", lambda *_: None)
    readers = []
    loop = SimpleNamespace(
        add_reader=lambda fd, poll: readers.append(poll), call_soon_threadsafe=lambda call: AssertionError
    )
    context = FakeAioContext(answer)
    syncs = AioSyncer(context, SimpleNamespace(fdsync=lambda handle: context), loop)
    return syncs, readers[0]


@pytest.mark.parametrize(
    ("answer", "fragment"),
    [
        (-errno.EIO, "Input/output error"),
        ((1 << 64) - errno.EIO, "Input/output error"),
        (-errno.ENOSPC, "No space left"),
        (17, "unexpected result: 17"),
        (1 << 70, "unexpected result"),
        (None, "unexpected result: None"),
        (SystemError(errno.EBADF, "Bad file descriptor"), "Bad file descriptor"),
        (RuntimeError("no context"), "no context"),
    ],
)
def test_any_aio_result_but_success_fails_log(answer, fragment, monkeypatch):
    syncs, poll = fake_aio_syncer(answer, monkeypatch)
    failures, results = [], []
    log = Log(on_failure=failures.append)
    log.writer._syncs = syncs
    log.writer.append(entries(2, 1), lambda: results.append(2))
    poll()
    assert [fragment in str(failure) for failure in failures] == [True]
    assert results == []
    with pytest.raises(RewindError, match=fragment):
        log.writer.append(entries(3, 1))
    log.writer.close()


def test_interrupted_wait_is_retried(monkeypatch):
    syncs, _ = fake_aio_syncer(SystemError(errno.EINTR, "Interrupted system call"), monkeypatch)
    results = []
    assert syncs.begin(3, results.append)
    syncs.wait()
    assert results == [None]


def test_spurious_wakeup_is_ignored_and_poll_error_reported(monkeypatch):
    syncs, poll = fake_aio_syncer(0, monkeypatch)
    results = []
    assert syncs.begin(3, results.append)
    syncs._context.unreadable = [BlockingIOError()]
    poll()
    assert results == []
    poll()
    assert results == [None]
    assert syncs.begin(3, results.append)
    syncs._context.unreadable = [OSError("the eventfd is closed")]
    poll()
    assert "the eventfd is closed" in str(results[1])


@pytest.mark.parametrize("submit", [lambda operation: 0, lambda operation: 1 / 0])
def test_rejected_sync_has_no_completion(submit, monkeypatch):
    syncs, poll = fake_aio_syncer(0, monkeypatch)
    syncs._context.submit, results = submit, []
    assert not syncs.begin(3, results.append)
    syncs.wait()
    poll()
    assert results == []


@pytest.mark.parametrize("answer", [-errno.EINVAL, ValueError("no"), OverflowError("no"), SystemError("no")])
def test_probe_failure_disables_aio(answer, tmp_path, monkeypatch):
    context, handles = FakeAioContext(answer), []
    operation = SimpleNamespace(fdsync=lambda handle: handles.append(handle) or context)
    monkeypatch.setitem(
        sys.modules, "caio.linux_aio", SimpleNamespace(Context=lambda size: context, Operation=operation)
    )
    assert open_aio_syncer(tmp_path, SimpleNamespace()) is None
    with pytest.raises(OSError, match="Bad file descriptor"):
        os.fstat(handles[0])


def test_missing_aio_falls_back_to_thread(tmp_path, monkeypatch):
    class Refuses:
        def __init__(self, size):
            raise SystemError(errno.EAGAIN, "too many")

    linux_aio = SimpleNamespace(Context=Refuses, Operation=SimpleNamespace(fdsync=lambda handle: None))
    for module in (linux_aio, None):
        monkeypatch.setitem(sys.modules, "caio.linux_aio", module)
        assert open_aio_syncer(tmp_path, SimpleNamespace()) is None


def test_failure_is_final_even_if_callback_raises(monkeypatch, caplog):
    syncs, poll = fake_aio_syncer(-errno.EIO, monkeypatch)
    log = Log(on_failure=lambda error: 1 / 0)
    log.writer._syncs = syncs
    log.writer.append(entries(2, 1))
    log.writer.append(entries(3, 1))
    poll()
    assert isinstance(log.writer.failed, SyncFailed)
    assert caplog.records[-1].exc_info[0] is ZeroDivisionError
    log.writer.close()


def test_error_while_resuming_held_items_fails_log():
    failures = []
    log = Log(on_failure=failures.append)
    thread_writes, proceed = log.slow_thread()
    log.writer._enqueue((entries(2, 1), None))
    assert thread_writes.wait(60)
    log.append(3)
    log.kernel.begin = lambda handle, ended: 1 / 0
    proceed.set()
    log.kernel.calls.get(timeout=60)()
    assert "division by zero" in str(failures[0])
    log.writer.close()
