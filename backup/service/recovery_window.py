"""Computes the recovery window: how far back undo and restore can go, for `rethinkdb.restorable` and issues.

It is based on what a restore would use: the local checkpoints and each vault's latest listing.
"""

from collections.abc import Callable, Iterable, Iterator
from typing import Any, Final, NotRequired, TypedDict

import msgspec

from rewinddb.backup.service.checkpoints.window_start import Reason
from rewinddb.backup.vaults.planning.inventory import VaultListing
from rewinddb.backup.vaults.planning.replication_gaps import GapReport
from rewinddb.model.issue import Issue
from rewinddb.model.text.formatting import format_duration
from rewinddb.model.values.pseudo_time import make_time
from rewinddb.reql.context.env import Env
from rewinddb.server.jobs.documents import Timestamp
from rewinddb.server.system_tables import Row, SystemTable

TOLERANCE_MS: Final = 2 * 3_600_000  # tolerance: checkpoints are up to an hour apart, and the first follows startup
EVERYTHING: Final = "everything"  # ID of the row for all tables


class RestorableRow(TypedDict):
    """A row of `rethinkdb.restorable`. Its `id` is EVERYTHING or the name of a table."""

    id: str
    since: Timestamp | None
    description: str
    not_in_step: NotRequired[list[GapReport]]


class RecoveryWindow(msgspec.Struct, frozen=True):
    """The recovery window.

    Attributes:
        since_ms: the oldest restorable time; None if nothing can be restored.
        less: tables with a shorter window, and its start, or None if they have none.
    """

    since_ms: int | None
    less: dict[str, int | None] = {}

    def covers(self, name: str, time_ms: int) -> bool:
        """Whether a table, or a database, can be recovered as it was before a write at this time."""
        since_ms = self.less.get(name, self.since_ms)
        return since_ms is not None and since_ms < time_ms


def compute_recovery_window(
    checkpoints_since_ms: int | None, listings: Iterable[VaultListing], tables: Iterable[tuple[str, str]]
) -> RecoveryWindow:
    """Computes the window from the oldest local checkpoint and the vaults. `tables` holds (database, table)."""
    windows = [window for listing in listings for window in listing.reaches]
    full = [window.since_ms for window in windows if not window.selection]
    if checkpoints_since_ms is not None:
        full.append(checkpoints_since_ms)
    if full:
        return RecoveryWindow(min(full))

    def earliest(*names: str) -> int | None:
        return min((window.since_ms for window in windows if {*names} & {*window.selection}), default=None)

    by_table = {f"{database}.{table}": earliest(database, f"{database}.{table}") for database, table in tables}
    since_ms = min((since_ms for since_ms in by_table.values() if since_ms is not None), default=None)
    return RecoveryWindow(
        since_ms, {name: later for name, later in by_table.items() if since_ms is not None and later != since_ms}
    )


def describe_window(window: RecoveryWindow, now_ms: int) -> str:
    if window.since_ms is None:
        return "Nothing can be undone or restored: no checkpoint or backup is followed by a complete log."
    text = f"Queries of the last {format_duration((now_ms - window.since_ms) / 1000)} can be undone."
    return " ".join([text, *(_describe_table_window(name, since_ms, now_ms) for name, since_ms in window.less.items())])


def _describe_table_window(name: str, since_ms: int | None, now_ms: int) -> str:
    if since_ms is None:
        return f"Queries on {name} cannot be undone: no backup has that table."
    return f"On {name}, only those of the last {format_duration((now_ms - since_ms) / 1000)}."


def recovery_window_issues(
    window: RecoveryWindow, now_ms: int, desired_ms: int, reason: Reason | None = None
) -> Iterator[Issue]:
    """Yields issues where the window does not reach back to `desired_ms`. `reason` is why local history is gone."""
    backup = "a vault and take a backup: `rewinddb vault add`, `rewinddb backup`."
    if reason is None or reason is Reason.SHARE:
        advice = f"Give checkpoints more of the disk (`checkpoints.disk_percent`), or add {backup}"
    else:
        remedy = "Free some space, or add" if reason is Reason.SHORTAGE else "To be independent of it, add"
        advice = f"The local history was deleted because {reason.value}. {remedy} {backup}"
    late_ms = desired_ms + TOLERANCE_MS
    if window.since_ms is None or window.since_ms > late_ms:
        info = {"since": _time(window.since_ms)}
        yield Issue.warning("past_short", EVERYTHING, f"{describe_window(window, now_ms)} {advice}", info)
    for name, since_ms in window.less.items():
        if since_ms is None or since_ms > late_ms:
            text = f"{_describe_table_window(name, since_ms, now_ms)} {advice}"
            yield Issue.warning("past_short", name, text, {"table": name, "since": _time(since_ms)})


def restorable_table(
    window: Callable[[], RecoveryWindow | None],
    now_ms: Callable[[], int],
    gaps: Callable[[int], list[GapReport]] = lambda since_ms: [],
) -> SystemTable:
    """Builds `rethinkdb.restorable`: the overall recovery window with its `gaps`, and the tables with a shorter one."""

    def rows(env: Env, identifier_format: str) -> Iterator[Row]:
        known = window()
        if known is None:
            return  # there is no leader
        overall = RestorableRow(
            id=EVERYTHING, since=_time(known.since_ms), description=describe_window(known, now_ms())
        )
        if not_in_step := gaps(known.since_ms or 0):
            overall["not_in_step"] = not_in_step
        yield {**overall}
        for name, since_ms in known.less.items():
            description = _describe_table_window(name, since_ms, now_ms())
            yield {**RestorableRow(id=name, since=_time(since_ms), description=description)}

    return SystemTable("restorable", rows, admin_only=True)


def _time(time_ms: int | None) -> Any:
    return None if time_ms is None else make_time(time_ms / 1000)
