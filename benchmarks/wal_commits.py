"""Cost of a durable commit: python -m benchmarks.wal_commits [--seconds S] [--row-bytes N] [--folder PATH].

1, 16 or 64 closed-loop writers share one event loop, as queries do; each commits again when its previous commit is
durable. Four variants are measured in alternating rounds, so that other load affects them equally:

    inline   write and fdatasync of a zero-filled file on the event loop: the baseline, which blocks the loop
    thread   `wal.writer` on its own thread
    kernel   the same with asynchronous syncs by the kernel, whose CPU time is not charged to the process
    node     a single-member Raft group on top of that, with a no-op state machine
"""

import asyncio
import os
import shutil
import statistics
import tempfile
import time
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

import click
import uvloop
from twisted.internet.defer import Deferred, succeed

from rewinddb.consensus.core import RaftConfig
from rewinddb.consensus.logstore import LogStore
from rewinddb.consensus.messages import ConfState
from rewinddb.consensus.node import Node
from rewinddb.wal.async_sync import AsyncSyncer, open_aio_syncer
from rewinddb.wal.reader import open_log
from rewinddb.wal.record import Kind, Record, encode
from rewinddb.wal.writer import LogWriter

WRITERS = (1, 16, 64)
ROUNDS = 3
INLINE_BYTES = 256 << 20
RELEASE_ENTRIES = 50_000

Commit = Callable[[bytes, Callable[[], None]], None]


@dataclass
class Run:
    """One measurement: how long each commit took."""

    seconds: float
    latencies: list[float] = field(default_factory=list)
    cpu_s: float = 0.0
    wall_s: float = 0.0

    def execute(self, loop: asyncio.AbstractEventLoop, commit: Commit, writers: int, payload: bytes) -> None:
        """Runs the writers for `seconds`."""
        clock, latencies = time.perf_counter, self.latencies
        running, ended = writers, loop.create_future()
        deadline = clock() + self.seconds

        def commit_next() -> None:
            nonlocal running
            start = clock()
            if start >= deadline:
                running -= 1
                if not running:
                    ended.set_result(None)
                return

            def done() -> None:
                latencies.append(clock() - start)
                loop.call_soon(commit_next)

            commit(payload, done)

        cpu, wall = time.process_time(), clock()
        for _ in range(writers):
            loop.call_soon(commit_next)
        loop.run_until_complete(ended)
        self.cpu_s, self.wall_s = time.process_time() - cpu, clock() - wall

    @property
    def per_s(self) -> float:
        return len(self.latencies) / self.wall_s

    def row(self) -> str:
        ordered = sorted(self.latencies)
        p50, p99 = (ordered[len(ordered) * part // 100] * 1e3 for part in (50, 99))
        return f"{self.per_s:>9,.0f} {p50:>7.2f} {p99:>7.2f} {self.cpu_s / len(ordered) * 1e6:>7.1f}"


class InlineLog:
    """The baseline: one write and one fdatasync per loop iteration, on the event loop's thread."""

    def __init__(self, loop: asyncio.AbstractEventLoop, folder: Path) -> None:
        self._loop = loop
        self._handle = os.open(folder / "inline", os.O_RDWR | os.O_CREAT)
        for at in range(0, INLINE_BYTES, 1 << 20):
            os.pwrite(self._handle, bytes(1 << 20), at)
        os.fsync(self._handle)
        self._end = self._index = 0
        self._waiting: list[tuple[bytes, Callable[[], None]]] = []

    def commit(self, payload: bytes, done: Callable[[], None]) -> None:
        if not self._waiting:
            self._loop.call_soon(self._write)
        self._waiting.append((payload, done))

    def _write(self) -> None:
        waiting, self._waiting = self._waiting, []
        records = [Record(Kind.ENTRY, 1, self._index + at, payload) for at, (payload, _) in enumerate(waiting, 1)]
        self._index += len(waiting)
        data = b"".join([encode(record, 1, 0) for record in records])
        if self._end + len(data) > INLINE_BYTES:
            self._end = 0
        os.pwrite(self._handle, data, self._end)
        os.fdatasync(self._handle)
        self._end += len(data)
        for _, done in waiting:
            done()

    def close(self) -> None:
        os.close(self._handle)


class ThreadLog:
    """`wal.writer`, with one append per loop iteration and one callback to the loop per group commit."""

    def __init__(self, loop: asyncio.AbstractEventLoop, folder: Path) -> None:
        self._loop = loop
        self._writer = LogWriter(open_log(folder / "log"), syncs=self._syncs(folder))
        self._writer.start()
        self._index = 0
        self._next_release = 2 * RELEASE_ENTRIES
        self._waiting: list[tuple[bytes, Callable[[], None]]] = []

    def _syncs(self, folder: Path) -> AsyncSyncer | None:
        return None

    def commit(self, payload: bytes, done: Callable[[], None]) -> None:
        if not self._waiting:
            self._loop.call_soon(self._append)
        self._waiting.append((payload, done))

    def _append(self) -> None:
        waiting, self._waiting = self._waiting, []
        records = [Record(Kind.ENTRY, 1, self._index + at, payload) for at, (payload, _) in enumerate(waiting, 1)]
        self._index += len(waiting)

        def synced() -> None:
            self._loop.call_soon_threadsafe(self._notify, waiting)

        self._writer.append(records, synced)
        if self._index >= self._next_release:
            self._writer.release_before(self._index - RELEASE_ENTRIES)
            self._next_release = self._index + RELEASE_ENTRIES

    def _notify(self, waiting: Sequence[tuple[bytes, Callable[[], None]]]) -> None:
        for _, done in waiting:
            done()

    def close(self) -> None:
        self._writer.close()


class KernelLog(ThreadLog):
    """`wal.writer` with small groups synced asynchronously by the kernel."""

    def _syncs(self, folder: Path) -> AsyncSyncer | None:
        return open_aio_syncer(folder, self._loop)


class NullStateMachine:
    """A state machine that only tracks the applied index."""

    applied_index = 0

    def apply(self, entries: Sequence[tuple[int, bytes]]) -> None:
        self.applied_index = entries[-1][0]

    def flush(self) -> int:
        return self.applied_index


class LoopReactor:
    """Adapts an asyncio loop to the Twisted reactor methods that `Node` uses."""

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self.callLater = loop.call_later
        self.callFromThread = loop.call_soon_threadsafe
        self.seconds = loop.time


class NodeLog:
    """A single-member Raft group."""

    def __init__(self, loop: asyncio.AbstractEventLoop, folder: Path) -> None:
        self._store = LogStore(folder / "node", syncs=open_aio_syncer(folder, loop))
        self._store.bootstrap(ConfState(voters=(1,)))

        def run_inline(call: Callable[[], int]) -> Deferred[int]:
            return succeed(call())

        reactor: Any = LoopReactor(loop)
        self._node = Node(
            RaftConfig(1), self._store, NullStateMachine(), reactor=reactor, soon=loop.call_soon, in_thread=run_inline
        )
        self._node.start()
        while not self._node.can_serve:
            loop.run_until_complete(asyncio.sleep(0))

    def commit(self, payload: bytes, done: Callable[[], None]) -> None:
        self._node.when_applied(*self._node.propose(payload), lambda error: done())

    def close(self) -> None:
        self._store.close()


KINDS: dict[str, Callable[[asyncio.AbstractEventLoop, Path], InlineLog | ThreadLog | NodeLog]] = {
    "inline": InlineLog,
    "thread": ThreadLog,
    "kernel": KernelLog,
    "node": NodeLog,
}


def measure(kind: str, folder: Path, writers: int, seconds: float, payload: bytes) -> Run:
    """Runs one measurement in a new directory."""
    loop = uvloop.new_event_loop()
    directory = Path(tempfile.mkdtemp(dir=folder))
    log = KINDS[kind](loop, directory)
    run = Run(seconds)
    try:
        run.execute(loop, log.commit, writers, payload)
    finally:
        log.close()
        loop.close()
        shutil.rmtree(directory)
    return run


@click.command()
@click.option("--seconds", default=1.0, help="Duration of each run.")
@click.option("--row-bytes", default=1000, help="Payload size of a commit.")
@click.option(
    "--folder", type=click.Path(path_type=Path, exists=True), default=None, help="A directory on the disk to measure."
)
def main(seconds: float, row_bytes: int, folder: Path | None) -> None:
    """Prints durable commits per second for each variant, and the ratio to inline syncs."""
    folder = folder or Path(tempfile.gettempdir())
    payload = os.urandom(row_bytes)
    click.echo(f"{'':16} {'commits/s':>9} {'p50 ms':>7} {'p99 ms':>7} {'CPU us':>7}   ratio to inline")
    for writers in WRITERS:
        runs: dict[str, list[Run]] = {kind: [] for kind in KINDS}
        for _ in range(ROUNDS):
            for kind in KINDS:
                runs[kind].append(measure(kind, folder, writers, seconds, payload))
        baseline = statistics.median(run.per_s for run in runs["inline"])
        for kind, kind_runs in runs.items():
            median = sorted(kind_runs, key=lambda run: run.per_s)[ROUNDS // 2]
            click.echo(f"{kind:8} {writers:>3} wr. {median.row()}   {median.per_s / baseline:.2f}")


if __name__ == "__main__":
    main()
