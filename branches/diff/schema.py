"""Compares two catalogs: databases, tables, indexes, write hooks and table settings."""

from collections.abc import Callable, Hashable, Iterable, Iterator, Mapping
from typing import Any, Final

from rewinddb.backup.vaults.planning.recovery_target import table_name
from rewinddb.branches.diff.report import HookChange, IndexChange, Renaming, SettingChange, TableChanges
from rewinddb.model.catalog import Catalog, Database, Index, Table
from rewinddb.model.rethinkdb.function_blob import from_func_term, normalized
from rewinddb.model.rethinkdb.pretty_query import index_query, write_hook_query
from rewinddb.model.scratch_databases import is_scratch
from rewinddb.model.table_definition import TableDefinition
from rewinddb.reql.terms.indexes import TERM_NAMES

WITHHELD: Final = "(not shown because of masking)"


TablePair = tuple[Table | None, Table | None]


def database_changes(old: Catalog, new: Catalog) -> list[Renaming]:
    pairs = _pair(_databases(old), _databases(new), lambda one: one.uuid, lambda one: one.name)
    names = ([None if one is None else one.name for one in pair] for pair in pairs)
    changes = [Renaming(before=before, after=after) for before, after in names if before != after]
    return sorted(changes, key=lambda change: change.after or change.before or "")


def pair_tables(old: Catalog, new: Catalog) -> list[TablePair]:
    """Pairs tables by UUID, which finds renames, and the rest by name, which finds those that were created again."""
    named = [
        [(table, table_name(catalog, table)) for database in _databases(catalog) for table in database.tables.values()]
        for catalog in (old, new)
    ]
    pairs = _pair(named[0], named[1], lambda one: one[0].uuid, lambda one: one[1])
    return [(before and before[0], after and after[0]) for before, after in pairs]


def schema_changes(old: Catalog, new: Catalog, pair: TablePair, shows_functions: bool) -> TableChanges:
    """Compares everything about a table except its rows.

    A dropped table has no details, and a created one is compared with the defaults. The functions of indexes and hooks
    can contain values that masking removed.
    """

    def shown(query: str) -> str:
        return query if shows_functions else WITHHELD

    before, after = pair
    changes = TableChanges(
        before=None if before is None else str(table_name(old, before)),
        after=None if after is None else str(table_name(new, after)),
    )
    if after is None:
        return changes
    changes.indexes = list(_index_changes({} if before is None else before.indexes, after.indexes, shown))
    hooks = None if before is None else before.write_hook, after.write_hook
    if normalized(hooks[0]) != normalized(hooks[1]):
        queries = [None if hook is None else shown(_hook_query(hook)) for hook in hooks]
        changes.write_hook = HookChange(before=queries[0], after=queries[1])
    was, now = _settings(before), _settings(after)
    changes.settings = [
        SettingChange(setting=name, before=None if before is None else was.get(name), after=now.get(name))
        for name in sorted({*was, *now})
        if was.get(name) != now.get(name)
    ]
    return changes


def _settings(table: Table | None) -> dict[str, Any]:
    """Returns the defaults for None. Constraints name their indexes, since each branch has its own index IDs."""
    definition = TableDefinition() if table is None else TableDefinition.of(table)
    return {"primary_key": definition.primary_key, "shards": definition.shards, **definition.config_fields()}


def _databases(catalog: Catalog) -> list[Database]:
    return [database for database in catalog.databases.values() if not is_scratch(database)]


def _pair[T](old: Iterable[T], new: Iterable[T], *keys: Callable[[T], Hashable]) -> list[tuple[T | None, T | None]]:
    """Pairs the items by the first key, those that remain by the next, and the rest with None. Keys are unique."""
    pairs: list[tuple[T | None, T | None]] = []
    for key in keys:
        left, right = ({key(item): item for item in side} for side in (old, new))
        pairs += [(left.pop(shared), right.pop(shared)) for shared in list(left) if shared in right]
        old, new = left.values(), right.values()
    return [*pairs, *((item, None) for item in old), *((None, item) for item in new)]


def _index_changes(
    old: Mapping[str, Index], new: Mapping[str, Index], shown: Callable[[str], str]
) -> Iterator[IndexChange]:
    def identity(index: Index) -> Hashable:
        return index.index_id, repr(index.definition)  # two branches allocate the same IDs independently

    for before, after in _pair(old.values(), new.values(), lambda index: index.name, identity):
        names = [None if index is None else index.name for index in (before, after)]
        was, now = (normalized(None if index is None else index.definition) for index in (before, after))
        if names[0] == names[1] and was == now:
            continue
        name, definition = names[1] or names[0] or "", now or was
        function = from_func_term(definition["function"], bool(definition.get("multi")), bool(definition.get("geo")))
        yield IndexChange(before=names[0], after=names[1], query=shown(index_query(name, function, TERM_NAMES)))


def _hook_query(hook: Mapping[str, Any]) -> str:
    return write_hook_query(from_func_term(normalized(hook)["function"]), TERM_NAMES)
