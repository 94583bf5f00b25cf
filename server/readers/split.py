"""Parallel scans: splits a query's long scan by key range across processes and merges the results.

Invariant: the consuming term merges the parts in key order. If a part fails for any reason other than being declined,
the term scans that part and everything after it locally. Results, errors and limits are therefore those of a sequential
scan.

Neither the duration of a scan nor the number of rows in a range is known in advance. A term therefore starts alone, and
the remainder is split only after a few milliseconds. Each part has a time limit, after which the rest of its range is
split again among idle processes.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from contextlib import AbstractContextManager
from functools import partial
from typing import Any, Final, Protocol

import msgspec
from msgspec.structs import replace

from rewinddb.model.errors import ReqlError
from rewinddb.model.key_cuts import Range
from rewinddb.proxy.answers import Done
from rewinddb.proxy.reql.env import Env
from rewinddb.proxy.reql.parts import NotInParts, Reading, Scan
from rewinddb.server.readers.messages import Kept, PartOfScan

FIRST_S: Final = 0.005  # CPU time for which a term scans alone
PART_S: Final = 0.02  # CPU time after which a part stops and returns its result
PIECES: Final = 4  # initial ranges per process
MOST_BYTES: Final = 1 << 20  # limit on a part's result, above which transferring it costs more than it saves

Answered = Callable[[Kept | None], None]
"""Receives a part's result, or None if it was declined and another process must run it."""


class Partner(Protocol):
    """Another process that can run parts (`partner.Partner`). `is_free` means that it has not declined recently."""

    @property
    def is_free(self) -> bool: ...

    def ask(self, part: PartOfScan, answered: Answered) -> int | None:
        """Requests a part and returns its number. Returns None, without calling `answered`, if it cannot be sent."""

    def stop(self, number: int) -> None:
        """Cancels the part with this number."""


class Process(Protocol):
    """The local process, as seen by its queries (`scans.ScanningEvaluator`)."""

    @property
    def worked_s(self) -> Callable[[], float]:
        """Returns the CPU time used by its thread."""

    @property
    def seconds(self) -> Callable[[], float]:
        """A cheap monotonic clock."""

    @property
    def scanning(self) -> Callable[[], AbstractContextManager[object]]:
        """A context to enter during long scans."""

    @property
    def gives_scans(self) -> bool:
        """Whether it forwards queries with long scans instead of splitting them."""

    def partners(self) -> Sequence[Partner]:
        """The processes that may have capacity for parts."""

    def has_time(self) -> bool:
        """Whether it has capacity to run parts itself."""

    def is_divisible(self, body: bytes) -> bool:
        """Whether a query may run in several processes at the same time."""

    def hand_over(self, body: bytes) -> None:
        """Raises NotLeader if another process should run the whole of a query with a long scan."""


class Split:
    """Controls the scans of one query; implements `proxy.reql.parts.Parts`."""

    __slots__ = (
        "_before", "_begun_s", "_body", "_is_reading", "_may_divide", "_process", "_stream", "_user", "is_answered",
        "is_long", "now_s",
    )  # fmt: skip

    def __init__(self, body: bytes, user: str, process: Process) -> None:
        self.now_s: float | None = None
        self.is_answered = False  # once any response is sent, the query must stay in this process
        self.is_long = False
        self._body = body
        self._user = user
        self._process = process
        self._begun_s = process.seconds()
        self._stream: Any = None  # the current or most recent stream
        self._before = -1  # the number of streams read before it
        self._may_divide = True
        self._is_reading = False

    def read(self, env: Env, stream: Any, reading: Reading) -> None:
        """See `proxy.reql.parts.Parts`."""
        if self._is_reading:
            reading.read(env, stream)
            return
        scan: Scan = stream.scan
        if stream is not self._stream:
            self._stream = stream
            self._before += 1
            if self._process.seconds() - self._begun_s >= FIRST_S:
                self._may_divide = False  # each part would have to repeat all the preceding work
        scan.ends = Beginning(self._process.worked_s).ends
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

    def _read_rest(self, env: Env, stream: Any, reading: Reading) -> None:
        self.is_long = True
        process, scan = self._process, stream.scan
        may_go = not reading.gives_rows and not self.is_answered
        if may_go and process.gives_scans:
            process.hand_over(self._body)
        rest = scan.rest
        partners = process.partners() if self._may_divide else ()
        if partners and reading.part(env) is not None and process.is_divisible(self._body):
            whole = PartOfScan(self._body, self._user, env.now_s(), scan.scan_id, self._before, rest)
            scan.confine(*Division(env, stream, reading, whole, partners, process).run())
            if scan.rest is None or reading.is_full:
                return
        if may_go:
            process.hand_over(self._body)
        scan.ends = None
        reading.read(env, stream)


class Division:
    """Coordinates one parallel scan. `whole` describes the entire scan as one part."""

    def __init__(
        self,
        env: Env,
        stream: Any,
        reading: Reading,
        whole: PartOfScan,
        partners: Sequence[Partner],
        process: Process,
    ) -> None:
        self._env = env
        self._stream = stream
        self._scan: Scan = stream.scan
        self._reading = reading
        self._whole = whole
        self._partners = partners
        self._process = process
        self._waiting: list[Range] = []  # unassigned ranges, in scan order
        self._asked: dict[Partner, int | None] = {}
        self._next = self._begin(whole.keys)  # all rows up to this key have been merged
        self._kept: dict[bytes, tuple[bytes, Any]] = {}  # start key of a part -> (end key, result)
        self._is_given_up = False  # fall back to a sequential scan
        self._wake: Done | None = None

    def run(self) -> Range:
        """Merges parts into the term. Returns the remaining range, which the term must scan itself."""
        self._add_waiting(self._scan.cut(self._env, self._whole.keys, PIECES * (len(self._partners) + 1)))
        try:
            while self._goes_on():
                pass
        finally:
            asked, self._asked = self._asked, {}
            for partner, number in asked.items():
                if number is not None:
                    partner.stop(number)
        low, high = self._whole.keys
        return (low, self._next) if self._scan.is_reverse else (self._next, high)

    def _begin(self, keys: Range) -> bytes:
        """The bound of a range at which scanning starts."""
        return keys[self._scan.is_reverse]

    def _goes_on(self) -> bool:
        """Performs the next step. Returns False when there is none."""
        self._hand_out()
        if self._next in self._kept:
            self._next, kept = self._kept.pop(self._next)
            self._reading.add(self._env, kept)
        elif self._is_given_up or self._reading.is_full:
            return False
        elif self._waiting and self._process.has_time():
            self._do(self._waiting.pop(0))
        elif self._asked:
            self._env.fibers.wait_for(self._sleep)
        else:
            return False
        return True

    def _do(self, keys: Range) -> None:
        """Runs a part locally."""
        env, scan = self._env, self._scan
        part = self._reading.part(env)
        if part is None:  # the term can no longer be split
            self._is_given_up = True
            return
        scan.confine(*keys)
        scan.ends = _after(PART_S, self._process.worked_s)
        try:
            part.read(env, self._stream)
            self._take(keys, part.kept(env), scan.rest)
        except (NotInParts, ReqlError):
            self._is_given_up = True  # the sequential scan raises the error, if it gets that far

    def _sleep(self, wake: Done) -> None:
        self._wake = wake

    def _hand_out(self) -> None:
        for partner in self._partners:
            if not self._waiting or self._is_given_up:
                return
            if partner in self._asked or not partner.is_free:
                continue
            keys = self._waiting.pop(0)
            self._asked[partner] = None
            number = partner.ask(replace(self._whole, keys=keys), partial(self._answered, partner, keys))
            if number is None:
                self._refused(partner, keys)
            elif partner in self._asked:
                self._asked[partner] = number

    def _answered(self, partner: Partner, keys: Range, kept: Kept | None) -> None:
        if partner not in self._asked:
            return  # the part was cancelled
        if kept is None:
            self._refused(partner, keys)
        else:
            del self._asked[partner]
            self._is_given_up |= kept.state is None or len(kept.state) > MOST_BYTES
            if kept.state is not None:
                self._take(keys, msgspec.msgpack.decode(kept.state), kept.rest)
            self._hand_out()
        wake, self._wake = self._wake, None
        if wake is not None:
            wake(None)

    def _refused(self, partner: Partner, keys: Range) -> None:
        del self._asked[partner]
        self._add_waiting([keys])

    def _take(self, keys: Range, kept: Any, rest: Range | None) -> None:
        end = keys[not self._scan.is_reverse] if rest is None else self._begin(rest)
        self._kept[self._begin(keys)] = end, kept
        if rest is not None:
            workers = len(self._partners) + 1
            is_enough = len(self._waiting) >= workers
            self._add_waiting([rest] if is_enough else self._scan.cut(self._env, rest, workers))

    def _add_waiting(self, ranges: list[Range]) -> None:
        self._waiting += ranges
        self._waiting.sort(reverse=self._scan.is_reverse)


class Beginning:
    """Detects when a scan becomes a long one. Skips the clock for the first batch, where most scans end."""

    __slots__ = ("_is_first", "_until_s", "_worked_s")

    def __init__(self, worked_s: Callable[[], float]) -> None:
        self._worked_s = worked_s
        self._is_first = True
        self._until_s = 0.0

    def ends(self) -> bool:
        """Whether the scan has used up its initial time. Call before each batch of rows."""
        if self._is_first:
            self._is_first = False
            return False
        if not self._until_s:
            self._until_s = self._worked_s() + FIRST_S
            return False
        return self._worked_s() >= self._until_s


def _after(seconds: float, worked_s: Callable[[], float]) -> Callable[[], bool]:
    """Returns a predicate that becomes true after `seconds` more CPU time."""
    until_s = worked_s() + seconds
    return lambda: worked_s() >= until_s
