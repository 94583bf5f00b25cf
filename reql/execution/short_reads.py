"""Fast path for short reads: key lookups of a few rows, and expressions over them, run without a fiber.

As in `point_get`, a query that fails, would block or runs too long restarts on the general path. This is safe because
such queries have no side effects. One that misses the cache waits for the disk, and then runs again.
"""

from collections.abc import Callable
from functools import partial
from typing import Any, Final

from rewinddb.model.errors import ReqlError, ReqlOpFailedError, RewindError
from rewinddb.model.scan_pause import give_up, with_pause
from rewinddb.model.values import datum as d
from rewinddb.model.values.json_size import CHECK_JSON_SIZE
from rewinddb.reql.context.deferred_reads import read_after
from rewinddb.reql.context.env import Env, World
from rewinddb.reql.context.no_fibers import MAX_ROW_S, NoFiber
from rewinddb.reql.context.prefetch import NeedsDisk
from rewinddb.reql.context.query_stats import Call, Entry, rows_in
from rewinddb.reql.context.read_state import NEVER_YIELDS
from rewinddb.reql.context.responses import DeferredRead, QueryAborted
from rewinddb.reql.context.traffic import TableCounters
from rewinddb.reql.runtime.stored_values import SingleSelection
from rewinddb.reql.runtime.values import DATUM_TYPES
from rewinddb.reql.syntax.ids import Term
from rewinddb.reql.syntax.nodes import Node
from rewinddb.reql.syntax.query_text import ShapeTexts
from rewinddb.reql.syntax.registry import has_trait
from rewinddb.reql.syntax.traits import BY_INDEX, FINDS_ROWS, INLINABLE
from rewinddb.reql.tables.stored_tables import has_constant_name

MAX_YIELDS: Final = 12
"""The number of yield points that a query may pass. Each loop ends with one."""

MAX_DISK_WAITS: Final = 3
"""After this many, the query continues in a fiber, which does not repeat its work after each wait."""

MAX_RESULT_BYTES: Final = 1 << 20
"""Maximum response size; larger responses take the general path."""


class NeedsFiber(BaseException):
    """The query is too long for the fast path. A BaseException, so that query error handlers do not catch it."""


class _Limits(NoFiber):
    """Also limits the time from the first yield point, since a few of them may span 200 reads of a large field."""

    _error = NeedsFiber
    _until_s = 0.0
    yields_left = MAX_YIELDS

    def __init__(self, cpu_seconds: Callable[[], float]) -> None:
        self._cpu_seconds = cpu_seconds

    def maybe_yield(self) -> None:
        self.yields_left -= 1
        now_s = self._cpu_seconds()
        self._until_s = self._until_s or now_s + MAX_ROW_S
        if self.yields_left < 0 or now_s > self._until_s:
            raise NeedsFiber


def tables_if_short(root: Node) -> list[Node] | None:
    """Returns the tables that a compiled query reads if its terms qualify for the fast path, else None."""
    tables: list[Node] = []
    return tables if _is_short(root, tables) else None


def _is_short(node: Node, tables: list[Node]) -> bool:
    if node.term == Term.FUNC:
        return _is_short(node.arguments[0], tables)
    if not has_trait(node.term, INLINABLE):
        return False
    if (
        node.optargs
        and node.term != Term.MAKE_OBJ
        and not (has_trait(node.term, BY_INDEX) and set(node.optargs) == {"index"})
    ):
        return False
    for part in (*node.arguments, *node.optargs.values()):
        if part.term != Term.TABLE:
            if not _is_short(part, tables):
                return False
        elif has_trait(node.term, FINDS_ROWS) and has_constant_name(part):
            tables.append(part)
        else:
            return False
    return True


def read_inline(
    root: Node,
    tables: list[Node],
    world: World,
    user: str,
    parameters: list[Any],
    slot_count: int,
    checks_text_size: bool,
    stats: Entry,
    texts: ShapeTexts | None,
) -> bytes | DeferredRead | None:
    """Runs a short query and returns its result as JSON, or None to fall back to the general path.

    `tables` comes from `tables_if_short`. Raises NeedsFiber if the shape should not be tried again.
    """
    env = Env(world, _Limits(world.cpu_seconds), user, slot_count)
    env.params = parameters
    env.read_prepared, env.state = True, NEVER_YIELDS
    env.checks_text_size = checks_text_size
    return _run(root, tables, env, stats, texts, 0)


def _run(
    root: Node, tables: list[Node], env: Env, stats: Entry | Call, texts: ShapeTexts | None, wait_count: int
) -> bytes | DeferredRead | None:
    """`stats` is a `Call` once the query has waited, since it is then timed."""
    freshness = env.freshness
    if not freshness.can_read(freshness.newest_soft[0]):
        return None
    CHECK_JSON_SIZE.set(env.checks_text_size)
    counts: list[tuple[TableCounters, int]] = []
    text: bytes | None = None
    try:
        for table in tables:
            traffic = table.run(env).source.traffic
            counts.append((traffic, traffic.read))
        value = with_pause(give_up, root.run, env)
        if value.__class__ is not SingleSelection and value.__class__ not in DATUM_TYPES:
            raise NeedsFiber  # a stream needs a cursor
        found: bytes = value.text() if value.__class__ is SingleSelection else d.dumps(value)
        if len(found) <= MAX_RESULT_BYTES:
            text = found
            stats.record(env.rows_read, env.index_used, 0 if found == b"null" else rows_in(value))
    except NeedsDisk as miss:
        if wait_count < MAX_DISK_WAITS:
            world = env.world
            call = (
                stats
                if isinstance(stats, Call)
                else Call(world.query_stats, world.seconds, env.user, texts, env.params)
            )
            return read_after(miss.load, partial(_run_again, root, tables, env, call, wait_count + 1))
    except (ReqlError, RewindError) as error:  # the general path raises it again, with its backtrace
        if isinstance(stats, Call) and isinstance(
            error, ReqlOpFailedError
        ):  # but could find another table under the name
            stats.note_failure(env.rows_read, env.index_used)
            stats.record_error()
            raise QueryAborted(error) from None
    finally:
        if text is None:  # the next run reads and counts the same rows again
            env.rows_read = 0
            for traffic, read in counts:
                traffic.read = read
    return text


def _run_again(root: Node, tables: list[Node], env: Env, call: Call, wait_count: int) -> bytes | DeferredRead | None:
    env.fibers = _Limits(env.world.cpu_seconds)
    try:
        return _run(root, tables, env, call, None, wait_count)
    except NeedsFiber:
        return None
