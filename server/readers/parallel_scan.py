"""Parallel scans: splits a query's long scan by key range across processes and merges the results.

Invariant: all parts read the query's state (`part_states`), and the consuming term merges them in key order. If a part
fails for any reason other than being declined, the term scans that part and everything after it locally. Results,
errors and limits are therefore those of a sequential scan.

Neither the duration of a scan nor the number of rows in a range is known in advance. A term therefore starts alone, and
the remainder is split only after a few milliseconds. Each part has a time limit, after which the rest of its range is
split again among idle processes.
"""

from collections.abc import Callable, Sequence
from contextlib import AbstractContextManager
from functools import partial
from typing import Any, Final, Protocol

import msgspec
from msgspec.structs import replace

from rewinddb.model.clocks import MonotonicClock
from rewinddb.model.errors import ReqlError, RewindError
from rewinddb.model.values.key_splits import Range
from rewinddb.reql.context.env import Env
from rewinddb.reql.context.responses import DoneCallback
from rewinddb.reql.streams.parallel_scan import NotParallelizable, RangeSource, StreamConsumer
from rewinddb.reql.streams.stream_base import Stream
from rewinddb.server.readers.messages import ScanPartRequest, ScanPartResult

SOLO_SCAN_S: Final = 0.005  # CPU time for which a term scans alone
PART_S: Final = 0.02  # CPU time after which a part stops and returns its result
RANGES_PER_PROCESS: Final = 4  # initial ranges per process
MAX_PART_RESULT_BYTES: Final = 1 << 20  # limit on a part's result, above which transferring it costs more than it saves

OnPartResult = Callable[[ScanPartResult | None], None]
"""Receives a part's result, or None if it was declined and another process must run it."""


class ScanWorker(Protocol):
    """Another process that can run parts (`peer.ScanWorker`). `is_free` means that it has not declined recently."""

    @property
    def is_free(self) -> bool: ...

    def request_part(self, part: ScanPartRequest, on_result: OnPartResult) -> int | None:
        """Requests a part and returns its number. Returns None, without calling `on_result`, if it cannot be sent."""

    def stop(self, number: int) -> None:
        """Cancels the part with this number."""


class ScanHost(Protocol):
    """The local process, as seen by its queries (`scans.ScanningEvaluator`)."""

    @property
    def cpu_time_s(self) -> Callable[[], float]:
        """Returns the CPU time used by its thread."""

    @property
    def seconds(self) -> MonotonicClock:
        """A cheap monotonic clock."""

    @property
    def scanning(self) -> Callable[[], AbstractContextManager[object]]:
        """A context to enter during long scans."""

    @property
    def forwards_scans(self) -> bool:
        """Whether it forwards queries with long scans instead of splitting them."""

    def peers(self) -> Sequence[ScanWorker]:
        """The processes that may have capacity for parts."""

    def has_capacity(self) -> bool:
        """Whether it has capacity to run parts itself."""

    def is_divisible(self, body: bytes) -> bool:
        """Whether a query may run in several processes at the same time."""

    def forward_long_scan(self, body: bytes) -> None:
        """Raises NotLeader if another process should run the whole of a query with a long scan."""


class ScanSplitter:
    """Controls the scans of one query; implements `reql.streams.parallel_scan.ScanStrategy`.

    `read` steers a stream only through its `RangeSource`: `ends` interrupts the scan, and `restrict` moves it on. What
    happens to the rest of a long scan depends on three independent facts:

        _is_reading   True within `read`. A scan that begins meanwhile belongs to a subquery, and is simply read.
        _may_divide   Whether other processes may run parts. Each repeats the query up to this scan, so it is False
                      for good once that would take long or raise an error.
        is_answered   Whether a response was sent. Until then, the whole query may move to another process.

    `is_long` decides nothing here. It reports to the host that some scan outlasted `SOLO_SCAN_S`.
    """

    __slots__ = (
        "_body",
        "_is_reading",
        "_may_divide",
        "_process",
        "_start_s",
        "_stream",
        "_stream_number",
        "_user",
        "is_answered",
        "is_long",
        "now_s",
    )  # fmt: skip
    log_index = 0

    def __init__(self, body: bytes, user: str, process: ScanHost) -> None:
        self.now_s: float | None = None
        self.is_answered = False
        self.is_long = False
        self._body = body
        self._user = user
        self._process = process
        self._start_s = process.seconds()
        self._stream: Stream | None = None  # the current or most recent stream
        self._stream_number = -1  # the number of streams read before it
        self._may_divide = True
        self._is_reading = False

    def read(self, env: Env, stream: Stream, reading: StreamConsumer) -> None:
        """See `reql.streams.parallel_scan.ScanStrategy`."""
        if self._is_reading:
            reading.read(env, stream)
            return
        scan: RangeSource = stream.scan
        if stream is not self._stream:
            self._stream = stream
            self._stream_number += 1
            if self._process.seconds() - self._start_s >= SOLO_SCAN_S:
                self._may_divide = False  # each part would have to repeat all the preceding work
        scan.ends = LongScanDetector(self._process.cpu_time_s).ends
        self._is_reading = True
        try:
            reading.read(env, stream)
            if scan.rest is not None and not reading.is_full:
                with self._process.scanning():
                    self._read_rest(env, stream, reading)
        except ReqlError:
            self._may_divide = False  # the parts would stop at this error
            raise
        finally:
            self._is_reading = False
            scan.ends = None

    def _read_rest(self, env: Env, stream: Stream, reading: StreamConsumer) -> None:
        """Continues a long scan: in another process, in parts, or alone, whichever is possible first."""
        self.is_long = True
        process = self._process
        scan: RangeSource = stream.scan
        may_forward = not reading.streams_rows and not self.is_answered
        if may_forward and process.forwards_scans:
            process.forward_long_scan(self._body)
        rest = scan.rest
        assert rest is not None
        peers = process.peers() if self._may_divide else ()
        if peers and reading.part(env) is not None and process.is_divisible(self._body):
            number, log_index = self._stream_number, env.prepare_rows().log_index
            whole = ScanPartRequest(self._body, self._user, env.now_s(), scan.scan_id, number, rest, log_index)
            scan.restrict(*ParallelScan(env, stream, reading, whole, peers, process).run())
            if scan.rest is None or reading.is_full:
                return
        if may_forward:
            process.forward_long_scan(self._body)
        scan.ends = None
        reading.read(env, stream)


class ParallelScan:
    """Coordinates one parallel scan. `whole` describes the entire scan as one part."""

    def __init__(
        self,
        env: Env,
        stream: Stream,
        reading: StreamConsumer,
        whole: ScanPartRequest,
        peers: Sequence[ScanWorker],
        process: ScanHost,
    ) -> None:
        self._env = env
        self._stream = stream
        self._scan: RangeSource = stream.scan
        self._reading = reading
        self._whole = whole
        self._peers = peers
        self._process = process
        self._unassigned: list[Range] = []  # unassigned ranges, in scan order
        self._in_flight: dict[ScanWorker, int | None] = {}  # the part's number; None while it is being requested
        self._next = self._start_key(whole.keys)  # all rows up to this key have been merged
        self._results: dict[bytes, tuple[bytes, Any]] = {}  # start key of a part -> (end key, result)
        self._is_abandoned = False  # fall back to a sequential scan
        self._wake: DoneCallback | None = None

    def run(self) -> Range:
        """Merges parts into the term. Returns the remaining range, which the term must scan itself."""
        self._add_unassigned(self._scan.cut(self._env, self._whole.keys, RANGES_PER_PROCESS * (len(self._peers) + 1)))
        try:
            while self._step():
                pass
        finally:
            in_flight, self._in_flight = self._in_flight, {}
            for peer, number in in_flight.items():
                if number is not None:
                    peer.stop(number)
        low, high = self._whole.keys
        return (low, self._next) if self._scan.is_reverse else (self._next, high)

    def _start_key(self, keys: Range) -> bytes:
        """The bound of a range at which scanning starts."""
        low, high = keys
        return high if self._scan.is_reverse else low

    def _end_key(self, keys: Range) -> bytes:
        low, high = keys
        return low if self._scan.is_reverse else high

    def _step(self) -> bool:
        """Performs the next step. Returns False when there is none."""
        self._assign_ranges()
        if self._next in self._results:
            self._next, result = self._results.pop(self._next)
            self._reading.add(self._env, result)
        elif self._is_abandoned or self._reading.is_full:
            return False
        elif self._unassigned and self._process.has_capacity():
            self._run_part(self._unassigned.pop(0))
        elif self._in_flight:
            self._env.fibers.wait_for(self._sleep)
        else:
            return False
        return True

    def _run_part(self, keys: Range) -> None:
        """Runs a part locally."""
        env, scan = self._env, self._scan
        part = self._reading.part(env)
        if part is None:  # the term can no longer be split
            self._is_abandoned = True
            return
        scan.restrict(*keys)
        scan.ends = _cpu_deadline(PART_S, self._process.cpu_time_s)
        try:
            part.read(env, self._stream)
            self._store_result(keys, part.partial_result(env), scan.rest)
        except NotParallelizable, ReqlError:
            self._is_abandoned = True  # the sequential scan raises the error, if it gets that far

    def _sleep(self, wake: DoneCallback) -> None:
        self._wake = wake

    def _assign_ranges(self) -> None:
        for peer in self._peers:
            if not self._unassigned or self._is_abandoned:
                return
            if peer in self._in_flight or not peer.is_free:
                continue
            keys = self._unassigned.pop(0)
            self._in_flight[peer] = None
            number = peer.request_part(replace(self._whole, keys=keys), partial(self._on_result, peer, keys))
            if number is None:
                self._on_declined(peer, keys)
            elif peer in self._in_flight:
                self._in_flight[peer] = number

    def _on_result(self, peer: ScanWorker, keys: Range, result: ScanPartResult | None) -> None:
        if peer not in self._in_flight:
            return  # the part was cancelled
        if result is None:
            self._on_declined(peer, keys)
        else:
            del self._in_flight[peer]
            self._is_abandoned |= result.state is None or len(result.state) > MAX_PART_RESULT_BYTES
            self._env.rows_read += result.rows_read
            if result.state is not None:
                self._store_result(keys, msgspec.msgpack.decode(result.state), result.rest)
            self._assign_ranges()
        wake, self._wake = self._wake, None
        if wake is not None:
            wake(None)

    def _on_declined(self, peer: ScanWorker, keys: Range) -> None:
        del self._in_flight[peer]
        self._add_unassigned([keys])

    def _store_result(self, keys: Range, result: Any, rest: Range | None) -> None:
        end = self._end_key(keys) if rest is None else self._start_key(rest)
        self._results[self._start_key(keys)] = end, result
        if rest is None:
            return
        workers = len(self._peers) + 1
        is_enough = len(self._unassigned) >= workers
        try:
            self._add_unassigned([rest] if is_enough else self._scan.cut(self._env, rest, workers))
        except ReqlError, RewindError:  # as after a drop; a peer's result is handled outside the query's fiber
            self._is_abandoned = True  # the sequential scan raises the error there

    def _add_unassigned(self, ranges: list[Range]) -> None:
        self._unassigned += ranges
        self._unassigned.sort(reverse=self._scan.is_reverse)


class LongScanDetector:
    """Detects when a scan becomes a long one. Skips the clock for the first batch, where most scans end."""

    __slots__ = ("_cpu_time_s", "_is_first", "_until_s")

    def __init__(self, cpu_time_s: Callable[[], float]) -> None:
        self._cpu_time_s = cpu_time_s
        self._is_first = True
        self._until_s = 0.0

    def ends(self) -> bool:
        """Whether the scan has used up its initial time. Call before each batch of rows."""
        if self._is_first:
            self._is_first = False
            return False
        if not self._until_s:
            self._until_s = self._cpu_time_s() + SOLO_SCAN_S
            return False
        return self._cpu_time_s() >= self._until_s


def _cpu_deadline(seconds: float, cpu_time_s: Callable[[], float]) -> Callable[[], bool]:
    """Returns a predicate that becomes true after `seconds` more CPU time."""
    until_s = cpu_time_s() + seconds
    return lambda: cpu_time_s() >= until_s
