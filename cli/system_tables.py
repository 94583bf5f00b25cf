"""The system tables that commands read, each with the type of its rows.

Rows stay the dicts that the server sent, because --json prints those of any release whole. A field that the previous
release lacks must be read with `get`.
"""

from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from rewinddb.cli import rows


class SystemTable[RowT]:
    """A table of the database `rethinkdb`. `str` gives its name."""

    def __init__(self, name: str) -> None:
        self._name = name

    def __str__(self) -> str:
        return self._name


BRANCHES: Final[SystemTable[rows.BranchRow]] = SystemTable("branches")
CURRENT_ISSUES: Final[SystemTable[rows.IssueRow]] = SystemTable("current_issues")
MEMBERS: Final[SystemTable[rows.MemberRow]] = SystemTable("members")
OWN_ISSUES: Final[SystemTable[rows.IssueRow]] = SystemTable("rewinddb_issues")
QUERY_STATS: Final[SystemTable[rows.QueryStatsRow]] = SystemTable("query_stats")
SCHEDULES: Final[SystemTable[rows.ScheduleRow]] = SystemTable("backup_schedules")
SOURCES: Final[SystemTable[rows.SourceRow]] = SystemTable("sources")
VAULTS: Final[SystemTable[rows.VaultRow]] = SystemTable("vaults")

# Tables of jobs
BACKUPS: Final[SystemTable[rows.BackupJob]] = SystemTable("backups")
BACKUP_TASKS: Final[SystemTable[rows.TaskJob]] = SystemTable("backup_tasks")
CUTOVERS: Final[SystemTable[rows.CutoverJob]] = SystemTable("cut_overs")
ERASURES: Final[SystemTable[rows.ErasureJob]] = SystemTable("erasures")
RESTORES: Final[SystemTable[rows.RestoreJob]] = SystemTable("restores")
ROLE_CHANGES: Final[SystemTable[rows.RoleChange]] = SystemTable("role_changes")
UNDOS: Final[SystemTable[rows.UndoJob]] = SystemTable("undos")
