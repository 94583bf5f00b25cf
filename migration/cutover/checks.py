"""The preconditions of a cutover other than equal data (`differences`), each with its remedy. Pure.

What is unknown counts as a problem.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator
from typing import Any, Final, NamedTuple

from rewinddb.backup.service.summary import BackupSummary
from rewinddb.migration.cutover.worker.inventory import EVERYTHING, Inventory, is_granted
from rewinddb.migration.replication.logins import delegated_users
from rewinddb.migration.replication.schema import REPLICATED_TABLES
from rewinddb.migration.replication.service import IN_SYNC
from rewinddb.migration.replication.worker.address import parse_address
from rewinddb.model.catalog import Catalog
from rewinddb.reql.permissions import ADMIN, LOCAL, SYSTEM_DB

DAY_S: Final = 86_400
MAX_LISTED_NAMES: Final = 10
WRITTEN_SYSTEM_TABLES: Final = ("db_config", "table_config", "users", "permissions")

Row = dict[str, Any]


class Problem(NamedTuple):
    """is_fatal: it cannot be accepted. is_transient: it may pass by itself within seconds. key: identifies it where
    the message does not."""

    is_fatal: bool
    message: str
    remedy: str
    is_transient: bool = False
    key: str = ""

    @property
    def identity(self) -> str:
        """Equal for a problem that is found again."""
        return self.key or self.message

    def as_plain(self) -> Row:
        return {"fatal": self.is_fatal, "message": self.message, "remedy": self.remedy}


def blocking_message(problems: Iterable[Problem], are_accepted: bool) -> str:
    """Why a cut-over is not begun; "" if it may be. are_accepted: those that are not fatal."""
    telling = [problem for problem in problems if problem.is_fatal or not are_accepted]
    return " ".join(f"{problem.message} {problem.remedy}" for problem in telling)


def replication_problems(source: Row, now_s: float) -> Iterator[Problem]:
    """Of the copy. source: its row in `sources`."""
    late = [table["table"] for table in source["tables"] if table["state"] != IN_SYNC]
    if late or not source["tables"]:
        yield Problem(
            True,
            f"Not in step: {format_names(late)}." if late else "No table is in step.",
            "Wait until `rewinddb follow --status` says that every table is; it says what is in the way.",
        )
    for table in source["tables"]:
        if table["state"] == IN_SYNC and table["error"]:
            yield Problem(True, f"{table['table']} is not as at the source: {table['error']}", "Change it there.")
    if source["users_error"]:
        yield Problem(
            True,
            f"Users and permissions are not copied: {source['users_error']}",
            "Let the user of the source's address read `users` and `permissions` there.",
        )
    old = [table["table"] for table in source["tables"] if not _was_compared(table, now_s)]
    if old:
        yield Problem(
            True,
            f"Not found equal to the source within the last day: {format_names(old)}.",
            "`rewinddb follow --compare` compares all rows, while both sides go on.",
        )


def _was_compared(table: Row, now_s: float) -> bool:
    compared = table["compared"]
    if compared is None or compared["different"]:
        return False
    return bool(now_s - compared["time"]["epoch_time"] < DAY_S)


def permission_problems(source: Inventory, url: str) -> Iterator[Problem]:
    """Of the user that replication logs in as at the source."""
    user = parse_address(url).user
    if user == ADMIN:
        return
    grants = source.users[user].grants if user in source.users else {}
    scopes = [EVERYTHING, *source.databases, *source.tables]
    lacking = [
        f"{one} on {scope or 'everything'}" for scope in scopes for one in LOCAL if not is_granted(grants, one, scope)
    ]
    if lacking:
        yield Problem(
            True,
            f"User {user}, who replicates, lacks permissions at the source: {format_names(lacking)}.",
            "Follow it as `admin`, or `grant` them: changes are written back, and write hooks refuse other writes.",
        )
    unwritable = [name for name in WRITTEN_SYSTEM_TABLES if not is_granted(grants, "write", f"{SYSTEM_DB}.{name}")]
    if unwritable:
        yield Problem(
            False,
            f"User {user}, who replicates, may not write to these system tables of the source: {format_names(unwritable)}. "
            "A rename there will copy the whole table; changes of users, permissions and table settings will not be "
            "written back.",
            f'Grant it there: r.db("rethinkdb").grant("{user}", {{read: true, write: true}}).',
        )


def source_problems(survey: Row) -> Iterator[Problem]:
    """Of the source. survey: see `backup.cut_over.survey`."""
    if not survey["can_fence"]:
        yield Problem(
            False,
            f"The source ({survey['version']}) has no write hooks, so it cannot refuse writes.",
            "See to it that nobody can reach it but RewindDB.",
        )
    if survey["clients"]:
        clients = [f"{client['address']} ({client['user']})" for client in survey["clients"]]
        yield Problem(
            False,
            f"Clients are connected to the source directly: {format_names(clients)}.",
            "Point them to RewindDB's port first. Their writes will get an error that says so.",
        )
    elif survey["connections"]:
        yield Problem(
            False,
            f"{survey['connections']} connections to the source are not this server's, and ask nothing at the moment.",
            "They may be of other members, or of clients that will get an error when they write.",
        )


def user_problems(catalog: Catalog) -> Iterator[Problem]:
    """Of users whose logins the source cannot check."""
    odd = [name for name in delegated_users(catalog) if "," in name or "=" in name]
    if odd:
        yield Problem(
            True,
            f"Users whose names have a comma or an equals sign need a password here: {format_names(odd)}.",
            'Set it: r.db("rethinkdb").table("users").get(NAME).update({password: "..."}).',
        )


def backup_problems(backups: BackupSummary) -> Iterator[Problem]:
    """Of backups, without which there is no way back after a loss."""
    if not backups.vaults:
        yield Problem(True, "There is no vault, so there are no backups.", "`rewinddb vault add NAME URL` adds one.")
        return
    for issue in backups.issues:
        if issue.is_critical:
            yield Problem(True, issue.description, "`rewinddb status` shows all alarms.")
    if backups.age_s is None or backups.age_s > DAY_S:
        yield Problem(True, "There is no backup of the last day.", "`rewinddb backup` makes one.")


def cluster_problems(members: Iterable[Row], feature: str, is_in_front: bool) -> Iterator[Problem]:
    """Of this cluster. members: `name`, `features` and `is_silent` of each."""
    for member in members:
        if member["is_silent"]:
            yield Problem(True, f"Server {member['name']} does not answer.", "Start it, or remove it from the cluster.")
        elif feature not in member["features"]:
            yield Problem(True, f"Server {member['name']} is too old to take part.", "Update it.")
    if not is_in_front:
        yield Problem(
            False,
            "No clients come through this cluster's port: it is not in front of the source.",
            "Set `driver.upstream.servers` and point them here first; else each of them will get errors until it is.",
        )


def format_names(names: Collection[str]) -> str:
    """Some names, and how many more."""
    shown = list(names)[:MAX_LISTED_NAMES]
    more = len(names) - len(shown)
    return ", ".join(shown) + (f" and {more} more" if more else "")


def replica_uuids(catalog: Catalog, source_id: str) -> dict[str, str]:
    """The UUIDs of the copies here, by the tables' ids at the source."""
    rows = catalog.documents(REPLICATED_TABLES).items()
    return {key: row["table"] for key, row in rows if row["source"] == source_id}
