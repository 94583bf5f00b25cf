"""Defines and validates the jobs that `rewinddb demote` and `rewinddb promote` insert into `rethinkdb.role_changes`."""

from typing import Final

from rewinddb.backup.service.documents import check_key_and_name
from rewinddb.backup.vaults.planning.lineage import ID_DIGITS
from rewinddb.model.documents import Collection, replace
from rewinddb.model.features import SWITCHOVER
from rewinddb.reql.context.permissions import ADMIN
from rewinddb.server.jobs.documents import LogEvent, Timestamp
from rewinddb.server.jobs.queue import SUCCESSFUL, JobDocument
from rewinddb.server.system_tables import RowChange
from rewinddb.server.system_tables.row_parser import RowParser, refuse

DEMOTE: Final = "demote"
PROMOTE: Final = "promote"
NOUNS: Final = {DEMOTE: "demotion", PROMOTE: "promotion"}


class RoleChange(JobDocument, frozen=True, kw_only=True):
    """A job that demotes or promotes this cluster.

    For a demotion, `log_index` is the entry after which the cluster accepts no writes.

    Attributes:
        discard: the IDs of the clusters that a promotion may replace, or prefixes of them.
        claim: the number of the claim that a promotion has written.
        resumed_source: the URL of the upstream cluster, if the promotion of a proxy has resumed replication from it.
    """

    action: str
    discard: list[str] = []
    claim: int | None = None
    resumed_source: str | None = None
    warnings: list[str] = []

    @property
    def is_resumable(self) -> bool:
        return True


ROLE_CHANGES: Final = Collection("role_changes", RoleChange)


def parse_role_change(change: RowChange, now_ms: int) -> tuple[RoleChange, bool]:
    """Validates an inserted row. Returns the job, and whether the query waits for it.

    Only `admin` may insert, because the job decides which cluster serves all other users.
    """
    if change.env.permissions is not None:
        raise change.env.permissions.refusal(ADMIN)
    fields = RowParser(ROLE_CHANGES.name, change.new or {})
    fields.any("id")
    action, discard = fields.text("action", "", (DEMOTE, PROMOTE)), fields.names("discard", "discard")
    waits = fields.flag("wait", default=False)
    fields.end()
    if not action:
        raise refuse(f"A row of `{ROLE_CHANGES.name}` needs an `action`: {DEMOTE} or {PROMOTE}.")
    check_key_and_name(ROLE_CHANGES.name, change.key, action)
    if discard and action != PROMOTE:
        raise refuse(f"`discard` applies only to the action `{PROMOTE}`.")
    for prefix in discard:
        if len(prefix) < ID_DIGITS:
            raise refuse(f"`{prefix}` is too short for a cluster ID: give at least its first {ID_DIGITS} digits.")
    change.env.writer.require_feature(SWITCHOVER)
    requested, user = Timestamp.at(now_ms), change.env.user
    job = RoleChange(id=change.key, name=NOUNS[action], requested=requested, requested_by=user, action=action)
    return replace(job, discard=discard), waits


def describe_role_change(job: RoleChange) -> LogEvent:
    """Returns the row of the event log for a job that has ended."""
    fields = {"name": job.name, "user": job.requested_by, "seconds": job.seconds, "error": job.error}
    if job.state == SUCCESSFUL:
        return LogEvent(f"{job.name} successful", f"{job.name} successful", fields)
    return LogEvent(f"{job.name} failed", f"{job.name} failed: {job.error}", fields)
