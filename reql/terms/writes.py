"""Write terms: insert, update, replace, delete and sync (terms/writes.cc, rewrites.cc, val.cc)."""

from collections.abc import Generator
from contextlib import closing
from functools import partial
from typing import Any, Final, NoReturn

from rewinddb.model.errors import (
    THE_TERM,
    Path,
    ReqlCompileError,
    ReqlError,
    ReqlOpFailedError,
    ReqlQueryLogicError,
    ReqlRuntimeError,
)
from rewinddb.model.values import datum as d
from rewinddb.model.values.keys import primary_key_bytes
from rewinddb.reql.compilation.compiler import Compiler
from rewinddb.reql.context.atomic import abort_if_atomic, all_or_abort
from rewinddb.reql.context.env import Env
from rewinddb.reql.context.permissions import require_config, require_table
from rewinddb.reql.runtime.partial_decoding import decode_all, decoder
from rewinddb.reql.runtime.stored_values import Grouped, Selection, SingleSelection, Table
from rewinddb.reql.runtime.values import (
    DATUM_TYPES,
    Func,
    NativeFunc,
    as_bool,
    as_datum,
    as_func_or_constant,
    as_string,
    as_table,
)
from rewinddb.reql.streams.row_sources import as_selection, grouped_value, over_groups, ungrouped_stream
from rewinddb.reql.streams.stream_base import MAX_CHUNK
from rewinddb.reql.syntax.ids import Term
from rewinddb.reql.syntax.nodes import Node, convert_at_path, convert_value, producer_path
from rewinddb.reql.syntax.registry import CONSTANT_NOW, NEVER, TERMS, TermSpec, fail, special, term
from rewinddb.reql.syntax.traits import ADMINISTERS, PICKS_FIELDS, WRITES_ROWS
from rewinddb.reql.tables.row_writer import (
    ALWAYS_CHANGES,
    CHANGES,
    MIN_PREFETCH_ROWS,
    NO_CHANGES,
    MergingUpdate,
    RowWriter,
    WriteStats,
    delete_row,
    merged,
)
from rewinddb.reql.tables.selection_write import SelectionWrite
from rewinddb.reql.tables.single_row_write import change_runner, insert_runner
from rewinddb.reql.tables.write_input import SelectedRow, inserted_chunks, selected_chunks
from rewinddb.reql.terms.control import spread_args
from rewinddb.reql.terms.select import make_get_lazy

# ---- optargs, which are checked in the order listed, before anything is read or written --------------------------


def as_durability(env: Env, value: Any) -> str:
    """`hard` or `soft`."""
    durability = as_string(env, value)
    if durability not in ("hard", "soft"):
        fail(f'Durability option `{durability}` unrecognized (options are "hard" and "soft").')
    return durability


def _as_return_changes(env: Env, value: Any) -> int:
    """Converts false, true or "always" to the constants that `WriteStats` uses."""
    value = as_datum(env, value)
    if value.__class__ is str:
        if value != "always":
            fail(f"Invalid return_changes value `{value}` (options are `true`, `false`, and `'always'`.)", THE_TERM)
        return ALWAYS_CHANGES
    return CHANGES if as_bool(env, value) else NO_CHANGES


def _reject_return_vals(env: Env, value: Any) -> NoReturn:
    fail("Error: encountered obsolete optarg `return_vals`.  Use `return_changes` instead.", THE_TERM)


def _as_conflict(env: Env, conflict: Any) -> Any:
    """Validates the conflict policy: `error`, `replace`, `update` or a function."""
    if isinstance(conflict, Func):
        if conflict.determinism & ~CONSTANT_NOW:
            fail("The conflict function passed to `insert` must be deterministic.", THE_TERM)
        if conflict.arity not in (0, 3):
            fail("The conflict function passed to `insert` should expect 3 arguments.", THE_TERM)
        return conflict
    name = as_string(env, conflict)
    if name not in ("error", "replace", "update"):
        fail(f'Conflict option `{name}` unrecognized (options are "error", "replace" and "update").')
    return name


WRITE_OPTARGS = {
    "return_vals": _reject_return_vals,
    "return_changes": _as_return_changes,
    "durability": as_durability,
    "ignore_write_hook": as_bool,
}
INSERT_OPTARGS = {
    "return_vals": _reject_return_vals,
    "return_changes": _as_return_changes,
    "conflict": _as_conflict,
    "durability": as_durability,
    "ignore_write_hook": as_bool,
}


# ---- insert ------------------------------------------------------------------------------------------------------


def insert(env: Env, table: Table, documents: Any, **optargs: Any) -> dict[str, Any]:
    """Inserts a document or a sequence of documents, generating missing primary keys."""
    _check_hook_use(env, table, optargs)
    stats = WriteStats(optargs.get("return_changes", NO_CHANGES), env.array_limit)
    conflict = optargs.get("conflict", "error")
    ignore_hook = optargs.get("ignore_write_hook", False)
    insertion = _Insertion(env, table, conflict, optargs.get("durability"), stats, ignore_hook)
    document = documents.datum() if documents.__class__ is SingleSelection else documents
    if document.__class__ is dict and not d.is_ptype(document, d.BINARY):
        insertion.add(document)
    elif document.__class__ is list and len(document) <= MAX_CHUNK and env.batch_error is None:
        insertion.add_all(document)  # the response waits for the commit, so the next `noreply` write need not
    else:
        stream = ungrouped_stream(env, documents, 1)
        with all_or_abort(env):
            for rows, is_last in inserted_chunks(env, stream):
                insertion.add_all(rows)
                if not is_last:
                    insertion.flush()
    return insertion.finish()


_INSERT: Final = TermSpec(
    Term.INSERT,
    "insert",
    2,
    2,
    takes=(as_table, None),
    optargs=INSERT_OPTARGS,
    optargs_after=1,
    determinism=NEVER,
    body=insert,
)


@special(Term.INSERT, "insert", "2", optargs=_INSERT.optargs, determinism=NEVER, traits=WRITES_ROWS, lifts=range(2))
def compile_insert(compiler: Compiler, raw: list[Any], path: Path) -> Node:
    """Compiles `insert`, with the fast path for a single document."""
    node = compiler.compile_call(_INSERT, raw, path)
    node.run = insert_runner(node)
    return node


def _check_hook_use(env: Env, table: Table, optargs: dict[str, Any]) -> None:
    """Bypassing a table's write hook requires config permission."""
    if optargs.get("ignore_write_hook", False):
        require_config(env, table.db.uuid, table.source.uuid)


class _Insertion:
    """The state of one insert: generates keys, resolves conflicts and keeps statistics."""

    def __init__(
        self, env: Env, table: Table, conflict: Any, durability: str | None, stats: WriteStats, ignore_hook: bool
    ) -> None:
        self._env = env
        self._primary_key = table.source.primary_key
        self._conflict = conflict
        self._stats = stats
        self._writer = writer = writer_for(env, table, durability, stats, not ignore_hook)
        self._may_insert_new = writer.__class__ is RowWriter and writer.may_insert_new
        self._generated: list[str] = []
        self._keys_skipped = 0

    def add_all(self, rows: list[Any]) -> None:
        """Like `add` for each row, but prefetches their keys in one read. They may all be texts of `inserted_rows`."""
        writer = self._writer
        is_slow = self._env.world.disk.is_slow and writer.__class__ is RowWriter
        reads_ahead = len(rows) >= MIN_PREFETCH_ROWS and self._may_insert_new
        if rows and rows[0].__class__ is bytes:
            if reads_ahead and not (is_slow and writer.has_unique):
                self._add_texts(rows)
                return
            rows = decode_all(rows)
        if is_slow:  # a bloom filter's false positive sends even a new key to the disk
            rows = list(map(self._with_key, rows))
        keys = list(map(self._plain_key, rows)) if is_slow or reads_ahead else []
        if is_slow:
            keyed = {key: row for key, row in zip(keys, rows, strict=True) if key is not None}
            writer.prefetch(list(keyed), list(keyed.values()))
        if not reads_ahead:
            for row in rows:
                self.add(row)
            return
        writer.read_ahead(list(filter(None, keys)))
        for key, row in zip(keys, rows, strict=True):
            if key is None or not writer.insert_new(key, row):
                self.add(row)
            elif writer.is_full:
                writer.flush()

    def _add_texts(self, texts: list[bytes]) -> None:
        """Decodes only the key of a new row."""
        writer = self._writer
        keys = list(map(self._plain_key, decoder(frozenset([self._primary_key]))(texts)))
        writer.prefetch(valid := list(filter(None, keys)))
        writer.read_ahead(valid)
        for key, text in zip(keys, texts, strict=True):
            if key is None or not writer.insert_new(key, text):
                self.add(d.loads(text))
            elif writer.is_full:
                writer.flush()

    def _with_key(self, row: Any) -> Any:
        """Returns the row with a generated primary key if it needs one."""
        if row.__class__ is dict and d.PTYPE_KEY not in row and self._primary_key not in row:
            return {**row, self._primary_key: self._make_key()}
        return row

    def _plain_key(self, row: Any) -> bytes | None:
        """Returns the encoded key of a plain row with a valid key, else None."""
        if row.__class__ is not dict or d.PTYPE_KEY in row or self._primary_key not in row:
            return None
        try:
            return primary_key_bytes(row[self._primary_key])
        except ReqlRuntimeError:
            return None

    def add(self, row: Any) -> None:
        primary_key = self._primary_key
        is_key_generated = row.__class__ is dict and "$reql_type$" not in row and primary_key not in row
        if is_key_generated:
            row = {**row, primary_key: self._make_key()}
        if self._may_insert_new:
            key = self._plain_key(row)
            if key is not None and self._writer.insert_new(key, row):
                if self._writer.is_full:
                    self._writer.flush()
                return
        if d.is_ptype(row) and primary_key not in row:
            self._writer.flush()  # so that a large geometry can be printed
        try:
            d.expect(row, "OBJECT")
            if primary_key not in row:
                shown = d.print_datum(row, self._env.pace)
                raise ReqlQueryLogicError(f"Inserted object must have primary key `{primary_key}`:\n{shown}")
            key = primary_key_bytes(row[primary_key])
        except ReqlRuntimeError as error:
            abort_if_atomic(self._env, error)
            self._stats.was_used = True
            self._stats.add_validation_error(error.message)
            if self._stats.return_changes:
                self._stats.add_change({"old_val": None, "new_val": None, "error": error.message})
            return
        rule = MergingUpdate(self._resolve, row) if self._conflict == "update" else partial(self._resolve, row)
        self._writer.write(key, rule, row, is_key_generated)
        if self._writer.is_full:
            self._writer.flush()

    def flush(self) -> None:
        """Commits the rows added so far. Must be called before the fiber yields."""
        self._writer.flush()

    def _make_key(self) -> str:
        key: str = self._env.world.new_uuid()
        if len(self._generated) < self._env.array_limit:
            self._generated.append(key)
        else:
            self._keys_skipped += 1
        return key

    def _resolve(self, row: Any, old: Any) -> Any:
        if old is None or self._conflict == "replace":
            return row
        if self._conflict == "update":
            return d.merge(old, row, self._env.pace)
        if isinstance(self._conflict, Func):
            return self._conflict.datum(self._primary_key, old, row)
        problem = f"Duplicate primary key `{self._primary_key}`"
        if not self._stats.needs_message:  # printing two rows takes far longer than writing one
            raise ReqlOpFailedError(problem)
        pace = self._env.pace
        raise ReqlOpFailedError(f"{problem}:\n{d.print_datum(old, pace)}\n{d.print_datum(row, pace)}")

    def finish(self) -> dict[str, Any]:
        self._writer.flush(is_last=True)
        if self._keys_skipped:
            self._stats.warnings.append(
                f"Too many generated keys ({self._keys_skipped + len(self._generated)}), "
                f"array truncated to {len(self._generated)}."
            )
        out = self._stats.result()
        if self._generated:
            out["generated_keys"] = self._generated
        return out


def writer_for(env: Env, table: Table, durability: str | None, stats: WriteStats, use_hook: bool = True) -> Any:
    """Returns the writer for a table. System tables provide their own."""
    make = getattr(table.source, "writer", None)
    if make is not None:
        if env.is_atomic:
            fail("An atomic query cannot write to the database `rethinkdb`.", THE_TERM)
        return make(env, stats)
    return RowWriter(env, table, durability, stats, use_hook)


# ---- update, replace and delete ----------------------------------------------------------------------------------

_CHANGE_OPTARGS = {"non_atomic": as_bool, **WRITE_OPTARGS}
_NO_OPTARGS: Final[dict[str, Any]] = {}


def _change_term(id: Term, name: str, args: str, make_rule: Any, traits: int = 0) -> None:
    """Declares update, replace or delete, which differ only in the rule that maps an old row to a new one."""
    has_function = args == "2"

    lifts = range(2 if has_function else 1)

    @special(id, name, args, optargs=_CHANGE_OPTARGS, determinism=NEVER, traits=WRITES_ROWS | traits, lifts=lifts)
    def compile(compiler: Compiler, raw: list[Any], path: Path) -> Node:
        spec = TERMS[id]
        arguments, raw_optargs = compiler.split(raw, path)
        given_nodes = [
            compiler.child(argument, (*path, at), id, at == 0, literal_ok=id is Term.UPDATE if at else None)
            for at, argument in enumerate(arguments)
        ]
        has_args = any(node.term == Term.ARGS for node in given_nodes)
        if not (has_args and id is Term.REPLACE) and not spec.takes_count(len(given_nodes)):
            raise ReqlCompileError(f"Expected {spec.arity()} but found {len(given_nodes)}.", path)
        optargs = compiler.compile_optargs(spec, raw_optargs, path)
        if given_nodes[0].term == Term.GET:
            make_get_lazy(given_nodes[0])

        def run(env: Env) -> Any:
            nodes = spread_args(env, given_nodes, path, id) if has_args else given_nodes
            target = nodes[0].run(env)
            given = _evaluate_optargs(env, spec, optargs, path) if optargs else _NO_OPTARGS
            rule: Any = None
            determinism = 0
            if has_function:
                if nodes[1].determinism & ~CONSTANT_NOW and not (env.is_atomic or given.get("non_atomic", False)):
                    raise ReqlQueryLogicError(
                        "Could not prove argument deterministic.  Maybe you want to use the non_atomic flag?", path
                    )
                rule = _rule_of(env, nodes[1], make_rule, id)
                is_lazy = id is Term.UPDATE and nodes[1].term != Term.DATUM
                if is_lazy or nodes[1].term == Term.FUNC:  # otherwise it was evaluated once for all rows
                    determinism = nodes[1].determinism
            else:
                rule = make_rule(None)
            try:
                if target.__class__ is not SingleSelection and target.__class__ not in DATUM_TYPES:
                    grouped = grouped_value(env, target)
                    if grouped is not None:
                        return _change_groups(env, grouped, rule, determinism, given)
                return _change(env, target, rule, determinism, given)
            except ReqlError as error:
                if error.path is None:
                    error.path = _error_path(env, error, nodes, optargs, path)
                raise

        node = Node(run, id, path, raw, NEVER, arguments=given_nodes, optargs=optargs)
        if has_args:
            return node
        if has_function:
            node.run = change_runner(node, lambda env: _rule_of(env, given_nodes[1], make_rule, id))
        else:
            node.run = change_runner(node, make_rule)
        return node


def _change_groups(env: Env, grouped: Grouped, rule: Any, determinism: int, given: dict[str, Any]) -> Grouped:
    try:
        return over_groups(env, grouped, lambda group_value: _change(env, group_value, rule, determinism, given))
    except ReqlError as error:
        if error.at == 0:
            error.at = THE_TERM  # the term that received the groups
        raise


def _error_path(env: Env, error: ReqlError, nodes: list[Node], optargs: dict[str, Node], path: Path) -> Path:
    if isinstance(error.at, int) and error.at != THE_TERM:
        node = nodes[error.at]
        # For an array coerced from a sequence, blame the sequence.
        return node.arguments[0].path if node.term == Term.COERCE_TO else producer_path(env, node)
    return optargs[error.at].path if error.at in optargs else path


def _rule_of(env: Env, node: Node, make_rule: Any, id: Term) -> Any:
    """Returns the old-to-new row function for the argument of update or replace."""
    if node.term == Term.DATUM:
        value = node.run(env)
        if value.__class__ is dict:  # the common case needs no function wrapper
            return MergingUpdate(merged, env, value) if id is Term.UPDATE else lambda old: value
    return make_rule(_change_function(env, node, is_lazy=id is Term.UPDATE))


def _change_function(env: Env, node: Node, is_lazy: bool) -> Func:
    """Converts the argument of update or replace to a function. An update's expression is evaluated per row."""
    if is_lazy and node.term not in (Term.FUNC, Term.DATUM):
        arity = 0 if node.term == Term.MAKE_OBJ else 1  # an object reads no field, but another term may give a function
        return NativeFunc(env, lambda old: _evaluated(env, node, old), arity, determinism=node.determinism)
    return convert_at_path(as_func_or_constant, env, node.run(env), node.path)  # type: ignore[no-any-return]


def _evaluated(env: Env, node: Node, old: Any) -> Any:
    return convert_at_path(as_func_or_constant, env, node.run(env), node.path).datum(old)


def _evaluate_optargs(env: Env, spec: TermSpec, optargs: dict[str, Node], path: Path) -> dict[str, Any]:
    """Evaluates the optargs in declaration order."""
    out = {}
    for name, kind in spec.optargs.items():
        node = optargs.get(name)
        if node is not None:
            value = node.run(env)
            out[name] = value if kind is None else convert_value(kind, env, value, node, path)
    return out


def _change(env: Env, target: Any, rule: Any, determinism: int, optargs: dict[str, Any]) -> dict[str, Any]:
    return_changes, durability, use_hook = NO_CHANGES, None, True
    if optargs:
        return_changes = optargs.get("return_changes", NO_CHANGES)
        durability = optargs.get("durability")
        use_hook = not optargs.get("ignore_write_hook", False)
    stats = WriteStats(return_changes, env.array_limit)
    is_deterministic = not determinism & ~CONSTANT_NOW
    if target.__class__ is SingleSelection:
        if optargs:
            _check_hook_use(env, target.table, optargs)
            stats.needs_datums &= not env.may_defer_response  # then the result is only sent to the client
        writer = writer_for(env, target.table, durability, stats, use_hook)
        writer.require_permission()
        key = target.stored_key or primary_key_bytes(target.key)
        if is_deterministic and target.conditions is None:  # nothing rests on an earlier version of the row
            writer.write(key, rule)
            writer.flush(is_last=True)
            return stats.result()
        write = SelectionWrite(env, writer, stats, target.table.source.primary_key, target.conditions)
        chunks = _only_row(key, target.text())
    else:
        selection = _as_target(env, target)
        _check_hook_use(env, selection.table, optargs)
        writer = writer_for(env, selection.table, durability, stats, use_hook)
        primary_key = selection.table.source.primary_key
        write = SelectionWrite(env, writer, stats, primary_key, selection.conditions)
        chunks = selected_chunks(env, selection.stream, primary_key, write.may_read_tables or not is_deterministic)
    apply = write.apply if is_deterministic else write.apply_non_atomic
    with all_or_abort(env), closing(chunks):
        for rows, is_last in chunks:
            apply(rule, rows, is_last)
    if (env.may_defer_response or env.holds_write) and env.query.on_last_write is not None:
        env.query.on_last_write()
    return stats.result()


def _only_row(key: bytes, text: bytes) -> Generator[tuple[list[SelectedRow], bool]]:
    yield [(key, text)], True


def _as_target(env: Env, value: Any) -> Selection:
    try:
        return as_selection(env, value)
    except ReqlError as error:
        if error.at != THE_TERM:
            error.at = 0
        raise


def _replace_rule(function: Func) -> Any:
    return function.datum


def _update_rule(function: Func) -> Any:
    return MergingUpdate(_updated_by, function)


def _updated_by(function: Func, old: Any) -> Any:
    return None if old is None else merged(function.env, function.datum(old), old)


def _delete_rule(function: None) -> Any:
    return delete_row


_change_term(Term.REPLACE, "replace", "2", _replace_rule)
_change_term(Term.UPDATE, "update", "2", _update_rule, PICKS_FIELDS)
_change_term(Term.DELETE, "delete", "1", _delete_rule)


@term(Term.SYNC, "sync", "1", takes=(as_table,), determinism=NEVER, traits=ADMINISTERS)
def sync(env: Env, table: Table) -> dict[str, int]:
    """Returns when all acknowledged writes to the table are on disk."""
    require_table(env, "write", table)
    stored = getattr(table.source, "table", None)
    if stored is None:
        raise ReqlOpFailedError("Artificial tables don't support `sync()`.")
    env.writer.sync(stored.table_id)
    return {"synced": 1}
