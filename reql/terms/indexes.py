"""Terms on secondary indexes and write hooks (terms/sindex.cc, write_hook.cc)."""

from collections.abc import Callable
from functools import partial
from typing import Any, Final, NotRequired, TypedDict

from rewinddb.model.catalog import Catalog, Index
from rewinddb.model.catalog import Table as CatalogTable
from rewinddb.model.constraints import Unique, constraints_of, drop_index_effects, indexes_by_id
from rewinddb.model.documents import Number
from rewinddb.model.errors import ReqlOpFailedError, ReqlPermissionError, ReqlQueryLogicError, UnfitArchive, wrong_name
from rewinddb.model.expected_constraints import Expected, change_effects
from rewinddb.model.features import UNIQUE_INDEXES
from rewinddb.model.log.effect import Effect
from rewinddb.model.log.effect_types import CreateIndex, DropIndex, RenameIndex, SetWriteHook
from rewinddb.model.rethinkdb import function_blob, pretty_query
from rewinddb.model.table_definition import encoded_function, lifted_warnings
from rewinddb.model.values import datum as d
from rewinddb.model.values import pseudo_binary
from rewinddb.reql.compilation.index_functions import compile_function
from rewinddb.reql.context.env import Env
from rewinddb.reql.context.permissions import require_config
from rewinddb.reql.runtime.stored_values import SingleSelection, Table
from rewinddb.reql.runtime.values import Func, as_bool, as_datum, as_func, as_string, as_table
from rewinddb.reql.syntax.ids import Term
from rewinddb.reql.syntax.nodes import RawWithPath, convert_argument
from rewinddb.reql.syntax.registry import ALWAYS, SINGLE_SERVER, catalog_term, fail
from rewinddb.reql.syntax.traits import ADMINISTERS, KEEPS_RAW, MAY_WAIT_FOREVER, NEEDS_MAIN_PROCESS, READS_NO_ROWS
from rewinddb.reql.tables.stored_tables import StoredTable

TERM_NAMES: Callable[[int], str] = {int(id): id.name for id in Term}.__getitem__
INDEX_FUNCTIONS: Final = "Index functions"
FIRST_POLL_S: Final = 0.003
POLL_GROWTH: Final = 1.2
MAX_POLL_S: Final = 0.2


class IndexStatusRow(TypedDict):
    index: str
    ready: bool
    outdated: bool
    multi: bool
    geo: bool
    function: dict[str, Any]
    query: str
    unique: NotRequired[bool]
    progress: NotRequired[Number]


class WriteHookRow(TypedDict):
    function: dict[str, Any]
    query: str


def require_configurable(env: Env, table: Table, refusal: str) -> int:
    """Checks config permission and returns the table ID. `refusal` is the error message for system tables."""
    source = table.source
    if not isinstance(source, StoredTable):
        raise ReqlOpFailedError(refusal)
    require_config(env, table.db.uuid, source.uuid)
    return source.table.table_id


def _system_db_message(table: Table, what: str) -> str:
    return f"Database `{table.db.name}` is special; you can't {what} on the tables in it."


def _missing_index_message(table: Table, name: str) -> str:
    return f"Index `{name}` does not exist on table `{display_name(table)}`."


def display_name(table: Table) -> str:
    return f"{table.db.name}.{table.name}"


def _check_deterministic(function: Func, what: str, allowed: int = ALWAYS) -> None:
    if function.determinism & ~allowed:
        message = f"Could not prove function deterministic.  {what} must be deterministic."
        raise ReqlQueryLogicError(message, function.path)


def index_from_blob(raw: bytes) -> dict[str, Any]:
    """Returns the catalog's definition of an index in RethinkDB's encoding. Raises UnfitArchive or ReqlError."""
    blob = function_blob.decode_index_function(raw)
    term = blob.func_term()
    # Archives from older versions may contain terms such as geometry; all servers here compute them alike.
    _check_deterministic(compile_function(term), INDEX_FUNCTIONS, SINGLE_SERVER)
    return {"function": term, "multi": blob.multi, "geo": blob.geo}


def hook_from_blob(raw: bytes) -> dict[str, Any]:
    """Like `index_from_blob`, for a write hook."""
    term = function_blob.decode_write_hook(raw).func_term()
    _check_hook(compile_function(term), SINGLE_SERVER)
    return {"function": term}


def _definition(env: Env, source: Any) -> dict[str, Any]:
    if d.is_ptype(source, "BINARY"):
        try:
            return index_from_blob(pseudo_binary.binary_bytes(source))
        except UnfitArchive as error:
            fail(error.message, 2)
    function = convert_argument(as_func, env, source, 2)
    _check_deterministic(function, INDEX_FUNCTIONS)
    return {"function": close_over_variables(function), "multi": False, "geo": False}


@catalog_term(
    Term.INDEX_CREATE,
    "sindex_create",
    "2..3",
    takes=(as_table, as_datum, None),
    optargs={"multi": as_bool, "geo": as_bool, "unique": as_bool},
    traits=ADMINISTERS | KEEPS_RAW,
)
def index_create(env: Env, table: Table, name: Any, *source: Any, **optargs: Any) -> dict[str, int]:
    """Declares a secondary index; every server builds it for itself. A unique one is awaited, since it may fail."""
    name = as_string(env, name)
    if name == table.source.primary_key:
        fail(f"Index name conflict: `{name}` is the name of the primary key.")
    if source:
        definition = _definition(env, source[0])
    else:
        definition = {"function": function_blob.field_function(name).func_term(), "multi": False, "geo": False}
    definition.update({key: value for key, value in optargs.items() if key in ("multi", "geo")})
    is_unique = optargs.get("unique", False)
    if is_unique and definition["geo"]:
        fail("A geospatial index cannot be unique.")
    table_id = require_configurable(env, table, _system_db_message(table, "create secondary indexes"))

    def change(catalog: Catalog, allocate_id: Any) -> tuple[list[Any], tuple[CatalogTable, int]]:
        found = _require_table(catalog, table, table_id)
        if name in found.indexes:
            raise wrong_name(f"Index `{name}` already exists on table `{display_name(table)}`.")
        index_id = allocate_id()
        effects: list[Effect] = [CreateIndex(table_id, index_id, name, definition)]
        if not (source and d.is_ptype(source[0], "BINARY")):  # a copied function says nothing about constraints
            effects += change_effects(catalog, found, lifted=Expected(unique=(name,), expiry=name))
        if is_unique:
            env.writer.require_feature(UNIQUE_INDEXES)
            constraints, request = (
                constraints_of(found),
                Unique(index_id, env.freshness.applied_index, drops_index=True),
            )
            effects += constraints.with_unique([*constraints.unique.values(), request]).effects(found)
        return effects, (found, index_id)

    created = env.change_catalog(change)
    if is_unique:
        finish_unique(env, *created)
    return {"created": 1}


def finish_unique(env: Env, table: CatalogTable, index_id: int) -> None:
    """Waits until an index is unique as requested. Raises ReqlOpFailedError if it has duplicates."""
    may_read = True
    try:
        if env.permissions is not None:
            env.permissions.require("read", table.database, table.uuid)
    except ReqlPermissionError:
        may_read = False
    env.writer.admin.finish_unique(table.table_id, index_id, env.query, partial(env.world.pause, env), may_read)


def _require_table(catalog: Catalog, table: Table, table_id: int) -> Any:
    found = catalog.tables.get(table_id)
    if found is None:
        raise wrong_name(f"Table `{display_name(table)}` does not exist.")
    return found


@catalog_term(Term.INDEX_DROP, "sindex_drop", "2", takes=(as_table, as_datum), traits=ADMINISTERS)
def index_drop(env: Env, table: Table, name: Any) -> dict[str, Any]:
    name = as_string(env, name)
    table_id = require_configurable(env, table, _missing_index_message(table, name))

    def change(catalog: Catalog, allocate_id: Any) -> tuple[list[Effect], dict[str, Any]]:
        found = _require_table(catalog, table, table_id)
        index = found.indexes.get(name)
        if index is None:
            raise wrong_name(_missing_index_message(table, name))
        return _with_warnings(catalog, drop_index_effects(found, index.index_id), {"dropped": 1})

    result: dict[str, Any] = env.change_catalog(change)
    return result


def _with_warnings(
    catalog: Catalog, effects: list[Effect], result: dict[str, Any]
) -> tuple[list[Effect], dict[str, Any]]:
    """The result stays RethinkDB's unless the effects lift a constraint."""
    warnings = lifted_warnings(catalog, effects)
    return effects, result | ({"warnings": warnings} if warnings else {})


@catalog_term(
    Term.INDEX_RENAME,
    "sindex_rename",
    "3",
    takes=(as_table, as_string, as_string),
    optargs={"overwrite": as_bool},
    traits=ADMINISTERS,
)
def index_rename(env: Env, table: Table, old: str, new: str, overwrite: bool = False) -> dict[str, Any]:
    for name in (old, new):
        if name == table.source.primary_key:
            fail(f"Index name conflict: `{name}` is the name of the primary key.")
    table_id = require_configurable(env, table, _missing_index_message(table, old))

    def change(catalog: Catalog, allocate_id: Any) -> tuple[list[Effect], dict[str, Any]]:
        found = _require_table(catalog, table, table_id)
        indexes = found.indexes
        if old not in indexes and overwrite:
            raise wrong_name(_missing_index_message(table, old))
        if old not in indexes or (new in indexes and new != old and not overwrite):
            raise wrong_name(
                f"Index `{old}` does not exist or index `{new}` already exists on table `{display_name(table)}`."
            )
        if old == new:
            return [], {"renamed": 0}
        effects: list[Any] = []
        if new in indexes:
            effects += _overwrite_effects(found, indexes[new], indexes[old])
        effects.append(RenameIndex(table_id, indexes[old].index_id, new))
        return _with_warnings(catalog, effects, {"renamed": 1})

    result: dict[str, Any] = env.change_catalog(change)
    return result


def _overwrite_effects(table: CatalogTable, replaced: Index, successor: Index) -> list[Effect]:
    """Drops an index for another. Its constraints pass to a rebuilt copy of it, and are never lost silently."""
    constraints = constraints_of(table)
    index_ids = {one: one for one in indexes_by_id(table)}
    own, other = (constraints.unique.get(index.index_id) for index in (replaced, successor))
    is_copy = encoded_function(replaced.definition) == encoded_function(successor.definition)
    if own is not None and not (other.state == "ready" if other is not None else is_copy and own.state == "ready"):
        raise ReqlOpFailedError(
            f"Index `{replaced.name}` is unique, but `{successor.name}` is not.  Make that one unique first, or drop "
            f"`{replaced.name}`."
        )
    if not is_copy and constraints.expiry is not None and constraints.expiry.index_id == replaced.index_id:
        raise ReqlOpFailedError(
            f"Index `{replaced.name}` determines when rows expire.  Change `expiry` in the table's `config` first."
        )
    if other is not None:
        constraints = constraints.with_unique(one for one in constraints.unique.values() if one != own)
    moved = constraints.moved(index_ids | {replaced.index_id: successor.index_id})
    return [*moved.effects(table), DropIndex(table.table_id, replaced.index_id)]


def _function_blob(index: Index) -> Any:
    definition = index.definition
    return function_blob.from_func_term(
        definition["function"], multi=bool(definition.get("multi")), geo=bool(definition.get("geo"))
    )


@catalog_term(Term.INDEX_LIST, "sindex_list", "1", takes=(as_table,), traits=NEEDS_MAIN_PROCESS | READS_NO_ROWS)
def index_list(env: Env, table: Table) -> list[str]:
    source = table.source
    if not isinstance(source, StoredTable):
        return []
    in_state = env.state_catalog.index_tables
    return sorted(name for name, index in source.table.indexes.items() if index.index_id in in_state)


def _progress(env: Env, table: CatalogTable, index: Index) -> float | None:
    """None if the index is ready. A unique one must be known to have no duplicates, except in a fixed state."""
    unique = constraints_of(table).unique.get(index.index_id)
    is_checked = unique is None or unique.state == "ready" or "at" in env.options or "view" in env.options
    return None if is_checked and env.rows.index_ready(index.index_id) else env.rows.index_progress(index.index_id)


def index_status_row(table: CatalogTable, index: Index, progress: float | None = None) -> dict[str, Any]:
    """One index as index_status and index_wait print it."""
    blob = _function_blob(index)
    out: IndexStatusRow = {
        "index": index.name,
        "ready": progress is None,
        "outdated": False,
        "multi": blob.multi,
        "geo": blob.geo,
        "function": pseudo_binary.make_binary(function_blob.encode_index_function(blob)),
        "query": pretty_query.index_query(index.name, blob, TERM_NAMES),
    }
    if index.index_id in constraints_of(table).unique:
        out["unique"] = True
    if progress is not None:
        out["progress"] = d.number(progress)
    return dict(out)


def _selected_indexes(env: Env, table: Table, names: tuple[str, ...]) -> list[tuple[CatalogTable, Index]]:
    """Looks the table up again, since it may have been dropped while the query waited."""
    source, current = table.source, None
    if isinstance(source, StoredTable):
        current = _require_table(env.rows.catalog, table, source.table.table_id)
    indexes = {} if current is None else current.indexes
    for name in sorted(set(names)):
        if name not in indexes:
            raise wrong_name(f"Index `{name}` was not found on table `{display_name(table)}`.")
    return [(current, indexes[name]) for name in sorted(indexes) if current and (not names or name in names)]


@catalog_term(
    Term.INDEX_STATUS, "sindex_status", "1..*", takes=(as_table, as_string), traits=NEEDS_MAIN_PROCESS | READS_NO_ROWS
)
def index_status(env: Env, table: Table, *names: str) -> list[Any]:
    return [index_status_row(*one, _progress(env, *one)) for one in _selected_indexes(env, table, names)]


@catalog_term(
    Term.INDEX_WAIT, "sindex_wait", "1..*", takes=(as_table, as_string), traits=MAY_WAIT_FOREVER | ADMINISTERS
)
def index_wait(env: Env, table: Table, *names: str) -> list[Any]:
    """Waits until the indexes can be read."""
    env.end_state()
    pause_s = FIRST_POLL_S
    while True:
        chosen = _selected_indexes(env, table, names)
        if all(_progress(env, *one) is None for one in chosen):
            return [index_status_row(*one) for one in chosen]
        env.world.pause(env, pause_s)
        pause_s = min(pause_s * POLL_GROWTH, MAX_POLL_S)


@catalog_term(Term.SET_WRITE_HOOK, "set_write_hook", "2", takes=(as_table, None), traits=ADMINISTERS | KEEPS_RAW)
def set_write_hook(env: Env, table: Table, source: Any) -> dict[str, int]:
    """Sets or (with null) deletes the function that every write to the table passes through."""
    if isinstance(table.source, StoredTable):
        require_config(env, table.db.uuid, table.source.uuid)
    hook = _hook_definition(env, source)
    table_id = require_configurable(env, table, _system_db_message(table, "set a write hook"))

    def change(catalog: Catalog, allocate_id: Any) -> tuple[list[Any], str]:
        found = _require_table(catalog, table, table_id)
        message = "deleted" if hook is None else "replaced" if found.write_hook is not None else "created"
        return [SetWriteHook(table_id, hook)], message

    return {env.change_catalog(change): 1}


def _hook_definition(env: Env, source: Any) -> dict[str, Any] | None:
    if isinstance(source, SingleSelection):
        source = source.datum()
    if source is None:
        return None
    if d.is_ptype(source, "BINARY"):
        raw = pseudo_binary.binary_bytes(source)
        if not raw.startswith(b"$reql_write_hook_function$"):
            fail("Cannot create a write hook except from a reql_write_hook_function returned from `get_write_hook`.")
        try:
            return hook_from_blob(raw)
        except UnfitArchive as error:
            fail(error.message, 1)
    try:
        function = as_func(env, source)
    except Exception as error:
        error.at = 1  # type: ignore[attr-defined]
        raise
    _check_hook(function)
    return {"function": close_over_variables(function)}


def _check_hook(function: Func, allowed: int = ALWAYS) -> None:
    _check_deterministic(function, "Write hook functions", allowed)
    if function.arity != 3:
        fail("Write hook functions must expect 3 arguments.")


@catalog_term(Term.GET_WRITE_HOOK, "get_write_hook", "1", takes=(as_table,), traits=ADMINISTERS | READS_NO_ROWS)
def get_write_hook(env: Env, table: Table) -> Any:
    source = table.source
    if not isinstance(source, StoredTable):
        return None
    require_config(env, table.db.uuid, source.uuid)
    return write_hook_row(source.table.write_hook)


def write_hook_row(hook: dict[str, Any] | None) -> WriteHookRow | None:
    """A table's write hook as get_write_hook and `table_config` print it."""
    if hook is None:
        return None
    blob = function_blob.from_func_term(hook["function"])
    return {
        "function": pseudo_binary.make_binary(function_blob.encode_write_hook(blob)),
        "query": pretty_query.write_hook_query(blob, TERM_NAMES),
    }


# ---- closing over variables --------------------------------------------------------------------------------------


def close_over_variables(function: Func) -> list[Any]:
    """Returns a raw FUNC term in which captured variables are replaced by their values (func.cc's captures).

    It has no free variables, so it can be stored and compiled outside its query.
    """
    if function.raw is None:
        raise ReqlQueryLogicError("This function cannot be stored.")
    captured = {name: function.env.slots[slot] for name, slot in function.captured.variables.items()}
    closed = _substitute(function.raw, captured)
    assert isinstance(closed, list)
    return closed


def _substitute(raw: Any, captured: dict[int, Any]) -> Any:
    if raw.__class__ is dict:
        return {key: _substitute(value, captured) for key, value in raw.items()}
    if raw.__class__ is RawWithPath:
        return _substitute(raw.raw, captured)
    if raw.__class__ is not list or not raw:
        return raw
    if raw[0] == Term.DATUM:
        return raw
    if raw[0] == Term.VAR and len(raw) > 1 and raw[1] and raw[1][0].__class__ is int and raw[1][0] in captured:
        return [int(Term.DATUM), captured[raw[1][0]]]
    if raw[0] == Term.FUNC and len(raw) > 1 and len(raw[1]) == 2:
        names = _variable_names(raw[1][0])
        inner = {name: value for name, value in captured.items() if name not in names}
        return [raw[0], [raw[1][0], _substitute(raw[1][1], inner)]]
    out: list[Any] = [raw[0]]
    for part in raw[1:]:
        if part.__class__ is list:
            out.append([_substitute(item, captured) for item in part])
        else:
            out.append({key: _substitute(value, captured) for key, value in part.items()})
    return out


def _variable_names(raw: Any) -> set[int]:
    items = raw[1] if raw.__class__ is list and len(raw) > 1 else []
    return {int(item) for item in items if item.__class__ in (int, float)}
