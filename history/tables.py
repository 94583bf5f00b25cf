"""System tables that query history.

    history          get([db, table, key])                           the versions of a document
                     get([db, table, key, {limit, local}])           the newest of them, newest first
    differences      get([from, to]), get([from, to, [names]])       what changed between two recovery targets
                     get([from, to, {tables, where, rows, ...}])     the same with the rows, page by page
    activity         get([from, to]), get([from, to, seconds])       writes and drops over time
                     get("revision")                                 changes when that has news
    writes           get([since, until]), get([since, until, {...}]) who wrote what, by query
    vault_contents   get(name)                                       what a vault holds now

A worker process computes each row from its key, so these tables support `get` but are empty when scanned.
Meanwhile, `get(["progress", key])` on one of the first four returns the `percent` that is done.

`writes` is open to all users. They see the writes to the tables that they may read, and `admin` also sees catalog
changes. It shows no row values, not even keys. `history` and `differences` are open too, within `past_access`.
"""

import dataclasses
import re
from collections.abc import Callable
from typing import Any, Final

from msgspec import UNSET, Struct
from twisted.internet.defer import ensureDeferred

from rewinddb.backup.service.history_reader import HistoryReader
from rewinddb.backup.service.vault_tasks import VaultTaskRunner
from rewinddb.backup.vaults.planning.recovery_target import parse_recovery_target
from rewinddb.history import table_successors
from rewinddb.history.computed_tables import Compute, OnProgress, with_progress
from rewinddb.history.queries import write_search
from rewinddb.history.queries.activity import MAX_STEPS, FindActivity
from rewinddb.history.queries.diff import DiffPage
from rewinddb.history.queries.past_access import Viewer
from rewinddb.history.queries.restore_jobs import DiffTargets, FindVersions
from rewinddb.history.restore.request import time_to_text
from rewinddb.history.reversals import undrop_command
from rewinddb.model.catalog import Catalog
from rewinddb.model.documents import replace
from rewinddb.model.errors import ReqlOpFailedError
from rewinddb.model.log.catalog_changes import DATABASE, DROPPED, TABLE
from rewinddb.model.log.origin import EXPIRY_USER, SERVER_USER
from rewinddb.model.selection import TableName, parse_name
from rewinddb.model.text.formatting import format_time
from rewinddb.model.users import USERS
from rewinddb.model.values.keys import primary_key_bytes
from rewinddb.reql.context.env import Env
from rewinddb.reql.syntax.driver_syntax import JAVASCRIPT, PYTHON
from rewinddb.server.jobs.documents import EVENT_LOG
from rewinddb.server.system_tables.row_parser import RowParser

MAX_KEYS: Final = 1000  # keys listed per table; the counts include all
MAX_ROWS: Final = 200  # the same limit when rows are included
MAX_SKIP: Final = 1 << 53
DEFAULT_VERSIONS: Final = 100
MAX_VERSIONS: Final = 100_000  # the default array limit
MAX_FINE_RANGE_MS: Final = 15 * 60_000  # the longest range for which `activity` allows steps below a minute


REVISION: Final = "revision"  # a key of `activity`
MAX_WRITES: Final = 1000
WRITES_USAGE: Final = (
    "A row of `writes` is read with get([since, until]) or with a third item, such as "
    "{tables: ['db.table'], user: 'anna'}."
)

_PREVIEW: Final = re.compile(r"planned|preview")


class ActivityRevision(Struct, frozen=True):
    """The row `revision` of `activity`, with the end of the log and the server's time."""

    revision: str
    log_index: int
    time: str


def history_tables(reader: HistoryReader, tasks: VaultTaskRunner, news: Callable[[int], int]) -> dict[str, Compute]:
    """Returns the function of each table by its name. `news` is `WriteNews.latest_ms`."""

    def history(env: Env, key: Any, on_progress: OnProgress) -> object:
        request = replace(parse_history_key(key), viewer=_viewer(env))
        return env.fibers.wait(reader.run(request, user=env.user, on_progress=on_progress))

    def differences(env: Env, key: Any, on_progress: OnProgress) -> object:
        request = replace(parse_diff_key(key), viewer=_viewer(env))
        return env.fibers.wait(
            reader.run(request, request.first, request.second, user=env.user, on_progress=on_progress)
        )

    def activity(env: Env, key: Any, on_progress: OnProgress) -> object:
        if key == REVISION:
            data, now_ms = env.world.data, reader.now_ms()
            return ActivityRevision(_revision(data.catalog, news(now_ms)), data.applied_index, format_time(now_ms))
        # A range excludes its end, and "latest" must include a table that was dropped in the present millisecond.
        request = parse_activity_key(key, reader.now_ms() + 1)
        return env.fibers.wait(reader.run(request, user=env.user, on_progress=on_progress))

    def writes(env: Env, key: Any, on_progress: OnProgress) -> object:
        writes_filter, catalog = parse_writes_key(key, reader.now_ms()), env.world.data.catalog
        ends = list(map(time_to_text, key[:2]))
        since, until = (end if at is None else "" for end, at in zip(ends, _times(ends, reader.now_ms()), strict=True))
        writes_filter = dataclasses.replace(
            writes_filter,
            readable=None if env.permissions is None else table_successors.readable_uuids(catalog, env.user),
            readable_since={} if env.permissions is None else table_successors.readable_periods(catalog, env.user),
            table_uuids=frozenset(table_successors.uuids_named(catalog, writes_filter.tables)),
        )
        lists_kept = writes_filter.only_drops and env.permissions is None  # as `undrop --list` does for `admin`
        kept = frozenset(catalog.name_of(one.table) for one in catalog.kept.values() if lists_kept)
        request = write_search.FindWrites(filter=writes_filter, since=since, until=until, kept=kept)
        work = reader.run(request, since or format_time(writes_filter.from_ms), user=env.user, on_progress=on_progress)
        report: write_search.WritesReport = env.fibers.wait(work)
        rows = [replace(row, changes=list(map(_with_restore_command, row.changes))) for row in report.writes]
        unknown = _unknown_names(catalog, writes_filter, report)
        return replace(
            report, writes=rows, unknown=unknown or UNSET, restricted=_is_restricted(catalog, writes_filter) or UNSET
        )

    def vault_contents(env: Env, key: Any) -> object:
        listing = env.fibers.wait(reader.queue.run(env.user, lambda: reader.list_vault(key)))
        if listing is not None:
            env.fibers.wait(ensureDeferred(tasks.compare_listing(key, listing)))
        return listing

    return {
        "vault_contents": vault_contents,
        "history": with_progress(history),
        "differences": with_progress(differences),
        "activity": with_progress(activity),
        "writes": with_progress(writes),
    }


def _revision(catalog: Catalog, news_ms: int) -> str:
    """Returns a text that changes with each unusual large write, new or dropped table, and job other than a preview."""
    events = catalog.documents(EVENT_LOG)
    newest = next((key for key in sorted(events, reverse=True) if not _PREVIEW.search(events[key]["event"])), "")
    return f"{news_ms} {catalog.next_id} {len(catalog.tables)} {newest}"


def _is_restricted(catalog: Catalog, writes_filter: write_search.WritesFilter) -> bool:
    """Whether the user may not see the writes to some selected table. It reveals nothing about those writes."""
    if writes_filter.readable is None:
        return False
    return not writes_filter.readable.issuperset(
        writes_filter.table_uuids if writes_filter.tables else table_successors.successors(catalog)
    )


def _viewer(env: Env) -> Viewer | None:
    """The present grants decide, even in a query that reads a view or the past."""
    return None if env.permissions is None else table_successors.viewer_of(env.world.data.catalog, env.user)


# -- parsing keys; all raise ReqlError or BadSetting


def parse_history_key(key: Any) -> FindVersions:
    is_valid = isinstance(key, list) and len(key) in (3, 4) and all(isinstance(name, str) for name in key[:2])
    if not is_valid or not all(isinstance(options, dict) for options in key[3:]):
        raise ReqlOpFailedError(
            "A row of `history` is read with get([database, table, primary key]) or, for the newest versions, "
            "get([database, table, primary key, {limit: 20}])."
        )
    primary_key_bytes(key[2])
    parse_name(table := f"{key[0]}.{key[1]}")
    if len(key) == 3:
        return FindVersions(table=table, key=key[2])
    fields = RowParser("history", key[3])
    limit = fields.number("limit", DEFAULT_VERSIONS, 1, MAX_VERSIONS)
    is_local = fields.flag("local", default=False)
    fields.end()
    return FindVersions(table=table, key=key[2], limit=limit, is_local=is_local)


def parse_diff_key(key: Any) -> DiffTargets:
    match [*map(time_to_text, key[:2]), *key[2:]] if isinstance(key, list) else None:
        case [str(first), str(second)]:
            options: dict[str, Any] = {}
        case [str(first), str(second), dict(options)]:
            pass
        case [str(first), str(second), list(names)]:
            options = {"tables": names}
        case [str(first), str(second), list(names), dict(page)]:
            options = {**page, "tables": names}
        case _:
            raise ReqlOpFailedError(
                "A row of `differences` is read with get([from, to]), get([from, to, names]) or "
                "get([from, to, {tables: names, rows: true, skip: 0, limit: 100}])."
            )
    fields = RowParser("differences", options)
    selection, has_rows = fields.selection("tables", "where"), fields.flag("rows", default=False)
    maximum = MAX_ROWS if has_rows else MAX_KEYS
    skip, limit = fields.number("skip", 0, 0, MAX_SKIP), fields.number("limit", maximum, 0, maximum)
    fields.end()
    names = list(map(str, selection.names or ()))
    return DiffTargets(
        first=first, second=second, names=names, page=DiffPage(skip, limit, has_rows), where=selection.where or ()
    )


def parse_activity_key(key: Any, now_ms: int) -> FindActivity:
    whole_days = True
    if isinstance(key, list) and len(key) == 4 and isinstance(key[3], dict):
        key, fields = key[:3], RowParser("activity", key[3])
        whole_days = fields.flag("whole_days", default=True)
        fields.end()
    ends = list(map(time_to_text, key[:2])) if isinstance(key, list) else []
    is_valid = isinstance(key, list) and 2 <= len(key) <= 3 and all(isinstance(end, str) for end in ends)
    step_s = key[2] if is_valid and len(key) == 3 else 60
    if not is_valid or step_s.__class__ is not int or step_s < 1:
        raise ReqlOpFailedError(
            "A row of `activity` is read with get([from, to]) or get([from, to, seconds]), a positive integer."
        )
    low, high = _times(ends, now_ms)
    if low is None or high is None or low >= high:
        raise ReqlOpFailedError("The range of `activity` must be two times, the earlier one first.")
    if step_s < 60 and high - low > MAX_FINE_RANGE_MS:
        raise ReqlOpFailedError("Steps below 60 seconds require a range of up to 15 minutes.")
    if (high - low) // (step_s * 1000) >= MAX_STEPS:
        raise ReqlOpFailedError(f"The range has more than {MAX_STEPS} steps of {step_s} seconds. Use longer steps.")
    return FindActivity(from_ms=low, to_ms=high, step_ms=step_s * 1000, whole_days=whole_days)


def parse_writes_key(key: Any, now_ms: int) -> write_search.WritesFilter:
    ends = list(map(time_to_text, key[:2])) if isinstance(key, list) else []
    if not isinstance(key, list) or not 2 <= len(key) <= 3 or not all(isinstance(end, str) for end in ends):
        raise ReqlOpFailedError(WRITES_USAGE)
    options = key[2] if len(key) == 3 else {}
    if not isinstance(options, dict):
        raise ReqlOpFailedError(WRITES_USAGE)
    since_ms, until_ms = _times(ends, now_ms)
    from_ms, to_ms = since_ms or 0, now_ms if until_ms is None else until_ms  # the worker resolves other targets
    first, last = (parse_recovery_target(end, now_ms).index for end in ends)
    if from_ms > to_ms or (first is not None and last is not None and first > last):
        raise ReqlOpFailedError("The range of `writes` must be two recovery targets, the earlier one first.")
    fields = RowParser("writes", options)
    selection = fields.selection("tables", "key", "where", "user", "address", "tags")
    found = write_search.WritesFilter(
        from_ms,
        to_ms,
        tables=selection.names or (),
        user=selection.user,
        address=selection.address,
        key=primary_key_bytes(selection.keys[0]) if selection.keys else None,
        where=selection.where or (),
        tags=selection.tags or {},
        is_each=fields.flag("each", default=False) or bool(selection.tags),
        largest=fields.flag("largest", default=False),
        folds=fields.flag("fold", default=False),
        counts_jobs=fields.flag("count_jobs", default=False),
        only_drops=fields.flag("drops", default=False),
        limit=fields.number("limit", MAX_WRITES, 1, MAX_WRITES),
    )
    fields.end()
    if found.folds and (found.is_each or found.largest):
        raise ReqlOpFailedError("`fold` cannot be combined with `each`, `largest` or `tags`.")
    if selection.keys and selection.only_table is None:
        raise ReqlOpFailedError("`key` requires exactly one table in `tables`.")
    return found


def _times(targets: list[str], now_ms: int) -> list[int | None]:
    """Returns the time of each recovery target, or None if it is not a time."""
    parsed = (parse_recovery_target(target, now_ms) for target in targets)
    return [now_ms if target.newest else target.time_ms for target in parsed]


def _unknown_names(
    catalog: Catalog, writes_filter: write_search.WritesFilter, report: write_search.WritesReport
) -> list[str]:
    """The requested names that are neither in the log that was read nor in use. Only `admin` learns about users."""
    present = {
        write_search.describe_name(name)
        for name in writes_filter.tables
        if name.database in catalog.databases and name.table in (None, *catalog.databases[name.database].tables)
    }
    unknown, user = [name for name in report.unknown or () if name not in present], writes_filter.user
    has_none = not (report.writes or report.unknown_origin or report.jobs)
    if (
        writes_filter.readable is None
        and has_none
        and user not in (None, EXPIRY_USER, SERVER_USER, *USERS.all(catalog))
    ):
        unknown.append(f"user {user}")
    return unknown


def _with_restore_command(change: write_search.ChangeRow) -> write_search.ChangeRow:
    """Adds to a drop the command that reverses it, or for an index the query."""
    index, change = change.definition, replace(change, definition=UNSET)
    if change.change == DROPPED and change.what in (TABLE, DATABASE):
        return replace(change, bring_back=undrop_command(change.name, change.log_index))
    if not index:
        return change
    database, table, name = change.name.split(".", 2)
    javascript, python = (one.create_index(TableName(database, table), name, index) for one in (JAVASCRIPT, PYTHON))
    return replace(change, bring_back=javascript, bring_back_python=python)
