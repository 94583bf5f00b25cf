"""The `wait` term, which blocks until tables are ready (terms/db_table.cc)."""

from __future__ import annotations

from typing import Any, Final

from rewinddb.model.errors import NO_LEADER, ReqlOpFailedError
from rewinddb.reql.env import Env
from rewinddb.reql.ids import Term
from rewinddb.reql.nodes import convert_argument
from rewinddb.reql.permissions import SYSTEM_DB
from rewinddb.reql.registry import NEVER, fail, term
from rewinddb.reql.traits import ADMINISTERS, READS_NO_ROWS
from rewinddb.reql.values import Db, as_integer, as_string, as_table

POLL_INTERVAL_S: Final = 0.05
TIMED_OUT: Final = "Timed out while waiting for tables."
READINESS: Final = ("ready_for_outdated_reads", "ready_for_reads", "ready_for_writes", "all_replicas_ready")


@term(
    Term.WAIT,
    "wait",
    "0..1",
    optargs={"timeout": as_integer, "wait_for": as_string},
    determinism=NEVER,
    traits=ADMINISTERS | READS_NO_ROWS,
)
def wait(env: Env, *target: Any, **optargs: Any) -> dict[str, int]:
    """Waits until the table, or all tables of the database, reach the requested readiness."""
    if not target:
        fail("`wait` can only be called on a table or database.")
    wanted = optargs.get("wait_for", READINESS[-1])
    if wanted not in READINESS:
        names = ", ".join(f"'{name}'" for name in READINESS[:-1])
        fail(f"Unknown table readiness state: '{wanted}', must be one of {names}, or '{READINESS[-1]}'", "wait_for")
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
        found = env.data.catalog.databases_by_uuid.get(database.uuid)
        count = 0 if found is None else len(found.tables)
    if count and optargs.get("timeout") == 0:
        raise ReqlOpFailedError(TIMED_OUT)  # as in RethinkDB, where the timeout fires before the first check
    if count and wanted != READINESS[0]:
        _wait_for_servers(env, optargs.get("timeout"), wanted == READINESS[-1])
    return {"ready": count}


def _wait_for_servers(env: Env, timeout_s: int | None, all_of_them: bool) -> None:
    """Waits for a leader and, with `all_of_them`, for all servers, each of which holds every table.

    A query runs on a leaderless server only after an election timeout, so without `timeout_s` it then fails
    immediately.
    """
    system, waited_s = env.world.system, 0.0
    while True:
        is_led = system.has_leader(env.data.catalog)
        if is_led and not (all_of_them and not system.is_complete(env.data.catalog)):
            return
        if not is_led and timeout_s is None:
            raise ReqlOpFailedError(NO_LEADER)
        if timeout_s is not None and waited_s >= timeout_s:
            raise ReqlOpFailedError(TIMED_OUT)
        env.world.pause(env, POLL_INTERVAL_S)
        waited_s += POLL_INTERVAL_S
