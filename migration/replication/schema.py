"""Makes the catalog here what the source says of its databases and tables.

One rule: only tables that were made by following are ever changed or dropped, and only while the source is the cluster
that it was: an emptied server at the old address must not empty the copy.
"""

from __future__ import annotations

import hashlib
from base64 import b64decode
from collections.abc import Callable, Mapping
from typing import Any, Final

from rewinddb.backup.vaults.replication_gaps import COPY_STATES
from rewinddb.migration.replication.sync_states import NEVER_IN_SYNC
from rewinddb.model.catalog import Catalog, Table
from rewinddb.model.effect import Effect, Kind
from rewinddb.model.errors import ReqlError, RewindError
from rewinddb.model.rethinkdb import function_blob
from rewinddb.model.selection import NAME
from rewinddb.reql.index_functions import compile_function

SOURCES: Final = "sources"
COMPARISONS: Final = "copy_comparisons"  # the last one of each copy, by the table's number
REPLICATED_USERS: Final = "followed_users"  # by name: {source}
REPLICATED_TABLES: Final = "followed_tables"  # by the table's id at the source: {source, table (its id here), ...}

Row = dict[str, Any]


class SourceIdentityChanged(RewindError):
    """None of the databases that were followed is there."""


class SchemaSync:
    """The effects of one look at the source. `problems`: what cannot be followed, by the table's id at the source."""

    def __init__(self, catalog: Catalog, unused: Callable[[], int], source_id: str, told: Row) -> None:
        self.effects: list[Effect] = []
        self.problems: dict[str, str] = {}
        self._catalog = catalog
        self._next_id = unused
        self._source_id = source_id
        self._source = told
        self._may_replace = catalog.documents(SOURCES)[source_id].get("replace", False)
        self._databases = {name: database.uuid for name, database in catalog.databases.items()}
        self._taken = {(table.database, table.name) for table in catalog.tables.values()}

    def make(self) -> None:
        """Fills in the effects. Raises OtherCluster."""
        self._check_identity()
        self._make_databases()
        followed = replicated_tables(self._catalog, self._source_id)
        there = {*self._source["all_tables"]}
        tables = {table["id"]: table for table in self._source["tables"]}
        chosen = {*tables, *(table["id"] for table in self._source["unavailable"])}
        for key, document in followed.items():
            table = self._catalog.tables_by_uuid.get(document["table"])
            if key not in there:
                self._drop(key, table)
            elif key not in chosen and not self._source["missing"]:  # else a slip in a name would end it
                self._release(key, table)
        present = {
            key: (tables[key], self._catalog.tables_by_uuid[document["table"]])
            for key, document in followed.items()
            if key in tables and document["table"] in self._catalog.tables_by_uuid
        }
        self._rename(present)
        for key, (told, table) in present.items():
            self._alter(key, told, table, followed[key])
        for key, told in tables.items():
            if key not in present:
                self._create(told)
        self._drop_databases()

    def _put(self, collection: str, key: str, document: Row) -> None:
        if self._catalog.documents(collection).get(key) != document:
            self.effects.append((int(Kind.PUT_SYSTEM), collection, key, document))

    # -- databases

    def _check_identity(self) -> None:
        source = self._catalog.documents(SOURCES)[self._source_id]
        known, there = source["databases"], self._source["all_databases"]
        if known and not set(known) & set(there):
            raise SourceIdentityChanged(
                "The server at this address has none of the databases that were followed: it is another cluster, or an "
                "emptied one. The copy is left as it is.",
                "To follow the new cluster, stop following and begin anew.",
            )
        lasting = sorted({*there, *self._source["doubtful_databases"]})
        self._put(SOURCES, self._source_id, {**source, "databases": lasting, "replace": False})

    def _make_databases(self) -> None:
        for database in self._source["databases"]:
            uuid, name = database["id"], database["name"]
            if name in self._databases:
                continue
            old = self._catalog.databases_by_uuid.get(uuid)
            if old is None:
                self.effects.append((int(Kind.CREATE_DATABASE), uuid, name))
            else:
                self.effects.append((int(Kind.RENAME_DATABASE), uuid, name))
                del self._databases[old.name]
            self._databases[name] = uuid

    def _drop_databases(self) -> None:
        """Those that came from the source, are gone there, and hold nothing here."""
        known = set(self._catalog.documents(SOURCES)[self._source_id]["databases"])
        for uuid in known - {*self._source["all_databases"], *self._source["doubtful_databases"]}:
            if uuid in self._catalog.databases_by_uuid and not any(database == uuid for database, _ in self._taken):
                self.effects.append((int(Kind.DROP_DATABASE), uuid))

    # -- tables

    def _drop(self, key: str, table: Table | None) -> None:
        if table is not None:
            self.effects.append((int(Kind.DROP_TABLE), table.table_id))
            self._taken.discard((table.database, table.name))
        self._release(key, table)

    def _release(self, key: str, table: Table | None) -> None:
        """It follows no more: a table like any other."""
        if table is not None:
            self.effects += [
                (int(Kind.DELETE_SYSTEM), kind, str(table.table_id)) for kind in (COPY_STATES, COMPARISONS)
            ]
        self.effects.append((int(Kind.DELETE_SYSTEM), REPLICATED_TABLES, key))

    def _rename(self, present: Mapping[str, tuple[Row, Table]]) -> None:
        """All at once, by way of names that nobody has: two tables may have changed theirs."""
        moved = {
            key: (self._databases[told["db"]], told["name"], table)
            for key, (told, table) in present.items()
            if (self._databases[told["db"]], told["name"]) != (table.database, table.name)
        }
        for _, _, table in moved.values():
            self._taken.discard((table.database, table.name))
            self.effects.append((int(Kind.ALTER_TABLE), table.table_id, {"name": f"renamed_{table.table_id}"}))
        for key, (database, name, table) in moved.items():
            if (database, name) in self._taken:
                self.problems[key] = _name_conflict(name)
                database, name = table.database, table.name
            if (database, name) not in self._taken:
                self._taken.add((database, name))
                place = {"database": database, "name": name}
                self.effects.append((int(Kind.ALTER_TABLE), table.table_id, place))

    def _alter(self, key: str, told: Row, table: Table, document: Row) -> None:
        settings = _settings(told)
        if any(table.options.get(name) != value for name, value in settings.items()):
            self.effects.append((int(Kind.ALTER_TABLE), table.table_id, settings))
        self._sync_functions(key, told, table.table_id, document, table)

    def _create(self, told: Row) -> None:
        database, name = self._databases[told["db"]], told["name"]
        if (database, name) in self._taken or not NAME.fullmatch(name):
            self._adopt(told, self._local_table(database, name))
            return
        self._taken.add((database, name))
        uuid, table_id = told["id"], self._next_id()
        if uuid in self._catalog.tables_by_uuid:  # a copy of an earlier time that follows no more
            uuid = _derive_uuid(self._catalog, uuid)
        options = {**_settings(told), "shards": 1}
        self.effects.append((int(Kind.CREATE_TABLE), table_id, uuid, database, name, told["primary_key"], options))
        self._put(COPY_STATES, str(table_id), NEVER_IN_SYNC)
        self._sync_functions(told["id"], told, table_id, self._document(uuid), None)

    def _document(self, uuid: str) -> Row:
        return {"source": self._source_id, "table": uuid, "indexes": {}, "write_hook": None, "faults": {}}

    def _local_table(self, database: str, name: str) -> Table | None:
        """The table of this name that does not follow."""
        copies = {row["table"] for row in self._catalog.documents(REPLICATED_TABLES).values()}
        tables = self._catalog.databases_by_uuid[database].tables if database in self._catalog.databases_by_uuid else {}
        return None if name not in tables or tables[name].uuid in copies else tables[name]

    def _adopt(self, told: Row, own: Table | None) -> None:
        """Makes a table that is here a copy, if that was asked for: its rows are compared with the source's."""
        if own is None or own.primary_key != told["primary_key"]:
            self.problems[told["id"]] = _name_conflict(told["name"])
            return
        if not self._may_replace:
            self.problems[told["id"]] = (
                f"{_name_conflict(told['name'])} Or `rewinddb follow URL --replace` makes it the copy."
            )
            return
        document = self._document(own.uuid)
        document["indexes"] = dict.fromkeys(own.indexes, "")  # none of the source's
        document["write_hook"] = None if own.write_hook is None else ""
        for index in told["indexes"]:
            here = own.indexes.get(index["name"])
            if here is not None and here.definition == _decode_function("", index["function"], False, {}, ""):
                document["indexes"][here.name] = function_digest(index["function"])
        self._put(COPY_STATES, str(own.table_id), NEVER_IN_SYNC)
        self._alter(told["id"], told, own, document)

    # -- indexes and write hooks

    def _sync_functions(self, key: str, told: Row, table_id: int, document: Row, table: Table | None) -> None:
        """Brings the indexes and the write hook; the document keeps which of the source's they are."""
        here = {} if table is None else table.indexes
        faults = dict(document["faults"])  # what could not be taken over, by its name; "" is the write hook's
        wanted = {index["name"]: function_digest(index["function"]) for index in told["indexes"]}
        for name, index in here.items():
            if wanted.get(name) != document["indexes"].get(name):
                faults.pop(name, None)
                self.effects.append((int(Kind.DROP_INDEX), table_id, index.index_id))
        for told_index in told["indexes"]:
            name = told_index["name"]
            if document["indexes"].get(name) == wanted[name]:
                continue  # also one that could not be taken over, which is said below
            definition = _decode_function(f"Index `{name}`", told_index["function"], False, faults, name)
            if definition is not None:
                self.effects.append((int(Kind.CREATE_INDEX), table_id, self._next_id(), name, definition))
        hook = told["write_hook"]
        mark = None if hook is None else function_digest(hook)
        if mark != document["write_hook"]:
            faults.pop("", None)
            definition = None if hook is None else _decode_function("The write hook", hook, True, faults, "")
            self.effects.append((int(Kind.SET_WRITE_HOOK), table_id, definition))
        faults = {name: fault for name, fault in faults.items() if not name or name in wanted}
        if faults:
            self.problems[key] = " ".join(faults.values())
        now = {"indexes": wanted, "write_hook": mark, "faults": faults, "chosen": told["chosen"]}
        self._put(REPLICATED_TABLES, key, {**document, **now})


def _decode_function(what: str, data: str, is_hook: bool, faults: dict[str, str], name: str) -> Row | None:
    """The definition in a function that the source gave out; None with its fault if there is none for this server."""
    try:
        raw = b64decode(data)
        blob = function_blob.decode_write_hook(raw) if is_hook else function_blob.decode_index_function(raw)
        compile_function(blob.func_term())
    except (RewindError, ReqlError) as error:
        faults[name] = f"{what} is not copied: {error.message}"
        return None
    faults.pop(name, None)
    shape = {} if is_hook else {"multi": blob.multi, "geo": blob.geo}
    return {"function": blob.func_term(), **shape}


def replicated_tables(catalog: Catalog, source_id: str) -> dict[str, Row]:
    """The documents of tables that follow a source, by their ids there."""
    return {key: row for key, row in catalog.documents(REPLICATED_TABLES).items() if row["source"] == source_id}


def read_only_reasons(catalog: Catalog) -> dict[int | str, str]:
    """Why nobody may change a table (by its number) or a database (by its UUID), of those that follow."""
    why: dict[int | str, str] = {}
    for document in catalog.documents(REPLICATED_TABLES).values():
        table = catalog.tables_by_uuid.get(document["table"])
        if table is None:
            continue
        database = catalog.databases_by_uuid[table.database]
        why[table.table_id] = (
            f"Table `{database.name}.{table.name}` is a live copy of another server's and can only be read here: write "
            "to that server, or end the copying with `rewinddb follow --stop`."
        )
        why[database.uuid] = (
            f"Database `{database.name}` holds live copies of another server's tables and cannot be changed here: end "
            "the copying first with `rewinddb follow --stop`."
        )
    return why


def _settings(told: Row) -> Row:
    return {name: told[name] for name in ("durability", "write_acks")}


def _name_conflict(name: str) -> str:
    return f"There is another table `{name}` here already: rename or drop it."


def function_digest(data: str) -> str:
    """Identifies an index function or write hook of the source, given in base64."""
    return hashlib.sha256(b64decode(data)).hexdigest()


def _derive_uuid(catalog: Catalog, uuid: str) -> str:
    """A UUID that is free, always the same for the same catalog."""
    digest = hashlib.sha256(f"{uuid} {catalog.next_id}".encode()).hexdigest()
    return "-".join((digest[:8], digest[8:12], "4" + digest[13:16], "8" + digest[17:20], digest[20:32]))
