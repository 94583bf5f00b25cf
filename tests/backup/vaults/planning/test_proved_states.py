"""Which recovery targets of a replica are proved, read from a vault. Entry N has the time of N seconds."""

import pytest

from rewinddb.backup.recovery.reading import growing_log
from rewinddb.backup.recovery.reading.target_scan import scan_to_target
from rewinddb.backup.recovery.restore.gap_report import judge_tables
from rewinddb.backup.vaults.planning.replication_gaps import COPY_STATES, LOOKAHEAD_MS
from rewinddb.model.documents import delete_effect, put_effect
from rewinddb.model.text.formatting import format_time
from tests.backup.scripted_history import ScriptedHistory, drop_table, put_row

PROVED = None


def in_sync(since_ms, lost_ms=0, **fields):
    return put_effect(COPY_STATES, "1", {"in_step": True, "since_ms": since_ms, "lost_ms": lost_ms, **fields})


def lost(since_ms, **fields):
    return put_effect(COPY_STATES, "1", {"in_step": False, "since_ms": since_ms, **fields})


@pytest.fixture
def past(tmp_path):
    """Table 1 is proved at 1.9 seconds, and gets a row in entry 3."""
    past = ScriptedHistory(tmp_path)
    past.image(past.write(in_sync(500, proved_ms=1900, proved_index=1)))
    past.write(put_row(1, 1))
    return past


def nearest(past, to):
    """Returns the proved times around a target, or PROVED."""
    source = past.source(to if isinstance(to, str) else format_time(to))
    scan = scan_to_target(source)
    [verdict] = judge_tables(source, scan, scan.state.catalog.tables.values()).values()
    return verdict.gap and (verdict.before, verdict.after)


def test_log_that_ends_before_the_next_proof_proves_only_an_unchanged_state(past):
    past.ship()
    assert [nearest(past, to) for to in ("index:2", "latest", 2500)] == [PROVED, *[(format_time(1900), None)] * 2]


def test_heartbeat_proves_all_tables_in_sync(past):
    past.write(put_effect(COPY_STATES, "seen", {"seen_ms": 4000, "proved_ms": 3500}))
    past.ship()
    assert [nearest(past, to) for to in ("index:3", 3500, 3501)] == [PROVED, PROVED, (format_time(3500), None)]


def test_end_of_a_long_gap_is_found_beyond_a_withdrawn_period(past):
    past.write(lost(1901))
    past.later_ms = 10 * LOOKAHEAD_MS
    past.write(in_sync(600_000, 1901, proved_ms=600_000))
    past.write(in_sync(605_000, 600_000, proved_ms=605_000))
    past.ship()
    assert nearest(past, 2500) == (format_time(1900), format_time(605_000))


def test_backup_is_proved_within_a_gap_but_its_time_is_not(past):
    past.write(lost(1901, in_backup=True))
    past.write(lost(1901))
    past.ship()
    assert [nearest(past, to) is PROVED for to in ("index:4", 4000, "index:5")] == [True, False, False]


@pytest.mark.parametrize("is_by_drop", [True, False])
def test_drop_is_no_gap_unless_the_feed_had_ended_before(past, is_by_drop):
    past.write(lost(1901))
    past.write(*[lost(1901, dropped=True)] * is_by_drop, drop_table(1), delete_effect(COPY_STATES, "1"))
    past.ship()
    assert nearest(past, "before-drop:shop.orders") == (PROVED if is_by_drop else (format_time(1900), None))


@pytest.mark.parametrize("left_over", [{}, {"proved_ms": 1900}])
def test_period_of_a_release_without_proofs_stays_valid(past, left_over):
    past.write(in_sync(3900, 1901, **left_over))
    past.write(put_row(1, 2))
    past.ship()
    assert nearest(past, "latest") is nearest(past, 4500) is PROVED


@pytest.mark.parametrize(
    ("outcome", "expected", "polls"),
    [
        (in_sync(500, proved_ms=20_000, proved_index=20), PROVED, 20),
        (lost(1901), (format_time(1900), None), 20),
        (put_row(1, 2), (format_time(1900), None), 35),  # then the server stops
    ],
)
def test_proof_of_a_fixed_target_is_awaited_while_the_vault_grows(past, monkeypatch, outcome, expected, polls):
    slept, coming = [], [outcome, *[put_row(1, 1)] * 19]

    def archive_one_entry(seconds):
        slept.append(seconds)
        if coming:
            past.ship((past.write(coming.pop()),) * 2)

    past.ship()
    monkeypatch.setattr(growing_log, "sleep", archive_one_entry)
    monkeypatch.setattr(growing_log, "wall_seconds", lambda: past.last_index)
    assert (nearest(past, "latest"), len(slept)) == (expected, polls)
