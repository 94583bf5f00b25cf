"""Reads the source's catalog: databases, tables, indexes, write hooks and users.

A RethinkDB server that has just started, or is cut off from its peers, lists only what it knows so far. An unlisted
object therefore counts as dropped only after a grace period, unless `drops` knows better. A table that cannot be
described counts as unchanged.
"""

from collections.abc import Callable, Collection, Iterable
from typing import Any, Final

import msgspec
from rethinkdb.errors import ReqlError, ReqlPermissionError

from rewinddb.dump.driver_client import RAW_FORMATS, r
from rewinddb.migration.cutover.worker.write_block import hook_of, is_blocked
from rewinddb.migration.replication.worker.drops import DropDetector
from rewinddb.migration.replication.worker.messages import Grant, ReadSource, SourceCatalog, TableRef, TableSchema
from rewinddb.model.clocks import MonotonicClock
from rewinddb.model.documents import Row
from rewinddb.model.errors import ToolFailed
from rewinddb.model.selection import DELETED_DATABASE, SYSTEM_DATABASE, Selection
from rewinddb.model.table_definition import SETTINGS
from rewinddb.model.text.suggestions import did_you_mean
from rewinddb.operating_system.os_calls import monotonic_seconds

INDEX_REFRESH_S: Final = 20.0  # `table_config` has only index names, so it does not reveal a recreated index

PERMISSION_HINT: Final = (
    "Before RethinkDB 2.4 only `admin` may read this; since 2.4, `grant` on the table allows others."
)


class AbsenceTracker:
    """Tracks for how long known objects have been unlisted."""

    def __init__(self, known: Iterable[str], grace_s: float, seconds: MonotonicClock) -> None:
        self._grace_s = grace_s
        self._seconds = seconds
        self._listed_s = dict.fromkeys(known, seconds())

    def update(self, listed: Collection[str], dropped: Collection[str] = ()) -> list[str]:
        """Returns the objects that are unlisted but may still exist. Those in `dropped` are known not to."""
        now_s = self._seconds()
        self._listed_s |= dict.fromkeys(listed, now_s)
        self._listed_s = {
            key: at_s for key, at_s in self._listed_s.items() if key not in dropped and now_s - at_s < self._grace_s
        }
        return sorted(self._listed_s.keys() - set(listed))


class CatalogReader:
    """Needs a connection of its own. A selected table stays selected when it is renamed."""

    def __init__(
        self,
        connection: Any,
        request: ReadSource,
        seconds: MonotonicClock = monotonic_seconds,
        notify: Callable[[str], None] = lambda text: None,
    ) -> None:
        self._connection = connection
        self._notify = notify
        self._orphans: set[str] = set()
        self._seconds = seconds
        self._selection = Selection.parse(request.only)
        self._selected_as = dict(request.tables)
        self._replicated = frozenset(request.tables)
        self._absent_tables = AbsenceTracker(request.tables, request.delays.absence_s, seconds)
        self._absent_databases = AbsenceTracker(request.databases, request.delays.absence_s, seconds)
        self._absent_users = AbsenceTracker(request.users, request.delays.absence_s, seconds)
        self._last_refs = {key: TableRef(key, *name.split(".", 1)) for key, name in request.tables.items() if name}
        self._drops = DropDetector(request.servers, seconds)
        self._may_be_replica = True
        self._indexes: dict[str, tuple[Row, float, dict[str, str]]] = {}  # by table: its config, the time, the result

    def read(self, delivering: Collection[str] = (), is_urgent: bool = False) -> SourceCatalog:
        """For the arguments, see `DropDetector.dropped`. Raises the driver's errors, or ToolFailed."""
        self._reject_replica()
        users, users_error = self._read_users()  # first, so that a table that is still listed has all its grants
        system = r.db(SYSTEM_DATABASE)
        databases = dict(sorted((row["id"], row["name"]) for row in self._list(system.table("db_config"))))
        configs = {row["id"]: row for row in self._list(system.table("table_config"))}
        listed = {key: TableRef(key, configs[key]["db"], configs[key]["name"]) for key in sorted(configs)}
        tables, unavailable = [], []
        for ref in filter(self._is_selected, listed.values()):
            if ref.db not in databases.values():  # its database was dropped, or is not listed yet
                if ref.id in self._replicated:
                    unavailable.append(ref)
                elif ref.db == DELETED_DATABASE and ref.id not in self._orphans:
                    self._orphans.add(ref.id)
                    self._notify(f"{ref.full_name} is left out until it is in a database: no query can read it.")
            elif (schema := self._describe(configs[ref.id])) is None:
                unavailable.append(ref)
            else:
                tables.append(schema)
        self._indexes = {key: cached for key, cached in self._indexes.items() if key in listed}
        names = {ref.full_name for ref in listed.values()}
        superseded = {key for key, ref in self._last_refs.items() if ref.full_name in names} - listed.keys()
        unlisted = self._absent_tables.update(listed, dropped=superseded)
        connected = self._read_servers()
        self._drops.update(connected, {key: config.get("shards") for key, config in configs.items()})
        if dropped := self._drops.dropped(unlisted, delivering, is_urgent):
            unlisted = self._absent_tables.update(listed, dropped)
        self._drops.keep_only({*listed, *unlisted})
        self._last_refs |= listed
        unavailable += filter(self._is_selected, (self._last_refs.get(key, TableRef(key, "", "")) for key in unlisted))
        present, used = [*databases.values(), *sorted(names)], {schema.db for schema in tables}
        return SourceCatalog(
            databases={key: name for key, name in databases.items() if name in used or self._selection.holds(name, "")},
            tables=tables,
            unavailable=unavailable,
            missing={
                name: did_you_mean(name, present) for name in map(str, self._selection.names) if name not in present
            },
            users=users,
            users_error=users_error,
            all_databases=list(databases),
            unlisted_databases=self._absent_databases.update(databases),
            all_tables=sorted([*listed, *unlisted]),
            unlisted_tables=unlisted,
            connected_servers=sorted(connected.values()),
            layouts={one.id: configs[one.id].get("shards", []) for one in tables},
            servers={one.id: self._drops.servers.get(one.id, []) for one in tables},
        )

    def forget_indexes(self) -> None:
        """Makes the next `read` query the indexes of every table."""
        self._indexes = {}

    def _describe(self, config: Row) -> TableSchema | None:
        """Returns None if the source cannot describe the table now."""
        indexes = None if config.get("error") else self._read_indexes(config)
        if indexes is None or is_blocked(config):  # a write block hides the table's own write hook
            return None
        try:
            fields = {name: config[name] for name in ("id", "db", "name", "primary_key")}
            fields["settings"] = {name: config[name] for name in SETTINGS}
            fields |= {"indexes": indexes, "write_hook": hook_of(config), "chosen": self._selected_as[config["id"]]}
            return msgspec.convert(fields, TableSchema)
        except KeyError, TypeError, msgspec.ValidationError:  # not the row of a healthy table
            return None

    def _is_selected(self, ref: TableRef) -> bool:
        if self._selection.holds(ref.db, ref.name):
            self._selected_as[ref.id] = ref.full_name
            return True
        if ref.id not in self._selected_as:
            return False
        name = self._selected_as[ref.id]
        return name is None or self._selection.holds(*name.split(".", 1))

    def _reject_replica(self) -> None:
        """Raises ToolFailed if the source replicates another cluster: it could lag without this server noticing."""
        if not self._may_be_replica:
            return
        try:
            urls = self._list(r.db(SYSTEM_DATABASE).table("sources")["url"])
        except ReqlError:
            if not self._connection.is_open():
                raise
            self._may_be_replica = False  # it is a RethinkDB, or this user may not read the table
            return
        if urls:
            raise ToolFailed(f"The source is itself a replica of {urls[0]}.", "Replicate that server instead.")

    def _read_servers(self) -> dict[str, str]:
        """Returns the IDs of the connected servers by name; none without permission, so that drops wait."""
        try:
            return {row["name"]: row["id"] for row in self._list(r.db(SYSTEM_DATABASE).table("server_config"))}
        except ReqlPermissionError:
            return {}

    def _read_users(self) -> tuple[dict[str, list[Grant] | None] | None, str | None]:
        system = r.db(SYSTEM_DATABASE)
        try:
            users: dict[str, list[Grant]] = {user["id"]: [] for user in self._list(system.table("users"))}
            permissions = self._list(system.table("permissions", identifier_format="uuid"))
        except ReqlPermissionError as error:
            return None, f"{error.message} {PERMISSION_HINT}"
        for row in sorted(permissions, key=lambda row: row["id"]):
            name, *scope = row["id"]
            if name in users:
                users[name].append((tuple(scope), row["permissions"]))
        return {**users, **dict.fromkeys(self._absent_users.update(users))}, None

    def _read_indexes(self, config: Row) -> dict[str, str] | None:
        """Returns the index functions by name, or None if the table is unavailable."""
        now_s, cached = self._seconds(), self._indexes.get(config["id"])
        if cached is not None and cached[0] == config and now_s - cached[1] < INDEX_REFRESH_S:
            return cached[2]
        try:
            rows = self._list(r.db(config["db"]).table(config["name"]).index_status()) if config["indexes"] else []
        except ReqlError:
            if not self._connection.is_open():
                raise
            return None
        indexes = {row["index"]: row["function"]["data"] for row in rows}
        self._indexes[config["id"]] = (config, now_s, indexes)
        return indexes

    def _list(self, query: Any) -> list[Row]:
        return list(query.run(self._connection, **RAW_FORMATS))
