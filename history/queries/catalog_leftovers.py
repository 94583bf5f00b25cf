"""Finds the changes to the catalog that an undo selects, and leaves in effect since it reverts only rows.

A change is left if its object differs, at the end of the log, from what it was before the first selected change. So an
index that was created and dropped again is not, and neither is a dropped table once it has been undropped.
"""

from collections.abc import Callable, Hashable
from typing import Any, Final, NamedTuple

from msgspec import Struct, msgpack

from rewinddb.backup.vaults.planning.recovery_target import table_name
from rewinddb.model.catalog import Catalog, Table
from rewinddb.model.documents import is_job
from rewinddb.model.log.catalog_changes import (
    CHANGED,
    DATABASE,
    DROPPED,
    INDEX,
    RENAMED,
    RESTORED,
    TABLE,
    WRITE_HOOK,
    CatalogChange,
    ChangeDescriber,
)
from rewinddb.model.log.effect import Effect
from rewinddb.model.log.effect_types import CreateTable, DatabaseEffect, PutSystem, SystemEffect, TableEffect, named
from rewinddb.model.log.origin import is_catalog_mark
from rewinddb.model.selection import TableName
from rewinddb.model.table_definition import SCHEMA, SETTINGS, IndexDefinition
from rewinddb.reql.context.historical_permissions import latest_successor

CONFIG_FIELDS: Final = {RENAMED: ("db", "name"), CHANGED: tuple(SETTINGS)}
MAX_TRACKED: Final = 10_000  # objects; further changes count as left


class Leftover(Struct, frozen=True):
    """A `CatalogChange` in the entry `log_index`.

    Attributes:
        table: the present name of the table that it concerns.
        config: the update of `table_config` that reverses it, if there is one.
    """

    change: str
    what: str
    name: str
    log_index: int
    table: TableName | None = None
    definition: IndexDefinition | None = None
    config: dict[str, Any] = {}


class _Tracked(NamedTuple):
    """`subject` is the UUID of a table or database, or the key of a system document."""

    change: CatalogChange
    subject: str
    before: bytes
    config: dict[str, Any]
    log_index: int = 0


class CatalogLeftovers:
    """Collects the selected changes during a scan of the log. `untracked` counts those beyond MAX_TRACKED."""

    def __init__(self) -> None:
        self.untracked = 0
        self._tracked: dict[Hashable, _Tracked] = {}
        self._describer = ChangeDescriber()
        self._of_entry: list[_Tracked] = []
        self._is_job = False

    def before_effect(self, catalog: Catalog, effect: Effect) -> None:
        """Call with each catalog effect before it is applied."""
        count, effect = len(self._describer.changes), named(effect)
        self._is_job |= isinstance(effect, PutSystem) and is_job(effect.document)
        self._describer.add(catalog, effect)
        if len(self._describer.changes) == count or is_catalog_mark(effect):
            return
        if isinstance(effect, SystemEffect):
            if is_job(catalog.documents(effect.collection).get(effect.key, {})):
                return
            subject = effect.key
        elif isinstance(effect, CreateTable | DatabaseEffect):
            subject = effect.uuid
        else:
            assert isinstance(effect, TableEffect)
            subject = catalog.tables[effect.table_id].uuid
        change = self._describer.changes[-1]
        self._of_entry.append(_Tracked(change, subject, _state(catalog, change, subject), _config(catalog, subject)))

    def end_entry(self, log_index: int, selects: Callable[[CatalogChange, str], bool] | None) -> None:
        """Call after each entry with catalog effects. `selects` gets a change and its subject; None selects none."""
        changes, is_of_job = self._of_entry, self._is_job
        self._describer, self._of_entry, self._is_job = ChangeDescriber(), [], False
        if is_of_job:  # of all that a job changes, only a replaced table is a loss
            dropped = {one.change.name for one in changes if one.change[:2] == (DROPPED, TABLE)}
            changes = [one for one in changes if one.change.change == RESTORED and one.change.name in dropped]
        # A dropped table takes its grants along, and a dropped index its constraints.
        for kinds in ((INDEX,), (DATABASE, TABLE, WRITE_HOOK, SCHEMA)):
            changes = [one for one in changes if one.change.what in kinds] or changes
        for one in changes if selects else ():
            if selects and selects(one.change, one.subject):
                key = _aspect(one.change), one.subject, _index_name(one.change)
                if len(self._tracked) < MAX_TRACKED or key in self._tracked:
                    self._tracked.setdefault(key, one._replace(log_index=log_index))
                else:
                    self.untracked += 1

    def find(self, catalog: Catalog) -> list[Leftover]:
        """Returns the changes that are left in the final catalog, oldest first."""
        left = []
        for change, subject, before, config, log_index in self._tracked.values():
            table = _successor(catalog, subject)
            is_moot = table is None and _aspect(change) in (INDEX, WRITE_HOOK, SCHEMA, CHANGED, RENAMED, RESTORED)
            if not is_moot and (change.change == RESTORED or _state(catalog, change, subject) != before):
                name = None if table is None else table_name(catalog, table)
                now = _config(catalog, subject)
                fields = CONFIG_FIELDS.get(_aspect(change), ())
                update = {one: config[one] for one in fields if one in config and config[one] != now.get(one)}
                left.append(Leftover(*change[:3], log_index, name, change.definition, update))
        return left


def _aspect(change: CatalogChange) -> str:
    """What a change affects: `what`, or for a table that exists before and after it, `change`."""
    return change.change if change.what == TABLE and change.change in (CHANGED, RENAMED, RESTORED) else change.what


def _index_name(change: CatalogChange) -> str:
    return change.name.split(".", 2)[2] if change.what == INDEX else ""


def _successor(catalog: Catalog, uuid: str) -> Table | None:
    return catalog.tables_by_uuid.get(latest_successor(catalog, uuid))


def _config(catalog: Catalog, uuid: str) -> dict[str, Any]:
    if (table := _successor(catalog, uuid)) is None:
        return {}
    settings = {name: table.options.get(name, values[0]) for name, values in SETTINGS.items()}
    return {"db": catalog.database_name(table), "name": table.name, **settings}


def _state(catalog: Catalog, change: CatalogChange, subject: str) -> bytes:
    """Encodes the aspect of an object that a change affects."""
    aspect, table = _aspect(change), _successor(catalog, subject)
    state: object
    if aspect == DATABASE:
        state = (database := catalog.databases_by_uuid.get(subject)) and database.name
    elif aspect == TABLE:
        state = table is not None
    elif table is None:
        state = catalog.documents(change.what).get(subject)
    else:
        index = table.indexes.get(_index_name(change))
        state = {
            INDEX: index is not None,
            WRITE_HOOK: table.write_hook,
            SCHEMA: table.options.get(SCHEMA),
            RENAMED: (table.database, table.name),
        }.get(aspect, table.options)
    return msgpack.encode(state, order="sorted")
