"""The `logs` system table: the most recent log lines, which each server keeps in memory (logs/logs_backend.cc).

Their number is bounded. Every line gets a distinct timestamp, because the timestamp is its ID.
"""

import logging
import time
from collections import deque
from collections.abc import Callable, Iterator
from datetime import UTC, datetime
from typing import Final, NamedTuple, TypedDict

from rewinddb.model.clocks import MonotonicClock
from rewinddb.model.values.pseudo_time import make_time
from rewinddb.operating_system.os_calls import monotonic_seconds
from rewinddb.reql.context.env import Env
from rewinddb.server.host.log_output import message_of
from rewinddb.server.host.log_writer import BackgroundHandler
from rewinddb.server.monitoring.member_rpc import CallMembers, no_members
from rewinddb.server.system_tables import Row, SystemTable, SystemTables
from rewinddb.server.system_tables.table import refuse_writes

LOGS: Final = "logs"
MAX_LINES: Final = 1000  # as many as RethinkDB shows of each server
MAX_LINE_CHARACTERS: Final = 4096
LOGGERS: Final = ("rewinddb", "twisted", "asyncio")
LEVELS: Final = {"WARNING": "warn", "CRITICAL": "error"}
CLOCK_STEP_NS: Final = 1_000_000_000  # a larger backward step means that the clock was set back


class LogLine(NamedTuple):
    """One log line. `time_ns` counts from 1970; `uptime_s` is the server's uptime."""

    time_ns: int
    uptime_s: float
    level: str
    message: str


class LogRow(TypedDict):
    id: list[str]
    level: str
    message: str
    server: str
    timestamp: Row
    uptime: float


class RecentLog(logging.Handler):
    def __init__(
        self,
        now_ns: Callable[[], int] = time.time_ns,
        started_s: float | None = None,
        seconds: MonotonicClock = monotonic_seconds,
    ) -> None:
        """`now_ns` is the system clock, `started_s` its time at server startup, and `seconds` a monotonic clock."""
        super().__init__()
        self.lines: deque[LogLine] = deque(maxlen=MAX_LINES)
        self._now_ns = now_ns
        self._seconds = seconds
        self._started_s = seconds() - (0.0 if started_s is None else max(now_ns() / 1e9 - started_s, 0.0))
        self._last_ns = 0

    @property
    def write_error(self) -> str | None:
        """Why another handler has not written its last record, or None."""
        handlers = (handler for name in LOGGERS for handler in logging.getLogger(name).handlers)
        return next((one.problem for one in handlers if isinstance(one, BackgroundHandler) and one.problem), None)

    def attach(self) -> None:
        for name in LOGGERS:
            logging.getLogger(name).addHandler(self)

    def detach(self) -> None:
        for name in LOGGERS:
            logging.getLogger(name).removeHandler(self)

    def emit(self, record: logging.LogRecord) -> None:
        self.logged(record.levelname, message_of(record))

    def logged(self, level: str, message: str) -> None:
        """Keeps a line logged by this process or one of its readers."""
        self._keep(LEVELS.get(level, level.lower()), message)

    def note(self, message: str) -> None:
        """Keeps a line that the server prints, at RethinkDB's level "notice"."""
        self._keep("notice", message)

    def _keep(self, level: str, message: str) -> None:
        now_ns = self._now_ns()
        if 0 <= self._last_ns - now_ns < CLOCK_STEP_NS:  # timestamps must be unique
            now_ns = self._last_ns + 1
        self._last_ns = now_ns
        self.lines.append(LogLine(now_ns, self._seconds() - self._started_s, level, message[:MAX_LINE_CHARACTERS]))


def logs_table(system: SystemTables, recent: RecentLog, call_members: CallMembers = no_members) -> SystemTable:
    def rows(env: Env, identifier_format: str) -> Iterator[Row]:
        own = system.server_info.server_id
        servers = {server.server_id: server for server in system.all_servers(env.rows.catalog) if server.is_reachable}
        results = {**call_members(env, LOGS, "", servers.keys() - {own}), own: list(recent.lines)}
        for server_id, lines in results.items():
            server = servers[server_id].identifier(identifier_format)
            for line in map(LogLine._make, lines):
                row: LogRow = {
                    "id": [format_timestamp(line.time_ns), server_id],
                    "level": line.level,
                    "message": line.message,
                    "server": server,
                    "timestamp": make_time(line.time_ns / 1e9),
                    "uptime": line.uptime_s,
                }
                yield dict(row)

    return SystemTable(LOGS, rows, write=refuse_writes(LOGS, "system table"), is_listed=True, is_append_only=True)


def format_timestamp(time_ns: int) -> str:
    """`2026-03-01T12:00:00.123456789`, in UTC."""
    seconds, rest = divmod(time_ns, 1_000_000_000)
    return f"{datetime.fromtimestamp(seconds, UTC):%Y-%m-%dT%H:%M:%S}.{rest:09}"
