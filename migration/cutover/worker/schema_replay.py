"""Applies the log's schema changes to the source.

Objects are identified by their IDs at the source. Every change is idempotent, because the last one is repeated after a
crash. A change that cannot be applied raises ToolFailed and is retried by the next process. It is skipped only if its
table or index has been dropped here since.
"""

from collections.abc import Callable, Mapping
from copy import deepcopy
from typing import Any, Final, NamedTuple

from rewinddb.dump.driver_client import CONNECTION_ERRORS, DriverSession, r
from rewinddb.dump.server_versions import ServerVersion, create_index, has_write_hooks
from rewinddb.dump.stored_functions import binary_datum, hook_blob, index_blob, is_same_index
from rewinddb.migration.cutover.worker.identity import SourceUnavailable
from rewinddb.migration.cutover.worker.inventory import grants_by_user, is_granted
from rewinddb.migration.cutover.worker.layouts import Layout, fits, shape_of, usual_layout, with_shards
from rewinddb.migration.cutover.worker.messages import LocalCatalog, ReverseState
from rewinddb.migration.cutover.worker.write_block import blocking_hook, is_blocked
from rewinddb.model.documents import Row
from rewinddb.model.errors import ToolFailed
from rewinddb.model.log.effect import Effect, Kind
from rewinddb.model.log.effect_types import CreateIndex, CreateTable, IndexEffect, RenameIndex, named
from rewinddb.model.scratch_databases import SCRATCH_NAME
from rewinddb.model.selection import SYSTEM_DATABASE
from rewinddb.model.table_definition import DEFAULT_SETTINGS, SETTINGS, valid_settings

MAX_LAYOUTS: Final = 200  # of dropped tables; the oldest are forgotten
READY_TIMEOUT_S: Final = 30


class SourceTable(NamedTuple):
    """A table at the source. `config` is its row of `table_config`, which has only names if it is unavailable."""

    database: str
    name: str
    config: Row

    @property
    def term(self) -> Any:
        return r.db(self.database).table(self.name)

    @property
    def label(self) -> str:
        return f"{self.database}.{self.name}"


class SchemaReplay:
    """Replays changes on a copy of `state`.

    Args:
        version: The source's version.
        address: The HOST:PORT that the error of a write block names.
        local: The server's catalog.
        checkpoint: Returns once the log has the state.
    """

    def __init__(
        self,
        state: ReverseState,
        session: DriverSession,
        *,
        version: ServerVersion,
        address: str,
        local: LocalCatalog,
        checkpoint: Callable[[], None],
    ) -> None:
        self.state = deepcopy(state)
        self.is_changed = False  # since the state was last sent to the server
        self.local = local
        self._session = session
        self._version = version
        self._address = address
        self._checkpoint = checkpoint
        self._tables: dict[str, SourceTable] = {}
        self.refresh()

    def refresh(self) -> None:
        rows = self._session.run("list tables", _system("table_config"))
        self._tables = {row["id"]: SourceTable(row["db"], row["name"], row) for row in rows}

    def table(self, table_id: int) -> SourceTable | None:
        """Returns a table at the source, or None if it is not replicated. Raises ToolFailed if it is not listed."""
        key = self.state.tables.get(str(table_id))
        if key is None or (key not in self._tables and self.local.is_dropped(table_id)):
            return None
        if key not in self._tables:
            raise ToolFailed(
                f"The source does not list the table with the ID {key}.",
                "Start the servers that have it. If it is lost there, restore the table in place here.",
            )
        return self._tables[key]

    def apply(self, effect: Effect) -> None:
        """Raises ToolFailed."""
        try:
            change = named(effect)
            _CHANGES[change.kind](self, *change.values)
        except ToolFailed as error:
            if not self._is_obsolete(effect) or is_unreachable(error):
                raise
        self.is_changed = True
        self.refresh()

    def _is_obsolete(self, effect: Effect) -> bool:
        """Whether no later change depends on this one, because its object has been dropped."""
        effect = named(effect)
        if isinstance(effect, CreateIndex | RenameIndex) and self.local.is_dropped(effect.index_id):
            return True
        return isinstance(effect, CreateTable | IndexEffect) and self.local.is_dropped(effect.table_id)

    def audit(self) -> str:
        """Restores write blocks that were dropped, as by RethinkDB's `reconfigure`.

        Returns what is wrong with the source's tables, or "". Raises ToolFailed if the source is unreachable.
        """
        self.refresh()
        errors = []
        for table_id in self.state.tables:
            try:
                table = self.table(int(table_id))
                if table is not None:
                    self._audit_table(table)
            except ToolFailed as error:
                if is_unreachable(error):
                    raise
                errors.append(str(error))
        return " ".join(errors[:3])

    def _audit_table(self, table: SourceTable) -> None:
        if table.config.get("error"):
            raise ToolFailed(f"{table.label} is unavailable at the source.")
        if has_write_hooks(self._version) and not is_blocked(table.config):
            self.state.unfenced[table.config["id"]] = table.label
            self.is_changed = True
            self._block_writes(table)

    def run(self, what: str, query: Any, **options: Any) -> Any:
        """Runs a query. Raises ToolFailed, also for errors that a write reports in its result."""
        result = self._session.run(what, query, **options)
        if isinstance(result, dict) and result.get("errors"):
            raise ToolFailed(f"{what}: {result['first_error']}")
        return result

    @property
    def user(self) -> str:
        return self._session.target.user

    def may_write(self, *system_tables: str) -> bool:
        if self.user == "admin":
            return True
        rows = self.run("read permissions", _system("permissions").filter({"user": self.user}))
        grants = grants_by_user(rows).get(self.user, {})
        return all(is_granted(grants, "write", f"{SYSTEM_DATABASE}.{name}") for name in system_tables)

    # -- databases

    def _create_database(self, uuid: str, name: str) -> None:
        if uuid not in self.state.databases:
            self.state.databases[uuid] = self._ensure_database(name)

    def _ensure_database(self, name: str) -> str:
        present = _system("db_config").filter({"name": name})["id"].nth(0).default(None)
        create = r.db_create(name)["config_changes"][0]["new_val"]["id"]
        return str(self.run(f"find database {name}", present) or self.run(f"create database {name}", create))

    def _drop_database(self, uuid: str) -> None:
        key = self.state.databases.get(uuid)
        name = None if key is None else self._database_name(key)
        if name is not None:
            self.run(f"drop database {name}", r.db_drop(name))
        self.state.databases.pop(uuid, None)

    def _rename_database(self, uuid: str, name: str) -> None:
        key = self.state.databases.get(uuid)
        if key is None:
            self.local.databases[uuid] = name
        elif self.may_write("db_config"):
            self.database(uuid)
            self.run(f"rename database to {name}", _system("db_config").get(key).update({"name": name}))
        elif (old := self._database_name(key)) != name:
            created = self._ensure_database(name)
            for table_id in [int(table_id) for table_id in self.state.tables]:
                if (table := self._listed(table_id)) is None or table.database == old:
                    self._move_by_copy(table_id, name, None if table is None else table.name)
                    self.is_changed = True
                    self._checkpoint()
            if old is not None:
                self.run(f"drop database {old}", r.db_drop(old))
            self.state.databases[uuid] = created

    def _database_name(self, key: str) -> str | None:
        name: str | None = self.run("find database", _system("db_config").get(key)["name"].default(None))
        return name

    def database(self, uuid: str) -> str:
        """Returns a database's name at the source, creating one that was only local at the cutover, such as `test`."""
        self._create_database(uuid, self.local.databases.get(uuid, f"dropped_{uuid[:8]}"))
        key = self.state.databases[uuid]
        name = self._database_name(key)
        if name is None:
            raise ToolFailed(f"The source does not list the database with the ID {key}.")
        return name

    # -- tables

    def _listed(self, table_id: int) -> SourceTable | None:
        return self._tables.get(self.state.tables.get(str(table_id), ""))

    def _named(self, database: str, name: str) -> SourceTable | None:
        return next((table for table in self._tables.values() if table[:2] == (database, name)), None)

    def _create_table(self, table_id: int, uuid: str, database: str, name: str, primary_key: str, options: Row) -> None:
        self.local.tables[uuid] = table_id
        if str(table_id) in self.state.tables:
            return
        self.refresh()
        database_name = self.database(database)
        layout = self._former_layout(f"{database_name}.{name}") or self._usual_layout(database_name)
        if layout is not None and options.get("shards", 1) > 1:
            layout = with_shards(layout, options["shards"])
        table = self._ensure_table(database_name, name, {**options, "primary_key": primary_key}, layout)
        self._register(table_id, table, None)
        settings = DEFAULT_SETTINGS | valid_settings(options)
        if others := {name: value for name, value in settings.items() if table.config[name] != value}:
            self._alter_table(table_id, others)  # `table_create` takes only some

    def _ensure_table(self, database: str, name: str, options: Row, layout: Layout | None) -> SourceTable:
        """Creates a blocked table, or reuses one that an interrupted attempt may have left."""
        label, primary_key = f"{database}.{name}", options["primary_key"]
        if self._named(database, name) is None:
            settings = {"primary_key": primary_key, "durability": options.get("durability", "hard")}
            if layout is not None and self.may_write("table_config"):
                row = {"db": database, "name": name, **valid_settings(options), **settings}
                create = _system("table_config").insert({**row, "shards": layout})
            else:
                shards, replicas = (options.get("shards", 1), 1) if layout is None else shape_of(layout)
                create = r.db(database).table_create(name, shards=shards, replicas=replicas, **settings)
            self.run(f"create table {label}", create)
            self.refresh()
        table = self._named(database, name)
        if table is None or table.config.get("error"):
            raise ToolFailed(f"The new table {label} is not available at the source yet.")
        self._wait_for(table)
        is_unused = is_blocked(table.config) or self.run(f"read {label}", table.term.is_empty())
        is_taken = table.config["id"] in self.state.tables.values()
        if is_taken or not is_unused or table.config.get("primary_key") != primary_key:
            raise ToolFailed(f"The source has another table named {label}.", "Rename or drop it there.")
        if has_write_hooks(self._version):
            self._block_writes(table)
        return table

    def _register(self, table_id: int, table: SourceTable, hook: str | None) -> None:
        key = table.config["id"]
        self.state.tables[str(table_id)] = key
        self.state.hooks[key] = hook
        self.state.shapes[key] = shape_of(table.config["shards"])

    def _unregister(self, table_id: int) -> str | None:
        """Forgets a table, and returns its own write hook."""
        key = self.state.tables.pop(str(table_id), "")
        self.state.shapes.pop(key, None)
        return self.state.hooks.pop(key, None)

    def _block_writes(self, table: SourceTable) -> None:
        self.run(f"block writes to {table.label}", table.term.set_write_hook(blocking_hook(self._address)))

    def _wait_for(self, table: SourceTable) -> None:
        self.run(f"wait for {table.label}", table.term.wait(wait_for="ready_for_writes", timeout=READY_TIMEOUT_S))

    def _former_layout(self, label: str) -> Layout | None:
        """Returns the layout of the dropped table of this name, if its servers still exist."""
        layout = self.state.layouts.get(label)
        return layout if layout and fits(layout, self.run("list servers", _system("server_config")["name"])) else None

    def _usual_layout(self, database: str) -> Layout | None:
        """Returns the most common layout in the database, or else in the cluster."""
        tables = [table for table in self._tables.values() if "shards" in table.config]
        neighbours = [table for table in tables if table.database == database]
        layouts = [table.config["shards"] for table in neighbours or tables]
        return usual_layout(layouts or [*filter(None, map(self._former_layout, self.state.layouts))])

    def remember_layout(self, table_id: int) -> None:
        """Call this and save the state before dropping a table, so that a restore of it gets the same replicas."""
        table, layouts = self._listed(table_id), self.state.layouts
        if table is not None and "shards" in table.config:
            layouts.pop(table.label, None)
            layouts[table.label] = table.config["shards"]
            for label in list(layouts)[:-MAX_LAYOUTS]:
                del layouts[label]
            self.is_changed = True

    def _drop_table(self, table_id: int) -> None:
        if (table := self._listed(table_id)) is not None:
            self.run(f"drop table {table.label}", r.db(table.database).table_drop(table.name))
        self._unregister(table_id)

    def _alter_table(self, table_id: int, changes: Row) -> None:
        key = self.state.tables.get(str(table_id))
        if key is None:
            return
        if not self.may_write("table_config"):  # the comparison reports settings that stay behind
            if "name" in changes or "database" in changes:
                database = self.database(changes["database"]) if "database" in changes else None
                self._move_by_copy(table_id, database, changes.get("name"))
            return
        if (table := self.table(table_id)) is None:
            return
        update: Row = {name: changes[name] for name in ("name", *SETTINGS) if name in changes}
        if "database" in changes:
            update["db"] = self.database(changes["database"])
        layout = None
        if "shards" in changes and "shards" in table.config:
            layout = with_shards(table.config["shards"], changes["shards"])
        elif "database" in changes and table.database.startswith(SCRATCH_NAME):  # a restore gives it its name
            layout = self._former_layout(f"{update['db']}.{update.get('name', table.name)}")
        if layout is not None:
            update["shards"] = layout
        if update:
            self.run(f"change table {table.label}", _system("table_config").get(key).update(update))
        if layout is not None:
            self.state.shapes[key] = shape_of(layout)
            self._wait_for(SourceTable(update.get("db", table.database), update.get("name", table.name), table.config))

    def _move_by_copy(self, table_id: int, database: str | None, name: str | None) -> None:
        """Renames a table for a user who may not write to `table_config`: copies it within the source, and drops it."""
        old = self._listed(table_id)
        if old is None:  # an interrupted attempt may have dropped it already
            mapped = self.state.tables.values()
            copies = [
                table
                for key, table in self._tables.items()
                if key not in mapped and is_blocked(table.config)
                if database in (None, table.database) and name in (None, table.name)
            ]
            if len(copies) == 1:
                self._register(table_id, copies[0], self._unregister(table_id))
            else:
                self.table(table_id)
            return
        database, name = database or old.database, name or old.name
        if (database, name) == old[:2]:
            return
        if old.config.get("error"):
            raise ToolFailed(f"{old.label} is unavailable at the source.")
        layout = self._former_layout(f"{database}.{name}") if old.database.startswith(SCRATCH_NAME) else None
        new = self._ensure_table(database, name, old.config, layout or old.config["shards"])
        options = {"ignore_write_hook": True} if has_write_hooks(self._version) else {}
        self.run(f"copy {old.label}", new.term.insert(old.term, conflict="replace", durability="hard", **options))
        for index in self.run(f"list indexes of {old.label}", old.term.index_status()):
            self._ensure_index(new, index["index"], index["function"])
        self.run(f"drop table {old.label}", r.db(old.database).table_drop(old.name))
        self._register(table_id, new, self._unregister(table_id))
        self.refresh()

    def _set_write_hook(self, table_id: int, hook: Row | None) -> None:
        """The table keeps its write block, and gets this hook at a rollback."""
        key = self.state.tables.get(str(table_id))
        if key is not None:
            self.state.hooks[key] = None if hook is None else hook_blob(hook)

    # -- indexes

    def _create_index(self, table_id: int, index_id: int, name: str, definition: Row) -> None:
        if (table := self.table(table_id)) is not None:
            self._ensure_index(table, name, binary_datum(index_blob(definition)))
            self.state.indexes[str(index_id)] = name

    def _ensure_index(self, table: SourceTable, name: str, function: Row) -> None:
        label = f"index {name} of {table.label}"
        if name in self._index_names(table):
            [present] = self.run(f"read {label}", table.term.index_status(name))
            if is_same_index(present["function"], function):
                return
            self.run(f"drop {label}", table.term.index_drop(name))
        create_index(self._session, f"create {label}", table.term, name, function, self._version)

    def _index_names(self, table: SourceTable) -> list[str]:
        return list(self.run(f"list indexes of {table.label}", table.term.index_list()))

    def _drop_index(self, table_id: int, index_id: int) -> None:
        table, name = self.table(table_id), self.state.indexes.get(str(index_id))
        if table is not None and name is not None and name in self._index_names(table):
            self.run(f"drop index {name} of {table.label}", table.term.index_drop(name))
        self.state.indexes.pop(str(index_id), None)

    def _rename_index(self, table_id: int, index_id: int, name: str) -> None:
        table, old = self.table(table_id), self.state.indexes.get(str(index_id))
        if table is None or old is None or old == name:
            return
        names = self._index_names(table)
        if old in names or name not in names:  # else an interrupted attempt has renamed it
            self.run(f"rename index {old} of {table.label}", table.term.index_rename(old, name, overwrite=True))
        self.state.indexes[str(index_id)] = name


def is_schema_change(effect: Effect) -> bool:
    """Whether an effect is one for `SchemaReplay.apply`."""
    return named(effect).kind in _CHANGES


def is_unreachable(error: ToolFailed) -> bool:
    """Whether an error is about the connection, not about the query."""
    return isinstance(error, SourceUnavailable) or isinstance(error.__cause__, CONNECTION_ERRORS)


def _system(table: str) -> Any:
    return r.db(SYSTEM_DATABASE).table(table)


_CHANGES: Final[Mapping[int, Callable[..., None]]] = {
    Kind.CREATE_DATABASE: SchemaReplay._create_database,
    Kind.DROP_DATABASE: SchemaReplay._drop_database,
    Kind.RENAME_DATABASE: SchemaReplay._rename_database,
    Kind.CREATE_TABLE: SchemaReplay._create_table,
    Kind.DROP_TABLE: SchemaReplay._drop_table,
    Kind.ALTER_TABLE: SchemaReplay._alter_table,
    Kind.SET_WRITE_HOOK: SchemaReplay._set_write_hook,
    Kind.CREATE_INDEX: SchemaReplay._create_index,
    Kind.DROP_INDEX: SchemaReplay._drop_index,
    Kind.RENAME_INDEX: SchemaReplay._rename_index,
}
