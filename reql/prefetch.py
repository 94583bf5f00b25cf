"""Suspends a query until the data that it is about to read is cached, so that other queries do not wait for the disk.

Call these functions before the read, where other queries may run, and only if `env.world.disk.is_slow` (for one row)
or `is_cold` (for many). They never change what a read returns.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING, Final, NamedTuple, Protocol

from rewinddb.model.errors import Overloaded, ReqlOpFailedError
from rewinddb.model.key_splits import Range
from rewinddb.reql.no_fibers import ATOMIC, NoFiber
from rewinddb.reql.responses import DoneCallback

if TYPE_CHECKING:
    from rewinddb.model.catalog import Table
    from rewinddb.reql.env import Env

Load = Callable[[DoneCallback], object]
"""Starts loading, and calls its argument when that has ended."""


class ScanChunk(NamedTuple):
    """The first `limit` rows or index entries of each range. An `index_id` of 0 stands for the primary key."""

    index_id: int
    ranges: Sequence[Range]
    limit: int
    reverse: bool = False


class Disk(Protocol):
    """The cache of the live data. Methods that plan a load return None if everything is cached."""

    @property
    def is_slow(self) -> bool: ...
    def is_cold(self, table_id: int) -> bool:
        """Whether the disk is slow and the table was not just read from the cache alone, so that scans should check."""

    def is_cached(self, table_id: int, key: bytes) -> bool: ...
    def plan_rows(self, table_id: int, keys: Sequence[bytes], is_view: bool, is_write: bool) -> Load | None: ...
    def plan_scan(self, table_id: int, chunk: ScanChunk) -> Load | None: ...
    def primary_keys(self, chunk: ScanChunk) -> list[bytes]:
        """Reads the primary keys in a chunk of an index."""


class _NoDisk:
    is_slow = False

    def is_cold(self, table_id: int) -> bool:
        return False

    def is_cached(self, table_id: int, key: bytes) -> bool:
        return True

    def plan_rows(self, table_id: int, keys: Sequence[bytes], is_view: bool, is_write: bool) -> None:
        return None

    def plan_scan(self, table_id: int, chunk: ScanChunk) -> None:
        return None

    def primary_keys(self, chunk: ScanChunk) -> list[bytes]:
        return []


NO_DISK: Final[Disk] = _NoDisk()
"""For worlds whose reads never need a prefetch."""


def prefetch_rows(env: Env, table: Table, keys: Sequence[bytes]) -> None:
    """Prefetches rows for `env.data.get` or `get_many`."""
    if _reads_live_files(env):
        is_view = env.data is not env.world.data
        _wait(env, table, env.world.disk.plan_rows(table.table_id, keys, is_view, is_write=False))


def prefetch_old_rows(env: Env, table: Table, keys: Sequence[bytes]) -> None:
    """Prefetches the rows that a write replaces, which are not read from a view unless the query is atomic."""
    _wait(env, table, env.world.disk.plan_rows(table.table_id, keys, is_view=env.is_atomic, is_write=True))


def prefetch_scan(env: Env, table: Table, chunk: ScanChunk, with_rows: bool = False) -> None:
    """Prefetches a chunk of a scan. `with_rows` adds the rows that index entries point to."""
    if not _reads_live_files(env):
        return
    disk = env.world.disk
    was_ready = chunk.index_id and env.data.index_ready(chunk.index_id)
    _wait(env, table, disk.plan_scan(table.table_id, chunk))
    if with_rows:
        prefetch_rows(env, table, disk.primary_keys(chunk))
    if was_ready and not env.data.index_ready(chunk.index_id):
        raise ReqlOpFailedError(f"An index of table `{table.name}` was dropped while it was being read.")


def _reads_live_files(env: Env) -> bool:
    """The past and long-lived views have files of their own."""
    return "at" not in env.options and "view" not in env.options


def _wait(env: Env, table: Table, load: Load | None) -> None:
    if load is None or env.fibers is ATOMIC:
        return
    if isinstance(env.fibers, NoFiber):
        raise Overloaded("The read needs the disk.")  # a fast path, which restarts the query in a fiber
    existed = table.table_id in env.world.data.catalog.tables
    env.fibers.wait_for(load)
    if existed and table.table_id not in env.world.data.catalog.tables:  # its rows would look absent
        raise ReqlOpFailedError(f"Table `{table.name}` was dropped while it was being read.")
