"""System tables that query history, with rows computed on request.

    history       get([db, table, key])                         the versions of a document
    differences   get([from, to]) or get([from, to, [names]])   what changed between two recovery targets
                  get([from, to, [names], {rows, skip, limit}]) the same with the rows, page by page
    activity      get([from, to]) or get([from, to, seconds])   writes and drops over time
    writes        get([since, until, {...}])                    who wrote what, by query (writes_table)
    vault_contents   get(name)                                  what a vault holds now

A worker process computes each row from its key, so these tables support `get` but are empty when scanned.
"""

from __future__ import annotations

from typing import Any, Final

from rewinddb.backup.service.restore.history_reader import HistoryReader
from rewinddb.backup.service.restore.request import time_to_text
from rewinddb.backup.service.writes_table import writes_table
from rewinddb.backup.vaults.recovery_target import parse_recovery_target
from rewinddb.model.errors import BadSetting, ReqlOpFailedError, RewindError
from rewinddb.model.keys import primary_key_bytes
from rewinddb.model.selection import parse_name
from rewinddb.reql.env import Env
from rewinddb.server.system_tables import SystemTable
from rewinddb.server.system_tables.server_info import Row

MAX_KEYS: Final = 1000  # keys listed per table; the counts include all
MAX_ROWS: Final = 200  # the same limit when rows are included
MAX_STEPS: Final = 2000
MAX_FINE_RANGE_MS: Final = 15 * 60_000  # the longest range for which `activity` allows steps below a minute


def history_tables(past: HistoryReader) -> list[SystemTable]:

    def history(env: Env, key: Any, form: str) -> Row:
        if not isinstance(key, list) or len(key) != 3 or not all(isinstance(name, str) for name in key[:2]):
            raise ReqlOpFailedError("A row of `history` is read with get([database, table, primary key]).")
        primary_key_bytes(key[2])
        return _wait_for_row(env, key, lambda: past.versions(f"{key[0]}.{_table(key)}", key[2]))

    def differences(env: Env, key: Any, form: str) -> Row:
        first, second, names, page = _parse_diff_key(key)
        return _wait_for_row(env, key, lambda: past.differences(first, second, names, *page))

    def activity(env: Env, key: Any, form: str) -> Row:
        from_ms, to_ms, step_ms = _parse_activity_key(key, past.now_ms())
        return _wait_for_row(env, key, lambda: past.activity(from_ms, to_ms, step_ms))

    def contents(env: Env, key: Any, form: str) -> Row | None:
        access = past.vault_access(key)
        return None if access is None else _wait_for_row(env, key, lambda: past.look(access))

    return [
        SystemTable("vault_contents", lambda env, form: (), row=contents, admin_only=True),
        SystemTable("history", lambda env, form: (), row=history, admin_only=True),
        SystemTable("differences", lambda env, form: (), row=differences, admin_only=True),
        SystemTable("activity", lambda env, form: (), row=activity, admin_only=True),
        writes_table(past.writes, past.now_ms, _wait_for_row),
    ]


def _parse_diff_key(key: Any) -> tuple[str, str, list[str], tuple[int, int, bool]]:
    """Parses a key of `differences` into (from, to, names, (limit, skip, rows))."""
    parts: list[Any] = key if isinstance(key, list) and 2 <= len(key) <= 4 else [None, None]
    default: list[Any] = [[], {}]
    first, second, names, page = [*map(time_to_text, parts[:2]), *parts[2:], *default[len(parts) - 2 :]]
    is_valid = isinstance(first, str) and isinstance(second, str) and isinstance(page, dict)
    if not is_valid or not isinstance(names, list) or not all(isinstance(name, str) for name in names):
        raise ReqlOpFailedError(
            "A row of `differences` is read with get([from, to]), get([from, to, names]) or "
            "get([from, to, names, {rows: true, skip: 0, limit: 100}])."
        )
    return first, second, names, _parse_page(page)


def _parse_page(page: dict[str, Any]) -> tuple[int, int, bool]:
    """Parses the page options of `differences` into (limit, skip, rows)."""
    has_rows = page.get("rows", False)
    skip, limit = (
        page.get(name, default) for name, default in (("skip", 0), ("limit", MAX_ROWS if has_rows else MAX_KEYS))
    )
    maximum = MAX_ROWS if has_rows else MAX_KEYS
    if set(page) - {"rows", "skip", "limit"} or has_rows.__class__ is not bool:
        raise ReqlOpFailedError("A page of `differences` has the fields `rows` (true or false), `skip` and `limit`.")
    if skip.__class__ is not int or limit.__class__ is not int or skip < 0 or not 0 <= limit <= maximum:
        raise ReqlOpFailedError(f"`skip` must be an integer from 0, and `limit` one from 0 to {maximum}.")
    return limit, skip, has_rows


def _parse_activity_key(key: Any, now_ms: int) -> tuple[int, int, int]:
    """Parses a key of `activity` into (from, to, step) in milliseconds."""
    ends = list(map(time_to_text, key[:2])) if isinstance(key, list) else []
    is_valid = isinstance(key, list) and 2 <= len(key) <= 3 and all(isinstance(end, str) for end in ends)
    step_s = key[2] if is_valid and len(key) == 3 else 60
    if not is_valid or step_s.__class__ is not int or step_s < 1:
        raise ReqlOpFailedError(
            "A row of `activity` is read with get([from, to]) or get([from, to, seconds]), a positive integer."
        )
    try:
        moments = [parse_recovery_target(end, now_ms) for end in ends]
    except BadSetting as error:
        raise ReqlOpFailedError(str(error)) from error
    low, high = (now_ms if moment.newest else moment.time_ms for moment in moments)
    if low is None or high is None or low >= high:
        raise ReqlOpFailedError("The range of `activity` must be two times, the earlier one first.")
    if step_s < 60 and high - low > MAX_FINE_RANGE_MS:
        raise ReqlOpFailedError("Steps below 60 seconds require a range of up to 15 minutes.")
    if (high - low) // (step_s * 1000) >= MAX_STEPS:
        raise ReqlOpFailedError(f"The range has more than {MAX_STEPS} steps of {step_s} seconds. Use longer steps.")
    return low, high, step_s * 1000


def _table(key: Any) -> str:
    try:
        parse_name(f"{key[0]}.{key[1]}")
    except BadSetting as error:
        raise ReqlOpFailedError(str(error)) from error
    return str(key[1])


def _wait_for_row(env: Env, key: Any, ask: Any) -> Row:
    try:
        found: Row = env.fibers.wait(ask())
    except RewindError as error:
        raise ReqlOpFailedError(str(error)) from error
    return {"id": key, **found}
