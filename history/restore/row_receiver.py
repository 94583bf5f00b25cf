"""Receives past rows from a worker process, for restores and undos.

    start    the worker reports what it found, which the job checks before anything is written
    write    a fiber writes rows while the worker reads the next ones
    result   the worker's final result

Chunks are consumed in order, and a worker's error is raised after them, so the fiber always ends. The worker sends each
chunk compressed and uncompressed (`backup/recovery/restore/chunk_transfer`). The two are not compared: the worker is
this server's own code.
"""

from collections import deque
from collections.abc import Callable
from dataclasses import KW_ONLY, dataclass
from pathlib import Path
from typing import Any, Final

from msgspec import Struct
from twisted.internet.defer import Deferred
from twisted.python.failure import Failure

from rewinddb.backup.recovery.reading.history_source import HistoryRequest
from rewinddb.backup.recovery.restore.chunk_transfer import ChunkReady, ChunksTaken, chunk_file
from rewinddb.backup.service.history_reader import HistoryReader
from rewinddb.history.restore.job_space import JobSpace
from rewinddb.history.restore.writing import PipelinedData, ReceivedChunk
from rewinddb.model.errors import DiskFull, ReqlError, RewindError
from rewinddb.model.log.packed_rows import decode_rows
from rewinddb.proxy.fibers import FiberPool
from rewinddb.reql.context.responses import DoneCallback, Fibers
from rewinddb.reql.context.waiting import pause
from rewinddb.server.jobs.launcher import Worker, WorkerFailed, WorkerLauncher, kill_stalled
from rewinddb.server.jobs.messages import Event, Progress
from rewinddb.server.jobs.queue import Job
from rewinddb.server.jobs.sleeper import Sleeper
from rewinddb.storage.compactions import Compactions

POSTPONE_AFTER_S: Final = 2.0
STALL_CHECK_S: Final = 1.0
ROOM_WAIT_S: Final = 10.0
COMPACTION_WAIT_S: Final = 300.0  # on a busy machine, compactions get a tenth of a core or less
ROOM_POLL_S: Final = 0.2


class RestorePorts(Struct, frozen=True, kw_only=True):
    """The server components that restores and undos use. `stall_s` is the timeout for a silent worker."""

    data: PipelinedData
    fibers: FiberPool
    launcher: WorkerLauncher
    compactions: Compactions
    sleeper: Sleeper
    stall_s: float
    history: HistoryReader
    in_thread: Callable[..., Deferred[Any]]
    is_compacting: Callable[[], bool]

    async def in_fiber[T](self, work: Callable[[], T]) -> T:
        try:
            return await self.fibers.run_task(work)
        except ReqlError as error:
            raise RewindError(error.message) from error


@dataclass(eq=False, repr=False)
class RowReceiver[ResultT]:
    """Runs one worker process and receives its rows.

    Args:
        scratch: directory for the chunk files.
        on_progress: receives the worker's progress reports.
        on_event: receives its events other than chunks and the first one.
        on_read: called when the worker has exited; rows may still be being written.
    """

    ports: RestorePorts
    job: Job[Any]
    scratch: Path
    _: KW_ONLY
    on_progress: Callable[[Progress], None]
    on_event: Callable[[Event], None] = lambda event: None
    on_read: Callable[[], object] = lambda: None

    def __post_init__(self) -> None:
        self._rows = ChunkQueue(self.scratch, self.ports.fibers, self._acknowledge)
        self._space = JobSpace(self.scratch, lambda: self.ports.history.disk_usage)
        self._is_writing = False
        self._found: Deferred[Any] = Deferred()
        self._ended: Deferred[None] = Deferred()
        self._outcome: ResultT | WorkerFailed
        self._worker: Worker[ResultT, ChunksTaken]

    async def start[FoundT: Event](
        self, request: HistoryRequest[ResultT, Any, ChunksTaken], found: type[FoundT], is_watched: bool = True
    ) -> FoundT:
        """Starts the worker and returns its event of the type `found`. Raises WorkerFailed.

        With `is_watched`, the worker is killed if it stalls.
        """

        def on_event(event: Event) -> None:
            if isinstance(event, ChunkReady):
                self._rows.arrived(event)
            elif isinstance(event, found):
                self._found.callback(event)
            else:
                self.on_event(event)

        self._worker = worker = self.ports.history.start(request, on_event, on_progress=self.on_progress)
        self.job.on_cancel = worker.kill
        worker.done.addBoth(self._on_end)
        if is_watched:
            self.ports.launcher.call_later(STALL_CHECK_S, self._check_stall)
        if request.source.vault is not None:
            self._postpone_if_blocked()
        event: FoundT = await self._found
        return event

    async def write[T](self, work: Callable[[], T]) -> T:
        """Runs `work` in a fiber, where it reads rows with `next_chunk`. Raises WorkerFailed or RewindError."""
        self._is_writing = True
        return await self.ports.in_fiber(work)

    def next_chunk(self) -> ReceivedChunk | None:
        """`ChunkQueue.next_chunk`, but raises DiskFull if writing the rows would cost history."""
        chunk = self._rows.next_chunk()
        if chunk is not None and self.job.row.dry_run:
            self._space.count(len(chunk.packed) or chunk.row_bytes)
        elif chunk is not None:
            self._wait_for_room(chunk)
        return chunk

    def foresee_room(self, size: int) -> int:
        """See `JobSpace.foresee`."""
        return self._space.foresee(size)

    def _wait_for_room(self, chunk: ReceivedChunk) -> None:
        """A compaction takes space until it has ended, so only a shortage that lasts fails the job."""
        ports, size = self.ports, len(chunk.packed) or chunk.row_bytes
        began_s = compacted_s = ports.launcher.seconds()
        while True:
            try:
                self._space.take(size, is_packed=bool(chunk.packed))
                break
            except DiskFull:
                now_s = ports.launcher.seconds()
                compacted_s = now_s if ports.is_compacting() else compacted_s
                if now_s >= min(compacted_s + ROOM_WAIT_S, began_s + COMPACTION_WAIT_S):
                    raise
            ports.compactions.resume()
            self.job.check_cancelled()
            pause(ports.fibers, ROOM_POLL_S)
        if self._space.is_tight:
            ports.compactions.resume()  # postponed ones add up to one that may not fit
            ports.history.postpone_checkpoint()  # it would keep the files that they replace

    async def result(self) -> ResultT:
        """Waits for the worker's result. Raises WorkerFailed."""
        await self._ended
        if isinstance(self._outcome, WorkerFailed):
            raise self._outcome
        return self._outcome

    async def close(self) -> None:
        """Kills the worker if it is still running and waits for it, after which the scratch directory is unused."""
        self._space.close()
        if not self._ended.called:
            self._worker.kill("Its result is no longer needed.")
        await self._ended

    # -- worker events

    def _on_end(self, outcome: ResultT | Failure) -> None:
        self.job.on_cancel = None
        self.on_read()
        if isinstance(outcome, Failure):
            assert isinstance(outcome.value, WorkerFailed)
            self._outcome = outcome.value
        else:
            self._outcome = outcome
        error = self._outcome if isinstance(self._outcome, WorkerFailed) else None
        self._rows.ended(error)
        self._ended.callback(None)
        if not self._found.called:
            self._found.errback(error or WorkerFailed("The worker process exited before it had scanned the log."))

    def _check_stall(self) -> None:
        """Kills a worker that is silent while it is awaited, so that the next source is tried."""
        if self._ended.called:
            return
        launcher = self.ports.launcher
        if not self._is_writing or self._rows.is_awaited:
            kill_stalled([self._worker], launcher.seconds(), self.ports.stall_s)
        launcher.call_later(STALL_CHECK_S, self._check_stall)

    def _postpone_if_blocked(self) -> None:
        """Lets jobs that need no vault pass one whose vault is silent, as long as it has received nothing."""
        if self._found.called:
            return
        launcher = self.ports.launcher
        if self.job.has_overtaken or launcher.seconds() - self._worker.last_output_s >= POSTPONE_AFTER_S:
            self.job.postpone()
        launcher.call_later(STALL_CHECK_S, self._postpone_if_blocked)

    def _acknowledge(self, count: int) -> None:
        self._worker.send(ChunksTaken(count))
        self._worker.last_output_s = self.ports.launcher.seconds()  # until now the worker was waiting for the server


class ChunkQueue:
    """The chunks that a worker has put in `folder`. `taken` is called with the number consumed so far."""

    def __init__(self, folder: Path, fibers: Fibers, taken: Callable[[int], None]) -> None:
        self._folder = folder
        self._fibers = fibers
        self._taken = taken
        self._waiting: deque[ChunkReady] = deque()
        self._waiter: DoneCallback | None = None
        self._is_over = False
        self._error: RewindError | None = None
        self._plain = bytearray()  # reused for every chunk to avoid allocations

    # -- worker events

    def arrived(self, event: ChunkReady) -> None:
        self._waiting.append(event)
        self._wake()

    def ended(self, error: RewindError | None = None) -> None:
        """Marks the end of the chunks. `error` is set if the worker failed."""
        self._is_over, self._error = True, error
        self._wake()

    def _wake(self) -> None:
        waiter, self._waiter = self._waiter, None
        if waiter is not None:
            waiter(None)

    @property
    def is_awaited(self) -> bool:
        """Whether the fiber is waiting for a chunk."""
        return self._waiter is not None

    # -- called in the fiber

    def next_chunk(self) -> ReceivedChunk | None:
        """Waits for the next chunk. Returns None at the end, or raises the worker's error."""
        while not self._waiting:
            if self._error is not None:
                raise self._error
            if self._is_over:
                return None
            self._fibers.wait_for(self._set_waiter)
        event = self._waiting.popleft()
        packed, (keys, rows) = self._read(chunk_file(self._folder, event.number), event.packed_bytes, event.plain_bytes)
        self._taken(event.number + 1)
        return ReceivedChunk(event.table_id, packed, keys, rows, event.row_bytes)

    def _read(self, file: Path, packed_bytes: int, plain_bytes: int) -> tuple[bytes, tuple[list[bytes], list[bytes]]]:
        if len(self._plain) < plain_bytes:
            self._plain = bytearray(plain_bytes)
        plain = memoryview(self._plain)[:plain_bytes]
        with file.open("rb") as handle:
            packed = handle.read(packed_bytes)
            if len(packed) != packed_bytes or handle.readinto(plain) != plain_bytes:
                raise RewindError(f"{file.name} is shorter than the worker process announced.")
        return packed, decode_rows(plain)

    def _set_waiter(self, waiter: DoneCallback) -> None:
        self._waiter = waiter
