"""Fast path for single-row writes, the most common kind: no groups, batches or returned changes.

Anything unusual about the query, user, table, row or new value falls back to the general path before any side effect,
so errors, backtraces, statistics and waits come from there. `tests/reql/tables/test_single_row_write.py` checks that
both paths produce the same responses and rows.

A write that is the whole query and can be answered with a promise needs no fiber (`write_inline`), unless it misses
the cache. In a fiber, it waits for the disk and then takes the fast path again. For example:

    table.get(1).update({"n": 2})                 inline
    r.expr([table.get(1).delete(), ...])          the fast path, in the fiber of the enclosing query
    table.insert({"id": 1}), if that row exists   the fast path gives up, and the general one reports the conflict
    table.get(1).update(long_function)        it gives up after a time limit, and the general one yields
    table.insert(row, return_changes=True)        the general path, which is chosen when the query is compiled
"""

from collections.abc import Callable
from typing import Any, Final

from rewinddb.model.errors import ReqlError, RewindError
from rewinddb.model.log.origin import WritingQuery
from rewinddb.model.log.receipts import Receipt, State, erasure_count
from rewinddb.model.values import datum as d
from rewinddb.model.values.keys import primary_key_bytes
from rewinddb.model.values.lazy_row import MIN_LAZY_BYTES
from rewinddb.reql.context.commit import WriteDeclined
from rewinddb.reql.context.data import Claim
from rewinddb.reql.context.disk import Load
from rewinddb.reql.context.env import Env, World
from rewinddb.reql.context.no_fibers import ATOMIC, NeedsYield, TimeLimit
from rewinddb.reql.context.permissions import require_table
from rewinddb.reql.context.prefetch import NeedsDisk, plan_old_rows, plan_unique, wait_for_load
from rewinddb.reql.context.query_stats import Entry
from rewinddb.reql.context.responses import ATOM, DeferredResponse, Response
from rewinddb.reql.syntax.ids import Term
from rewinddb.reql.syntax.nodes import Node, Run
from rewinddb.reql.syntax.registry import CONSTANT_NOW
from rewinddb.reql.tables.row_writer import LARGE_ROW_BYTES, is_changed, stored_text, update_as_text
from rewinddb.reql.tables.stored_tables import StoredTable, has_constant_name

MAX_DISK_WAITS: Final = 2  # for the old row, and for unique indexes
_PLAIN_KEYS: Final = (str, int, float)
_UNKNOWN: Final = object()


def _result(inserted: int = 0, replaced: int = 0, deleted: int = 0) -> dict[str, Any]:
    return {
        "deleted": deleted, "errors": 0, "inserted": inserted, "replaced": replaced, "skipped": 0, "unchanged": 0
    }  # fmt: skip


# Datums are immutable, so all queries share these results and their serialized responses.
_INSERTED: Final = _result(inserted=1)
_REPLACED: Final = _result(replaced=1)
_DELETED: Final = _result(deleted=1)
_RESPONSES: Final = {id(result): Response(ATOM, [d.dumps(result)]) for result in (_INSERTED, _REPLACED, _DELETED)}


def write_inline(
    write: Run,
    world: World,
    query: WritingQuery,
    parameters: list[Any],
    slot_count: int,
    stats: Entry,
    claim: Claim | None = None,
) -> DeferredResponse | bytes | None:
    """Runs a write that is the whole query without a fiber. `write` is a node's `run_inline`.

    Returns a promise, or the result's JSON if there is nothing to wait for. None means that nothing was executed.
    """
    env = Env(world, ATOMIC, query.client[0], slot_count)
    env.query = query
    env.params = parameters
    env.may_defer_response = True
    env.claim = claim
    try:
        result = write(env)
    except ReqlError, RewindError:
        return None  # no effect: errors and misses precede the proposal, or reject it
    if result is None:
        return None
    stats.totals.rows_read += env.rows_read
    response = _RESPONSES.get(id(result)) or Response(ATOM, [d.dumps(result)])
    return response.items[0] if env.promise is None else DeferredResponse(response, env.promise)


def insert_runner(node: Node) -> Run:
    """Wraps a compiled `insert` with the fast path for one document into a named table.

    Also sets the node's `run_inline`, if applicable.
    """
    durability = _durability(node)
    if durability is _UNKNOWN or len(node.arguments) != 2:
        return node.run
    target, document = node.arguments
    # The general path evaluates the document again after a fallback, so `insert(r.http(url))` would send two requests.
    if target.term != Term.TABLE or document.term != Term.DATUM:
        return node.run
    find, document_of = target.run, document.run

    def write(env: Env) -> dict[str, Any] | None:
        row = document_of(env)
        if row.__class__ is not dict or d.PTYPE_KEY in row:
            return None
        table = find(env)
        source = table.source
        if source.__class__ is not StoredTable or source.table.write_hook is not None:
            return None
        generated_key = None
        table_id = source.table.table_id
        try:
            require_table(env, "write", table)
            if source.primary_key not in row:
                generated_key = env.world.new_uuid()
                row = {**row, source.primary_key: generated_key}
            key = primary_key_bytes(row[source.primary_key])
            if env.world.disk.is_slow:
                _require_cached(plan_old_rows(env, source.table, (key,)))
            if env.writer.get_pending(table_id, key) is not None:
                return None
            text = stored_text(row, _give_up)
        except ReqlError, NeedsYield:
            return None
        result = _INSERTED if generated_key is None else {**_INSERTED, "generated_keys": [generated_key]}
        return result if _commit(env, source, key, None, text, durability, result) else None

    if has_constant_name(target):
        node.run_inline = write
    return _with_fallback(write, node.run)


def change_runner(node: Node, rule_of: Callable[[Any], Callable[[Any], Any]]) -> Run:
    """Like `insert_runner`, for a compiled `update`, `replace` or `delete`.

    `rule_of(env)` returns the function from old row to new row that the general path uses.
    """
    durability = _durability(node)
    target = node.arguments[0]
    if durability is _UNKNOWN or target.term != Term.GET or target.optargs or len(target.arguments) != 2:
        return node.run
    if any(argument.determinism & ~CONSTANT_NOW for argument in node.arguments[1:]):
        return node.run
    table_node, key_node = target.arguments
    if table_node.term != Term.TABLE or key_node.term != Term.DATUM:
        return node.run
    find, key_of = table_node.run, key_node.run
    is_computed = len(node.arguments) > 1  # not a deletion
    was_long = False  # the last row, whose query is about to try again in a fiber

    def write(env: Env) -> dict[str, Any] | None:
        nonlocal was_long
        if was_long:
            was_long, env.may_be_slow_per_row = False, True
            return None
        table = find(env)
        source = table.source
        row_key = key_of(env)
        if (
            source.__class__ is not StoredTable
            or source.table.write_hook is not None
            or row_key.__class__ not in _PLAIN_KEYS
        ):
            return None
        table_id = source.table.table_id
        text: bytes | None = None
        # `rule` must not yield. Otherwise two increments could both read n = 1, and both write n = 2.
        fibers, env.fibers = env.fibers, TimeLimit(env.world.seconds) if is_computed else ATOMIC
        try:
            require_table(env, "write", table)
            rule = rule_of(env)
            key = primary_key_bytes(row_key)
            if env.world.disk.is_slow:
                _require_cached(plan_old_rows(env, source.table, (key,)))
            old_text = env.writer.get_pending(table_id, key)
            if old_text is None or len(old_text) > LARGE_ROW_BYTES:
                return None
            if len(old_text) >= MIN_LAZY_BYTES and (
                updated := update_as_text(rule, source.primary_key, old_text, env.fibers.maybe_yield)
            ):
                text, has_changed = updated
                if not has_changed:
                    return None
            elif (new := rule(old := d.loads(old_text))) is not None:
                if not _preserves_primary_key(source.primary_key, old, new):
                    return None
                text = stored_text(new, env.fibers.maybe_yield, old if len(old_text) < MIN_LAZY_BYTES else None)
                if not is_changed(old, old_text, new, text):
                    return None
        except ReqlError:
            return None
        except NeedsYield:
            was_long, env.may_be_slow_per_row = fibers is ATOMIC, True
            return None
        finally:
            env.fibers = fibers
        result = _DELETED if text is None else _REPLACED
        if not _commit(env, source, key, old_text, text, durability, result):
            return None
        source.traffic.read += 1
        env.rows_read += 1
        return result

    # Other expressions may need to yield, which requires a fiber.
    if has_constant_name(table_node) and all(change.term in (Term.DATUM, Term.FUNC) for change in node.arguments[1:]):
        node.run_inline = write
    return _with_fallback(write, node.run)


def _give_up() -> None:
    """The yield point for encoding a literal row, which only a very large one passes."""
    raise NeedsYield


def _require_cached(load: Load | None) -> None:
    if load is not None:
        raise NeedsDisk(load)


def _with_fallback(write: Run, general: Run) -> Run:
    """Tries the fast path, again after each wait for the disk, and falls back to the general one if it returns None."""

    def run(env: Env, waits_left: int = MAX_DISK_WAITS) -> Any:
        try:
            result = write(env)
        except NeedsDisk as miss:
            load = miss.load
        else:
            return general(env) if result is None else result
        if not waits_left:
            return general(env)
        wait_for_load(env, load)
        return run(env, waits_left - 1)

    return run


def _preserves_primary_key(primary_key: str, old: dict[str, Any], new: Any) -> bool:
    """Whether `new` is an object with the key of `old`. False if that needs a full comparison."""
    if new.__class__ is not dict or d.PTYPE_KEY in new:
        return False
    kept, given = old[primary_key], new.get(primary_key)
    # An update leaves the key's object in place. `==` is safe only for strings, because Python has `1 == True`.
    return given is kept or (given.__class__ is str and given == kept)


def _durability(node: Node) -> Any:
    """Returns the term's own durability, None for the table's, or _UNKNOWN if there are other optargs."""
    if not node.optargs:
        return None
    given = node.optargs.get("durability")
    if given is None or len(node.optargs) > 1 or given.constant not in ("hard", "soft"):
        return _UNKNOWN
    return given.constant


def _receipt(env: Env, claim: Claim, table_id: int, result: dict[str, Any]) -> Receipt:
    if (response := _RESPONSES.get(id(result))) is not None:
        return Receipt(claim.digest, State.ATOM, response.items[0])
    erasures = erasure_count(env.rows.catalog, (table_id,))  # the result has the row's key
    return Receipt(claim.digest, State.ATOM, d.dumps(result), (table_id,), erasures)


def _commit(
    env: Env, source: StoredTable, key: bytes, old: bytes | None, new: bytes | None, durability: str | None, result: Any
) -> bool:
    """Returns False if the general path has to make the write."""
    table = source.table
    if env.holds_write:
        return False
    if env.claim is not None:
        env.claim.finish(_receipt(env, env.claim, table.table_id, result))
    if (reserved := env.writer.reservations.rows) and (table.table_id, key) in reserved:
        return False
    if env.world.disk.is_slow:
        _require_cached(plan_unique(env, table, ((key, old, new),)))
    durability = durability or table.options.get("durability") or "hard"
    if env.state is not None:  # applying the write would pin it
        env.end_state()
    try:
        env.promise = env.writer.write_row(table.table_id, key, old, new, durability, env.query, env.may_defer_response)
    except WriteDeclined:
        return False
    source.traffic.written += 1
    return True
