"""The `current_issues` system table: problems that need attention (clustering/administration/issues).

An issue is listed, with a stable ID, for as long as its cause persists.
"""

from collections.abc import Callable, Iterable, Iterator, Mapping
from typing import Final, TypedDict

from rewinddb.model.catalog import Catalog
from rewinddb.model.issue import Issue
from rewinddb.model.pacing import paced
from rewinddb.reql.context.env import Env
from rewinddb.server.system_tables import Row, SystemTable, SystemTables
from rewinddb.server.system_tables.server_info import database_identifier
from rewinddb.server.system_tables.table_status import has_leader, table_availability

LEADERLESS: Final = "cluster_unavailable"


FindIssues = Callable[[Catalog, str], Iterable[Issue]]
"""(catalog, identifier_format) -> the current issues."""


class IssueRow(TypedDict):
    critical: bool
    description: str
    id: str
    info: Row
    type: str


class IssueRegistry:
    """The `current_issues` table. Components register functions that find their issues."""

    def __init__(self) -> None:
        self._finders: list[FindIssues] = []

    def add(self, find: FindIssues) -> None:
        self._finders.append(find)

    def current(self, catalog: Catalog, identifier_format: str = "name") -> Iterator[Issue]:
        for find in self._finders:
            yield from find(catalog, identifier_format)

    def definition(self) -> SystemTable:
        return SystemTable("current_issues", self._rows, is_listed=True)

    def own_definition(self) -> SystemTable:
        """The same rows under a name that a proxy does not forward."""
        return SystemTable("rewinddb_issues", self._rows)

    def _rows(self, env: Env, identifier_format: str) -> Iterator[Row]:
        for issue in paced(list(self.current(env.rows.catalog, identifier_format)), env.maybe_yield):
            row: IssueRow = {
                "critical": issue.is_critical,
                "description": issue.description,
                "id": issue.id,
                "info": issue.info,
                "type": issue.kind,
            }
            yield dict(row)


def log_write_issues(system: SystemTables, write_errors: Callable[[], Mapping[str, str]]) -> FindIssues:
    """Finds `log_write_error` issues. `write_errors` returns the error messages by server ID."""

    def find(catalog: Catalog, identifier_format: str) -> Iterator[Issue]:
        errors = write_errors()
        for message in sorted(set(errors.values())):
            servers = [server for server in system.all_servers(catalog) if errors.get(server.server_id) == message]
            subject = "servers" if len(servers) > 1 else "server"
            yield Issue.warning(
                "log_write_error",
                message,
                f"The following {subject} encountered an error while writing log statements: "
                f"{', '.join(server.name for server in servers)}.\n\nThe error message reported is: {message}\n\n"
                "Please fix the problem that is preventing the server from writing to their log file. This issue will "
                "go away the next time the server successfully writes to the log file.",
                {"message": message, "servers": [server.identifier(identifier_format) for server in servers]},
            )

    return find


def cluster_issues(system: SystemTables, cause: Callable[[], str]) -> FindIssues:
    """Finds the issue of a cluster without a leader. `cause` returns why no election has ended."""

    def find(catalog: Catalog, identifier_format: str) -> Iterator[Issue]:
        servers = system.all_servers(catalog)
        if has_leader(servers):
            return
        missing = [server for server in servers if not server.is_reachable]
        text = f"The cluster has no leader, so writes fail and reads may be outdated: {cause()}."
        yield Issue.critical(
            LEADERLESS, "", text, {"not_reached": [server.identifier(identifier_format) for server in missing]}
        )

    return find


def table_availability_issues(system: SystemTables) -> FindIssues:
    """Finds an issue for each table while servers are unreachable or there is no leader (issues/table.cc)."""

    def find(catalog: Catalog, identifier_format: str) -> Iterator[Issue]:
        servers = system.all_servers(catalog)
        is_available = has_leader(servers)
        if is_available and all(server.is_reachable for server in servers):
            return
        availability = (
            "all operations, but some replicas are not ready"
            if is_available
            else "outdated reads, but not up-to-date reads or writes"
        )
        not_ready = "".join(
            f"\n {server.name} ({'primary' if server.is_leader else 'secondary'} replica)"
            for server in servers
            if not (is_available and server.is_reachable)
        )
        by_shards: dict[int, Row] = {}  # tables differ in nothing else
        for table in catalog.tables.values():
            if (shards := table.options.get("shards", 1)) not in by_shards:
                by_shards[shards] = table_availability(servers, table, identifier_format)
            name = f"{database_identifier(catalog, table, 'name')}.{table.name}"
            yield Issue(
                "table_availability",
                table.uuid,
                not is_available,
                f"Table `{name}` is available for {availability}.\nThe servers that are not ready are:{not_ready}",
                {
                    "db": database_identifier(catalog, table, identifier_format),
                    "table": table.uuid if identifier_format == "uuid" else table.name,
                    **by_shards[shards],
                },
            )

    return find
