"""Databases, tables and indexes of the other cluster, changed as the log here says.

Everything there is known by the id that it has there, so that a change can be made a second time: nobody knows how far
a process came that was killed.

One rule: whatever cannot be made there is kept as a problem, and stops nothing else.
"""

from __future__ import annotations

from base64 import b64encode
from collections.abc import Callable, Mapping
from typing import Any, Final, NamedTuple

from rewinddb.backup.archives.older_servers import Version, create_index, has_write_hooks
from rewinddb.backup.cut_over.fence import fence_of
from rewinddb.backup.driver_link import LOST, NoConnection, Session, r
from rewinddb.backup.selection import SYSTEM_DATABASE
from rewinddb.model.effect import Effect, Kind
from rewinddb.model.errors import ToolFailed
from rewinddb.model.function_blob import encode_index_function, encode_write_hook, from_func_term

SETTINGS: Final = ("durability", "write_acks")
KEPT: Final = ("databases", "tables", "indexes", "hooks", "problems")
MOST_PROBLEMS: Final = 100

Row = dict[str, Any]


class Place(NamedTuple):
    """A table there. key: its primary key."""

    database: str
    name: str
    key: str

    @property
    def term(self) -> Any:
        return r.db(self.database).table(self.name)


class Replay:
    """document: as `server.cut_over.stream` begins it:

    databases  ids there by the UUIDs here       tables  id and primary_key there, by the numbers here
    indexes    names by the numbers here         hooks   those that tables get back, by their ids there
    problems   what could not be done there, by what it is about

    version: the other cluster's. where: for the error of new tables' fences.
    """

    def __init__(self, document: Mapping[str, Any], session: Session, version: Version, where: str) -> None:
        self.state: Row = {name: dict(document[name]) for name in KEPT}
        self.is_changed = False  # since whoever keeps it has looked
        self._session = session
        self._version = version
        self._where = where
        self._places: dict[str, Place] = {}
        self._look()

    def _look(self) -> None:
        """Learns the present names there."""
        config = r.db(SYSTEM_DATABASE).table("table_config").pluck("id", "db", "name", "primary_key")
        rows = self._session.run("list tables", config)
        self._places = {row["id"]: Place(row["db"], row["name"], row["primary_key"]) for row in rows}

    def place(self, table_id: int) -> Place | None:
        """A table there, by its number here; None if it has none there."""
        table = self.state["tables"].get(str(table_id))
        return None if table is None else self._places.get(table)

    def problem(self, about: str, why: str) -> None:
        """Keeps what was not done."""
        problems = self.state["problems"]
        if about not in problems and len(problems) < MOST_PROBLEMS:
            problems[about] = why
            self.is_changed = True

    def apply(self, effect: Effect) -> None:
        """Makes a change there, if it is about something that is there. Raises ToolFailed if the connection is
        lost."""
        try:
            _CHANGES[effect[0]](self, *effect[1:])
        except ToolFailed as error:
            if isinstance(error, NoConnection) or isinstance(error.__cause__, LOST):  # it may be back by now
                raise
            self.problem(f"{Kind(effect[0]).name.lower()} {effect[1]}", str(error))
        self.is_changed = True
        self._look()

    def _run(self, what: str, query: Any) -> Any:
        answer = self._session.run(what, query)
        if isinstance(answer, dict) and answer.get("errors"):
            raise ToolFailed(f"{what}: {answer['first_error']}")
        return answer

    # -- databases

    def _create_database(self, uuid: str, name: str) -> None:
        databases = r.db(SYSTEM_DATABASE).table("db_config")
        present = databases.filter({"name": name})["id"].nth(0).default(None)
        found = self._run(f"find database {name}", present)
        if found is None:
            found = self._run(f"create database {name}", r.db_create(name)["config_changes"][0]["new_val"]["id"])
        self.state["databases"][uuid] = found

    def _drop_database(self, uuid: str) -> None:
        key = self.state["databases"].pop(uuid, None)
        if key is not None:
            self._run("drop database", r.db(SYSTEM_DATABASE).table("db_config").get(key).delete())

    def _rename_database(self, uuid: str, name: str) -> None:
        key = self.state["databases"].get(uuid)
        if key is not None:
            self._run(f"rename database to {name}", _row("db_config", key).update({"name": name}))

    def _database(self, uuid: str) -> str | None:
        """The name of a database there."""
        key = self.state["databases"].get(uuid)
        return None if key is None else self._run("find database", _row("db_config", key)["name"].default(None))

    # -- tables

    def _create_table(self, table_id: int, uuid: str, database: str, name: str, primary_key: str, options: Row) -> None:
        there = self._database(database)
        if there is None:
            return
        self._look()
        key = next((key for key, place in self._places.items() if (place.database, place.name) == (there, name)), None)
        if key is None:
            make = r.db(there).table_create(name, primary_key=primary_key, durability=options.get("durability", "hard"))
            key = self._run(f"create table {there}.{name}", make["config_changes"][0]["new_val"]["id"])
        elif (present := self._places[key].key) != primary_key:  # rows would get keys of their own at each write
            raise ToolFailed(f"{there}.{name} is there with the primary key `{present}`; here it is `{primary_key}`.")
        self.state["tables"][str(table_id)] = key
        self.state["hooks"][key] = None
        if has_write_hooks(self._version):
            table = r.db(there).table(name)
            self._run(f"write hook of {there}.{name}", table.set_write_hook(fence_of(self._where)))

    def _drop_table(self, table_id: int) -> None:
        key = self.state["tables"].pop(str(table_id), None)
        if key is not None:
            self.state["hooks"].pop(key, None)
            self._run("drop table", _row("table_config", key).delete())

    def _alter_table(self, table_id: int, changes: Row) -> None:
        key = self.state["tables"].get(str(table_id))
        wanted: Row = {name: changes[name] for name in ("name", *SETTINGS) if name in changes}
        if "database" in changes:
            wanted["db"] = self._database(changes["database"])
        if key is not None and wanted:
            self._run(f"change table: {wanted}", _row("table_config", key).update(wanted))

    def _set_write_hook(self, table_id: int, hook: Row | None) -> None:
        """The table has a fence there; it gets its own hook when that goes."""
        key = self.state["tables"].get(str(table_id))
        if key is not None:
            blob = None if hook is None else encode_write_hook(from_func_term(hook["function"]))
            self.state["hooks"][key] = None if blob is None else b64encode(blob).decode()

    # -- indexes

    def _create_index(self, table_id: int, index_id: int, name: str, definition: Row) -> None:
        place = self.place(table_id)
        if place is None:
            return
        self.state["indexes"][str(index_id)] = name
        if name not in self._run(f"list indexes of {place.name}", place.term.index_list()):
            blob = from_func_term(definition["function"], definition.get("multi", False), definition.get("geo", False))
            function = {"$reql_type$": "BINARY", "data": b64encode(encode_index_function(blob)).decode()}
            create_index(self._session, f"create index {name}", place.term, name, function, self._version)

    def _drop_index(self, table_id: int, index_id: int) -> None:
        place, name = self.place(table_id), self.state["indexes"].pop(str(index_id), None)
        if place is not None and name is not None:
            drop = place.term.index_drop(name)
            self._run(f"drop index {name}", r.branch(place.term.index_list().contains(name), drop, None))

    def _rename_index(self, table_id: int, index_id: int, name: str) -> None:
        place, old = self.place(table_id), self.state["indexes"].get(str(index_id))
        if place is not None and old is not None:
            self.state["indexes"][str(index_id)] = name
            rename = place.term.index_rename(old, name, overwrite=True)
            self._run(f"rename index {old}", r.branch(place.term.index_list().contains(old), rename, None))


def is_change(effect: Effect) -> bool:
    """Whether an effect is one for `Replay.apply`."""
    return effect[0] in _CHANGES


def _row(table: str, key: str) -> Any:
    return r.db(SYSTEM_DATABASE).table(table).get(key)


_CHANGES: Final[Mapping[int, Callable[..., None]]] = {
    Kind.CREATE_DATABASE: Replay._create_database,
    Kind.DROP_DATABASE: Replay._drop_database,
    Kind.RENAME_DATABASE: Replay._rename_database,
    Kind.CREATE_TABLE: Replay._create_table,
    Kind.DROP_TABLE: Replay._drop_table,
    Kind.ALTER_TABLE: Replay._alter_table,
    Kind.SET_WRITE_HOOK: Replay._set_write_hook,
    Kind.CREATE_INDEX: Replay._create_index,
    Kind.DROP_INDEX: Replay._drop_index,
    Kind.RENAME_INDEX: Replay._rename_index,
}
