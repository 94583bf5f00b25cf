"""Suspends a query until the data that it is about to read is cached, so that other queries do not wait for the disk.

Call these functions before the read, where other queries may run, and only if `env.world.disk.is_slow` (for one row)
or `is_cold` (for many). They never change what a read returns: if the table or index is dropped meanwhile, the
read raises.
"""

from collections.abc import Sequence

from rewinddb.model.catalog import Table
from rewinddb.model.constraints import UNIQUE
from rewinddb.model.errors import Overloaded
from rewinddb.reql.context.disk import Load, RowChange, ScanChunk
from rewinddb.reql.context.env import Env
from rewinddb.reql.context.no_fibers import ATOMIC, NoFiber
from rewinddb.reql.context.read_state import NEVER_YIELDS


class NeedsDisk(Overloaded):
    """A query without a fiber has to wait for `load`."""

    def __init__(self, load: Load) -> None:
        super().__init__("The read needs the disk.")
        self.load = load


def prefetch_rows(env: Env, table: Table, keys: Sequence[bytes]) -> None:
    """Prefetches rows for `env.rows.get` or `get_many`."""
    if _reads_live_files(env):
        rows = None if env.state is None or env.state is NEVER_YIELDS else env.state.rows
        is_view = env.records_reads or (rows is not None and not rows.uses_cache)
        _wait_to_read(env, table, env.world.disk.plan_rows(table.table_id, keys, is_view, is_write=False, query=env))


def plan_old_rows(env: Env, table: Table, keys: Sequence[bytes]) -> Load | None:
    """Plans the load of the rows that a write replaces, which are not read from a view unless the query is atomic."""
    return env.world.disk.plan_rows(table.table_id, keys, env.is_atomic, is_write=True, query=env)


def plan_unique(env: Env, table: Table, changes: Sequence[RowChange]) -> Load | None:
    """Plans the load for the check of unique indexes. An atomic query is checked later, on a view."""
    if UNIQUE not in table.options or env.is_atomic:
        return None
    return env.world.disk.plan_unique(table, changes, env)


def prefetch_scan(env: Env, table: Table, chunk: ScanChunk, with_rows: bool = False) -> None:
    """Prefetches a chunk of a scan. `with_rows` adds the rows that index entries point to."""
    if not _reads_live_files(env):
        return
    disk = env.world.disk
    _wait_to_read(env, table, disk.plan_scan(table.table_id, chunk))
    if with_rows:
        prefetch_rows(env, table, disk.primary_keys(chunk))


def _reads_live_files(env: Env) -> bool:
    """The past and long-lived views have files of their own."""
    return "at" not in env.options and "view" not in env.options


def _wait_to_read(env: Env, table: Table, load: Load | None) -> None:
    wait_for_load(env, load)
    if load is not None and env.permissions is not None:  # it may have been revoked meanwhile
        env.permissions.require("read", table.database, table.uuid)


def wait_for_load(env: Env, load: Load | None) -> None:
    """Waits for a planned load, except in a section that must not yield. Without a fiber, raises NeedsDisk."""
    if load is None or env.fibers is ATOMIC:
        return
    if isinstance(env.fibers, NoFiber):
        raise NeedsDisk(load)
    env.fibers.wait_for(load)
