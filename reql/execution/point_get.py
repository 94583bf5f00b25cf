"""Fast path for a query that is exactly `table.get(key)`, the most common query.

It needs no fiber or Env, not even to wait for the disk. Anything unusual about the query, table or key, and any other
need to wait, falls back to the general path.
`tests/reql/execution/test_point_get.py` checks that both paths return the same responses.
"""

from collections.abc import Callable
from functools import partial
from typing import Any, Final

from rewinddb.model.errors import ReqlError, ReqlOpFailedError, RewindError
from rewinddb.model.values.keys import primary_key_bytes
from rewinddb.reql.context.deferred_reads import read_after
from rewinddb.reql.context.env import Env, World
from rewinddb.reql.context.no_fibers import ATOMIC
from rewinddb.reql.context.permissions import require_table
from rewinddb.reql.context.query_stats import SAMPLE_MASK, Entry
from rewinddb.reql.context.responses import DeferredRead, QueryAborted
from rewinddb.reql.context.traffic import TableCounters
from rewinddb.reql.syntax.ids import Term
from rewinddb.reql.syntax.nodes import Node, Parameter
from rewinddb.reql.syntax.query_text import ShapeTexts
from rewinddb.reql.tables.stored_tables import StoredTable, has_constant_name, require_current_rows

PointGet = Callable[[World, str, list[Any]], bytes | DeferredRead | None]
"""(world, user, the query's literals) -> the row's JSON or `null`; None to fall back to the general path.

It appends the encoded key to the literals, which are cached with the query's text.
"""

_PLAIN_KEYS: Final = (str, int, float)


def compile_point_get(root: Node, texts: ShapeTexts | None) -> PointGet | None:
    """Returns the fast path for a compiled query, if it is a point get. `texts` name it in the statistics."""
    if root.term != Term.GET or root.optargs or len(root.arguments) != 2:
        return None
    target, key_node = root.arguments
    if target.term != Term.TABLE or key_node.raw.__class__ is not Parameter or not has_constant_name(target):
        return None
    find, at = target.run, key_node.raw[1]
    catalog: Any = None  # the rest was resolved in this catalog, at `revision`
    traffic: Any = None
    revision = table_id = 0
    readers: dict[str, Entry] = {}  # the statistics of users verified to have read permission in that revision

    def point_get(world: World, user: str, parameters: list[Any]) -> bytes | DeferredRead | None:
        nonlocal catalog, revision, traffic, table_id
        data = world.data
        if not data.can_read(data.newest_soft[0]):
            return None
        if catalog is not data.catalog or revision != catalog.revision or (stats := readers.get(user)) is None:
            source = _source(find, world, user)
            if source is None:
                return None
            if catalog is not data.catalog or revision != catalog.revision:
                readers.clear()
            readers[user] = stats = world.query_stats.entry(user, texts, parameters)
            catalog, revision = data.catalog, data.catalog.revision
            traffic, table_id = source.traffic, source.table.table_id
        try:
            key = parameters[-1]
            if key.__class__ is not bytes:  # which no datum is
                if parameters[at].__class__ not in _PLAIN_KEYS:
                    return None
                parameters.append(key := primary_key_bytes(parameters[at]))
            if world.disk.is_slow and (load := world.disk.plan_get(table_id, key)) is not None:
                if stats.revision < 0:
                    readers[user] = stats = world.query_stats.entry(user, texts, parameters)
                finish = partial(_get_loaded, world, revision, traffic, table_id, key, stats, world.seconds())
                return read_after(load, finish)
            if stats.inline_reads & SAMPLE_MASK:
                row = data.get(table_id, key)
            else:
                if stats.revision < 0:
                    readers[user] = stats = world.query_stats.entry(user, texts, parameters)
                row = stats.sample(world.seconds, data.get, table_id, key)
        except ReqlError, RewindError:
            return None  # the general path raises it again, with its backtrace
        traffic.read += 1
        stats.inline_reads += 1
        return row or stats.count_miss()

    return point_get


def _get_loaded(
    world: World, revision: int, traffic: TableCounters, table_id: int, key: bytes, stats: Entry, start_s: float
) -> bytes | None:
    """Ends a point get that has waited. Meanwhile, the table, the user's permission or the lease may have gone."""
    data = world.data
    try:
        row = data.get(table_id, key)
    except ReqlOpFailedError as error:  # a restart could find another table under the name
        stats.add_call(start_s, world.seconds()).errors += 1
        raise QueryAborted(error) from None
    if revision != data.catalog.revision or not data.can_read(data.newest_soft[0]):
        return None
    traffic.read += 1
    totals = stats.add_call(start_s, world.seconds())
    totals.rows_read += 1
    totals.rows_returned += row is not None
    return row or b"null"


def _source(find: Callable[[Any], Any], world: World, user: str) -> StoredTable | None:
    """Resolves the stored table. Returns None if there is none or the user may not read it."""
    env = Env(world, ATOMIC, user, 0)
    try:
        table = find(env)
        require_table(env, "read", table)
        require_current_rows(env)
    except ReqlError:
        return None
    source = table.source
    return source if source.__class__ is StoredTable else None
