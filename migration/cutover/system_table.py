"""The system table `cut_overs`: insert a row to take the place of the source that is followed, or to give it back.

One rule: only `admin` may, since it changes who answers all others.
"""

from __future__ import annotations

from rewinddb.backup.service.untyped_rows import Row, RowParser, job_fields, refuse
from rewinddb.migration.cutover.service import ACTIONS, CUTOVER_ACTION, CutoverService
from rewinddb.migration.cutover.steps import MAX_PAUSE_MS
from rewinddb.migration.replication.ownership import CUTOVERS
from rewinddb.reql.permissions import ADMIN
from rewinddb.server.jobs.documents import SystemDocuments
from rewinddb.server.jobs.untyped_table import job_table
from rewinddb.server.system_tables import RowChange, SystemTable


def cutovers_table(service: CutoverService, records: SystemDocuments) -> SystemTable:
    """The table of a service."""

    def make(change: RowChange) -> tuple[Row, bool]:
        if change.env.permissions is not None:
            raise change.env.permissions.refusal(ADMIN)
        assert change.new is not None
        return cutover_document(change.key, change.new, records.now_ms(), change.env.user)

    return job_table(service.job_queue, records, make, "cut-over failed")


def cutover_document(key: object, row: Row, now_ms: int, user: str) -> tuple[Row, bool]:
    """(the document of a requested cut-over, whether the insert waits). Raises ReqlOpFailedError."""
    fields = RowParser(CUTOVERS, row)
    fields.any("id")
    if not isinstance(key, str):
        raise refuse(f"The `id` of a row of `{CUTOVERS}` is text.")
    action = fields.text("action", CUTOVER_ACTION, ACTIONS)
    asked: Row = {"action": action, "dry_run": fields.flag("dry_run", False), "accept": fields.flag("accept", False)}
    asked["max_pause_ms"] = fields.number("max_pause_ms", MAX_PAUSE_MS, 1, MAX_PAUSE_MS)
    wait = fields.flag("wait", False)
    fields.end()
    shown: Row = {"phase": None, "problems": [], "held_ms": None}
    return {**job_fields(key, action.replace("_", "-"), now_ms, user), **asked, **shown}, wait
