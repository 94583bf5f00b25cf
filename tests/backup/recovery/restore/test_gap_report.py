"""Replication gaps at a recovery target, which the log may record only later."""

from pathlib import Path
from typing import Any

import pytest

from rewinddb.backup.recovery.restore.gap_report import LOOKAHEAD_MS, gaps_at_restore, scan_ahead_for_gaps
from rewinddb.backup.recovery.restore.rebuild import RebuildResult
from rewinddb.backup.vaults.format.manifest import SliceName
from rewinddb.backup.vaults.planning.replication_gaps import COPY_STATES, ReplicationGaps
from rewinddb.model.log.effect import Effect, Kind
from tests.backup.history_requests import diff_targets, read_catalog, read_tables
from tests.backup.plain_source import ComputedLog
from tests.backup.scripted_history import RecordingPipe, ScriptedHistory, drop_table, put_row, second


def in_sync(table_id: int, lost_ms: int, since_ms: int) -> Effect:
    document = {"in_step": True, "since_ms": since_ms, "lost_ms": lost_ms}
    return (int(Kind.PUT_SYSTEM), COPY_STATES, str(table_id), document)


def lost(table_id: int, since_ms: int) -> Effect:
    return (int(Kind.PUT_SYSTEM), COPY_STATES, str(table_id), {"in_step": False, "since_ms": since_ms})


@pytest.fixture
def past(tmp_path: Path) -> ScriptedHistory:
    """Both tables are replicated, and in sync at entry 3."""
    past = ScriptedHistory(tmp_path)
    past.image(past.write(in_sync(1, 0, 500), in_sync(2, 0, 500)))
    return past.fill(3)


def reported_gaps(past: ScriptedHistory, to: str) -> list[dict[str, Any]]:
    """Returns the gaps that a restore reports, and checks that the other jobs agree."""
    job = {"vault": past.access, "to": to, "names": [], "now_ms": 0, "dry_run": True}
    found = read_tables(job, RecordingPipe())
    reported, index = found.get("not_in_step", []), found["log_index"]
    rebuilt = RebuildResult(index, 1, found["time_ms"], 0, past.state(index)[0], {})
    assert gaps_at_restore(rebuilt, past.source(to)) == reported
    effects = read_catalog(job, RecordingPipe())["effects"]
    marked = [{"table": ("shop.orders", "shop.notes")[one[1] - 1], **one[2]["not_in_step"]} for one in effects[3:]]
    assert marked[::-1] == reported
    return reported


@pytest.mark.parametrize("pause_ms", [0, 3_600_000])
@pytest.mark.parametrize("too_late_ms", [0, 1])
def test_gap_recorded_within_lookahead_is_reported(past: ScriptedHistory, pause_ms: int, too_late_ms: int) -> None:
    """The server may have been down until that entry. A new leader's entry has no timestamp."""
    past.write()
    past.later_ms = pause_ms
    past.write(put_row(1, 1))
    past.later_ms += LOOKAHEAD_MS - 2000
    past.write(put_row(1, 1))
    past.later_ms += too_late_ms
    past.write(lost(1, 2500), lost(2, 3000))
    past.later_ms -= 2000
    past.write(in_sync(2, 3000, 4000))  # the clock was set back
    past.ship((1, 2), (3, 6), (7, 7), (8, 8))
    assert reported_gaps(past, "index:3") == [
        {"table": "shop.notes", "since": second(3), "until": second(4)},
        {"table": "shop.orders", "since": second(2.5), "until": None},
    ] * (not too_late_ms)


def test_requested_time_is_used_instead_of_entry_time(past: ScriptedHistory) -> None:
    past.write(in_sync(1, 3200, 3800))
    past.ship()
    gap = {"table": "shop.orders", "since": second(3.2), "until": second(3.8)}
    assert [reported_gaps(past, to) for to in ("index:3", second(3.5), second(3.8))] == [[], [gap], []]


def test_earlier_state_changes_are_not_applied_twice(past: ScriptedHistory) -> None:
    past.write(in_sync(1, 3100, 3200))
    past.write(in_sync(1, 3300, 3400), lost(1, 4000))
    past.fill(6).ship((1, 4), (5, 6))
    assert reported_gaps(past, "index:5") == [{"table": "shop.orders", "since": second(4), "until": None}]


def test_diff_reports_gaps_between_targets(past: ScriptedHistory) -> None:
    past.write(in_sync(2, 3200, 3400))
    past.write(drop_table(2))
    past.write(in_sync(1, 5200, 5400))
    past.ship()
    notes = {"table": "shop.notes", "since": second(3.2), "until": second(3.4)}
    orders = {"table": "shop.orders", "since": second(5.2), "until": second(5.4)}
    for first, last, names, reported in (
        ("index:3", "index:5", [], [notes]),
        (second(3.5), "index:5", [], []),
        ("index:3", second(5.3), [], [notes, orders]),
        ("index:3", second(5.3), ["shop.orders"], [orders]),
    ):
        job = {"vault": past.access, "from": first, "to": last, "names": names, "now_ms": 0}
        assert diff_targets(job, RecordingPipe()).get("not_in_step", []) == reported


def test_damage_after_target_does_not_fail_restore(past: ScriptedHistory, caplog: Any) -> None:
    past.write(lost(1, 2500))
    past.damage(past.fill(5).ship((1, 3), (4, 4), (5, 5))[-1])
    assert reported_gaps(past, "index:3") == [{"table": "shop.orders", "since": second(2.5), "until": None}]
    assert "entry 3" in caplog.text


def test_no_lookahead_without_replicated_tables(tmp_path: Path) -> None:
    past = ScriptedHistory(tmp_path).fill(3)
    log = ComputedLog([SliceName(1, 3, 1000, 3000)], lambda index: pytest.fail("it is read"))
    scan_ahead_for_gaps(ReplicationGaps(past.state(2)[0]), log, 2, 2000)
