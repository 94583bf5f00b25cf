"""The write block: write hooks that refuse every write to the source's tables while RewindDB owns the data.

RethinkDB has no other lock that also applies to `admin`. A user who may configure a table can bypass its hook.
A table's own hook is never replaced before the caller has recorded it.
"""

from collections.abc import Iterable
from typing import Any, Final

from rewinddb.dump.driver_client import r
from rewinddb.dump.stored_functions import binary_datum
from rewinddb.migration.cutover.worker.connections import SourcePool
from rewinddb.migration.cutover.worker.messages import Hooks
from rewinddb.model.documents import Row
from rewinddb.model.errors import ToolFailed
from rewinddb.model.selection import SYSTEM_DATABASE

BLOCK_MARKER: Final = "This table is served by RewindDB"  # in the hook's error, to tell it from other hooks


def block_writes(connections: SourcePool, former: Hooks, address: str) -> None:
    """Makes tables reject writes with an error that names `address` (HOST:PORT). Raises ToolFailed.

    `former` has their current hooks, as the caller has recorded them.
    """
    rows = _configs(connections, former)
    changed = [_name(row) for row in rows if hook_of(row) != former[row["id"]]]
    if changed:
        raise ToolFailed(f"The write hook of {', '.join(changed)} was changed concurrently.")
    connections.run_all([_table(row).set_write_hook(blocking_hook(address)) for row in rows])


def flush(connections: SourcePool, tables: Iterable[str]) -> None:
    """Puts soft writes on disk. Reverse replication does not repeat them, so a crash must not lose them."""
    connections.run_all([_table(row).sync() for row in _configs(connections, tables)])


def blocking_hook(address: str) -> Any:
    refusal = f"{BLOCK_MARKER} at {address}: write there."
    return lambda context, old, new: r.error(refusal)


def unblock_writes(connections: SourcePool, former: Hooks, restores_missing: bool) -> None:
    """Restores the original hooks of blocked tables. Raises ToolFailed.

    With `restores_missing`, also those of tables that have no hook, as after a `reconfigure`, which drops hooks.
    """
    present = [row for row in connections.run(r.db(SYSTEM_DATABASE).table("table_config")) if row["id"] in former]
    queries = []
    for row in present:
        hook = former[row["id"]]
        is_missing = hook is not None and not row.get("error") and hook_of(row) is None
        if is_blocked(row) or (restores_missing and is_missing):
            queries.append(_table(row).set_write_hook(r.expr(None if hook is None else binary_datum(hook))))
    connections.run_all(queries)
    unavailable = [_name(row) for row in present if row.get("error")]
    if unavailable:
        raise ToolFailed(f"Tables of the source are unavailable: {', '.join(unavailable)}.")


def _configs(connections: SourcePool, tables: Iterable[str]) -> list[Row]:
    ids = set(tables)
    rows = [row for row in connections.run(r.db(SYSTEM_DATABASE).table("table_config")) if row["id"] in ids]
    unavailable = [*(ids - {row["id"] for row in rows}), *(_name(row) for row in rows if row.get("error"))]
    if unavailable:
        raise ToolFailed(f"Tables of the source are unavailable or were dropped: {', '.join(sorted(unavailable))}.")
    return rows


def is_blocked(row: Row) -> bool:
    """Whether a table, by its row of `table_config`, has the write block."""
    return BLOCK_MARKER in (row.get("write_hook") or {}).get("query", "")


def hook_of(row: Row) -> str | None:
    """The write hook in a row of `table_config`, in base64."""
    hook = row.get("write_hook")
    return None if hook is None else str(hook["function"]["data"])


def _name(row: Row) -> str:
    return f"{row['db']}.{row['name']}"


def _table(row: Row) -> Any:
    return r.db(row["db"]).table(row["name"])
