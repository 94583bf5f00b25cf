"""Reads uncached keys in threads. The keys of all queries share one queue, since a handoff costs more than a read.

Invariant: a value enters the row cache only if the engine was not written to since its read was handed to a thread.

A thread reads its keys one after the other. Large jobs therefore save CPU time, and small ones latency. Only as many
jobs run as keep the serving thread busy (`DiskLatency.depth`), and each takes an equal share of the unanswered keys.
"""

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from functools import partial
from typing import Final

from rewinddb.storage.disk_latency import DiskLatency
from rewinddb.storage.engine_caches import EngineCaches
from rewinddb.storage.read_threads import THREADS, ReadThreads, Soon

MAX_JOB_KEYS: Final = 16  # jobs of this size start regardless of the depth

Read = Callable[[list[bytes]], tuple[list[bytes | None], float]]
"""Reads keys in any thread. Returns their values, or none after an error, and the mean time that a read waited."""


@dataclass(slots=True)
class _Request:
    done: Callable[[], object]
    keys_left: int
    keeps: bool


class KeyLoader:
    """The key reads of one engine. Call its methods on the serving thread."""

    def __init__(self, read: Read, threads: ReadThreads, caches: EngineCaches, latency: DiskLatency) -> None:
        self._read = read
        self._threads = threads
        self._caches = caches
        self._latency = latency
        self._keys: list[bytes] = []  # that no job has yet
        self._requests: list[_Request] = []  # one for each of `_keys`
        self._job_count = 0
        self._reading_count = 0  # keys in jobs
        self._is_scheduled = False

    def load(self, keys: Sequence[bytes], keeps: bool, soon: Soon, done: Callable[[], object]) -> None:
        """Loads the blocks of one key or more, then calls `done`. With `keeps`, their values enter the row cache."""
        count = len(keys)
        self._keys += keys
        self._requests += [_Request(done, count, keeps)] * count
        if not self._is_scheduled and (self._job_count < self._latency.depth or len(self._keys) >= MAX_JOB_KEYS):
            self._is_scheduled = True
            soon(partial(self._start_scheduled, soon))  # the other queries of this loop iteration join

    def _start_scheduled(self, soon: Soon) -> None:
        self._is_scheduled = False
        self._start_jobs(soon)

    def _start_jobs(self, soon: Soon) -> None:
        keys, requests, depth = self._keys, self._requests, self._latency.depth
        unanswered = len(keys) + self._reading_count + self._threads.resuming_count
        size = min(-(-unanswered // depth), MAX_JOB_KEYS)
        while keys and (self._job_count < depth or (len(keys) >= MAX_JOB_KEYS and self._job_count < THREADS)):
            if self._job_count >= depth:
                size = MAX_JOB_KEYS
            taken = keys[:size]
            finish = partial(self._finish, taken, requests[:size], self._caches.version, soon)
            del keys[:size], requests[:size]
            self._job_count += 1
            self._reading_count += len(taken)
            self._threads.submit(partial(self._read, taken), soon, finish)

    def _finish(
        self,
        keys: list[bytes],
        requests: list[_Request],
        version: int,
        soon: Soon,
        result: tuple[list[bytes | None], float],
    ) -> None:
        values, waited_s = result
        self._job_count -= 1
        self._reading_count -= len(keys)
        self._latency.note_prefetch(waited_s)
        if version == self._caches.version:
            rows = self._caches.rows
            for key, value, request in zip(keys, values, requests, strict=False):
                if request.keeps and not rows.has(key):
                    rows.add(key, value)
        for request in requests:
            request.keys_left -= 1
            if not request.keys_left:
                self._threads.resume(request.done)
        if self._keys:
            self._start_jobs(soon)
