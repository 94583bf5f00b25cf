"""The query evaluator: parses, caches, compiles and runs a START query, and builds its response.

Streams continue in a StreamCursor or a FeedCursor. The terms themselves are implemented in `terms/`.
"""

from collections.abc import Callable, Hashable
from contextlib import nullcontext
from functools import partial
from typing import Any, Final

import orjson

from rewinddb.model.erasure import erasure_ids
from rewinddb.model.errors import NotLeader, ReqlCompileError, ReqlError, ReqlQueryLogicError, RewindError
from rewinddb.model.exact_bytes import compact_copy
from rewinddb.model.log.origin import ClientQuery, WritingQuery
from rewinddb.model.log.receipts import Receipt, RequestKey, query_digest
from rewinddb.model.pacing import MaybeYield, never_yield
from rewinddb.model.succession import replaced_cluster
from rewinddb.model.values import datum as d
from rewinddb.model.values.json_size import CHECK_JSON_SIZE
from rewinddb.reql import terms as _terms  # noqa: F401  (fills the registry
from rewinddb.reql.compilation.call_runners import call_runner
from rewinddb.reql.compilation.compiler import Compiler
from rewinddb.reql.compilation.last_writes import last_writes
from rewinddb.reql.context.atomic import split_atomic_option
from rewinddb.reql.context.data import Claim, NewError
from rewinddb.reql.context.env import Env, World
from rewinddb.reql.context.historical_permissions import HistoricalPermissions
from rewinddb.reql.context.idle_cursors import IDLE_CURSORS, Pause
from rewinddb.reql.context.noreply_order import UnappliedWrites, connection_of
from rewinddb.reql.context.profile import STREAM, describe, is_profile_requested
from rewinddb.reql.context.query_stats import SAMPLE_MASK, Call, Entry, rows_in
from rewinddb.reql.context.read_state import ReadState
from rewinddb.reql.context.responses import (
    ARRAY,
    ATOM,
    PARTIAL,
    SEQUENCE,
    SERVER_ADDRESS,
    DeferredResponse,
    Interrupted,
    QueryContext,
    Response,
)
from rewinddb.reql.context.trace import Trace
from rewinddb.reql.execution.keyed_queries import respond_with_receipt, response_of_repeat
from rewinddb.reql.execution.point_get import compile_point_get
from rewinddb.reql.execution.short_reads import NeedsFiber, read_inline, tables_if_short
from rewinddb.reql.feeds.cursor import FeedCursor
from rewinddb.reql.feeds.sharing import shared_parts
from rewinddb.reql.planner.text_advice import default_db_name
from rewinddb.reql.runtime.held_memory import measure_bytes
from rewinddb.reql.runtime.stored_values import Grouped, SingleSelection
from rewinddb.reql.runtime.values import DATUM_TYPES, as_integer, as_string, check_array_size, type_label
from rewinddb.reql.streams.batches import ResponseBatch, batch_limits
from rewinddb.reql.streams.parallel_scan import PartScan, ScanStrategy, read_all
from rewinddb.reql.streams.row_sources import array_texts, as_stream, is_sequence, to_list
from rewinddb.reql.streams.stream_base import Stream
from rewinddb.reql.syntax.chunk_size import FULL_CHUNKS, ChunkSize, may_be_slow_per_row
from rewinddb.reql.syntax.ids import Term
from rewinddb.reql.syntax.inserted_rows import MIN_QUERY_BYTES, split_inserted_rows
from rewinddb.reql.syntax.nodes import Node, convert_at_path
from rewinddb.reql.syntax.query_keys import DEADLINE_OPTION, KEY_MARKER, KEY_OPTION, pop_key, split_key
from rewinddb.reql.syntax.query_parser import LARGE_QUERY_BYTES, parse_query
from rewinddb.reql.syntax.query_tags import TAGS_MARKER, RequestParameters, pop_tags, split_tags, with_options
from rewinddb.reql.syntax.query_templates import QueryTemplates, may_write_one_row
from rewinddb.reql.syntax.query_text import ShapeTexts
from rewinddb.reql.syntax.registry import ROOT_TERMS, has_trait
from rewinddb.reql.syntax.shapes import MAX_SHAPES, MAX_TOTAL_KEY_BYTES, ShapeKey, lift
from rewinddb.reql.syntax.traits import WRITES_ROWS
from rewinddb.reql.tables.single_row_write import write_inline
from rewinddb.reql.terms.feed_routes import route_by_later_filters

# Query-level options that are not term optargs (rdb_protocol/optargs.cc), plus ours: `view` reads from a pinned view,
# `at` reads at a past time, and `query_label` labels the query's writes in the log.
QUERY_OPTIONS: Final = frozenset(
    {
        "array_limit", "at", "binary_format", "changefeed_queue_size", "db", "durability",
        "first_batch_scaledown_factor", "group_format", "max_batch_bytes", "max_batch_rows", "max_batch_seconds",
        "min_batch_rows", "noreply", "profile", "query_label", "read_mode", "time_format", "use_outdated", "view",
    }
)  # fmt: skip

REQUEST_OPTIONS: Final = frozenset({"atomic", "tags", KEY_OPTION, DEADLINE_OPTION})
"""Run options that are taken out before a query is compiled. See `atomic`, `query_tags` and `query_keys`."""

# RethinkDB also accepts these as global options, because it checks against one table of all terms' optargs.
TERM_OPTIONS: Final = frozenset(
    {
        "_EVAL_FLAGS_", "_NO_RECURSE_", "_SHORTCUT_", "attempts", "auth", "base", "conflict", "data", "default",
        "default_timezone", "dry_run", "emergency_repair", "emit", "fill", "final_emit", "float", "geo", "geo_system",
        "header", "identifier_format", "ignore_write_hook", "include_initial", "include_offsets", "include_states",
        "include_types", "index", "interleave", "ordered", "left_bound", "max_dist", "max_results", "method", "multi",
        "non_atomic", "nonvoting_replica_tags", "num_vertices", "overwrite", "page", "page_limit", "params",
        "primary_key", "primary_replica_tag", "redirects", "replicas", "result_format", "return_changes",
        "return_vals", "right_bound", "shards", "squash", "timeout", "unit", "verify", "wait_for",
    }
)  # fmt: skip

BATCH_OPTIONS: Final = frozenset(
    {"first_batch_scaledown_factor", "max_batch_bytes", "max_batch_rows", "max_batch_seconds", "min_batch_rows"}
)
EAGER_OPTIONS: Final = frozenset({"array_limit", "at", "changefeed_queue_size", "view"})
"""Options evaluated for every query. The others are evaluated only by the terms that use them."""

MAX_CACHED_QUERY_BYTES: Final = 256  # a longer query carries data and rarely repeats
MAX_CACHED_QUERIES: Final = 4000
MAX_CLIENTS: Final = 200  # clients whose single-row write origins are cached
MAX_TEXTS: Final = 500  # per client
MAX_INLINE_QUERY_BYTES: Final = 512 << 10  # larger queries yield between parsing and execution


class StreamCursor:
    """The rest of a stream between responses, and an `IdleCursor`.

    Rows that did not fit into a response wait in `_left`.
    """

    __slots__ = ("_env", "_failure", "_left", "_limits", "_stream", "call")

    def __init__(self, env: Env, stream: Stream) -> None:
        self.call: Call | None = None  # records the later batches
        self._env = env
        self._stream: Stream | None = stream  # None after `fail`
        self._failure: NewError | None = None
        self._limits = batch_limits(env)
        self._left: list[bytes] = []
        if stream.chunk_size is FULL_CHUNKS:
            stream.set_chunk_size(ChunkSize(1) if env.may_be_slow_per_row else ChunkSize())

    def first_batch(self) -> Response:
        response = self._batch(self._limits.first)
        if response.cursor is not None:
            self._env.own(self)  # the query may still fail before the response is sent
        return response

    def next_batch(self) -> Response:
        call = self.call
        assert call is not None
        call.resume()
        IDLE_CURSORS.pop(self, None)
        try:
            response = self._env.respond(self._batch, self._limits.later)
        except Exception, Interrupted:
            call.record_error()
            raise
        call.record_response(response)
        return response

    def close(self) -> None:
        IDLE_CURSORS.pop(self, None)
        if self._stream is not None:
            self._stream.close()
        self._env.release()

    @property
    def states(self) -> list[ReadState]:
        return [] if self._env.state is None else [self._env.state]

    def held_bytes(self, maybe_yield: MaybeYield) -> int:
        return measure_bytes([self._left, self._stream, self._env.slots, self._env.params], maybe_yield)

    def fail(self, error: NewError) -> None:
        self.close()
        env, self._failure = self._env, error
        self._stream, self._left, env.slots, env.params, env.stored, env.value_sets = None, [], [], (), None, None

    def _batch(self, limits: tuple[int, int, float]) -> Response:
        env, stream = self._env, self._stream
        if stream is None:
            assert self._failure is not None
            raise self._failure()
        CHECK_JSON_SIZE.set(env.checks_text_size)
        batch = ResponseBatch(self._left, self._limits.min_rows, limits, env.world.seconds)
        read_all(env, stream, batch)
        items, self._left = batch.split()
        if not self._left and batch.is_last(stream):
            return Response(SEQUENCE, items, stream.notes())
        IDLE_CURSORS[self] = Pause()
        return Response(PARTIAL, items, stream.notes(), cursor=self)


class CompiledQuery:
    """A compiled query that can be run with any parameters.

    Attributes:
        options: The global optargs, except `db`, which `table` evaluates only if it needs it.
        point_get: The point get fast path, if applicable (see `point_get`).
        write: The single-row write fast path, if applicable (see `single_row_write`).
        short_reads: The tables that it reads, if it may run without a fiber (see `short_reads`).
        writes: Whether it changes anything.
        texts: Its description for the log.
        kept_stats: The statistics that its fast paths have used lately.
        stats_texts: Its description for the statistics; None if it is not recorded.
        may_be_slow_per_row: A single row may be expensive.
        ends_with_write: Its root is its only write, so no work follows the last commit, and no second attempt.
        follows_noreply: It is a write that must see its connection's `noreply` writes. A write to a system table does
            not, so that it can cancel one.
        notes_time: It has `r.now()` and no table, so its time is one that no write shares.
        has_only_stored_tables: It neither names the system database nor administers, so `Env.resolved` has its tables.
        reads_applied_rows: Unlike a write by key, it does not see pending writes.
    """

    __slots__ = (
        "db_name",
        "ends_with_write",
        "follows_noreply",
        "has_functions",
        "has_only_stored_tables",
        "is_atomic",
        "is_profiled",
        "kept_stats",
        "large_tree",
        "last_writes",
        "may_be_slow_per_row",
        "may_wait_forever",
        "notes_time",
        "options",
        "point_get",
        "reads_applied_rows",
        "root",
        "shared_parts",
        "short_reads",
        "slot_count",
        "stats_texts",
        "texts",
        "write",
        "writes",
    )  # fmt: skip

    def __init__(self, root: Node, compiler: Compiler) -> None:
        self.root = root
        if root.plan is not None:
            root.plan.is_result = True
        spec = ROOT_TERMS.get(root.term)
        if spec is not None:
            has_args = any(argument.term == Term.ARGS for argument in root.arguments)
            root.run = call_runner(spec, root.arguments, root.optargs, root.path, has_args)
        given = compiler.global_optargs
        self.options = {name: node for name, node in given.items() if name not in ("db", "query_label")}
        self.is_atomic = compiler.is_atomic and compiler.write_count > 0  # every read sees one state anyway
        has_options = bool(self.options) or self.is_atomic
        self.slot_count = compiler.slot_count
        self.large_tree = compiler.large_tree
        is_large = self.large_tree is not None  # then the tree is not walked again, since the walk cannot yield
        self.may_be_slow_per_row = not compiler.write_count and (
            is_large or may_be_slow_per_row(root.raw, compiler.maybe_yield)
        )
        self.has_functions = compiler.function_count > 0
        self.is_profiled = compiler.is_profiled
        self.shared_parts = shared_parts(root, given) if compiler.may_wait_forever and not is_large else None
        self.writes = compiler.write_count > 0
        label = given["query_label"].constant if "query_label" in given else None
        db = default_db_name(given["db"].raw if "db" in given else None) or ""
        self.texts = ShapeTexts(root.raw, label, compiler.is_atomic, default_db=db)
        self.db_name = db.encode()
        self.last_writes = last_writes(root) if self.writes and not is_large else frozenset()
        self.has_only_stored_tables = not (compiler.names_system_db or compiler.administers)
        self.kept_stats: dict[Hashable, Entry] = {}
        self.stats_texts = None
        if not compiler.names_system_db:
            shown = [root.term, [None]] if is_large else root.raw
            self.stats_texts = ShapeTexts(shown, label, compiler.is_atomic, default_db=db, shows_indexes=True)
        self.point_get = None if has_options else compile_point_get(root, self.stats_texts)
        self.ends_with_write = has_trait(root.term, WRITES_ROWS) and compiler.write_count == 1 and not self.is_atomic
        self.follows_noreply = self.writes and not compiler.names_system_db
        self.may_wait_forever = compiler.may_wait_forever
        is_by_key = self.ends_with_write and (root.term == Term.INSERT or root.arguments[0].term == Term.GET)
        self.reads_applied_rows = not (is_by_key and compiler.table_count == 1 and "non_atomic" not in root.optargs)
        is_simple = self.ends_with_write and not self.options and compiler.function_count < 2
        self.write = root.run_inline if is_simple else None
        self.notes_time = compiler.has_now and not compiler.table_count
        needs_fiber = has_options or self.is_profiled or is_large or self.notes_time
        self.short_reads = None if needs_fiber else tables_if_short(root)


class ReqlEvaluator:
    """Implements `responses.Evaluator`, with caches of compiled shapes and parsed queries."""

    def __init__(self, world: World, new_compiler: Callable[[Callable[[], object]], Compiler] = Compiler) -> None:
        self._world = world
        self._new_compiler = new_compiler
        self._shapes: dict[ShapeKey, CompiledQuery] = {}
        self._key_bytes = 0
        self._cache: dict[bytes, tuple[CompiledQuery, list[Any]]] = {}  # short queries by their bytes, to skip parsing
        self._old_cache: dict[bytes, tuple[CompiledQuery, list[Any]]] = {}
        self._templates = QueryTemplates(self._parse_known)
        self._queries: dict[tuple[str, str], dict[str, WritingQuery]] = {}  # write origins, by client and text
        self._unapplied = UnappliedWrites()
        # reused by `run` after a failed inline attempt
        self._tried_inline: tuple[bytes, tuple[CompiledQuery, list[Any]]] | None = None

    def start(self, body: bytes, context: QueryContext) -> Response | DeferredResponse:
        """Compiles and runs a query; raises ReqlError."""
        return self.run(body, context)

    def run(self, body: bytes, context: QueryContext, parts: ScanStrategy | None = None) -> Response | DeferredResponse:
        """Like `start`. `parts` distributes the query's scans over several processes."""
        tried_inline = self._tried_inline
        if tried_inline is not None and tried_inline[0] is body:
            (shape, parameters), self._tried_inline = tried_inline[1], None
        else:
            shape, parameters = self._compiled(body, context)
        if shape.follows_noreply and shape.reads_applied_rows and connection_of(context) in self._unapplied.counts:
            self._world.data.writer.confirm()
        context.fiber_writes += shape.writes
        answer = self._run(shape, parameters, context, parts)
        if isinstance(answer, DeferredResponse):
            context.fiber_writes -= shape.writes
            if context.noreply:
                answer.begin = partial(self._unapplied.await_commit, connection_of(context), answer.begin)
        return answer

    def _compiled(self, body: bytes, context: QueryContext) -> tuple[CompiledQuery, list[Any]]:
        self._tried_inline = None
        parsed = None if len(body) > MAX_CACHED_QUERY_BYTES else self._cache.get(body) or self._promote(body)
        if parsed is None:
            parsed = self._parse_and_compile(body, context.fibers.maybe_yield)
            if len(body) >= MAX_INLINE_QUERY_BYTES:
                context.fibers.maybe_yield()  # for smaller ones, losing the CPU cache costs a fifth of a bulk load
        return parsed

    def try_inline(self, body: bytes, context: QueryContext) -> bytes | DeferredResponse | None:
        """Runs a point get, short read or single-row write without a fiber if possible; see `Evaluator`."""
        if len(body) <= MAX_CACHED_QUERY_BYTES:
            parsed = self._cache.get(body) or self._find_compiled(body)
        elif len(body) < MAX_INLINE_QUERY_BYTES and may_write_one_row(body) and self._world.data.writer.can_write():
            parsed = self._find_compiled(body)
        else:
            return None
        if parsed is None:
            return None
        shape, parameters = parsed
        if shape.point_get is not None:
            return shape.point_get(self._world, context.user, parameters)
        world = self._world
        result: bytes | DeferredResponse | None = None
        user, texts = context.user, shape.stats_texts
        if shape.short_reads is not None:
            key: Hashable = user, texts and texts.of(parameters)
            stats = shape.kept_stats.get(key)
            if stats is None or stats.revision != world.data.catalog.revision:
                stats = world.query_stats.keep_entry(shape.kept_stats, key, user, texts, parameters)
            read = (
                read_inline if stats.inline_reads & SAMPLE_MASK else partial(stats.sample, world.seconds, read_inline)
            )
            try:
                result = read(
                    shape.root,
                    shape.short_reads,
                    world,
                    user,
                    parameters,
                    shape.slot_count,
                    shape.has_functions,
                    stats,
                    texts,
                )
            except NeedsFiber:
                shape.short_reads = None
        elif shape.write is not None:
            text = shape.texts.of(parameters)
            query = (context.queries or self._queries_of(context)).get(text) or self._add_query(context, text)
            stats = shape.kept_stats.get(query)
            if stats is None or stats.revision != world.data.catalog.revision:
                stats = world.query_stats.keep_entry(shape.kept_stats, query, user, texts, parameters)
            start_s = world.seconds()
            if parameters.__class__ is RequestParameters:
                result = self._write_inline_with_options(shape, query, parameters, stats)
            else:
                result = write_inline(shape.write, world, query, parameters, shape.slot_count, stats)
            if isinstance(result, DeferredResponse):
                result.begin = partial(stats.await_write, world.seconds, start_s, result.begin)
            elif result is not None:
                stats.end_write(world.seconds, start_s, lambda error: None)
        if result is None:
            self._tried_inline = (body, parsed)
        return result

    def _write_inline_with_options(
        self, shape: CompiledQuery, query: WritingQuery, parameters: RequestParameters, stats: Entry
    ) -> bytes | DeferredResponse | None:
        world, key, claim = self._world, parameters.key, None
        if parameters.tags:
            query = WritingQuery(*query.client, query.text, parameters.tags)
        if key is not None:
            try:
                claim = world.data.writer.receipts.claim_new(query.client[0], key, query_digest(key, shape.db_name))
            except ReqlError, RewindError:
                return None  # `run` reports it
            if claim is None:
                return None
        assert shape.write is not None
        try:
            return write_inline(shape.write, world, query, parameters, shape.slot_count, stats, claim)
        finally:
            if claim is not None:
                world.data.writer.receipts.end()

    def _queries_of(self, context: QueryContext) -> dict[str, WritingQuery]:
        """Returns a client's write origins by query text. All connections of the client share them."""
        if len(self._queries) >= MAX_CLIENTS:
            self._queries.clear()
        context.queries = queries = self._queries.setdefault(context.client, {})
        return queries

    def _add_query(self, context: QueryContext, text: str) -> WritingQuery:
        if len(context.queries) >= MAX_TEXTS:
            context.queries.clear()
        context.queries[text] = query = WritingQuery(*context.client, text)
        return query

    def _parse_and_compile(self, body: bytes, maybe_yield: Callable[[], object]) -> tuple[CompiledQuery, list[Any]]:
        """Parses a query and returns its compiled shape and literals."""
        split = split_inserted_rows(body, maybe_yield) if len(body) >= MIN_QUERY_BYTES else None
        query = parse_query(body, maybe_yield) if split is None else split[0]
        tags, request_key = pop_tags(query), pop_key(query, body, maybe_yield)
        key, parameters = lift(query, maybe_yield if len(body) >= MAX_INLINE_QUERY_BYTES else never_yield)
        if split is not None and key is not None:
            parameters[query[1][1][1][1]] = split[1]  # in place of the empty array
        if len(body) >= LARGE_QUERY_BYTES:
            maybe_yield()
        shape = self._shapes.get(key) if key is not None else None
        if shape is None:
            if key is None:
                query, parameters = parse_query(body, maybe_yield), []  # lifting may have partly modified it
                pop_tags(query)
                pop_key(query, body, maybe_yield)
            shape = self._compile(query[1], query[2] if len(query) > 2 else {}, maybe_yield)
            if key is not None:
                self._cache_shape(key, shape)
        if tags or request_key:
            return shape, with_options(parameters, tags, request_key)
        parsed = shape, parameters
        if key is not None and len(body) <= MAX_CACHED_QUERY_BYTES:
            self._cache_query(body, parsed)
        return parsed

    def _find_compiled(self, body: bytes) -> tuple[CompiledQuery, list[Any]] | None:
        """Like `_parse_and_compile`, but returns None unless the shape is already compiled."""
        if KEY_MARKER in body and (keyed := split_key(body)) is not None:
            parsed = self._cache.get(keyed[0]) or self._find_compiled(keyed[0])
            return parsed and (parsed[0], with_options(parsed[1], getattr(parsed[1], "tags", None), keyed[1]))
        if TAGS_MARKER in body and (split := split_tags(body)) is not None:
            parsed = self._cache.get(split[0]) or self._find_compiled(split[0])
            return parsed and (parsed[0], with_options(parsed[1], split[1], None))
        if len(body) > MAX_CACHED_QUERY_BYTES:
            return self._templates.parse(body)
        parsed = self._old_cache.pop(body, None) or self._templates.parse(body)
        if parsed is not None:
            self._cache_query(body, parsed)
        return parsed

    def _parse_known(self, body: bytes) -> tuple[CompiledQuery, list[Any]] | None:
        try:
            key, parameters = lift(parse_query(body))
        except ReqlError:
            return None
        shape = None if key is None else self._shapes.get(key)
        return None if shape is None else (shape, parameters)

    def _promote(self, body: bytes) -> tuple[CompiledQuery, list[Any]] | None:
        """Finds a query in the older generation, and moves it to the young one."""
        parsed = self._old_cache.pop(body, None)
        if parsed is not None:
            self._cache_query(body, parsed)
        return parsed

    def _cache_query(self, body: bytes, parsed: tuple[CompiledQuery, list[Any]]) -> None:
        """Caches a query in the young generation. Queries that do not repeat are dropped with the old generation."""
        if len(self._cache) >= MAX_CACHED_QUERIES:
            self._old_cache, self._cache = self._cache, {}
        self._cache[body] = parsed

    def _compile(self, raw: Any, raw_optargs: dict[str, Any], maybe_yield: Callable[[], object]) -> CompiledQuery:
        compiler = self._new_compiler(maybe_yield)
        compiler.is_atomic, raw_optargs = split_atomic_option(raw_optargs)
        compiler.global_optargs = self._global_optargs(compiler, raw_optargs)
        compiler.is_profiled = is_profile_requested(raw_optargs)
        root = compiler.compile_query(raw)
        return CompiledQuery(root, compiler)

    def _cache_shape(self, key: ShapeKey, shape: CompiledQuery) -> None:
        if key in self._shapes:  # another query compiled it meanwhile
            return
        self._key_bytes += len(key[1])
        while len(self._shapes) >= MAX_SHAPES or self._key_bytes > MAX_TOTAL_KEY_BYTES:
            del self._shapes[oldest := next(iter(self._shapes))]
            self._key_bytes -= len(oldest[1])
        self._shapes[key[0], compact_copy(key[1])] = shape

    def _run(
        self, shape: CompiledQuery, parameters: list[Any], context: QueryContext, parts: ScanStrategy | None
    ) -> Response | DeferredResponse:
        """Runs a query and records a client's. A part of a scan is recorded by the process that has requested it."""
        is_internal = parts.__class__ is PartScan or context.address == SERVER_ADDRESS
        world, texts = self._world, None if is_internal else shape.stats_texts
        call = Call(world.query_stats, world.seconds, context.user, texts, parameters)
        try:
            if parameters.__class__ is RequestParameters and parameters.key is not None and shape.writes:
                answer = self._execute_once(shape, parameters, context, call, parameters.key)
            else:
                answer = self._execute(shape, parameters, context, call, parts)
        except NotLeader:  # it is forwarded, and recorded where it runs
            raise
        except Exception, Interrupted:
            call.record_error()
            raise
        if isinstance(answer, DeferredResponse):
            answer.begin = partial(call.record_when_done, answer.begin, answer.answer)
        else:
            call.record_response(answer)
            if isinstance(answer.cursor, StreamCursor):
                answer.cursor.call = call
        return answer

    def _execute_once(
        self, shape: CompiledQuery, parameters: list[Any], context: QueryContext, call: Call, key: RequestKey
    ) -> Response | DeferredResponse:
        """Runs a write unless its idempotency key was used before."""
        receipts, digest = self._world.data.writer.receipts, query_digest(key, shape.db_name)
        claim = receipts.claim(context.user, key, digest)
        if isinstance(claim, Receipt):
            return response_of_repeat(claim, digest, is_profiled=shape.is_profiled)
        try:
            return self._execute(shape, parameters, context, call, None, claim)
        finally:
            receipts.end()

    def _execute(
        self,
        shape: CompiledQuery,
        parameters: list[Any],
        context: QueryContext,
        call: Call,
        parts: ScanStrategy | None,
        claim: Claim | None = None,
        attempt: Any = None,
    ) -> Response | DeferredResponse:
        env = Env(self._world, context.fibers, context.user, shape.slot_count)
        if shape.is_atomic:
            if attempt is None:
                return self._run_atomically(shape, parameters, context, call, claim)
            env.use(attempt)
            env.is_atomic = True
        env.params, env.call = parameters, call
        if shape.writes:
            env.query = query = ClientQuery(*context.client, shape.texts.of(parameters))
            query.connection = context.address
            if shape.reads_applied_rows:
                query.known_erasures = self._world.data.catalog.derived(erasure_ids)
            if parameters.__class__ is RequestParameters and parameters.tags:
                query.tags = parameters.tags
        if parts is not None:
            env.divide(parts)
        if shape.notes_time:
            env.note_time()
        env.checks_text_size = shape.has_functions
        env.may_be_slow_per_row = shape.may_be_slow_per_row
        CHECK_JSON_SIZE.set(shape.has_functions)
        env.shared_parts = shape.shared_parts
        if claim is None:
            answer = env.respond(self._first_response, env, shape, context, context.accepts_deferred)
        else:
            answer = env.respond(self._first_response_with_receipt, env, shape, context, claim)
        return answer if env.promise is None else DeferredResponse(answer, env.promise)

    def _first_response_with_receipt(
        self, env: Env, shape: CompiledQuery, context: QueryContext, claim: Claim
    ) -> Response:
        if not env.is_atomic:
            env.last_writes = shape.last_writes
            env.holds_write = shape.root.path in shape.last_writes
        build = partial(self._first_response, env, shape, context, may_defer=False)
        return respond_with_receipt(
            env, claim, build, accepts_deferred=context.accepts_deferred, knows_tables=shape.has_only_stored_tables
        )

    def _first_response(self, env: Env, shape: CompiledQuery, context: QueryContext, may_defer: bool) -> Response:
        if shape.options:
            self._apply_options(env, shape.options)
        if env.parts is not None and env.parts.log_index:
            env.begin_state(env.parts.log_index)
        if shape.is_profiled:
            return self._run_profiled(env, shape.root, context)
        env.may_defer_response = shape.ends_with_write and may_defer
        return self.answer(env, shape.root.run(env), context.returns_empty_batches)

    def _run_atomically(
        self, shape: CompiledQuery, parameters: list[Any], context: QueryContext, call: Call, claim: Claim | None
    ) -> Response | DeferredResponse:
        """Its scans are not divided, because other processes cannot read its snapshot."""
        execute = partial(self._execute, shape, parameters, context, call, None, claim)
        answer, commit = self._world.data.writer.run_atomically(execute, may_write=True)
        assert isinstance(answer, Response)
        if commit is not None:
            if context.accepts_deferred:
                return DeferredResponse(answer, commit)
            context.fibers.wait_for(commit)
        return answer

    def _run_profiled(self, env: Env, root: Node, context: QueryContext) -> Response:
        """Runs a query and records its profile up to the first batch."""
        trace = Trace(self._world.now_s)
        env.begin_profile(trace)
        with trace.task(describe(root)):
            value = root.run(env)
        with trace.task(STREAM) if value.__class__ not in DATUM_TYPES and is_sequence(value) else nullcontext():
            answer = self.answer(env, value, context.returns_empty_batches)
        env.end_profile(trace)
        answer.profile = orjson.dumps(trace.tasks)
        return answer

    def _global_optargs(self, compiler: Compiler, raw_optargs: dict[str, Any]) -> dict[str, Node]:
        nodes = {}
        for name, raw in raw_optargs.items():
            if name not in QUERY_OPTIONS and name not in TERM_OPTIONS:
                raise ReqlCompileError(f"Unrecognized global optional argument `{name}`.", ())
            nodes[name] = compiler.compile(raw, ())
        return nodes

    def _apply_options(self, env: Env, nodes: dict[str, Node]) -> None:
        for name, node in nodes.items():
            if name in BATCH_OPTIONS:
                try:
                    env.options[name] = node.run(env)
                except ReqlError as error:
                    env.batch_error = error
            elif name in EAGER_OPTIONS:
                env.options[name] = node.run(env)
        options = env.options
        for name, what in (("changefeed_queue_size", "changefeed queue size"), ("array_limit", "array size limit")):
            if name in options:  # these two are checked whether or not the query needs them
                limit = as_integer(env, options[name])
                if limit < 1:
                    raise ReqlQueryLogicError(f"Illegal {what} `{limit}`.  (Must be >= 1.)")
                if name == "array_limit":
                    env.array_limit = limit
        if env.batch_error is None:
            try:
                batch_limits(env)
            except ReqlError as error:
                env.batch_error = error
        env.end_state()
        if "view" in options:
            env.use(self._world.data_at(env, as_string(env, options["view"])))
        if "at" in options:
            env.move_to(self._world.past_data(env, options["at"]))
            if env.read_mode == "single" and self._world.data.catalog.derived(replaced_cluster):
                env.read_mode = "outdated"  # its own past is right, and a rescue of its last writes reads it
        env.resolved.clear()  # the options were evaluated in the present
        if env.permissions is not None and env.freshness is not self._world.data and not env.is_atomic:
            log_index = env.freshness.applied_index if "at" in options else None
            env.permissions = HistoricalPermissions(self._world, env.user, env.rows.catalog, log_index)

    def answer(self, env: Env, value: Any, returns_empty_batches: bool = False) -> Response:
        """The response for a term's value (query_cache_t::ref_t::run and serve)."""
        if value.__class__ in DATUM_TYPES or value is d.MINVAL or value is d.MAXVAL:
            return _atom(d.dumps(value, env.fibers.maybe_yield), rows_in(value))
        if value.__class__ is SingleSelection:
            text = value.text()
            return _atom(text, text != b"null")
        if isinstance(value, Stream) and value.grouped:
            value = to_list(env, value)
        if value.__class__ is Grouped:
            convert_at_path(
                check_array_size, env, max(2, len(value.groups)) if value.groups else 0, ()
            )  # a group is a pair
            return _atom(d.dumps(grouped_datum(value, env.pace), env.pace), len(value.groups))
        if not is_sequence(value):
            raise ReqlQueryLogicError(
                f"Query result must be of type DATUM, GROUPED_DATA, or STREAM (got {type_label(value)}).", ()
            )
        stream = as_stream(env, value)
        if stream.is_array:
            return Response(ARRAY, array_texts(env, stream))
        if stream.grouped:
            return self.answer(env, to_list(env, stream))
        if env.is_atomic:  # the rest of the stream could still fail or conflict
            return Response(SEQUENCE, array_texts(env, stream))
        if env.feeds:
            route_by_later_filters(env, stream)
            return FeedCursor(env, stream, returns_empty_batches).first_batch()
        return StreamCursor(env, stream).first_batch()


def _atom(text: bytes, rows: int) -> Response:
    response = Response(ATOM, [text])
    response.atom_rows = rows
    return response


def grouped_datum(grouped: Grouped, pace: MaybeYield) -> dict[str, Any]:
    """Converts grouped data to its wire form."""
    return {"$reql_type$": "GROUPED_DATA", "data": [[group, value] for group, value in grouped.items(pace)]}
