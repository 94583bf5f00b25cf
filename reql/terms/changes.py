"""The `changes` term: builds the feed that matches the stream it is called on (terms/seq.cc, changefeed.cc)."""

from collections import Counter
from collections.abc import Callable
from dataclasses import replace
from functools import partial
from typing import Any

from rewinddb.model.catalog import Database
from rewinddb.model.errors import Path, ReqlCompileError, ReqlOpFailedError, ReqlQueryLogicError, ReqlResourceLimitError
from rewinddb.model.pacing import never_yield, paced
from rewinddb.model.scratch_databases import is_scratch
from rewinddb.model.succession import succession_of
from rewinddb.model.values import datum as d
from rewinddb.model.values import order
from rewinddb.model.values.keys import primary_key_bytes
from rewinddb.reql.compilation.compiler import Compiler
from rewinddb.reql.compilation.index_functions import shared_index_function
from rewinddb.reql.context.env import Env
from rewinddb.reql.context.permissions import SYSTEM_DB
from rewinddb.reql.context.prefetch import prefetch_rows
from rewinddb.reql.context.responses import ATOM_FEED, SEQUENCE_FEED
from rewinddb.reql.feeds.change_stream.stream import ChangeStream
from rewinddb.reql.feeds.change_stream.tables import StreamPosition
from rewinddb.reql.feeds.channel import Subscription
from rewinddb.reql.feeds.hub import Selector, hub_of
from rewinddb.reql.feeds.limit import MAX_STEPS, LimitFeed
from rewinddb.reql.feeds.positions import parse_position
from rewinddb.reql.feeds.ranking import SliceOrder
from rewinddb.reql.feeds.resumable import ResumablePointFeed, ResumableRangeFeed
from rewinddb.reql.feeds.resume import require_history
from rewinddb.reql.feeds.row_feeds import PointFeed, RangeFeed
from rewinddb.reql.feeds.sharing import SharedPart
from rewinddb.reql.feeds.streams import FeedOptions, FeedStream, PolledFeed, apply_to_row
from rewinddb.reql.runtime.stored_values import Db, SingleSelection
from rewinddb.reql.runtime.values import as_bool, as_datum, as_integer, as_number, as_string
from rewinddb.reql.streams.row_sources import as_stream, slice_stream
from rewinddb.reql.streams.stream_base import Stream
from rewinddb.reql.syntax.ids import Term
from rewinddb.reql.syntax.nodes import Node
from rewinddb.reql.syntax.registry import CONSTANT_NOW, NEVER, SINGLE_SERVER, TermSpec, fail, special
from rewinddb.reql.syntax.traits import MAY_WAIT_FOREVER, RETURNS_ROWS
from rewinddb.reql.tables.geo_lookups import IntersectingRows
from rewinddb.reql.tables.stored_tables import (
    FailingStream,
    IndexLookup,
    IndexScan,
    PrimaryKeyLookup,
    StoredTable,
    SystemTableRows,
    TableScan,
)
from rewinddb.reql.terms.feed_routes import key_ranges, route_of
from rewinddb.reql.terms.http import HttpPages
from rewinddb.reql.terms.live import LIVE, LiveRead, is_live
from rewinddb.reql.terms.slices import SliceStream
from rewinddb.reql.terms.union import FeedUnion, UnionStream

DEFAULT_QUEUE_SIZE = 100_000
MIN_HEARTBEAT_S = 0.1
MAX_HEARTBEAT_S = 86_400
STORED_READS = (TableScan, IndexScan, PrimaryKeyLookup, IndexLookup, IntersectingRows)
EAGER = "Cannot call `changes` on an eager stream."
NO_TRANSFORMATIONS = (
    "Changefeeds are not supported on queries that have a transformation following a `limit` term.  "
    "Transformations include terms such as `filter`, `map`, `pluck`, etc.  Consider moving the "
    "transformation before the `limit` term."
)
NO_SYSTEM_LIMITS = "System tables don't support changefeeds on `.limit()`."

CHANGES_OPTARGS: dict[str, Any] = {
    "squash": as_datum,
    "changefeed_queue_size": as_integer,
    "include_initial": as_bool,
    "include_offsets": as_bool,
    "include_states": as_bool,
    "include_types": as_bool,
    "include_positions": as_bool,
    "resume_after": as_string,
    "heartbeat": as_number,
}


def changes(env: Env, value: Any, *, path: Path, **optargs: Any) -> Any:
    """An endless stream of {old_val, new_val} for the rows that `value` selects, or the change stream of a database."""
    env.end_state()
    if value.__class__ is Db:
        return _with_path(_change_stream(env, value, optargs), path)
    options = _options(env, optargs, env.shared_parts.get(path) if env.shared_parts else None)
    if isinstance(value, SingleSelection):
        return _with_path(_row_feed(env, value, options), (*path, 0))
    stream = as_stream(env, value)
    if isinstance(stream, UnionStream):
        feeds: list[Stream] = [
            _stream_feed(env, part, options._replace(query=options.query and (options.query, number)), path)
            for number, part in enumerate(_union_inputs(stream))
        ]
        return FeedUnion(feeds, path)
    return _with_path(_stream_feed(env, stream, options, path), path)


def _change_stream(env: Env, database: Db, optargs: dict[str, Any]) -> FeedStream:
    for name in sorted(optargs.keys() - {"include_initial", "resume_after"} - env.options.keys()):
        fail(f"The change stream of a database has no option `{name}`, only `include_initial` and `resume_after`.")
    if database.name == SYSTEM_DB or is_scratch(Database(database.uuid, database.name)):
        fail(f"Database `{database.name}` is special; it has no change stream.")
    options = _options(env, {"include_initial": optargs.get("include_initial", False)})
    position = None if (text := _resume_after(optargs)) is None else StreamPosition.parse(text, database)
    _ignore_outdated_mode(env)
    env.prepare_read()
    _require_current_cluster(env)
    return ChangeStream(env, database, options, position)


def _live_changes(read: LiveRead, env: Env, *, path: Path, **optargs: Any) -> FeedStream:
    """An endless stream of {old_val, new_val} for the whole result of a read."""
    options = _options(env, optargs)
    if options.include_positions or options.include_offsets:
        fail("A live query has neither positions nor offsets: each change has the whole result.")
    _require_current_cluster(env)
    live = hub_of(env).live
    assert live is not None, "a reader process forwards live queries"
    return _with_path(live.open(env, read, options), path)


_CHANGES = TermSpec(Term.CHANGES, "changes", 1, 1, (), CHANGES_OPTARGS, "never", NEVER, needs_path=True, body=changes)


@special(
    Term.CHANGES,
    "changes",
    "1",
    optargs={**CHANGES_OPTARGS, LIVE: as_bool},
    determinism=NEVER,
    traits=MAY_WAIT_FOREVER | RETURNS_ROWS,
)
def compile_changes(compiler: Compiler, raw: list[Any], path: Path) -> Node:
    """A live query evaluates its argument itself, and repeatedly."""
    arguments, optargs = compiler.split(raw, path)
    if optargs.get(LIVE, False).__class__ is not bool:
        raise ReqlCompileError("The optional argument `live` must be `true` or `false`.", (*path, LIVE))
    others = {name: value for name, value in optargs.items() if name != LIVE and (name, value) != ("squash", LIVE)}
    if not is_live(optargs):
        return compiler.compile_call(_CHANGES, [raw[0], arguments, others] if LIVE in optargs else raw, path)
    spec = replace(_CHANGES, low=0, high=0, body=partial(_live_changes, LiveRead.compile(compiler, raw, path)))
    return Node(compiler.compile_call(spec, [raw[0], [], others], path).run, Term.CHANGES, path, raw, NEVER)


def _union_inputs(union: UnionStream) -> list[Stream]:
    """Flattens nested unions and pushes the union's operations down to each input (union_datum_stream_t)."""
    parts: list[Stream] = []
    for stream in union.streams:
        parts += _union_inputs(stream) if isinstance(stream, UnionStream) else [stream]
    for part in parts:
        for operation in union.operations:
            part.add(operation)
    return parts


def _with_path(feed: FeedStream, path: Path) -> FeedStream:
    """Sets the feed's error path and returns the feed."""
    feed.path = path
    return feed


def _options(env: Env, optargs: dict[str, Any], shared: SharedPart | None = None) -> FeedOptions:
    if "at" in env.options or "view" in env.options:
        fail("The rows of a snapshot do not change: run this query without `at` and `view`.")
    squash = optargs.get("squash", False)
    if d.is_number(squash):
        if squash < 0:
            fail("Expected BOOL or a positive NUMBER but found a negative NUMBER.", "squash")
        squash_s: float | None = float(squash)
    elif squash.__class__ is bool:
        squash_s = 0.0 if squash else None
    else:
        fail(f"Expected BOOL or NUMBER but found {d.type_name(squash)}.", "squash")
    queue_size = optargs.get("changefeed_queue_size", DEFAULT_QUEUE_SIZE)
    if queue_size < 1:
        fail(f"Illegal changefeed queue size `{queue_size}`.  (Must be >= 1.)")
    resume_after = None if (text := _resume_after(optargs)) is None else parse_position(text)
    heartbeat_s = optargs.get("heartbeat")
    if heartbeat_s is not None and not MIN_HEARTBEAT_S <= heartbeat_s <= MAX_HEARTBEAT_S:
        fail(f"`heartbeat` must be between {MIN_HEARTBEAT_S} and {MAX_HEARTBEAT_S} seconds.", "heartbeat")
    return FeedOptions(
        squash_s=squash_s,
        queue_size=queue_size,
        include_initial=optargs.get("include_initial", False),
        include_states=optargs.get("include_states", False),
        include_offsets=optargs.get("include_offsets", False),
        include_types=optargs.get("include_types", False),
        include_positions=bool(optargs.get("include_positions") or resume_after or heartbeat_s),
        resume_after=resume_after,
        heartbeat_s=heartbeat_s,
        query=None if shared is None else shared.key(env),
        shared_depth=0 if shared is None else shared.depth,
    )


def _resume_after(optargs: dict[str, Any]) -> str | None:
    if "resume_after" in optargs and optargs.get("include_initial"):
        fail("Cannot use both `resume_after` and `include_initial`.", "resume_after")
    return optargs.get("resume_after")


def _row_feed(env: Env, selection: SingleSelection, options: FeedOptions) -> FeedStream:
    origin = selection.origin
    source = selection.table.source
    if origin is not None and origin[0] == "extreme":  # the first row of a slice
        if not isinstance(source, StoredTable):
            raise ReqlOpFailedError(NO_SYSTEM_LIMITS)
        return _limit_feed(env, slice_stream(env, origin[1]), [], 1, options)
    if options.include_offsets:
        fail("Cannot include offsets for point subs.")
    if not isinstance(source, StoredTable):
        return _polled_feed(env, source, options, ATOM_FEED, lambda env: _row_of(env, source, selection.key), [])
    _prepare(env, source)
    key = primary_key_bytes(selection.key)
    if env.world.disk.is_slow:  # nothing may yield between subscribing and reading
        prefetch_rows(env, source.table, [key])
    feed = _subscribe(env, source, options, key)
    create = partial(ResumablePointFeed, table=source.table) if options.include_positions else PointFeed
    return create(env, feed, options, key=key, row=env.rows.get(source.table.table_id, key))


def _stream_feed(env: Env, stream: Stream, options: FeedOptions, path: Path) -> FeedStream:
    if isinstance(stream, SliceStream) and not stream.is_array:
        if any(operation.kind != "filter" for operation in stream.operations):
            raise ReqlQueryLogicError(NO_TRANSFORMATIONS, (*path, 0))
        if stream.left == 0 and stream.right is not None:
            return _first_rows_feed(env, stream, stream.right, options, path)
    if stream.grouped:
        fail(EAGER)
    if isinstance(stream, FailingStream):
        raise stream.error
    if isinstance(stream, SystemTableRows):
        _check_operations(stream.operations)
        return _polled_feed(env, stream.source, options, SEQUENCE_FEED, stream.recompute, stream.operations)
    if isinstance(stream, STORED_READS) and not any(operation.kind == "distinct" for operation in stream.operations):
        return _range_feed(env, stream, options)
    if isinstance(stream, HttpPages):
        raise ReqlQueryLogicError(stream.changes_error_message, stream.path)
    raise ReqlQueryLogicError(EAGER, _innermost(stream, path))


def _innermost(stream: Stream, path: Path) -> Path:
    """Returns the path of the stream beneath nested slices, each of which is the first argument of its parent."""
    path = (*path, 0)
    while isinstance(stream, SliceStream):
        stream, path = stream.inner, (*path, 0)
    return path


def _first_rows_feed(env: Env, stream: SliceStream, count: int, options: FeedOptions, path: Path) -> FeedStream:
    source = stream.inner
    if isinstance(source, SystemTableRows):
        raise ReqlOpFailedError(NO_SYSTEM_LIMITS)
    if isinstance(source, UnionStream):
        for part in _union_inputs(source):
            _stream_feed(env, part, options._replace(query=None), path).close()
        raise ReqlQueryLogicError("Cannot call `changes` on a slice of a union.", source.path)
    if not isinstance(source, (*STORED_READS, FailingStream)) or _is_empty(source):
        raise ReqlQueryLogicError(EAGER, _innermost(stream, path))
    if not source.ordered:
        raise ReqlQueryLogicError("Cannot get changes on the first elements of an unordered stream.", ())
    if count > env.array_limit:
        raise ReqlResourceLimitError(
            f"Array size limit `{env.array_limit}` exceeded.  (`.limit(X).changes()` is illegal "
            "if X is larger than the array size limit.)"
        )
    return _limit_feed(env, source, [*source.operations, *stream.operations], count, options)


def _is_empty(stream: Any) -> bool:
    """Whether the stream's range is empty, in which case RethinkDB replaces it with an empty array."""
    return isinstance(stream, (TableScan, IndexScan)) and stream.part.is_empty(never_yield)


def _check_operations(operations: list[Any]) -> None:
    for operation in operations:
        if operation.kind in ("concat_map", "zip"):
            fail(f"Cannot call `changes` after `{operation.kind}`.")
        function = operation.func
        if function is not None and function.determinism & ~(CONSTANT_NOW | SINGLE_SERVER):
            raise ReqlQueryLogicError("Cannot call `changes` after a non-deterministic function.", function.path)


def _range_feed(env: Env, stream: Any, options: FeedOptions) -> FeedStream:
    operations = stream.operations
    _check_operations(operations)
    if options.include_offsets:
        fail(f"Cannot include offsets for {'empty' if _is_empty(stream) else 'range'} subs.")
    source: StoredTable = stream.source
    _prepare(env, source)
    feed = _subscribe(env, source, options, route_of(stream, operations))
    index_id = 0 if isinstance(stream, (TableScan, PrimaryKeyLookup)) else stream.index.index_id
    resumable = partial(ResumableRangeFeed, table=source.table, index_id=index_id)
    return (resumable if options.include_positions else RangeFeed)(
        env,
        feed,
        options,
        copies=_copies(stream),
        transformations=list(operations),
        initial=stream if options.include_initial else None,
    )


def _copies(stream: Any) -> Callable[[bytes, bytes | None], int] | None:
    """Returns a function that counts how often the stream contains a row (encoded key, JSON text).

    None means that it contains every row once.
    """
    if isinstance(stream, TableScan):
        if not stream.part.bounded:
            return None
        [(low, high)] = key_ranges(stream)
        return lambda key, text: low <= key < high
    if isinstance(stream, PrimaryKeyLookup):
        key_counts = Counter(primary_key_bytes(key) for key in stream.keys)
        return lambda key, text: key_counts[key]
    if isinstance(stream, IntersectingRows):
        copies_of, _ = stream.matcher(never_yield)
        return lambda key, text: 0 if text is None else copies_of(d.loads(text), never_yield)
    function = shared_index_function(stream.index)
    decode = function.decoder(function.fields)
    ranges = key_ranges(stream)

    def copies(key: bytes, text: bytes | None) -> int:
        if text is None:
            return 0
        return sum(low <= entry < high for entry in function.keys_of(decode((text,)))[0] for low, high in ranges)

    return copies


def _reject_positions(options: FeedOptions) -> None:
    if options.include_positions:
        fail(
            "`include_positions`, `resume_after` and `heartbeat` are only supported on single rows and ranges of "
            "stored tables."
        )


def _limit_feed(env: Env, stream: Any, operations: list[Any], count: int, options: FeedOptions) -> FeedStream:
    if isinstance(stream, FailingStream):
        raise stream.error
    _check_operations(operations)
    _reject_positions(options)
    source: StoredTable = stream.source
    _prepare(env, source)
    stream.prefetch(env)  # nothing should yield between subscribing and reading
    options = options._replace(queue_size=max(options.queue_size, MAX_STEPS))  # few changes concern the first rows
    feed = _subscribe(env, source, options, route_of(stream, operations))
    return LimitFeed(env, feed, options, SliceOrder(stream, operations, count))


def _prepare(env: Env, source: StoredTable) -> None:
    """Prepares the read for a feed of a stored table."""
    _ignore_outdated_mode(env)
    source.prepare_read(env)
    env.end_state()  # subscribing may wait


def _ignore_outdated_mode(env: Env) -> None:
    """As in RethinkDB, a feed is current even in "outdated" mode."""
    if env.read_mode == "outdated":
        env.read_mode, env.read_prepared = "single", False


def _subscribe(env: Env, source: StoredTable, options: FeedOptions, selector: Selector) -> Subscription:
    """Subscribes to rows of a stored table. The feed fails if its user loses read permission."""
    table, permissions = source.table, env.permissions
    if options.resume_after is not None:
        require_history(env, table.database, table.uuid)
    _require_current_cluster(env)
    env.rows.count(table.table_id)  # raises if the table was dropped, which the feed would never learn
    hub = hub_of(env)
    feed = env.own(
        hub.subscribe_from_applied(table.table_id, options.queue_size, selector, partial(env.world.pause, env))
    )
    if permissions is not None:
        feed.guard = lambda: permissions.require("read", table.database, source.uuid)
        feed.guard()  # subscribing may have waited
    return feed


def _require_current_cluster(env: Env) -> None:
    """On a demoted or replaced cluster, a feed would stay silent while its successor takes the writes."""
    if reason := succession_of(env.rows.catalog, env.world.cluster_id).refusal():
        raise ReqlOpFailedError(reason)


def _row_of(env: Env, source: Any, key: Any) -> list[Any]:
    text = source.get(env, key)
    return [] if text is None else [d.loads(text)]


def _polled_feed(
    env: Env, source: Any, options: FeedOptions, note: int, rows_of: Callable[[Any], list[Any]], operations: list[Any]
) -> FeedStream:
    """Builds a feed of a system table, whose rows `rows_of` recomputes."""
    primary_key = source.primary_key
    _reject_positions(options)
    if options.include_offsets:
        fail("Cannot include offsets for range subs.")

    def read(env: Env) -> dict[Any, Any]:
        found = {}
        for row in paced(rows_of(env), env.maybe_yield):
            for output in apply_to_row(env, operations, row):
                found[order.hashable_key(row[primary_key])] = output
        return found

    feed = env.own(hub_of(env).subscribe_polled(options.queue_size, source))
    return PolledFeed(env, feed, options, read, note, source.is_append_only)
