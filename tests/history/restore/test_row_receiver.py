"""Receiving chunks from a worker: in order, once each, and its error after them."""

from collections.abc import Callable
from pathlib import Path
from types import SimpleNamespace

import pytest
from twisted.internet.defer import Deferred, ensureDeferred
from twisted.internet.task import Clock

from rewinddb.backup.recovery.restore.chunk_transfer import ChunkReady, chunk_file
from rewinddb.history.queries.restore_jobs import ReadTables, TablesFound
from rewinddb.history.restore import row_receiver
from rewinddb.history.restore.job_space import JobSpace
from rewinddb.history.restore.row_receiver import STALL_CHECK_S, ChunkQueue, RestorePorts, RowReceiver
from rewinddb.history.restore.writing import ReceivedChunk
from rewinddb.model.errors import DiskFull, RewindError
from rewinddb.model.log.packed_rows import encode_rows, pack_rows
from rewinddb.server.jobs.launcher import WorkerFailed
from rewinddb.server.jobs.queue import Job


class Script:
    """Fake fibers: each wait runs the next scripted event."""

    def __init__(self, *events: Callable[[], None]) -> None:
        self.events = list(events)

    def wait_for(self, begin, timeout_s=None):
        reported = []
        begin(reported.append)
        while not reported:
            self.events.pop(0)()


def chunk(number: int) -> ReceivedChunk:
    rows = [b"row of %d" % number] * (number + 1)
    keys = [b"%d" % at for at in range(number + 1)]
    return ReceivedChunk(7, pack_rows(keys, rows), keys, rows, 10 * number)


def put(folder: Path, number: int) -> ChunkReady:
    """Writes a chunk as `send_chunks` does, over a longer one."""
    _, packed, keys, rows, row_bytes = chunk(number)
    plain = encode_rows(keys, rows)
    chunk_file(folder, number).write_bytes(packed + plain + b"of a chunk before")
    return ChunkReady(number=number, table_id=7, row_bytes=row_bytes, packed_bytes=len(packed), plain_bytes=len(plain))


def test_chunks_then_end(tmp_path: Path) -> None:
    counts: list[int] = []
    script = Script(lambda: queue.arrived(put(tmp_path, 2)), lambda: queue.ended())
    queue = ChunkQueue(tmp_path, script, counts.append)
    queue.arrived(put(tmp_path, 0))
    queue.arrived(put(tmp_path, 1))
    taken = [queue.next_chunk() for _ in range(3)]
    assert taken == [chunk(number) for number in range(3)]
    assert counts == [1, 2, 3]
    assert queue.next_chunk() is None and queue.next_chunk() is None
    assert not script.events


def test_error_is_raised_after_pending_chunks(tmp_path: Path) -> None:
    queue = ChunkQueue(tmp_path, Script(), lambda count: None)
    queue.arrived(put(tmp_path, 0))
    queue.ended(RewindError("a block is damaged"))
    assert queue.next_chunk() == chunk(0)
    for _ in range(2):
        with pytest.raises(RewindError, match="damaged"):
            queue.next_chunk()


def test_truncated_file_is_rejected(tmp_path: Path) -> None:
    counts: list[int] = []
    queue = ChunkQueue(tmp_path, Script(), counts.append)
    queue.arrived(put(tmp_path, 3))
    file = chunk_file(tmp_path, 3)
    file.write_bytes(file.read_bytes()[: -len(b"of a chunk before") - 1])
    with pytest.raises(RewindError, match="shorter"):
        queue.next_chunk()
    assert not counts


def test_waiting_fiber_is_woken_by_chunk(tmp_path: Path) -> None:
    """The worker sends no more until it is acknowledged."""
    queue = ChunkQueue(tmp_path, Script(lambda: queue.arrived(put(tmp_path, 0))), lambda count: None)
    assert queue.next_chunk() == chunk(0) and not queue.is_awaited


class Reading:
    """A receiver with a fake worker."""

    def __init__(self, folder: Path, **others) -> None:
        self.clock, self.done, self.last_output_s = Clock(), Deferred(), 0.0
        self.job = Job(SimpleNamespace(id="r", dry_run=False), None, 0.0)
        launcher = SimpleNamespace(seconds=self.clock.seconds, call_later=self.clock.callLater)
        unused = dict.fromkeys(("data", "fibers", "compactions", "sleeper", "in_thread", "is_compacting")) | others
        ports = RestorePorts(launcher=launcher, history=self, stall_s=60.0, **unused)
        self.reader = RowReceiver(ports, self.job, folder, on_progress=print)
        self.found = outcomes(self.reader.start(ReadTables(to="latest"), TablesFound))

    def start(self, request, on_event, on_progress):
        self.send = on_event
        return self

    def kill(self, why, is_of_source=False):
        self.done.errback(WorkerFailed(why))


def outcomes(work) -> list[object]:
    """Returns a list that receives the result or the error message."""
    found: list[object] = []
    ensureDeferred(work).addCallbacks(found.append, lambda failure: found.append(str(failure.value)))
    return found


@pytest.mark.parametrize("has_sent", [False, True])
@pytest.mark.parametrize(
    ("end", "result", "early"),
    [
        (
            lambda it: it.done.callback({"rows": 1}),
            {"rows": 1},
            "The worker process exited before it had scanned the log.",
        ),
        (lambda it: it.done.errback(WorkerFailed("damaged")), "damaged", None),
        (lambda it: it.job.cancel(RewindError("enough")), "enough", None),
        (lambda it: outcomes(it.reader.close()), "Its result is no longer needed.", None),
    ],
)
def test_every_worker_exit_releases_all_waiters(tmp_path, has_sent, end, result, early):
    reading, event = Reading(tmp_path), TablesFound(plan={}, lines=[], tables=[])
    if has_sent:
        reading.send(event)
    end(reading)
    assert reading.found == [event if has_sent else early or result]
    assert outcomes(reading.reader.result()) == [result] and outcomes(reading.reader.close()) == [None]
    reading.clock.advance(STALL_CHECK_S)
    assert (reading.job.on_cancel, reading.clock.getDelayedCalls()) == (None, [])


@pytest.mark.parametrize(("compacting_s", "failed_s"), [(0, 10), (60, 70), (1000, 300)])
def test_lack_of_room_fails_the_job_only_once_compactions_have_ended(tmp_path, monkeypatch, compacting_s, failed_s):
    def take(space, size, is_packed):
        raise DiskFull("no room")

    monkeypatch.setattr(JobSpace, "take", take)
    monkeypatch.setattr(row_receiver, "pause", lambda fibers, seconds: it.clock.advance(1))
    it = Reading(
        tmp_path, compactions=SimpleNamespace(resume=bool), is_compacting=lambda: it.clock.seconds() <= compacting_s
    )
    monkeypatch.setattr(it.job, "check_cancelled", lambda: None)  # this job has no queue
    it.send(put(tmp_path, 0))
    with pytest.raises(DiskFull):
        it.reader.next_chunk()
    assert it.clock.seconds() == failed_s
