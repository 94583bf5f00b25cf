"""Table configuration terms: config, status, reconfigure, rebalance and wait (terms/db_table.cc).

The shard count is only stored and reported. A server keeps all rows in one store, so changing it moves no data.
"""

from collections.abc import Callable
from typing import Any, Final

from rewinddb.model.catalog import Catalog
from rewinddb.model.catalog import Table as CatalogTable
from rewinddb.model.errors import NO_LEADER, ReqlOpFailedError, wrong_name
from rewinddb.model.log.effect_types import AlterTable
from rewinddb.model.users import SYSTEM_DB_UUID
from rewinddb.reql.context.env import Env
from rewinddb.reql.context.permissions import SYSTEM_DB, require_config, require_config_of_all
from rewinddb.reql.runtime.stored_values import Db, SingleSelection, Table
from rewinddb.reql.runtime.values import as_bool, as_datum, as_integer, as_string, as_table
from rewinddb.reql.syntax.ids import Term
from rewinddb.reql.syntax.nodes import convert_argument
from rewinddb.reql.syntax.registry import catalog_term, fail
from rewinddb.reql.syntax.traits import ADMINISTERS, MAY_WAIT_FOREVER, NEEDS_MAIN_PROCESS, READS_NO_ROWS
from rewinddb.reql.tables.stored_tables import StoredTable
from rewinddb.reql.terms.for_each import merge_stats
from rewinddb.reql.terms.layouts import LAYOUT_OPTARGS, Layout, parse_layout
from rewinddb.reql.terms.select import find_table

REPAIRS = ("_debug_recommit", "unsafe_rollback", "unsafe_rollback_or_erase")


def _system_row(env: Env, table_name: str, key: str, missing_message: str) -> SingleSelection:
    """Returns a system table row as a writable selection. The caller checks permissions first."""
    table = find_table(env, Db(SYSTEM_DB, SYSTEM_DB_UUID), table_name)
    source: Any = table.source
    text = source.text(env, key)
    if text is None:
        raise wrong_name(missing_message)
    return SingleSelection(table, key, text, ("get",))


def _reject_system_db(database: Db, what: str) -> None:
    if database.name == SYSTEM_DB:
        raise ReqlOpFailedError(f"Database `{SYSTEM_DB}` is special; {what}")


@catalog_term(Term.CONFIG, "config", "1", traits=NEEDS_MAIN_PROCESS | READS_NO_ROWS)
def config(env: Env, target: Any) -> SingleSelection:
    """The row of `table_config` or `db_config` for a table or database."""
    if isinstance(target, Db):
        _reject_system_db(target, "you can't configure it.")
        require_config(env, target.uuid)
        return _system_row(env, "db_config", target.uuid, f"Database `{target.name}` does not exist.")
    table: Table = convert_argument(as_table, env, target, 0)
    _reject_system_db(table.db, "you can't configure the tables in it.")
    require_config(env, table.db.uuid, table.source.uuid)
    return _system_row(env, "table_config", table.source.uuid, _missing_table_message(table))


@catalog_term(Term.STATUS, "status", "1", takes=(as_table,), traits=NEEDS_MAIN_PROCESS | READS_NO_ROWS)
def status(env: Env, table: Table) -> SingleSelection:
    """The row of `table_status` for a table."""
    _reject_system_db(table.db, "the system tables in it don't have meaningful status information.")
    return _system_row(env, "table_status", table.source.uuid, _missing_table_message(table))


def _missing_table_message(table: Table) -> str:
    return f"Table `{table.db.name}.{table.name}` does not exist."


RECONFIGURE_OPTARGS: dict[str, Any] = {"dry_run": as_bool, "emergency_repair": as_datum, **LAYOUT_OPTARGS}


@catalog_term(Term.RECONFIGURE, "reconfigure", "0..1", optargs=RECONFIGURE_OPTARGS, optargs_after=1, traits=ADMINISTERS)
def reconfigure(env: Env, *target: Any, **optargs: Any) -> dict[str, Any]:
    """Sets the number of shards and replicas of a table, or of all tables of a database."""
    if not target:
        fail("`reconfigure` can only be called on a table or database.")
    database, table = _target(env, target[0])
    if optargs.get("emergency_repair") is not None:
        return _repair(env, database, table, optargs)
    layout = parse_layout(env, optargs, required=True)
    dry_run = optargs.get("dry_run", False)
    _reject_system_db(database, "you can't configure the tables in it.")
    return _for_each_table(env, database, table, lambda found: _reconfigure(env, found, layout, dry_run))


def _target(env: Env, value: Any) -> tuple[Db, Table | None]:
    if isinstance(value, Db):
        return value, None
    table: Table = convert_argument(as_table, env, value, 0)
    return table.db, table


def _for_each_table(
    env: Env, database: Db, table: Table | None, act: Callable[[CatalogTable], dict[str, Any]]
) -> dict[str, Any]:
    """Acts on one table or on all of a database, if the user may configure them; adds up the results."""
    if table is not None:
        assert isinstance(table.source, StoredTable)
        require_config(env, database.uuid, table.source.uuid)
        return act(table.source.table)
    stored = env.rows.catalog.databases_by_uuid.get(database.uuid)
    tables = [] if stored is None else list(stored.tables.values())
    require_config_of_all(env, database.uuid, [found.uuid for found in tables])
    total: dict[str, Any] = {}
    for found in tables:
        if found.uuid in env.rows.catalog.tables_by_uuid:
            total = merge_stats(total, act(found), env.array_limit, [])
    return total


def _reconfigure(env: Env, table: CatalogTable, layout: Layout, dry_run: bool) -> dict[str, Any]:
    system = env.world.system

    def change(catalog: Catalog, allocate_id: Any) -> tuple[list[Any], tuple[Any, Any, Any]]:
        found = catalog.tables.get(table.table_id)
        if found is None:
            raise ReqlOpFailedError("The table was dropped.")
        layout.check(system.servers(catalog))
        rows = (
            system.table_config_row(env, found),
            system.planned_config_row(env, found, layout.shards),
            system.table_status_row(env, found),
        )
        if dry_run or found.options.get("shards", 1) == layout.shards:
            return [], rows
        return [AlterTable(found.table_id, {"shards": layout.shards})], rows

    old, new, old_status = env.change_catalog(change)
    changes = [{"old_val": old, "new_val": new}]
    if dry_run:
        return {"reconfigured": 0, "config_changes": changes}
    return {
        "reconfigured": 1,
        "config_changes": changes,
        "status_changes": [{"old_val": old_status, "new_val": system.table_status_row(env, table)}],
    }


def _repair(env: Env, database: Db, table: Table | None, optargs: dict[str, Any]) -> dict[str, Any]:
    """Validates `emergency_repair`, then fails: a server that can answer has not lost its quorum."""
    mode = optargs["emergency_repair"]
    if as_string(env, mode) not in REPAIRS:
        fail('`emergency_repair` should be "unsafe_rollback" or "unsafe_rollback_or_erase"', "emergency_repair")
    if any(name in optargs for name in LAYOUT_OPTARGS):
        fail("In emergency repair mode, you can't specify shards, replicas, etc.")
    if table is None:
        fail(
            "Can't emergency repair an entire database at once; instead you should run `reconfigure()` on each table "
            "individually."
        )
    _reject_system_db(database, "you can't configure the tables in it.")
    require_config(env, database.uuid, table.source.uuid)
    raise ReqlOpFailedError("This table doesn't need to be repaired.")


@catalog_term(Term.REBALANCE, "rebalance", "0..1", traits=ADMINISTERS)
def rebalance(env: Env, *target: Any) -> dict[str, Any]:
    """Reports a rebalance without moving data. As in RethinkDB, a table with too few rows is not counted."""
    if not target:
        fail("`rebalance` can only be called on a table or database.")
    database, table = _target(env, target[0])
    _reject_system_db(database, "you can't rebalance the tables in it.")
    env.prepare_read()
    return _for_each_table(env, database, table, lambda found: _rebalance(env, found))


def _rebalance(env: Env, table: CatalogTable) -> dict[str, Any]:
    row = env.world.system.table_status_row(env, table)
    done = env.rows.count(table.table_id) >= table.options.get("shards", 1)
    return {"rebalanced": int(done), "status_changes": [{"old_val": row, "new_val": row}]}


POLL_INTERVAL_S: Final = 0.05
TIMED_OUT: Final = "Timed out while waiting for tables."
READINESS: Final = ("ready_for_outdated_reads", "ready_for_reads", "ready_for_writes", "all_replicas_ready")


@catalog_term(
    Term.WAIT,
    "wait",
    "0..1",
    optargs={"timeout": as_integer, "wait_for": as_string},
    traits=MAY_WAIT_FOREVER | ADMINISTERS | READS_NO_ROWS,
)
def wait(env: Env, *target: Any, **optargs: Any) -> dict[str, int]:
    """Waits until the table, or all tables of the database, reach the requested readiness."""
    if not target:
        fail("`wait` can only be called on a table or database.")
    readiness = optargs.get("wait_for", READINESS[-1])
    if readiness not in READINESS:
        names = ", ".join(f"'{name}'" for name in READINESS[:-1])
        fail(f"Unknown table readiness state: '{readiness}', must be one of {names}, or '{READINESS[-1]}'", "wait_for")
    if isinstance(target[0], Db):
        database, count = target[0], None
    else:
        database, count = convert_argument(as_table, env, target[0], 0).db, 1
    if database.name == SYSTEM_DB:
        raise ReqlOpFailedError(
            f"Database `{SYSTEM_DB}` is special; the system tables in it are always available and don't need to be "
            "waited on."
        )
    env.prepare_read()
    if count is None:
        found = env.rows.catalog.databases_by_uuid.get(database.uuid)
        count = 0 if found is None else len(found.tables)
    if count and optargs.get("timeout") == 0:
        raise ReqlOpFailedError(TIMED_OUT)  # as in RethinkDB, where the timeout fires before the first check
    if count and readiness != READINESS[0]:
        _wait_for_servers(env, optargs.get("timeout"), readiness == READINESS[-1])
    return {"ready": count}


def _wait_for_servers(env: Env, timeout_s: int | None, needs_all: bool) -> None:
    """Waits for a leader and, with `needs_all`, for all servers, each of which holds every table.

    A query runs on a leaderless server only after an election timeout, so without `timeout_s` it then fails
    immediately.
    """
    env.end_state()
    system, waited_s = env.world.system, 0.0
    while True:
        has_leader = system.has_leader(env.rows.catalog)
        if has_leader and not (needs_all and not system.is_complete(env.rows.catalog)):
            return
        if not has_leader and timeout_s is None:
            raise ReqlOpFailedError(NO_LEADER)
        if timeout_s is not None and waited_s >= timeout_s:
            raise ReqlOpFailedError(TIMED_OUT)
        env.world.pause(env, POLL_INTERVAL_S)
        waited_s += POLL_INTERVAL_S
