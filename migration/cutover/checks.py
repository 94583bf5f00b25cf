"""The preconditions of a cutover other than equal data (see `differences`), each with its remedy. No I/O.

An unknown state counts as a problem.
"""

from collections.abc import Collection, Iterable, Iterator
from typing import Final, NamedTuple

from rewinddb.backup.service.summary import BackupSummary
from rewinddb.migration.cutover.worker.inventory import EVERYTHING, Inventory, is_granted
from rewinddb.migration.cutover.worker.messages import SurveyResult
from rewinddb.migration.replication.logins import delegated_users
from rewinddb.migration.replication.status import IN_SYNC, SourceStatus
from rewinddb.migration.replication.worker.address import parse_address
from rewinddb.model.catalog import Catalog
from rewinddb.model.documents import Document
from rewinddb.reql.context.permissions import ADMIN, LOCAL, SYSTEM_DB

DAY_S: Final = 86_400
MAX_LISTED_NAMES: Final = 10
WRITTEN_SYSTEM_TABLES: Final = ("db_config", "table_config", "users", "permissions")
SET_PASSWORD: Final = 'Set one for each: r.db("rethinkdb").table("users").get(NAME).update({password: "..."}).'


class ProblemRow(Document, frozen=True, kw_only=True):
    """A problem as the row of a job shows it."""

    fatal: bool
    message: str
    remedy: str


class Problem(NamedTuple):
    """A reason not to change the owner.

    Attributes:
        is_fatal: It cannot be accepted.
        is_transient: It may pass by itself within seconds.
        key: Identifies it if the message can vary.
    """

    is_fatal: bool
    message: str
    remedy: str
    is_transient: bool = False
    key: str = ""

    @classmethod
    def fatal(cls, message: str, remedy: str, *, is_transient: bool = False, key: str = "") -> Problem:
        return cls(is_fatal=True, message=message, remedy=remedy, is_transient=is_transient, key=key)

    @classmethod
    def warning(cls, message: str, remedy: str, *, is_transient: bool = False, key: str = "") -> Problem:
        return cls(is_fatal=False, message=message, remedy=remedy, is_transient=is_transient, key=key)

    @property
    def identity(self) -> str:
        """Equal for a problem that is found again."""
        return self.key or self.message

    def as_row(self) -> ProblemRow:
        return ProblemRow(fatal=self.is_fatal, message=self.message, remedy=self.remedy)


NO_PROXY: Final = Problem.warning(
    "This cluster is not a proxy for the source, so no clients will be switched over.",
    "Set `driver.upstream.servers` and point the clients here first; otherwise their writes will fail.",
)


def blocking_message(problems: Iterable[Problem], are_accepted: bool) -> str:
    """Returns why a job must not proceed, or "". `are_accepted` applies to the problems that are not fatal."""
    return " ".join(f"{one.message} {one.remedy}" for one in problems if one.is_fatal or not are_accepted)


def replication_problems(source: SourceStatus, now_s: float) -> Iterator[Problem]:
    lagging = [table.table for table in source.tables if table.state != IN_SYNC]
    if lagging or not source.tables:
        yield Problem.fatal(
            f"These tables are not in sync: {format_names(lagging)}." if lagging else "No table is in sync.",
            "Wait until `rewinddb replicate --status` shows every table in sync; it also shows their errors.",
        )
    for table in source.tables:
        if table.state == IN_SYNC and table.error:
            yield Problem.fatal(f"{table.table} differs from the source: {table.error}", "Change it there.")
    if source.users_error:
        yield Problem.fatal(
            f"Users and permissions are not replicated: {source.users_error}",
            "Allow the user in the source's URL to read `users` and `permissions` there.",
        )
    unverified = [
        table.table
        for table in source.tables
        if (last := table.compared) is None or last.different or now_s - last.time.epoch_time >= DAY_S
    ]
    if unverified:
        yield Problem.fatal(
            f"These tables have not passed a comparison with the source in the last day: {format_names(unverified)}.",
            "`rewinddb replicate --compare` compares all rows without blocking either side.",
        )


def permission_problems(source: Inventory, url: str) -> Iterator[Problem]:
    """Checks the user that replication logs in as."""
    user = parse_address(url).user
    if user == ADMIN:
        return
    grants = source.users[user].grants if user in source.users else {}
    scopes = [EVERYTHING, *source.databases, *source.tables]
    lacking = [
        f"{one} on {scope or 'everything'}" for scope in scopes for one in LOCAL if not is_granted(grants, one, scope)
    ]
    if lacking:
        yield Problem.fatal(
            f"The replication user {user} lacks permissions at the source: {format_names(lacking)}.",
            "Replicate as `admin`, or `grant` them: the write block and reverse replication need them.",
        )
    unwritable = [name for name in WRITTEN_SYSTEM_TABLES if not is_granted(grants, "write", f"{SYSTEM_DB}.{name}")]
    if unwritable:
        yield Problem.warning(
            f"The replication user {user} may not write to these system tables of the source: "
            f"{format_names(unwritable)}. A rename there will copy the whole table, and changes of users, permissions "
            "and table settings will not be replicated back.",
            f'Grant it there: r.db("rethinkdb").grant("{user}", {{read: true, write: true}}).',
        )


def source_problems(survey: SurveyResult) -> Iterator[Problem]:
    if not survey.can_block_writes:
        yield Problem.warning(
            f"The source ({survey.version}) has no write hooks, so it cannot be made to refuse writes.",
            "Make sure that only RewindDB can reach it.",
        )
    if survey.clients:
        clients = [f"{client.address} ({client.user})" for client in survey.clients]
        yield Problem.warning(
            f"Clients are connected to the source directly: {format_names(clients)}.",
            "Point them to RewindDB's port first; otherwise their writes will fail with an error that names it.",
        )
    elif survey.connections:
        yield Problem.warning(
            f"{survey.connections} connections to the source are idle and do not come from this server.",
            "They may belong to other members, or to clients whose writes will fail.",
        )


def user_problems(catalog: Catalog) -> Iterator[Problem]:
    """Reports the users whom the source cannot authenticate on this server's behalf."""
    if names := [name for name in delegated_users(catalog) if "," in name or "=" in name]:
        message = f"Users whose names have a comma or an equals sign need a password here: {format_names(names)}."
        yield Problem.fatal(message, SET_PASSWORD)


def backup_problems(backups: BackupSummary) -> Iterator[Problem]:
    if not backups.vaults:
        yield Problem.fatal("There is no vault, so there are no backups.", "`rewinddb vault add NAME URL` adds one.")
        return
    for issue in backups.issues:
        if issue.is_critical:
            yield Problem.fatal(issue.description, "`rewinddb status` shows all issues.")
    if backups.age_s is None or backups.age_s > DAY_S:
        yield Problem.fatal("There is no backup from the last day.", "`rewinddb backup` takes one.")


def format_names(names: Collection[str]) -> str:
    """Joins the first few names, and counts the rest."""
    shown = list(names)[:MAX_LISTED_NAMES]
    more = len(names) - len(shown)
    return ", ".join(shown) + (f" and {more} more" if more else "")
