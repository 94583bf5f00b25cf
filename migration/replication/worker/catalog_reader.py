"""What the source says of its databases and tables: names, keys, settings, indexes, write hooks.

One rule: a table of which the source cannot say everything at the moment, since its replicas are away or the source has
just started, is neither changed nor gone, and stops no other. `table_config` has only the names of indexes, so each
table's are asked for now and then.
"""

from __future__ import annotations

import time
from collections.abc import Iterable, Mapping
from typing import Any, Final

from rethinkdb.errors import ReqlError, ReqlPermissionError

from rewinddb.dump.driver_client import RAW_FORMATS, r
from rewinddb.migration.cutover.worker.fence import is_fenced
from rewinddb.migration.replication.worker.absence import AbsenceTracker
from rewinddb.model.clocks import MonotonicClock
from rewinddb.model.errors import ToolFailed
from rewinddb.model.selection import SYSTEM_DATABASE, Selection
from rewinddb.model.suggestions import did_you_mean
from rewinddb.os_calls import monotonic_seconds

INDEX_REFRESH_S: Final = 20.0  # an index that was made anew under its name changes nothing else

PERMISSION_HINT: Final = "Before RethinkDB 2.4 only `admin` may read this; since then `grant` on the table lets others."

Row = dict[str, Any]


class CatalogReader:
    """Reads through a connection of its own. Raises the driver's errors.

    followed: the names by which tables were chosen before, by their ids. A renamed table stays chosen, and so does one
    of which the name is not known (None). databases, users: the ids and names of those that were there before.
    """

    def __init__(
        self,
        connection: Any,
        selection: Selection,
        followed: Mapping[str, str | None],
        databases: Iterable[str] = (),
        users: Iterable[str] = (),
        seconds: MonotonicClock = monotonic_seconds,
    ) -> None:
        self._followed = dict(followed)
        self._absent_tables = AbsenceTracker(followed, seconds)
        self._absent_databases = AbsenceTracker(databases, seconds)
        self._absent_users = AbsenceTracker(users, seconds)
        self._copied = frozenset(followed)
        self._refs = {  # of tables, as they were listed last
            key: dict(zip(("id", "db", "name"), (key, *name.split(".", 1)), strict=True))
            for key, name in followed.items()
            if name is not None
        }
        self._connection = connection
        self._selection = selection
        self._may_be_replica = True
        self._indexes: dict[str, tuple[Row, float, list[Row]]] = {}  # by table: its settings, when, and what was told

    def read(self) -> Row:
        """{"databases": [{id, name}], "tables": [...]}, and ids.

        users: the permissions of each, as [place, permissions], a place being UUIDs; None for one that is not listed at
        the moment, and None for all with users_error.
        unavailable: tables that cannot tell about themselves at the moment. all_databases, all_tables: chosen or not.
        doubtful_databases: those that are not listed, and may still be there. missing: chosen names of which there is
        neither a database nor a table.
        """
        self._check_source()
        system = r.db(SYSTEM_DATABASE)
        databases = self._list(system.table("db_config"))
        configs = self._list(system.table("table_config"))
        names, ids = ([database[field] for database in databases] for field in ("name", "id"))
        tables, unavailable = [], []
        for config in sorted(configs, key=lambda config: str(config["id"])):
            if not self._is_selected(config):
                continue
            if config["db"] not in names:  # dropped under it, or not heard of yet
                if config["id"] in self._copied:
                    unavailable.append(_table_ref(config))
            elif (told := self._describe(config)) is None:
                unavailable.append(_table_ref(config))
            else:
                tables.append(told)
        self._indexes = {key: known for key, known in self._indexes.items() if any(key == c["id"] for c in configs)}
        wanted = [
            {"id": database["id"], "name": database["name"]}
            for database in sorted(databases, key=lambda database: str(database["id"]))
            if self._selection.holds(database["name"], "") or any(t["db"] == database["name"] for t in tables)
        ]
        listed = {config["id"]: _table_ref(config) for config in configs}
        doubtful = self._absent_tables.update(listed, self._replaced(listed))
        self._refs |= listed
        for key in doubtful:
            place = self._refs.get(key, {"id": key, "db": "", "name": ""})
            if self._is_selected(place):
                unavailable.append(place)
        return {
            "databases": wanted,
            "tables": tables,
            "unavailable": unavailable,
            "missing": self._missing(databases, configs),
            **self._users(),
            "all_databases": sorted(ids),
            "doubtful_databases": self._absent_databases.update(ids),
            "all_tables": sorted([*listed, *doubtful]),
        }

    def forget_indexes(self) -> None:
        """Makes the next `read` query the indexes of every table."""
        self._indexes = {}

    def _describe(self, config: Row) -> Row | None:
        """A table as the server wants to know it; None if the source cannot tell about it at the moment."""
        indexes = None if config.get("error") else self._indexes_of(config)
        if indexes is None or is_fenced(config):  # a fence hides the table's own write hook
            return None
        hook = config.get("write_hook")
        try:
            return {
                **{name: config[name] for name in ("id", "db", "name", "primary_key", "durability", "write_acks")},
                "chosen": self._followed[config["id"]],
                "indexes": indexes,
                "write_hook": None if hook is None else hook["function"]["data"],
            }
        except (KeyError, TypeError):  # not as RethinkDB says it of a table that is there
            return None

    def _replaced(self, listed: Mapping[str, Row]) -> set[str]:
        """Tables that are not listed, and whose names others have by now: those are gone."""
        taken = {(place["db"], place["name"]) for place in listed.values()}
        return {key for key, place in self._refs.items() if (place["db"], place["name"]) in taken} - listed.keys()

    def _is_selected(self, config: Row) -> bool:
        key = config["id"]
        if self._selection.holds(config["db"], config["name"]):
            self._followed[key] = f"{config['db']}.{config['name']}"
            return True
        if key not in self._followed:
            return False
        chosen = self._followed[key]
        return chosen is None or self._selection.holds(*chosen.split(".", 1))

    def _missing(self, databases: Iterable[Row], configs: Iterable[Row]) -> list[Row]:
        present = [*(database["name"] for database in databases), *(f"{row['db']}.{row['name']}" for row in configs)]
        wanted = [str(name) for name in self._selection.names]
        return [{"name": name, "hint": did_you_mean(name, present)} for name in wanted if name not in present]

    def _check_source(self) -> None:
        """Raises ToolFailed if the source is a copy itself: what it tells may be old, and nobody here would know."""
        if not self._may_be_replica:
            return
        try:
            followed = self._list(r.db(SYSTEM_DATABASE).table("sources")["url"])
        except ReqlError:
            if not self._connection.is_open():
                raise
            self._may_be_replica = False  # a RethinkDB has no such table; who may not read it learns of no copies
            return
        if followed:
            raise ToolFailed(f"The source is a copy itself: it follows {followed[0]}.", "Follow that server.")

    def _users(self) -> Row:
        system = r.db(SYSTEM_DATABASE)
        try:
            users: dict[str, list[Any]] = {user["id"]: [] for user in self._list(system.table("users"))}
            permissions = self._list(system.table("permissions", identifier_format="uuid"))
        except ReqlPermissionError as error:
            return {"users": None, "users_error": f"{error.message} {PERMISSION_HINT}"}
        for row in sorted(permissions, key=lambda row: row["id"]):
            name, *place = row["id"]
            if name in users:
                users[name].append([place, row["permissions"]])
        doubtful = dict.fromkeys(self._absent_users.update(users))
        return {"users": {**users, **doubtful}, "users_error": None}

    def _list(self, query: Any) -> list[Row]:
        return list(query.run(self._connection, **RAW_FORMATS))

    def _indexes_of(self, config: Row) -> list[Row] | None:
        """Each index's name and function; None if the table cannot tell at the moment."""
        now_s = time.monotonic()
        known = self._indexes.get(config["id"])
        if known is not None and known[0] == config and now_s - known[1] < INDEX_REFRESH_S:
            return known[2]
        if config["indexes"]:
            table = r.db(config["db"]).table(config["name"])
            try:
                status = self._list(table.index_status())
            except ReqlError:
                if not self._connection.is_open():
                    raise
                return None
            found = [{"name": index["index"], "function": index["function"]["data"]} for index in status]
        else:
            found = []
        self._indexes[config["id"]] = (config, now_s, found)
        return found


def _table_ref(config: Row) -> Row:
    return {name: config[name] for name in ("id", "db", "name")}
