"""Runs the log clock (`server.host.log_clock`) in a server: feeds it clock readings, persists it and records its steps.

Any timestamp that users may give as a recovery target must come from here, not from the system clock.
"""

import logging
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from pathlib import Path
from typing import Any, Final, Protocol

import msgspec
from twisted.internet.defer import Deferred

from rewinddb.consensus.logstore import LogStore
from rewinddb.consensus.messages import EntryKind
from rewinddb.consensus.node import Node
from rewinddb.model.catalog import Catalog
from rewinddb.model.clocks import WallSeconds
from rewinddb.model.errors import BadSetting
from rewinddb.model.issue import Issue
from rewinddb.model.log.clock_steps import CLOCK_STEPS, ClockStep, parse_steps, step_effects
from rewinddb.model.log.effect import Effect, time_of
from rewinddb.model.text.formatting import format_time
from rewinddb.operating_system.os_calls import boot_id, boot_ns, write_atomically
from rewinddb.server.host.background_task import BackgroundTask
from rewinddb.server.host.log_clock import MS, SECOND, TOLERANCE, LogClock, UnconfirmedJump, nearest_offset

log = logging.getLogger("rewinddb.server")

CLOCKS: Final = "clocks"  # status subject: (log clock, system clock) in ms since 1970
CLOCK_FILE: Final = "clock.json"  # in the data directory
MAX_SEARCHED_ENTRIES: Final = 100  # entries to search, since Raft's own entries have no timestamp
PERSIST_CHANGE_MS: Final = 100  # an offset change of this size is persisted
PERSIST_INTERVAL_S: Final = 600
MAX_CLOCK_SETTINGS: Final = 50  # boots remembered


class Statuses(Protocol):
    """The required subset of `server.cluster.shared_status.SharedStatus`."""

    def publish(self, subject: str, values: Callable[[], Any]) -> None: ...
    def all_of(self, subject: str) -> Mapping[int, tuple[float, Any]]: ...
    def max_delay_s(self, member: int) -> float: ...


class _ClockSetting(msgspec.Struct):
    """A clock setting used from entry `first_index` on, starting at `time_ms`.

    `before_ms` is the timestamp of the preceding entry, or 0 if the setting came from a step.
    """

    first_index: int
    time_ms: int
    before_ms: int


class _PersistedClock(msgspec.Struct):
    """The persisted state. `offset` is valid only within `boot`; `began` lists the settings since the last step."""

    boot: str
    offset: int
    began: list[_ClockSetting]
    unsure: list[UnconfirmedJump]


def newest_timestamp_ms(store: LogStore, log_index: int) -> int:
    """The timestamp of the newest entry up to `log_index` that has one, or 0."""
    last = min(log_index, store.last_index())
    for index in range(last, max(last - MAX_SEARCHED_ENTRIES, store.first_index() - 1), -1):
        for entry in store.entries(index, index + 1, 1):
            if entry.kind == EntryKind.NORMAL and entry.data:
                return time_of(entry.data)
    return 0


def _write_unsynced(file: Path, content: bytes) -> None:
    write_atomically(file, content, sync=False)


def start_clock(file: Path, next_index: int, newest_ms: int) -> None:
    """Starts the clock of a new log, so that the time until its server first runs does not count as a clock jump."""
    uptime = boot_ns()
    clock = LogClock(uptime, time.time_ns(), newest_ms)
    began = [_ClockSetting(next_index, clock.now_ms(uptime), newest_ms)]
    _write_unsynced(file, msgspec.json.encode(_PersistedClock(boot_id(), clock.offset, began, clock.unconfirmed)))


class LogTime:
    """The server's log clock. `file` persists it across restarts; `uptime` and `system` return nanoseconds."""

    def __init__(
        self,
        file: Path,
        store: LogStore,
        uptime: Callable[[], int] = boot_ns,
        system: Callable[[], int] = time.time_ns,
        boot: Callable[[], str] = boot_id,
        write_file: Callable[[Path, bytes], None] = _write_unsynced,
    ) -> None:
        self._file, self._store, self._uptime, self._system = file, store, uptime, system
        self._write_file = write_file
        persisted, self._boot = _read(file), boot()
        offset = persisted.offset if persisted is not None and persisted.boot == self._boot != "" else None
        newest, next_index = newest_timestamp_ms(store, store.last_index()), store.last_index() + 1
        self._end_at_start, self._newest_at_start_ms = self._log_end(), newest
        self.clock = LogClock(uptime(), system(), newest, offset, [] if persisted is None else persisted.unsure)
        self._settings = [] if persisted is None else persisted.began[-MAX_CLOCK_SETTINGS:]
        if offset is None:
            self._settings.append(_ClockSetting(next_index, self.now_ms(), newest))
        self._persisted: tuple[int, int] | None = None  # the last persisted offset, and when it was written
        self._doubted_index = next_index  # `ClockStep.doubted_index`
        self._unrecorded_steps: list[ClockStep] = []  # steps not yet recorded in the log
        self._late_report_ms: int | None = None  # the leader's time in a report that is behind this clock
        self._recording = BackgroundTask("recording a clock step", log)
        self._is_reported = False

    def connect(
        self,
        node: Node,
        documents: Callable[[str], Mapping[str, Mapping[str, Any]]],
        change: Callable[[Callable[[Catalog], list[Effect]]], Deferred[None]],
        statuses: Statuses,
        publish: Callable[[int], object] = lambda offset: None,
        on_step: Callable[[int], list[Effect]] = lambda by_ms: [],
    ) -> None:
        """Connects the clock to the node. Call before the server runs.

        Args:
            documents: Returns the applied documents of a system collection.
            change: Commits effects that it computes under the catalog lock (`SystemDocuments.change`).
            publish: Sends the offset to the reader processes.
            on_step: Returns further effects to log for a step of the given milliseconds.
        """
        self._node, self._documents, self._change, self._statuses = node, documents, change, statuses
        self._publish, self._on_step = publish, on_step
        self._persist()
        publish(self.clock.offset)
        statuses.publish(CLOCKS, lambda: (self.now_ms(), self._system() // MS))

    # -- reading the clock

    def now_ms(self) -> int:
        return self.clock.now_ms(self._uptime())

    def now_s(self) -> WallSeconds:
        return WallSeconds(max(self._uptime() + self.clock.offset, self.now_ms() * MS) / 1e9)

    def retention_ms(self) -> int:
        """The timestamp for retention decisions; see `LogClock.retention_ms`."""
        return self.clock.retention_ms(self._uptime())

    def check(self, time_ms: int) -> None:
        """Raises BadSetting if `time_ms` is ambiguous because of an unconfirmed backward jump of the system clock."""
        doubt, now = self.clock.disagreement, self._uptime()
        if doubt is None or doubt.skew >= 0:
            return
        since_ms = (doubt.since + self.clock.offset) // MS
        if since_ms - SECOND // MS <= time_ms - doubt.skew // MS <= self.clock.now_ms(now):
            raise BadSetting(
                f"The system clock was set back by {-doubt.skew // SECOND} seconds at {format_time(since_ms)}, and "
                f"the change is not confirmed yet: {format_time(time_ms)} may be before or after it.",
                f"Use index:N, or {format_time(time_ms - doubt.skew // MS)} for the time after the change.",
            )

    # -- maintaining the clock

    def leadership_changed(self) -> None:
        """Call when this server is elected, before it timestamps an entry."""
        if self._node.is_leader:
            # An election must not depend on a read of the disk, and only entries from after the start are cached.
            newest_ms = self._newest_at_start_ms
            if self._log_end() != self._end_at_start:
                newest_ms = newest_timestamp_ms(self._store, self._store.last_index())
            self.clock.on_elected(self._uptime(), newest_ms)

    def _log_end(self) -> tuple[int, int]:
        return self._store.last_index(), self._store.term(self._store.last_index())

    def tick(self) -> None:
        """Follows the leader's clock or checks the system clocks. Call every second."""
        clocks = self._statuses.all_of(CLOCKS)
        leader = self._node.leader_id or 0
        if not self._node.is_leader and leader in clocks:
            age_s, (log_ms, _) = clocks[leader]
            self._follow(log_ms, self._time_of(leader, log_ms, age_s))
        else:
            self._check_system_clocks([self._time_of(one, ms, age_s) for one, (age_s, (_, ms)) in clocks.items()])
        self._report()
        self._publish(self.clock.offset)
        self._persist()
        self._record_next_step()

    def _time_of(self, member: int, reported_ms: int, age_s: float) -> int:
        """The present time on a member's clock. The delay of a slow link does not count as a difference."""
        now = self._uptime() + self.clock.offset
        apart = reported_ms * MS + round(age_s * 1e9) - now
        return now + round(nearest_offset(apart, self._statuses.max_delay_s(member) * 1e9))

    def _follow(self, log_ms: int, leader: int) -> None:
        """Adopts the leader's time. A step back needs two reports, since one may have waited in a socket."""
        if self._uptime() + self.clock.offset - leader > TOLERANCE and self._late_report_ms in (None, log_ms):
            self._late_report_ms = log_ms
            return
        self._late_report_ms = None
        if self.clock.sync_to_leader(self._uptime(), leader, self._system()):
            self._settings = [_ClockSetting(self._node.last_index + 1, log_ms, 0)]

    def _check_system_clocks(self, others: Sequence[int]) -> None:
        next_index = self._node.last_index + 1
        step = self.clock.check(self._uptime(), self._system(), others)
        if step is not None:
            by_ms = step.after_ms - step.before_ms
            log.warning("log clock stepped by %.1f s to follow the system clock", by_ms / 1000)
            if self._node.is_leader:
                self._queue_step(next_index - 1, by_ms)
            self._settings = [_ClockSetting(next_index, step.after_ms, 0)]
        if self.clock.disagreement is None:
            self._doubted_index = next_index

    def _queue_step(self, last_index: int, by_ms: int) -> None:
        """Queues a step for recording in the log, if any entry was written since the previous step."""
        first = self._first_index_affected_by(by_ms)
        if first <= last_index:
            doubted = min(max(first, self._doubted_index), last_index)
            self._unrecorded_steps.append(ClockStep(first, doubted, last_index, by_ms))

    def _first_index_affected_by(self, step_ms: int) -> int:
        """The first log entry that was stamped by the clock that a step corrects."""
        for setting in reversed(self._settings):
            # If the correction would put entries out of order, the clock was already wrong before this reboot.
            if setting.time_ms + step_ms >= setting.before_ms - TOLERANCE // MS:
                break
        if setting.before_ms:
            return setting.first_index
        # The setting came from a step, which another leader may have made a few entries before this server noticed.
        recorded = [step.last_index + 1 for step in parse_steps(self._documents(CLOCK_STEPS).values())]
        return max((index for index in recorded if index <= setting.first_index), default=setting.first_index)

    def _record_next_step(self) -> None:
        if not self._unrecorded_steps or not self._node.can_serve:
            return
        step = self._unrecorded_steps[0]

        def effects(catalog: Catalog) -> list[Effect]:
            return [*step_effects(catalog.documents(CLOCK_STEPS), step), *self._on_step(step.by_ms)]

        async def record() -> None:
            await self._change(effects)
            del self._unrecorded_steps[0]

        self._recording.start(record)

    def _report(self) -> None:
        apart_s = self.clock.local_skew / 1e9
        is_apart = abs(self.clock.local_skew) > TOLERANCE
        if is_apart and not self._is_reported:
            log.warning("system clock jumped by %.1f s; the log clock does not follow it yet", apart_s)
        self._is_reported = is_apart

    def issues(self) -> Iterator[Issue]:
        """This server's clock issues, for `current_issues`."""
        apart_s = self.clock.local_skew / 1e9
        if abs(self.clock.local_skew) > TOLERANCE:
            text = (
                f"Its system clock is {abs(apart_s):.0f} seconds {'ahead of' if apart_s > 0 else 'behind'} the log's "
                "time, which governs recovery targets, schedules and retention. Check the clock (`timedatectl`)."
            )
            yield Issue.warning("clock_leap", "", text, {"ahead": round(apart_s, 1)})

    def _persist(self) -> None:
        """Persists the state when the offset has changed, and at least every PERSIST_INTERVAL_S."""
        clock, now = self.clock, self._uptime()
        if self._persisted is not None:
            offset, persisted = self._persisted
            if abs(offset - clock.offset) < PERSIST_CHANGE_MS * MS and now - persisted < PERSIST_INTERVAL_S * SECOND:
                return
        self._persisted = (clock.offset, now)
        saved = _PersistedClock(self._boot, clock.offset, self._settings, clock.unconfirmed)
        try:
            self._write_file(self._file, msgspec.json.encode(saved))
        except OSError as error:
            log.warning("cannot persist the log clock: %s", error)


def _read(file: Path) -> _PersistedClock | None:
    try:
        return msgspec.json.decode(file.read_bytes(), type=_PersistedClock)
    except OSError, msgspec.DecodeError:
        return None  # missing, or truncated by a crash: fall back to the log and the system clock
