"""The system tables that commands read, each with the type of its rows.

Rows stay the dicts that the server sent, because --json prints those of any release whole. A field that the previous
release lacks must be read with `get`.
"""

from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from rewinddb.cli import rows


class SystemTable[RowT]:
    """A table of the database `rethinkdb`. `str` gives its name.

    Its rows are returned with times in ISO 8601, or as the server sent them if it `has_raw_times`.
    """

    def __init__(self, name: str, *, has_raw_times: bool = False) -> None:
        self._name = name
        self.has_raw_times = has_raw_times

    def __str__(self) -> str:
        return self._name


BRANCHES: Final[SystemTable[rows.BranchRow]] = SystemTable("branches")
CURRENT_ISSUES: Final[SystemTable[rows.IssueRow]] = SystemTable("current_issues", has_raw_times=True)
MEMBERS: Final[SystemTable[rows.MemberRow]] = SystemTable("members", has_raw_times=True)
OWN_ISSUES: Final[SystemTable[rows.IssueRow]] = SystemTable("rewinddb_issues", has_raw_times=True)
PROCESSES: Final[SystemTable[rows.ProcessRow]] = SystemTable("processes")
QUERY_STATS: Final[SystemTable[rows.QueryStatsRow]] = SystemTable("query_stats")
RESTORABLE: Final[SystemTable[rows.RestorableRow]] = SystemTable("restorable", has_raw_times=True)
SCHEDULES: Final[SystemTable[rows.ScheduleRow]] = SystemTable("backup_schedules")
SOURCES: Final[SystemTable[rows.SourceRow]] = SystemTable("sources")
VAULTS: Final[SystemTable[rows.VaultRow]] = SystemTable("vaults")

# Tables that compute a row from its key
BRANCH_DIFFS: Final[SystemTable[rows.BranchDiff]] = SystemTable("branch_diffs")
DIFFERENCES: Final[SystemTable[rows.DiffReport]] = SystemTable("differences")
HISTORY: Final[SystemTable[rows.DocumentHistory]] = SystemTable("history")
STORAGE_CHECKS: Final[SystemTable[rows.StorageReport]] = SystemTable("storage_checks")
VAULT_CONTENTS: Final[SystemTable[rows.VaultListing]] = SystemTable("vault_contents")
WRITES: Final[SystemTable[rows.WritesReport]] = SystemTable("writes")

# Tables of jobs
BACKUPS: Final[SystemTable[rows.BackupJob]] = SystemTable("backups")
BACKUP_TASKS: Final[SystemTable[rows.TaskJob]] = SystemTable("backup_tasks")
CUTOVERS: Final[SystemTable[rows.CutoverJob]] = SystemTable("cut_overs")
ERASURES: Final[SystemTable[rows.ErasureJob]] = SystemTable("erasures")
RESTORES: Final[SystemTable[rows.RestoreJob]] = SystemTable("restores")
ROLE_CHANGES: Final[SystemTable[rows.RoleChange]] = SystemTable("role_changes")
UNDOS: Final[SystemTable[rows.UndoJob]] = SystemTable("undos")
