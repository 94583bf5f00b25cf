"""System tables of jobs: insert a row to start one, watch it with `changes()`, delete it to cancel or forget it.

One rule: an insert with `wait: true` is answered when its job is finished, and fails if the job failed.
"""

from __future__ import annotations

from collections.abc import Callable

from rewinddb.model.errors import ReqlOpFailedError
from rewinddb.server.backups.job_queue import JobGone, JobQueue
from rewinddb.server.backups.records import BackupRecords, delete_effect, put_effect
from rewinddb.server.backups.rows import ACTIVE, FAILED, Row, refuse
from rewinddb.server.system_tables import Change, SystemTable
from rewinddb.server.system_tables.table import RowsOf

MakeJob = Callable[[Change], tuple[Row, bool]]
"""The document of a requested job, and whether the insert waits for its end."""


def job_table(
    job_queue: JobQueue,
    records: BackupRecords,
    make: MakeJob,
    failed: str,
    rows: RowsOf | None = None,
    is_open: bool = False,
) -> SystemTable:
    """failed: what an insert that waits says of a job that failed. rows: of the table, if they are not the queue's.
    is_open: see `SystemTable`."""
    collection = job_queue.collection

    def write(change: Change) -> Row | None:
        if change.new is None:
            _forget(change)
            return None
        if change.old is not None:
            raise refuse(f"A row of `{collection}` is what happened and cannot be changed; delete it to cancel it.")
        document, waits = make(change)
        change.effects.append(put_effect(collection, change.key, document))

        def after() -> Row | None:
            job_queue.tick()
            return _finished(change) if waits else document

        change.after = after
        return document

    def _finished(change: Change) -> Row:
        try:
            row: Row = change.env.fibers.wait_for(lambda done: job_queue.when_done(change.key, done))
        except JobGone as error:
            raise ReqlOpFailedError(f"{failed}: {error}") from error
        if row["state"] == FAILED:
            raise ReqlOpFailedError(f"{failed}: {row['error']}")
        return row

    def _forget(change: Change) -> None:
        if change.old is None:
            return
        job_queue.forget(change.key)
        change.effects.append(delete_effect(collection, change.key))
        if change.old["state"] in ACTIVE and not change.old.get("dry_run"):
            message = f"{change.old['name']} was cancelled by {change.env.user}"
            change.effects += records.entry("cancelled", message, {"name": change.old["name"]})

        def after() -> None:
            job_queue.cancel(change.key, f"It was cancelled by {change.env.user}.")

        change.after = after

    shown: RowsOf = rows or (lambda env, form: job_queue.rows())
    return SystemTable(collection, shown, write=write, changes_catalog=True, is_open=is_open)
