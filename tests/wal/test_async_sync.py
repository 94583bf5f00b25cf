"""Short groups: written by the caller, synced by the kernel; one at a time, in order, and the thread for the rest."""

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
from rewinddb.wal.async_sync import AioSyncer, SyncTimer, open_aio_syncer
from rewinddb.wal.reader import open_log
from rewinddb.wal.record import Kind, Record
from rewinddb.wal.writer import SHORT_BYTES, LogWriter
from tests.wal.log_session import ManualSyncer
from tests.wal.lossy_disk import FOLDER, LossyDisk
from tests.wal.test_writer import entries


class Log:
    """A writer whose thread has already opened a segment and has nothing to do."""

    def __init__(self, disk=None):
        self.disk = disk or LossyDisk()
        self.kernel = ManualSyncer(self.disk)
        self.told = []
        self.writer = LogWriter(open_log(FOLDER, self.disk), files=self.disk, syncs=self.kernel)
        self.writer.start()
        self.append(1)
        self.thread_rests()

    def append(self, index, size=100):
        self.writer.append(entries(index, 1, size=size), lambda: self.told.append((index, threading.get_ident())))

    def thread_rests(self):
        """Waits for the thread by another command behind its work."""
        rested = threading.Event()
        self.writer._enqueue(([], rested.set))
        assert rested.wait(60)
        while self.writer._enqueued != self.writer._finished or self.writer._held or self.kernel.under_way:
            if self.kernel.under_way:
                self.kernel.wait()
            elif self.writer._held:
                self.kernel.calls.get(timeout=60)()

    def slow_thread(self):
        """From now on the thread's syncs wait for the second event, and set the first."""
        begun, goes_on = threading.Event(), threading.Event()
        datasync = self.disk.datasync

        def slow(handle):
            if threading.current_thread() is self.writer._thread:
                begun.set()
                assert goes_on.wait(60)
            datasync(handle)

        self.disk.datasync = slow
        return begun, goes_on

    def on_disk(self):
        found = open_log(FOLDER, LossyDisk.after_power_loss(self.disk, NeverKept()))
        return found.log_state.last_index


def test_a_new_file_is_begun_once_the_kernel_has_synced_the_last_group_of_the_old_one():
    log, rested = Log(), threading.Event()
    log.append(2)
    assert log.kernel.under_way
    log.writer.roll()
    log.writer._enqueue(([], rested.set))
    assert rested.wait(60)
    log.kernel.wait()
    log.thread_rests()
    log.append(3)
    log.thread_rests()
    assert (log.writer.failed, len(log.writer.segments), log.on_disk()) == (None, 2, 3)
    log.writer.close()


class NeverKept:
    """Dice of a power cut that keeps nothing that was not synced."""

    def choice(self, options):
        return options[0]

    def random(self):
        return 0.5


def test_a_short_group_is_written_at_once_and_told_when_the_kernel_has_synced_it():
    log = Log()
    log.append(2)
    assert log.kernel.under_way is not None
    assert [index for index, _ in log.told] == [1]
    assert log.on_disk() == 1
    log.kernel.wait()
    assert log.told[-1] == (2, threading.get_ident())
    assert log.on_disk() == 2
    assert log.writer.queued_bytes == 0
    assert [record.log_index for record in log.writer.reader().read(1, 3, 1 << 20)] == [1, 2]
    log.writer.close()


def test_what_comes_while_a_sync_is_under_way_is_the_next_group():
    log = Log()
    for index in (2, 3, 4):
        log.append(index)
    groups = log.writer.synced_groups
    handle, ended = log.kernel.under_way
    log.kernel.under_way = None
    log.disk.datasync(handle)
    ended(None)
    assert [index for index, _ in log.told] == [1, 2]
    assert log.on_disk() == 2  # the next group is written, not synced
    log.kernel.wait()
    assert [index for index, _ in log.told] == [1, 2, 3, 4]
    assert log.writer.synced_groups == groups + 2
    assert log.kernel.begun == 2
    log.writer.close()


@pytest.mark.parametrize("size", [SHORT_BYTES // 2 + 1, SHORT_BYTES])
def test_a_long_group_and_what_follows_it_are_the_threads_until_it_rests(size):
    log = Log()
    log.append(2, size=size)
    assert log.kernel.under_way is None
    log.append(3)
    log.thread_rests()
    assert [index for index, _ in log.told] == [1, 2, 3]
    assert log.told[1][1] != threading.get_ident()
    log.append(4)
    log.kernel.wait()
    assert log.told[-1] == (4, threading.get_ident())
    log.writer.close()


def test_what_comes_while_the_thread_writes_does_not_keep_it_writing():
    """Else it would go on for as long as there is always more, and short groups would never be the kernel's again."""
    log = Log()
    thread_writes, goes_on = log.slow_thread()
    log.append(2, size=SHORT_BYTES)
    assert thread_writes.wait(60)
    for index in (3, 4):
        log.append(index)
    log.append(5, size=SHORT_BYTES)  # nor may it overtake them
    log.append(6)
    goes_on.set()
    log.kernel.calls.get(timeout=60)()
    assert log.kernel.begun == 0  # with a long one among them, what was held is the thread's, in order
    log.thread_rests()
    assert [index for index, _ in log.told] == [1, 2, 3, 4, 5, 6]
    log.append(7)
    assert log.kernel.begun >= 1
    log.writer.close()
    assert [index for index, _ in log.told] == [1, 2, 3, 4, 5, 6, 7]


def test_what_is_held_while_the_thread_writes_is_one_short_group_afterwards():
    log = Log()
    thread_writes, goes_on = log.slow_thread()
    log.writer._enqueue((entries(2, 1), None))
    assert thread_writes.wait(60)
    for index in (3, 4, 5):
        log.append(index)
    goes_on.set()
    log.kernel.calls.get(timeout=60)()
    assert log.kernel.begun == 1
    log.kernel.wait()
    assert [index for index, _ in log.told] == [1, 3, 4, 5]
    log.writer.close()


def test_a_long_group_that_comes_while_the_thread_writes_does_not_wait_for_the_loop():
    log, written = Log(), threading.Event()
    thread_writes, goes_on = log.slow_thread()
    log.append(2, size=SHORT_BYTES)
    assert thread_writes.wait(60)
    log.writer.append(entries(3, 1, size=SHORT_BYTES), written.set)
    goes_on.set()
    assert written.wait(60)
    log.writer.close()


def test_a_command_does_not_overtake_what_is_held_while_the_thread_writes():
    log = Log()
    thread_writes, goes_on = log.slow_thread()
    log.append(2, size=SHORT_BYTES)
    assert thread_writes.wait(60)
    log.append(3)
    log.writer.roll()
    goes_on.set()
    log.writer.close()
    assert [segment.first_index for segment in log.writer.segments] == [1, 4]


def test_word_that_the_thread_rests_begins_nothing_if_it_comes_while_somebody_writes():
    """The loop may hear of it late."""
    log = Log()
    thread_writes, goes_on = log.slow_thread()
    log.append(2, size=SHORT_BYTES)
    assert thread_writes.wait(60)
    log.append(3)
    goes_on.set()
    thread_rests = log.kernel.calls.get(timeout=60)
    thread_rests()
    log.append(4)
    thread_rests()
    assert (log.kernel.begun, log.writer.failed) == (1, None)
    log.kernel.wait()
    thread_rests()
    assert (log.kernel.begun, log.on_disk()) == (2, 4)
    log.writer.close()


def test_what_is_held_just_as_the_thread_comes_to_rest_is_not_forgotten():
    log = Log()
    thread_writes, goes_on = log.slow_thread()
    log.append(2, size=SHORT_BYTES)
    assert thread_writes.wait(60)

    class HeldLate(list):
        def append(self, item):
            goes_on.set()
            assert looked.wait(60)
            super().append(item)

        def __bool__(self):
            is_held = len(self) > 0
            if threading.current_thread() is log.writer._thread:
                looked.set()
            return is_held

    looked, log.writer._held = threading.Event(), HeldLate()
    log.append(3)
    log.kernel.wait()
    assert [index for index, _ in log.told] == [1, 2, 3]
    log.writer.close()


def test_who_closes_on_another_thread_leaves_the_kernels_answer_to_the_loop():
    log, asked = Log(), threading.Event()

    class Elsewhere(ManualSyncer):
        is_completion_thread = property(lambda self: asked.set() or False)

    log.append(2)
    log.kernel.__class__ = Elsewhere
    with ThreadPoolExecutor(1) as other:
        closed = other.submit(log.writer.close)
        assert asked.wait(60)
        log.kernel.wait()
        closed.result(60)
    assert log.told[-1] == (2, threading.get_ident())


def test_a_log_whose_sync_failed_in_the_kernel_closes_its_files_by_itself():
    log = Log()
    log.append(2)
    log.disk.fail_at = 1
    log.kernel.wait()
    log.writer._thread.join(60)
    assert log.disk.handles == {}


def test_a_sync_that_the_kernel_has_no_room_for_is_made_by_the_thread():
    log = Log()
    log.kernel.has_room = False
    log.append(2)
    log.append(3)
    log.thread_rests()
    assert [index for index, _ in log.told] == [1, 2, 3]
    assert log.on_disk() == 3
    log.writer.close()
    assert log.kernel.begun == 0


def test_a_short_group_that_finds_no_space_waits_for_it_in_the_thread(monkeypatch):
    monkeypatch.setattr(disk_full, "RETRY_S", 0)
    log, asked = Log(), []
    log.writer.space.begin()
    log.writer.space._free_space = lambda: (asked.append(threading.get_ident()), setattr(log.disk, "fail_at", None))
    log.disk.fail_with, log.disk.only, log.disk.fail_at = errno.ENOSPC, "write", log.disk.operations + 1
    log.append(2)
    log.thread_rests()
    assert [index for index, _ in log.told] == [1, 2]
    assert len(asked) == 1 and asked[0] != threading.get_ident()
    assert (log.writer.failed, log.on_disk()) == (None, 2)
    log.writer.close()


def test_void_entries_rolls_and_releases_wait_for_the_sync_under_way():
    log = Log()
    log.append(2)
    log.writer.truncate_after(1, 1)
    log.writer.append(entries(2, 1, raft_term=2))
    log.writer.roll()
    assert len(log.writer.segments) == 1
    log.kernel.wait()
    log.thread_rests()
    assert len(log.writer.segments) == 2
    assert [(r.log_index, r.raft_term) for r in log.writer.reader().read(1, 3, 1 << 20)] == [(1, 1), (2, 2)]
    log.writer.release_before(3)
    log.thread_rests()
    assert len(log.writer.segments) == 1
    log.writer.close()


def test_closing_waits_for_the_sync_under_way_and_for_what_is_held():
    log = Log()
    log.append(2)
    log.append(3)
    log.writer.close()
    assert [index for index, _ in log.told] == [1, 2, 3]
    assert open_log(FOLDER, log.disk).log_state.last_index == 3


def test_closing_while_the_thread_writes_ends_and_loses_nothing_that_is_held():
    log = Log()
    thread_writes, goes_on = log.slow_thread()
    log.append(2, size=SHORT_BYTES)
    assert thread_writes.wait(60)
    log.append(3)
    goes_on.set()
    log.writer.close()
    assert [index for index, _ in log.told] == [1, 2, 3]
    assert open_log(FOLDER, log.disk).log_state.last_index == 3


def test_a_mistake_in_what_is_held_ends_the_log():
    failures = []
    log = Log()
    log.writer._on_failure = failures.append
    log.append(2)
    log.writer.append([Record(Kind.ENTRY, 1, -5)])
    log.kernel.wait()
    assert [index for index, _ in log.told] == [1, 2]
    assert [type(failure).__name__ for failure in failures] == ["SyncFailed"]
    with pytest.raises(type(failures[0])):
        log.append(3)
    log.writer.close()


def test_of_two_failures_the_first_one_is_told_and_nothing_is_written_after_it():
    failures = []
    log = Log()
    log.writer._on_failure = failures.append
    log.writer.append(entries(2, 1), lambda: 1 / 0)
    log.append(3)
    log.disk.only, log.disk.fail_at = "write", log.disk.operations + 2  # the note of the end, then what is held
    log.kernel.wait()
    operations = log.disk.operations
    log.writer.close()
    assert failures == [log.writer.failed] and "write failed" in failures[0].message
    assert ([index for index, _ in log.told], log.disk.operations) == ([1], operations)


def test_what_waits_counts_as_queued_until_it_is_on_disk():
    log = Log()
    for index in (2, 3, 4):
        log.append(index, size=50)
    assert log.writer.queued_bytes == 300
    handle, ended = log.kernel.under_way
    log.kernel.under_way = None
    log.disk.datasync(handle)
    ended(None)
    assert log.writer.queued_bytes == 200
    log.writer.close()
    assert log.writer.queued_bytes == 0


def test_a_close_that_does_not_wait_returns_while_the_kernel_syncs():
    log = Log()
    log.append(2)
    log.writer.close(wait=False)
    assert log.kernel.under_way and [index for index, _ in log.told] == [1]
    log.writer.close()
    assert log.on_disk() == 2


def syncs_of(path, loop):
    """The kernel's own. Only another system than Linux may lack them: there the log's thread does it all."""
    syncs = open_aio_syncer(path, loop)
    if syncs is None:
        loop.close()
        assert sys.platform != "linux", "io_submit does not work here, so nothing is said of the kernel's syncs"
    return syncs


def test_the_kernels_own_syncs_are_told_on_the_loop(tmp_path):
    """On a thread of its own, since a loop may run on the test's."""
    with ThreadPoolExecutor(1) as threads:
        threads.submit(append_on_a_loop, tmp_path).result()


def append_on_a_loop(path):
    loop = asyncio.new_event_loop()
    syncs = syncs_of(path, loop)
    if syncs is None:
        return
    directory = path / "log"
    writer = LogWriter(open_log(directory), syncs=syncs)
    writer.start()
    threads = []

    async def append(index):
        done = loop.create_future()

        def told():
            threads.append(threading.get_ident())
            loop.call_soon_threadsafe(done.set_result, None)

        writer.append(entries(index, 1), told)
        await done

    async def run():
        syncs.wait()  # for nothing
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


def test_a_sync_that_fails_in_the_kernel_says_why(tmp_path):
    loop = asyncio.new_event_loop()
    syncs = syncs_of(tmp_path, loop)
    if syncs is None:
        return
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


class Ring:
    """In the place of caio's Context: its answers are the test's, and what a callback raises goes nowhere, as there."""

    fileno = 0

    def __init__(self, answer):
        self.answer = answer
        self.told = None
        self.unreadable = []

    def set_callback(self, told):
        self.told = told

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
        told, self.told = self.told, None
        with contextlib.suppress(Exception):
            told(self.answer)


def ring_syncs(answer, monkeypatch):
    """The log's syncs by such a ring, and how a loop looks at it."""
    monkeypatch.setattr(os, "set_inheritable", lambda *_: None)
    readers = []
    loop = SimpleNamespace(
        add_reader=lambda fd, look: readers.append(look), call_soon_threadsafe=lambda call: AssertionError
    )
    ring = Ring(answer)
    syncs = AioSyncer(ring, SimpleNamespace(fdsync=lambda handle: ring), loop)
    return syncs, readers[0]


@pytest.mark.parametrize(
    ("answer", "words"),
    [
        (-errno.EIO, "Input/output error"),
        ((1 << 64) - errno.EIO, "Input/output error"),
        (-errno.ENOSPC, "No space left"),
        (17, "unexpected answer: 17"),
        (1 << 70, "unexpected answer"),
        (None, "unexpected answer: None"),
        (SystemError(errno.EBADF, "Bad file descriptor"), "Bad file descriptor"),
        (RuntimeError("no context"), "no context"),
    ],
)
def test_whatever_the_kernel_answers_but_success_ends_the_log(answer, words, monkeypatch):
    syncs, look = ring_syncs(answer, monkeypatch)
    failures, told = [], []
    log = Log()
    log.writer._on_failure = failures.append
    log.writer._syncs = syncs
    log.writer.append(entries(2, 1), lambda: told.append(2))
    look()
    assert [words in str(failure) for failure in failures] == [True]
    assert told == []
    with pytest.raises(RewindError, match=words):
        log.writer.append(entries(3, 1))
    log.writer.close()


def test_a_signal_while_the_kernel_is_waited_for_is_no_failure(monkeypatch):
    syncs, _ = ring_syncs(SystemError(errno.EINTR, "Interrupted system call"), monkeypatch)
    told = []
    assert syncs.begin(3, told.append)
    syncs.wait()
    assert told == [None]


def test_a_wake_without_an_answer_is_passed_over_and_any_other_failure_is_told(monkeypatch):
    syncs, look = ring_syncs(0, monkeypatch)
    told = []
    assert syncs.begin(3, told.append)
    syncs._context.unreadable = [BlockingIOError()]
    look()
    assert told == []
    look()
    assert told == [None]
    assert syncs.begin(3, told.append)
    syncs._context.unreadable = [OSError("the eventfd is closed")]
    look()
    assert "the eventfd is closed" in str(told[1])


@pytest.mark.parametrize("submit", [lambda operation: 0, lambda operation: 1 / 0])
def test_a_sync_that_the_kernel_did_not_take_is_neither_waited_for_nor_told(submit, monkeypatch):
    syncs, look = ring_syncs(0, monkeypatch)
    syncs._context.submit, told = submit, []
    assert not syncs.begin(3, told.append)
    syncs.wait()
    look()
    assert told == []


@pytest.mark.parametrize("answer", [-errno.EINVAL, ValueError("no"), OverflowError("no"), SystemError("no")])
def test_a_file_system_on_which_the_kernels_sync_fails_has_none(answer, tmp_path, monkeypatch):
    ring, handles = Ring(answer), []
    operation = SimpleNamespace(fdsync=lambda handle: handles.append(handle) or ring)
    monkeypatch.setitem(sys.modules, "caio.linux_aio", SimpleNamespace(Context=lambda size: ring, Operation=operation))
    assert open_aio_syncer(tmp_path, SimpleNamespace()) is None
    with pytest.raises(OSError, match="Bad file descriptor"):
        os.fstat(handles[0])


def test_where_the_kernel_has_no_syncs_the_thread_makes_them(tmp_path, monkeypatch):
    class Refuses:
        def __init__(self, size):
            raise SystemError(errno.EAGAIN, "too many")

    linux_aio = SimpleNamespace(Context=Refuses, Operation=SimpleNamespace(fdsync=lambda handle: None))
    for module in (linux_aio, None):
        monkeypatch.setitem(sys.modules, "caio.linux_aio", module)
        assert open_aio_syncer(tmp_path, SimpleNamespace()) is None


def test_a_failure_is_final_even_if_nobody_can_be_told(monkeypatch, caplog):
    syncs, look = ring_syncs(-errno.EIO, monkeypatch)
    log = Log()
    log.writer._on_failure = lambda error: 1 / 0
    log.writer._syncs = syncs
    log.writer.append(entries(2, 1))
    log.writer.append(entries(3, 1))
    look()
    assert isinstance(log.writer.failed, SyncFailed)
    assert caplog.messages[-1] == "nobody could be told that the log has failed"
    log.writer.close()


def test_a_mistake_where_the_loop_goes_on_with_what_was_held_ends_the_log():
    failures = []
    log = Log()
    thread_writes, goes_on = log.slow_thread()
    log.writer._on_failure = failures.append
    log.writer._enqueue((entries(2, 1), None))
    assert thread_writes.wait(60)
    log.append(3)
    log.kernel.begin = lambda handle, ended: 1 / 0
    goes_on.set()
    log.kernel.calls.get(timeout=60)()
    assert "division by zero" in str(failures[0])
    log.writer.close()


def test_the_longest_sync_since_the_last_question_is_told_also_while_it_lasts():
    now = [100.0]
    times = SyncTimer(lambda: now[0])
    assert times.longest_s() == 0.0
    took = iter([0.5, 2.0, 1.0])
    for _ in range(3):
        times.time_blocking(lambda handle: now.__setitem__(0, now[0] + next(took)), 1)
    assert (times.longest_s(), times.longest_s()) == (2.0, 0.0)
    answers = []
    ended = times.time_async(answers.append)
    now[0] += 3.0
    assert times.longest_s() == 3.0
    now[0] += 1.0
    ended(None)
    assert (answers, times.longest_s(), times.longest_s()) == ([None], 4.0, 0.0)
