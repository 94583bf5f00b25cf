"""Terms that select stored data: db, table, get, get_all and between (terms/db_table.cc, seq.cc)."""

from collections.abc import Callable
from dataclasses import replace
from functools import partial
from typing import Any, Final

from rewinddb.model.errors import (
    THE_TERM,
    Path,
    ReqlError,
    ReqlQueryLogicError,
    transient_failure,
    wrong_name,
)
from rewinddb.model.pacing import stepwise
from rewinddb.model.users import SYSTEM_DB_UUID
from rewinddb.model.values import datum as d
from rewinddb.model.values.keys import primary_key_bytes
from rewinddb.model.values.lazy_row import Test
from rewinddb.reql.compilation.call_runners import call_runner
from rewinddb.reql.compilation.compiler import Compiler
from rewinddb.reql.context.env import Env
from rewinddb.reql.context.permissions import SYSTEM_DB
from rewinddb.reql.runtime.read_paths import path_after
from rewinddb.reql.runtime.stored_values import Db, Selection, SingleSelection, Table, TableSlice
from rewinddb.reql.runtime.values import as_datum, as_db, as_slice, as_string, as_table, describe_short
from rewinddb.reql.syntax.ids import Term
from rewinddb.reql.syntax.nodes import Consumer, Node, convert_argument, convert_at_path
from rewinddb.reql.syntax.registry import (
    NEVER,
    TERMS,
    Converter,
    TermSpec,
    fail,
    fail_non_existence,
    has_trait,
    special,
    term,
    unevaluated,
)
from rewinddb.reql.syntax.traits import (
    ALL,
    BY_INDEX,
    ENDS_WITH_NAME,
    FINDS_ROWS,
    INLINABLE,
    NONE,
    PASSES_CHANGES,
    RETURNS_OBJECT,
    RETURNS_ROWS,
    TESTS_FOR_NULL,
)
from rewinddb.reql.tables.stored_tables import StoredTable, has_constant_name
from rewinddb.reql.terms.layouts import check_name

_LOOKUP: Final = PASSES_CHANGES | INLINABLE | FINDS_ROWS


@term(Term.DB, "db", "1", takes=(as_string,), determinism=NEVER, traits=RETURNS_ROWS | ENDS_WITH_NAME, lifts=NONE)
def db(env: Env, name: str) -> Db:
    check_name(name, "Database", 0)
    return find_db(env, name)


def find_db(env: Env, name: str) -> Db:
    """The database of that name; raises `Database ... does not exist.`"""
    if name == SYSTEM_DB:
        return Db(name, SYSTEM_DB_UUID)
    database = env.rows.catalog.databases.get(name)
    if database is None:
        raise wrong_name(f"Database `{name}` does not exist.")
    return Db(name, database.uuid)


def default_db(env: Env, optargs: dict[str, Any]) -> Db:
    """Returns the query's default database. If it is missing, only terms that use it fail."""
    return convert_at_path(as_db, env, optargs["db"](), ()) if "db" in optargs else find_db(env, "test")


READ_MODES: Final = ("majority", "single", "outdated")


def table(env: Env, *arguments: Any, path: Path = (), **optargs: Any) -> Table:
    """`r.table(name)` in the query's default database, or `db.table(name)`."""
    if "use_outdated" in optargs:
        fail("The `use_outdated` optarg is no longer supported.  Use the `read_mode` optarg instead.")
    read_mode = optargs.get("read_mode", "single")
    if read_mode not in READ_MODES and read_mode != "_debug_direct":
        fail(f'Read mode `{read_mode}` unrecognized (options are "majority", "single", and "outdated").')
    identifier_format = optargs.get("identifier_format", "name")
    if identifier_format not in ("name", "uuid"):
        fail(f'Identifier format `{identifier_format}` unrecognized (options are "name" and "uuid").')
    if len(arguments) == 1:
        database = default_db(env, optargs)
        name = check_name(convert_argument(as_string, env, arguments[0], 0), "Table", 0)
    else:
        database = convert_argument(as_db, env, arguments[0], 0)
        name = check_name(convert_argument(as_string, env, arguments[1], 1), "Table", 1)
    if read_mode == "majority" or env.read_mode == "single":
        env.read_mode = read_mode
    found = find_table(env, database, name, identifier_format)
    found.path = path
    return found


_TABLE: Final = TermSpec(
    Term.TABLE,
    "table",
    1,
    2,
    optargs={"db": unevaluated, "read_mode": as_string, "use_outdated": None, "identifier_format": as_string},
    determinism=NEVER,
    needs_path=True,
    body=table,
)


@special(
    Term.TABLE,
    "table",
    "1..2",
    optargs=_TABLE.optargs,
    determinism=NEVER,
    traits=RETURNS_ROWS | ENDS_WITH_NAME,
    lifts=NONE,
)
def compile_table(compiler: Compiler, raw: list[Any], path: Path) -> Node:
    """Compiles `table`. A constant name is resolved once per catalog revision.

    Within one query, a name stands for one table, even if another table takes the name meanwhile.
    """
    node = compiler.compile_call(_TABLE, raw, path)
    node.run = _cached_per_revision(node.run) if has_constant_name(node) else partial(_find_again, node.run)
    return node


def _cached_per_revision(run: Callable[[Env], Table]) -> Callable[[Env], Table]:
    cached: tuple[Any, int, Any, str] = (None, 0, None, "")

    def find(env: Env) -> Table:
        nonlocal cached
        catalog, revision, found, name = cached
        if catalog is env.rows.catalog and revision == catalog.revision:
            if env.resolved.setdefault(name, found) is found:
                return found  # type: ignore[no-any-return]
        else:
            catalog = env.rows.catalog
            found = run(env)
            name = _qualified_name(found)
            cached = (catalog, catalog.revision, found, name)
        return _same_table(env.resolved.setdefault(name, found), found)

    return find


def _find_again(run: Callable[[Env], Table], env: Env) -> Table:
    found = run(env)
    if found.source.__class__ is not StoredTable:
        return found
    return _same_table(env.resolved.setdefault(_qualified_name(found), found), found)


def _qualified_name(table: Table) -> str:
    return f"{table.db.name}.{table.name}"


def _same_table(first: Table, found: Table) -> Table:
    """Returns `found`, unless it has taken the name of the table with which the query began."""
    assert isinstance(found.source, StoredTable) and isinstance(first.source, StoredTable)
    if found.source.table.table_id != first.source.table.table_id:
        raise transient_failure(f"Table `{_qualified_name(found)}` was replaced while the query was using it.")
    return found


def find_table(env: Env, database: Db, name: str, identifier_format: str = "name") -> Table:
    """The table of that name; raises `Table ... does not exist.`"""
    if database.name == SYSTEM_DB and database.uuid == SYSTEM_DB_UUID:
        if env.is_live:
            fail("A system table cannot be part of a live query: it changes without a write.  Use `changes()` on it.")
        source = env.world.system.source(env, name, identifier_format)
        if source is not None:
            return Table(database, name, source)
    else:
        stored = env.rows.catalog.databases_by_uuid.get(database.uuid)
        found = None if stored is None else stored.tables.get(name)
        if found is not None:
            return Table(database, name, StoredTable(found, database.name, env.world.traffic(found.table_id)))
    raise wrong_name(f"Table `{database.name}.{name}` does not exist.")


_FROM_GET: Final = ("get",)


@term(Term.GET, "get", "2", takes=(as_table, as_datum), traits=RETURNS_OBJECT | _LOOKUP, lifts=range(2))
def get(env: Env, table: Table, key: Any) -> SingleSelection:
    try:
        return SingleSelection(table, key, table.source.get(env, key), _FROM_GET)
    except ReqlError as error:
        return _failing_selection(table, key, error)


def _compile_get(compiler: Compiler, raw: list[Any], path: Path) -> Node:
    """A row is not decoded if the next term only tests whether it exists."""
    node = compiler.compile_call(TERMS[Term.GET], raw, path)
    consumers: list[Consumer] = []
    find, node.consumers = node.run, consumers

    def run(env: Env) -> Any:
        found = find(env)
        if found.__class__ is SingleSelection and found.is_large:
            is_tested = path_after(consumers[:1], env.params) == (Test.TRUTH,)
            return SingleSelection(found.table, found.key, b"{}", _FROM_GET) if is_tested else found
        return found

    if compiler.parent_term is not None and has_trait(compiler.parent_term, TESTS_FOR_NULL):
        node.run = node.plan = run
    return node


TERMS[Term.GET] = replace(TERMS[Term.GET], compile=_compile_get)


def make_get_lazy(node: Node) -> None:
    """Makes a compiled `get` lazy, for use as a write target: the write reads the row itself."""
    has_args = any(argument.term == Term.ARGS for argument in node.arguments)
    node.run = call_runner(_LAZY_GET, node.arguments, node.optargs, node.path, has_args)


def _lazy_get(env: Env, table: Table, key: Any) -> SingleSelection:
    source = table.source
    if source.__class__ is not StoredTable:
        return get(env, table, key)  # type: ignore[no-any-return]
    try:
        stored_key = primary_key_bytes(key, env.pace)
    except ReqlError as error:
        return _failing_selection(table, key, error)
    source.traffic.read += 1
    env.rows_read += 1
    selection = SingleSelection(table, key, None, _FROM_GET, lambda: source.get(env, key))
    selection.stored_key = stored_key
    return selection


_LAZY_GET: Final = replace(TERMS[Term.GET], body=_lazy_get)


def _failing_selection(table: Table, key: Any, error: ReqlError) -> SingleSelection:
    """Returns a selection that raises the error only when it is read. A write reports its own error."""

    def raise_error() -> bytes:
        raise error

    return SingleSelection(table, key, None, _FROM_GET, raise_error)


@term(
    Term.GET_ALL,
    "get_all",
    "1..*",
    takes=(as_table, as_datum),
    optargs={"index": as_string},
    traits=RETURNS_ROWS | BY_INDEX | _LOOKUP,
    lifts=ALL,
)
def get_all(env: Env, table: Table, *keys: Any, index: str | None = None) -> Selection:
    for at, key in enumerate(stepwise(keys, env.pace), 1):
        if d.is_ptype(key, "GEOMETRY"):
            fail("Cannot use a geospatial index with `get_all`. Use `get_intersecting` instead.", at)
        if key is None:
            fail_non_existence("Keys cannot be NULL.", at)
    return Selection.of(table, table.source.get_all(env, table, list(keys), index))


def open_bound(optargs: dict[str, Any], name: str, default: bool) -> bool:
    """Whether a bound is open, from the optarg's value, which `BOUNDS` has checked (bounded_op_term_t)."""
    return bool(optargs.get(name, "open" if default else "closed") == "open")


def _bound_kind(name: str) -> Converter:
    def as_bound(env: Env, value: Any) -> str:
        text = as_string(env, value)
        if text not in ("open", "closed"):
            fail(f"Expected `open` or `closed` for optarg `{name}` (got `{describe_short(text)}`).", THE_TERM)
        return text

    return as_bound


BOUNDS: Final = {name: _bound_kind(name) for name in ("left_bound", "right_bound")}


def _between(env: Env, part: TableSlice, low: Any, high: Any, optargs: dict[str, Any]) -> TableSlice:
    left_open = open_bound(optargs, "left_bound", default=False)
    right_open = open_bound(optargs, "right_bound", default=True)
    index = optargs.get("index")
    if index is None:
        index = part.index if part.index is not None else part.table.source.primary_key
    if part.bounded:
        raise ReqlQueryLogicError("Cannot perform multiple BETWEENs on the same table.", part.table.path)
    if part.index is not None and part.index != index:
        raise ReqlQueryLogicError(
            f"Cannot call BETWEEN on index `{index}` after ordering on index `{part.index}`.", part.table.path
        )
    return TableSlice(part.table, index, low, high, left_open, right_open, part.sorting)


@term(
    Term.BETWEEN,
    "between",
    "3",
    takes=(as_slice, as_datum, as_datum),
    optargs={"index": as_string, **BOUNDS},
    traits=RETURNS_ROWS | BY_INDEX | _LOOKUP,
    lifts=range(3),
)
def between(env: Env, part: TableSlice, low: Any, high: Any, **optargs: Any) -> TableSlice:
    for at, bound in ((1, low), (2, high)):
        if bound is None:
            fail("Cannot use `null` in BETWEEN, use `r.minval` or `r.maxval` to denote unboundedness.", at)
    return _between(env, part, low, high, optargs)


@term(
    Term.BETWEEN_DEPRECATED,
    "between",
    "3",
    takes=(as_slice, as_datum, as_datum),
    optargs={"index": as_string, **BOUNDS},
)
def between_deprecated(env: Env, part: TableSlice, low: Any, high: Any, **optargs: Any) -> TableSlice:
    """As `between`, with null for no bound."""
    return _between(env, part, d.MINVAL if low is None else low, d.MAXVAL if high is None else high, optargs)
