"""The recovery window: how it is computed, described and reported as an issue."""

import pytest

from rewinddb.backup.service.recovery_window import (
    RecoveryWindow,
    compute_recovery_window,
    describe_window,
    recovery_window_issues,
)
from rewinddb.backup.vaults.planning.inventory import SelectionWindow, VaultListing

HOUR_MS, DAY_MS = 3_600_000, 86_400_000
NOW_MS = 100 * DAY_MS
TABLES = [("shop", "items"), ("shop", "carts"), ("logs", "events")]


def vault(**days):
    """A listing with windows of so many days, for everything or for a database or table."""
    windows = [
        SelectionWindow([] if name == "everything" else [name.replace("__", ".")], NOW_MS - ago * DAY_MS)
        for name, ago in days.items()
    ]
    return VaultListing(url="", reaches=windows)


def test_longest_window_counts():
    assert compute_recovery_window(NOW_MS - DAY_MS, [], TABLES) == RecoveryWindow(NOW_MS - DAY_MS)
    assert compute_recovery_window(
        NOW_MS - DAY_MS, [vault(everything=9), vault(everything=5)], TABLES
    ) == RecoveryWindow(NOW_MS - 9 * DAY_MS)
    assert compute_recovery_window(None, [], TABLES) == RecoveryWindow(None)


def test_tables_outside_the_backups_are_listed():
    found = compute_recovery_window(None, [vault(shop=9, shop__carts=3)], TABLES)
    assert found == RecoveryWindow(NOW_MS - 9 * DAY_MS, {"logs.events": None})
    found = compute_recovery_window(None, [vault(shop__items=9, shop__carts=3)], TABLES[:2])
    assert found == RecoveryWindow(NOW_MS - 9 * DAY_MS, {"shop.carts": NOW_MS - 3 * DAY_MS})
    assert describe_window(found, NOW_MS) == (
        "Queries of the last 9 days can be undone. On shop.carts, only those of the last 3 days."
    )


@pytest.mark.parametrize(
    ("ago_ms", "said"),
    [
        (9 * DAY_MS + 5, "9 days"),
        (DAY_MS, "24 hours"),
        (26 * HOUR_MS, "26 hours"),
        (HOUR_MS + 5, "60 minutes"),
        (70_000, "70 seconds"),
    ],
)
def test_duration_is_described_in_natural_units(ago_ms, said):
    assert describe_window(RecoveryWindow(NOW_MS - ago_ms), NOW_MS) == f"Queries of the last {said} can be undone."


def test_window_shorter_than_desired_is_an_issue():
    required_ms = NOW_MS - DAY_MS
    assert list(recovery_window_issues(RecoveryWindow(NOW_MS - DAY_MS), NOW_MS, required_ms)) == []
    assert list(recovery_window_issues(RecoveryWindow(NOW_MS - 23 * HOUR_MS), NOW_MS, required_ms)) == []
    [issue] = recovery_window_issues(RecoveryWindow(NOW_MS - 5 * HOUR_MS), NOW_MS, required_ms)
    assert "last 5 hours" in issue.description and "checkpoints.disk_percent" in issue.description
    assert (issue.about, issue.is_critical, issue.info["since"]["epoch_time"]) == (
        "everything",
        False,
        (NOW_MS - 5 * HOUR_MS) // 1000,
    )
    [issue] = recovery_window_issues(RecoveryWindow(None), NOW_MS, required_ms)
    assert issue.description.startswith("Nothing can be undone")
    [issue] = recovery_window_issues(RecoveryWindow(NOW_MS - 9 * DAY_MS, {"logs.events": None}), NOW_MS, required_ms)
    assert issue.description.startswith("Queries on logs.events cannot") and issue.info["table"] == "logs.events"
    assert (issue.about, issue.is_critical) == ("logs.events", False)
    assert list(recovery_window_issues(RecoveryWindow(None), NOW_MS, NOW_MS)) != [], "nothing at all is known"
