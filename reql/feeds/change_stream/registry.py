"""The open change streams of a server. A timer polls the applied index for them, so that writes do nothing extra."""

from collections.abc import Callable
from functools import partial
from typing import Any, Final, NamedTuple, Protocol
from weakref import WeakValueDictionary

from rewinddb.model.clocks import MonotonicClock
from rewinddb.model.errors import RewindError
from rewinddb.model.log.effect import decode_stored, written_tables
from rewinddb.model.log.effect_types import RowEffect
from rewinddb.reql.context.data import RetainedLog
from rewinddb.reql.feeds.change_stream.entries import READ_BYTES, DecodedEntry

POLL_S: Final = 0.02
BUSY_POLL_S: Final = 0.04  # while writes keep arriving, because each response has a fixed cost
TICK_S: Final = 1.0  # between empty commits, and between checks of streams that are not being read
SLICE_S: Final = 0.002  # time slice for waking streams


class WrittenTables(NamedTuple):
    """The tables to which the entries since the log index `after` write rows, and the time of the last entry."""

    after: int
    time_ms: int
    table_ids: set[int]


class OpenStream(Protocol):
    @property
    def log_index(self) -> int:
        """The last entry that it no longer needs."""

    def poll(self, applied_index: int, written: WrittenTables | None, is_tick: bool) -> None:
        """Wakes its reader if there may be events. `written` covers all that its entries up to `applied_index` do."""

    def end_before(self, log_index: int) -> None:
        """Fails if it holds an earlier entry or view, and releases them."""


class StreamRegistry:
    """`later` runs a function after a delay in seconds."""

    def __init__(
        self,
        applied_index: Callable[[], int],
        later: Callable[[float, Callable[[], None]], Any] | None,
        seconds: MonotonicClock,
    ) -> None:
        self.large_entries: WeakValueDictionary[int, DecodedEntry] = WeakValueDictionary()
        self._applied_index = applied_index
        self._later = later
        self._seconds = seconds
        self._streams: dict[OpenStream, None] = {}
        self._log: RetainedLog | None = None  # while the timer runs
        self._polled_index = 0
        self._is_busy = False
        self._next_tick_s = 0.0

    def add(self, stream: OpenStream, log: RetainedLog) -> None:
        self._streams[stream] = None
        if self._log is None:
            self._log, self._polled_index, self._next_tick_s = log, self._applied_index(), self._seconds() + TICK_S
            assert self._later is not None
            self._later(POLL_S, self._poll)

    def discard(self, stream: OpenStream) -> None:
        self._streams.pop(stream, None)

    def slowest(self, first_index: int) -> int | None:
        """Returns the last entry that all streams have read, except those that need entries before `first_index`."""
        return min((one.log_index for one in self._streams if one.log_index + 1 >= first_index), default=None)

    def end_before(self, log_index: int) -> None:
        """Ends the streams that hold what a purge up to this entry removes."""
        for stream in list(self._streams):
            stream.end_before(log_index)

    def _poll(self) -> None:
        if not self._streams:
            self._log = None
            return
        after, applied_index, now_s = self._polled_index, self._applied_index(), self._seconds()
        self._polled_index, self._is_busy = applied_index, applied_index > after + 1
        if is_tick := now_s >= self._next_tick_s:
            self._next_tick_s = now_s + TICK_S
        streams = [one for one in self._streams if is_tick or one.log_index < applied_index]
        written = self._written_tables(after, applied_index) if len(streams) > 1 and after < applied_index else None
        self._poll_each(streams, applied_index, written, is_tick)

    def _poll_each(
        self, streams: list[OpenStream], applied_index: int, written: WrittenTables | None, is_tick: bool
    ) -> None:
        assert self._later is not None
        until_s = self._seconds() + SLICE_S
        try:
            while streams and self._seconds() < until_s:
                streams.pop().poll(applied_index, written, is_tick)
        finally:
            if streams:
                self._later(0, partial(self._poll_each, streams, applied_index, written, is_tick))
            else:
                self._later(BUSY_POLL_S if self._is_busy else POLL_S, self._poll)

    def _written_tables(self, after: int, until: int) -> WrittenTables | None:
        """Reads the new entries once, so that the streams of other databases need not. None if each has to."""
        assert self._log is not None
        time_ms, table_ids, room = 0, set[int](), READ_BYTES
        try:
            log_index = after
            while log_index < until:
                entries = self._log.read_log(log_index + 1, until, room)
                log_index, room = entries[-1][0], room - sum(len(payload) for _, payload in entries)
                if room < 0:
                    return None
                for batch in (decode_stored(payload) for _, payload in entries if payload):
                    if not all(map(RowEffect.includes, batch.effects)):
                        return None
                    time_ms = batch.time_ms
                    table_ids |= written_tables(batch.effects)
        except RewindError, OSError:  # each stream meets the same error, and reports it
            return None
        return WrittenTables(after, time_ms, table_ids)
