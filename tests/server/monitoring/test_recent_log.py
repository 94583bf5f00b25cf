"""The system table `logs`, and the issue for a log that cannot be written."""

import io
import logging
from collections.abc import Iterator
from copy import replace
from uuid import UUID

import msgspec
import pytest
from rethinkdb import r

from rewinddb.server.host import log_writer
from rewinddb.server.monitoring.issues import IssueRegistry, log_write_issues
from rewinddb.server.monitoring.recent_log import (
    MAX_LINE_CHARACTERS,
    MAX_LINES,
    RecentLog,
    format_timestamp,
    logs_table,
)
from rewinddb.server.system_tables import SystemTables
from rewinddb.server.system_tables.server_info import ClusterServer
from tests.reql.conftest import SmallWorld

LOGS = r.db("rethinkdb").table("logs")
ISSUES = r.db("rethinkdb").table("current_issues")


class FakeLogFile(io.StringIO):
    """A log file whose disk may be full."""

    is_full = False

    def write(self, text: str) -> int:
        if self.is_full:
            raise OSError(28, "No space left on device")
        return super().write(text)


@pytest.fixture
def tape() -> FakeLogFile:
    return FakeLogFile()


@pytest.fixture
def recent(tape: FakeLogFile) -> Iterator[RecentLog]:
    handler = log_writer.BackgroundHandler(logging.StreamHandler(tape))
    logger = logging.getLogger("rewinddb")
    before = logger.level
    logger.addHandler(handler)
    logger.setLevel("INFO")
    recent = RecentLog(lambda: 1_000_000_000_123_456_789, 1_000_000_000 - 5, lambda: 9.0)
    recent.attach()
    yield recent
    recent.detach()
    logger.removeHandler(handler)
    logger.setLevel(before)


@pytest.fixture
def world(recent: RecentLog) -> SmallWorld:
    world = SmallWorld()
    issues = IssueRegistry()
    errors = lambda: {} if recent.write_error is None else {world.system.server_info.server_id: recent.write_error}  # noqa: E731
    issues.add(log_write_issues(world.system, errors))
    world.system.add(logs_table(world.system, recent), issues.definition())
    return world


def test_row_describes_a_line(world: SmallWorld) -> None:
    logging.getLogger("rewinddb.test").warning("disk %s", "slow", extra={"took_ms": 5})
    assert world.run(LOGS, time_format="raw") == [
        {
            "id": ["2001-09-09T01:46:40.123456789", world.system.server_info.server_id],
            "level": "warn",
            "message": "disk slow took_ms=5",
            "server": "small",
            "timestamp": {"$reql_type$": "TIME", "epoch_time": 1000000000.123, "timezone": "+00:00"},
            "uptime": pytest.approx(5.123, abs=0.01),
        }
    ]


@pytest.mark.slow
def test_simultaneous_lines_get_distinct_timestamps(world: SmallWorld, recent: RecentLog) -> None:
    for number in range(MAX_LINES + 5):
        logging.getLogger("rewinddb.test").info("line %d", number)
    assert len(recent.lines) == MAX_LINES
    assert world.run(LOGS["id"].distinct().count()) == MAX_LINES
    assert world.run(LOGS.order_by(index=r.desc("id")).limit(1)["message"]) == [f"line {MAX_LINES + 4}"]


def test_printed_line_is_a_notice(world: SmallWorld, recent: RecentLog) -> None:
    recent.note('Server ready, "small" 1')
    assert world.run(LOGS.pluck("level", "message")) == [{"level": "notice", "message": 'Server ready, "small" 1'}]


def test_server_rename_is_logged(world: SmallWorld) -> None:
    answer = world.run(r.db("rethinkdb").table("server_config").update({"name": "xyz"}, return_changes=True))
    assert (answer["replaced"], answer["changes"][0]["new_val"]["name"]) == (1, "xyz")
    line = world.run(LOGS.order_by("timestamp").nth(-1).pluck("level", "message", "server"))
    assert line == {"level": "info", "message": "Changed server's name from `small` to `xyz`.", "server": "xyz"}
    world.run(r.db("rethinkdb").table("server_config").update({"tags": ["default", "a"]}))
    assert world.run(LOGS.count()) == 1


def test_lines_of_other_servers_are_included() -> None:
    world = SmallWorld()
    own, other = world.system.server_info, replace(world.system.server_info, server_id=str(UUID(int=5)), name="beta")
    world.system = SystemTables(
        own, list_servers=lambda server_info, catalog: [ClusterServer(one, (), 0) for one in (server_info, other)]
    )
    here, there = (RecentLog(lambda at=at: at * 1_000_000_000, 0, lambda: 0.0) for at in (7, 5))
    here.note("here")
    there.note("there")
    results = msgspec.msgpack.decode(msgspec.msgpack.encode(list(there.lines)))
    world.system.add(logs_table(world.system, here, lambda env, subject, about, ids: dict.fromkeys(ids, results)))
    rows = world.run(LOGS.order_by("timestamp").pluck("id", "message", "server", "uptime"))
    assert rows == [
        {"id": ["1970-01-01T00:00:05.000000000", other.server_id], "message": "there", "server": "beta", "uptime": 5},
        {"id": ["1970-01-01T00:00:07.000000000", own.server_id], "message": "here", "server": "small", "uptime": 7},
    ]


def test_long_line_is_truncated(recent: RecentLog) -> None:
    logging.getLogger("rewinddb.test").error("x" * 100_000)
    assert len(recent.lines[-1].message) == MAX_LINE_CHARACTERS


def test_write_error_is_an_issue_until_a_write_succeeds(world: SmallWorld, tape: FakeLogFile) -> None:
    logger = logging.getLogger("rewinddb.test")
    logger.info("fine")
    assert log_writer.flush(60)
    assert world.run(ISSUES.count()) == 0
    tape.is_full = True
    logger.info("lost")
    assert log_writer.flush(60)
    issue = world.run(ISSUES.nth(0))
    assert (issue["type"], issue["critical"]) == ("log_write_error", False)
    assert issue["info"] == {"message": "[Errno 28] No space left on device", "servers": ["small"]}
    assert world.run(ISSUES.get(issue["id"])) == issue
    tape.is_full = False
    logger.info("fine again")
    assert log_writer.flush(60)
    assert world.run(ISSUES.count()) == 0
    assert world.run(LOGS["message"]) == ["fine", "lost", "fine again"]


def test_timestamp_format() -> None:
    assert format_timestamp(0) == "1970-01-01T00:00:00.000000000"


def test_clock_step_does_not_affect_uptime():
    clock = {"system": 5_000 * 1_000_000_000, "seconds": 50.0}
    recent = RecentLog(lambda: clock["system"], 4_900, lambda: clock["seconds"])
    recent.note("before")
    recent.note("at once")
    clock |= {"system": 4_400 * 1_000_000_000, "seconds": 60.0}
    recent.note("after")
    assert [(line.time_ns // 1_000_000_000, line.uptime_s) for line in recent.lines] == [
        (5_000, 100),
        (5_000, 100),
        (4_400, 110),
    ]
    assert recent.lines[0].time_ns < recent.lines[1].time_ns
