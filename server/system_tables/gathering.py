"""Presents as one table the rows that each member of a cluster holds for itself, such as its connections.

A read gathers the rows of all members that answer, and a write goes to the member that has the row. Where several
members have a key, the first of `ClusterTables.servers` counts. Queries in the read mode "outdated" do not come here.
"""

from collections.abc import Callable, Hashable, Iterable, Mapping, Sequence
from contextlib import ExitStack
from functools import partial
from typing import Any, Protocol

from rewinddb.model.documents import Row
from rewinddb.model.pacing import paced
from rewinddb.model.values.order import hashable_key
from rewinddb.reql.context.env import Env
from rewinddb.reql.tables.row_writer import WriteStats
from rewinddb.server.system_tables.server_info import ClusterServer
from rewinddb.server.system_tables.table import PerMember, RowChange, SystemTable
from rewinddb.server.system_tables.writing import Audit, SystemTableWriter, WritableSystemTableSource


class ClusterTables(Protocol):
    """The members' own rows of system tables, as `admin` sees them. Methods that return rows must run in a fiber."""

    def servers(self) -> Sequence[ClusterServer]:
        """All members, with the leader first."""

    def is_own(self, server: ClusterServer) -> bool: ...

    def rows(self, table: str, identifier_format: str) -> Mapping[str, list[Row]]:
        """The rows of each other member that answers, by server ID."""

    def row(self, server: ClusterServer, table: str, key: Any, identifier_format: str) -> Row | None:
        """Another member's row. Raises ReqlRuntimeError, also if the member does not answer."""

    def find(
        self,
        table: str,
        key: Any,
        own_row: Callable[[], Row | None],
        identifier_format: str = "name",
        servers: Sequence[ClusterServer] | None = None,
    ) -> RowSearch:
        """Finds the first member, of all or of `servers`, that has a key."""

    def write(self, server: ClusterServer, table: str, change: RowChange) -> Row | None:
        """Performs a change on another member, like `WriteRow`."""

    def in_background(self, work: Callable[[], object]) -> None:
        """Runs `work` in a fiber of its own."""


class RowSearch:
    """The result of `ClusterTables.find`. `silent` names the members that were queried in vain."""

    def __init__(self) -> None:
        self.owner: ClusterServer | None = None
        self.row: Row | None = None
        self.silent: list[str] = []


class GatheredSource(WritableSystemTableSource):
    """One query's access to a table that is `per_member`."""

    def __init__(
        self, definition: SystemTable, identifier_format: str, audit: Audit, rules: PerMember, cluster: ClusterTables
    ) -> None:
        super().__init__(definition, identifier_format, audit)
        self._rules = rules
        self._cluster = cluster
        self._owners: dict[Hashable, ClusterServer] = {}  # of the rows that the query has read
        self._warnings: list[str] = []

    def unordered_rows(self, env: Env) -> Iterable[Row]:
        cluster = self._cluster
        of_others = cluster.rows(self.name, self._identifier_format)
        rows: dict[Hashable, Row] = {}
        owners: dict[Hashable, ClusterServer] = {}
        for server in cluster.servers():
            found = super().unordered_rows(env) if cluster.is_own(server) else of_others.get(server.server_id)
            if found is None:
                self._warn_of(server.name)
            for row in filter(partial(self._rules.is_visible, env), paced(list(found or ()), env.maybe_yield)):
                key, row = hashable_key(row[self.primary_key]), self._labelled(row, server)
                rows[key] = self._rules.merge(rows[key], row) if key in rows else row
                owners.setdefault(key, server)
        self._owners = owners
        return self._rules.without_duplicates(rows.values())

    def row(self, env: Env, key: Any) -> Row | None:
        known = self._owners.pop(hashable_key(key), None)
        found = self._find(env, key, None if known is None else [known])
        if found.owner is None or found.row is None or not self._rules.is_visible(env, found.row):
            return None
        self._owners[hashable_key(key)] = found.owner
        return self._labelled(found.row, found.owner)

    def conflicting_row(self, env: Env, key: Any) -> Row | None:
        """A new row may have the key of another member's row, unless the query has selected that row."""
        return self.row(env, key) if hashable_key(key) in self._owners else super().row(env, key)

    def writer(self, env: Env, stats: WriteStats) -> SystemTableWriter:
        stats.warnings += self._warnings
        self._warnings = stats.warnings
        return super().writer(env, stats)

    def write(self, change: RowChange) -> Row | None:
        owner = self._owners.get(hashable_key(change.key))
        if change.old is None and change.new is not None and (parent := self._rules.parent_key(change.new)):
            owner = self._find(change.env, parent).owner
        if change.new is None and change.old is not None and self._rules.is_caller(change.old):
            at_end = change.env.own(ExitStack())  # or the query would end before it has deleted the other rows
            at_end.callback(self._cluster.in_background, partial(self._write_on, owner, change))
            return None
        return self._write_on(owner, change)

    def _write_on(self, owner: ClusterServer | None, change: RowChange) -> Row | None:
        if owner is None or self._cluster.is_own(owner):
            return super().write(change)
        row = self._cluster.write(owner, self.name, change)
        return None if row is None else self._labelled(row, owner)

    def _find(self, env: Env, key: Any, servers: Sequence[ClusterServer] | None = None) -> RowSearch:
        found = self._cluster.find(self.name, key, partial(super().row, env, key), self._identifier_format, servers)
        for name in found.silent if found.row is None else ():
            self._warn_of(name)
        return found

    def _labelled(self, row: Row, server: ClusterServer) -> Row:
        """Adds the field `server`."""
        return {"server": server.identifier(self._identifier_format), **row} if self._rules.names_server else row

    def _warn_of(self, server: str) -> None:
        warning = f"Server `{server}` did not answer, so its rows of `rethinkdb.{self.name}` were not changed."
        if warning not in self._warnings:
            self._warnings.append(warning)
