"""Creates the databases, tables, indexes and write hooks that an archive describes.

Indexes are created after the rows, because building them once is cheaper. So are hooks, which must not alter restored
rows. Anything that would stop a restore is checked before the first object is created.
"""

import time
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass
from typing import Any, Literal

from rewinddb.dump.cleanup import CreatedObjects
from rewinddb.dump.driver_client import RAW_FORMATS, DriverSession, PermissionDenied, is_rewinddb, r, table_configs
from rewinddb.dump.formats.archive_format import IndexInfo, TableInfo
from rewinddb.dump.loader import LoadedTable
from rewinddb.dump.progress import ProgressBar
from rewinddb.dump.server_versions import ServerVersion, create_index, has_write_hooks
from rewinddb.dump.stored_functions import is_same_index
from rewinddb.model.backoff import Backoff
from rewinddb.model.documents import Row
from rewinddb.model.errors import ToolFailed
from rewinddb.model.selection import TableName
from rewinddb.model.table_definition import (
    DEFAULT_SETTINGS,
    EXPIRY,
    SCHEMA,
    UNIQUE,
    constraint_names,
    expiring_notice,
    paused_notice,
    valid_settings,
)
from rewinddb.model.text.formatting import plural

_MIN_POLL_S, _MAX_POLL_S = 0.01, 0.5
_READY_TIMEOUT_S = 60

Readiness = Literal["ready_for_reads", "ready_for_writes", "all_replicas_ready"]


@dataclass(frozen=True)
class TableLoadPlan:
    """A table to load, with its source and target names. `has_keys` says whether every row has a primary key."""

    source: TableName
    target: TableName
    info: TableInfo
    has_keys: bool = True


def wait_for_table(session: DriverSession, name: TableName, readiness: Readiness) -> None:
    """Waits for an existing table, since RethinkDB already lists one while it is still creating it.

    A timeout is no error: the caller may need only the available shards, and its queries fail on any other.
    """
    try:
        _require_ready(session, name, readiness)
    except ToolFailed as error:
        if "Timed out while waiting for tables" not in str(error):
            raise


def _require_ready(session: DriverSession, name: TableName, readiness: Readiness) -> None:
    table = r.db(name.database).table(name.table)
    session.run(f"wait for {name} to be available", table.wait(wait_for=readiness, timeout=_READY_TIMEOUT_S))


def wait_for_new_table(session: DriverSession, name: TableName) -> None:
    """RethinkDB may still be placing its replicas. In RewindDB every member is a replica, and one may be down."""
    _require_ready(session, name, "ready_for_writes" if is_rewinddb(session) else "all_replicas_ready")


def prepare_tables(
    session: DriverSession,
    plans: Sequence[TableLoadPlan],
    version: ServerVersion,
    created: CreatedObjects,
    *,
    force: bool,
    create: dict[str, Any],
) -> dict[TableName, LoadedTable]:
    """Creates missing databases and tables, records them in `created`, and returns the tables by source name.

    Raises ToolFailed before creating anything if a table exists and `force` is not set, or if it has another primary
    key. `version` is the server's; `create` holds table options such as shards and replicas.
    """
    # `get_write_hook` would need the `config` permission, even on a table without a hook.
    existing = table_configs(session, "primary_key", *(("write_hook",) if has_write_hooks(version) else ()))
    present = [plan for plan in plans if plan.target in existing]
    if present and not force:
        raise ToolFailed(_tables_exist_message(present))
    for plan in plans:
        key = existing[plan.target]["primary_key"] if plan.target in existing else None
        expected = plan.info.primary_key or create.get("primary_key")
        if key is not None and expected not in (None, key):
            raise ToolFailed(
                f"Table '{plan.target}' already exists with a different primary key: {key} (expected: {expected})"
            )
    databases = sorted({plan.target.database for plan in plans})
    missing = r.expr(databases).set_difference(r.db_list())
    result = session.run(f"ensure dbs: {', '.join(databases)}", missing.for_each(lambda name: r.db_create(name)))
    created.record_databases(result)
    tables = {}
    for plan in plans:
        tables[plan.source] = table = _prepare_table(session, plan, existing.get(plan.target), created, create)
        created.loaded.append(table)
    return tables


def _tables_exist_message(plans: list[TableLoadPlan]) -> str:
    names = sorted(str(plan.target) for plan in plans)
    doubled = (
        ""
        if all(plan.has_keys for plan in plans)
        else ".\nRows without a primary key that were already imported would be duplicated"
    )
    if len(names) == 1:
        return f"Table '{names[0]}' already exists, run with --force to import into the existing table{doubled}"
    listed = "\n  ".join(names)
    return (
        f"The following tables already exist, run with --force to import into the existing tables:\n  {listed}{doubled}"
    )


def _prepare_table(
    session: DriverSession, plan: TableLoadPlan, config: Row | None, created: CreatedObjects, create: dict[str, Any]
) -> LoadedTable:
    """`config` is that of the table if it exists."""
    if config is not None:
        wait_for_table(session, plan.target, "ready_for_writes")
        return LoadedTable(plan.target, config["primary_key"], is_new=False, has_hook=bool(config.get("write_hook")))
    database = r.db(plan.target.database)
    table = database.table(plan.target.table)
    options = {**create, "primary_key": plan.info.primary_key or create.get("primary_key", "id")}
    missing = r.expr([plan.target.table]).set_difference(database.table_list())
    make = missing.for_each(lambda name: database.table_create(name, **options))
    created.record_table(plan.target, session.run(f"create table: {plan.target}", make))
    wait_for_new_table(session, plan.target)
    settings = valid_settings(plan.info.settings)
    if not settings.items() <= DEFAULT_SETTINGS.items():
        session.run(f"settings of {plan.target}", table.config().update(settings))
    return LoadedTable(plan.target, options["primary_key"], is_new=True)


def index_functions(session: DriverSession, name: TableName) -> dict[str, Row]:
    """Returns the serialized function of each index of a table, by name."""
    status = session.run(f"indexes of {name}", r.db(name.database).table(name.table).index_status(), **RAW_FORMATS)
    return {index["index"]: index["function"] for index in status}


def has_index(present: Mapping[str, Row], index: IndexInfo) -> bool:
    """Whether a table with these `index_functions` has the index, with an equivalent function."""
    return index.name in present and index.function is not None and is_same_index(present[index.name], index.function)


def restore_indexes(
    session: DriverSession,
    plans: Sequence[TableLoadPlan],
    version: ServerVersion,
    warn: Callable[[str], None],
    bar: ProgressBar | None = None,
) -> int:
    """Creates the indexes, waits for them and returns their number. A rejected index causes a warning.

    An existing index with another function is replaced, unless a constraint depends on it.
    """
    created: dict[TableName, list[str]] = {}
    for plan in plans:
        table = r.db(plan.target.database).table(plan.target.table)
        present = index_functions(session, plan.target) if plan.info.indexes else {}
        for index in plan.info.indexes:
            where = f"{plan.target}:{index.name}"
            if index.function is None:
                warn(f"The index {where} was not restored: {index.problem()}.")
                continue
            try:
                if not has_index(present, index):
                    if index.name in present:
                        _drop_plain_index(session, plan.target, index.name)
                    create_index(session, f"create index: {where}", table, index.name, index.function, version)
                created.setdefault(plan.target, []).append(index.name)
            except ToolFailed as error:
                warn(f"The index {where} was not restored: {error}")
    _wait_for_indexes(session, created, bar)
    for plan in plans:
        for index in plan.info.indexes:
            if index.is_unique and index.name in created.get(plan.target, ()):
                names = r.row[UNIQUE].default([]).set_insert(index.name)
                if problem := _reconfigure(session, plan.target, {UNIQUE: names}):
                    warn(f"The index {plan.target}:{index.name} was restored, but is not unique: {problem}")
    return sum(map(len, created.values()))


def report_skipped_constraints(plans: Sequence[TableLoadPlan], notify: Callable[[str], None]) -> None:
    """For a load without secondary indexes."""
    for plan in plans:
        unique, expiry = [one.name for one in plan.info.indexes if one.is_unique], plan.info.settings.get(EXPIRY)
        if names := constraint_names(unique, expiry.get("index") if isinstance(expiry, dict) else None):
            notify(f"NOTE: without secondary indexes, {plan.target} does not get {' and '.join(names)}.")


def _drop_plain_index(session: DriverSession, name: TableName, index: str) -> None:
    """Raises ToolFailed if that would lift a constraint."""
    table = r.db(name.database).table(name.table)
    config = session.run(f"configuration of {name}", table.config().pluck(UNIQUE, EXPIRY))
    unique = [index] if index in config.get(UNIQUE, ()) else []
    if constraints := constraint_names(unique, index if config.get(EXPIRY, {}).get("index") == index else None):
        raise ToolFailed(
            f"the table keeps its own, which has another function, because of {' and '.join(constraints)}.",
            "To replace it, drop it and run the command again.",
        )
    session.run(f"drop index: {name}:{index}", table.index_drop(index))


def restore_expiry(
    session: DriverSession, plans: Sequence[TableLoadPlan], notify: Callable[[str], None], warn: Callable[[str], None]
) -> None:
    """Sets row expiry, paused, once the indexes exist. A table that has its own keeps it."""
    configs = table_configs(session, EXPIRY)
    for plan in plans:
        expiry = plan.info.settings.get(EXPIRY)
        if (own := configs.get(plan.target, {}).get(EXPIRY)) is not None:
            if not own["paused"]:
                notify(f"NOTE: {expiring_notice(str(plan.target))}")
        elif isinstance(expiry, dict):
            paused = {"index": str(expiry.get("index")), "paused": True}
            if problem := _reconfigure(session, plan.target, {EXPIRY: paused}):
                warn(f"The row expiry of {plan.target} was not restored: {problem}")
            else:
                notify(f"NOTE: {paused_notice(str(plan.target))}")


def _reconfigure(session: DriverSession, name: TableName, changes: dict[str, Any]) -> str:
    """Returns the reason if the server refuses the changes, as RethinkDB does."""
    try:
        result = session.run(f"configure {name}", r.db(name.database).table(name.table).config().update(changes))
    except ToolFailed as error:
        return str(error)
    return str(result.get("first_error", ""))


def _wait_for_indexes(session: DriverSession, created: dict[TableName, list[str]], bar: ProgressBar | None) -> None:
    """Waits by polling, so that progress can be shown."""
    total = sum(map(len, created.values()))
    if bar is not None and total:
        bar.start_phase("indexes", 100 * total)
    for name, indexes in created.items():
        table = r.db(name.database).table(name.table)
        reported_percent = 0
        backoff = Backoff(_MIN_POLL_S, _MAX_POLL_S)
        while True:
            status = session.run(f"progress of indexes of {name}", table.index_status(r.args(indexes)))
            progress = int(sum(100 if index["ready"] else 100 * index.get("progress", 0) for index in status))
            if bar is not None and progress > reported_percent:
                bar.add(parts=progress - reported_percent)
                reported_percent = progress
            if all(index["ready"] for index in status):
                break
            time.sleep(backoff.next_delay_s())


def restore_write_rules(
    session: DriverSession, plans: Sequence[TableLoadPlan], version: ServerVersion, warn: Callable[[str], None]
) -> list[TableName]:
    """Sets the schemas and write hooks. Returns the tables that got a hook."""
    done = []
    for plan in plans:
        if problem := _restore_schema(session, plan):
            warn(f"The schema of {plan.target} was not restored: {problem}")
        if plan.info.hook is None:
            continue
        if not has_write_hooks(version):
            warn(f"The write hook of {plan.target} was not restored: this server has none before RethinkDB 2.4.")
            continue
        table = r.db(plan.target.database).table(plan.target.table)
        try:
            session.run(f"write hook of {plan.target}", table.set_write_hook(r.expr(plan.info.hook)))
            done.append(plan.target)
        except ToolFailed as error:
            warn(f"The write hook of {plan.target} was not restored: {error}")
    return done


def _restore_schema(session: DriverSession, plan: TableLoadPlan) -> str:
    """Returns the reason if the table does not get the schema of the archive."""
    schema, name = plan.info.settings.get(SCHEMA), plan.target
    if schema is None:
        return ""
    present = session.run(f"configuration of {name}", r.db(name.database).table(name.table).config().pluck(SCHEMA))
    if not present:
        return _reconfigure(session, name, {SCHEMA: schema})
    return "" if present[SCHEMA] == schema else "the table keeps its own, which is different."


def check_counts(session: DriverSession, tables: Sequence[LoadedTable]) -> None:
    """Syncs the tables. Raises ToolFailed unless each new table has exactly the rows that were written."""
    for table in tables:
        base = r.db(table.name.database).table(table.name.table)
        session.run(f"sync {table.name}", base.sync())
        if table.rows_written != table.rows_read:
            raise ToolFailed(f"{table.rows_read} rows were read for {table.name}, {table.rows_written} written.")
        if table.is_new:
            count = session.run(f"count {table.name}", base.count())
            if count != table.rows_written:
                raise ToolFailed(
                    f"{table.name} holds {count} rows, but {table.rows_written} were written to it.",
                    "Rows have the same primary key. Without --force, the error names one."
                    if table.rows_replaced
                    else "",
                )


def report_merged_rows(session: DriverSession, tables: Sequence[LoadedTable], notify: Callable[[str], None]) -> None:
    """Counts the rows of existing tables that a restore has left alone, such as those deleted before the dump."""
    for table in tables:
        if table.is_new:
            continue
        try:
            count = session.run(f"count {table.name}", r.db(table.name.database).table(table.name.table).count())
        except PermissionDenied:
            notify(f"NOTE: {table.name} keeps any rows that the archive lacks. This user may not count them.")
            continue
        if (extra := count - table.rows_written) > 0:
            notify(
                f"NOTE: {table.name} keeps {plural(extra, 'row')} that the archive lacks, because --force merges. "
                "For an exact copy, drop the table and restore it again."
            )


def report_replaced_rows(tables: Iterable[LoadedTable], notify: Callable[[str], None]) -> None:
    """The summary line counts them as imported, and must keep RethinkDB's wording."""
    for table in tables:
        if table.rows_replaced and not table.is_new:
            rows = plural(table.rows_replaced, "row")
            notify(f"NOTE: {rows} replaced in {table.name}. A replaced row has only the imported fields.")
