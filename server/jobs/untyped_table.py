"""Exposes a job queue as a system table: insert a row to start a job, and delete it to cancel or forget the job.

`changes()` reports progress. An insert with `wait: true` returns when the job has finished, and fails if the job did.
"""

from __future__ import annotations

from collections.abc import Callable

from rewinddb.backup.service.untyped_rows import ACTIVE, FAILED, Row, refuse
from rewinddb.model.errors import ReqlOpFailedError
from rewinddb.server.jobs.documents import SystemDocuments, delete_effect, put_effect
from rewinddb.server.jobs.untyped_queue import JobDeleted, JobQueue
from rewinddb.server.system_tables import RowChange, SystemTable
from rewinddb.server.system_tables.table import ListRows

MakeJob = Callable[[RowChange], tuple[Row, bool]]
"""Returns a requested job's document, and whether the insert waits for it."""


def job_table(
    job_queue: JobQueue,
    records: SystemDocuments,
    make: MakeJob,
    failed: str,
    rows: ListRows | None = None,
    is_open: bool = False,
) -> SystemTable:
    """Builds the system table of a job queue.

    Args:
        failed: prefix of the error that a waiting insert gets if its job fails.
        rows: overrides the queue's rows.
        is_open: see `SystemTable`.
    """
    collection = job_queue.collection

    def write(change: RowChange) -> Row | None:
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

    def _finished(change: RowChange) -> Row:
        try:
            row: Row = change.env.fibers.wait_for(lambda done: job_queue.when_done(change.key, done))
        except JobDeleted as error:
            raise ReqlOpFailedError(f"{failed}: {error}") from error
        if row["state"] == FAILED:
            raise ReqlOpFailedError(f"{failed}: {row['error']}")
        return row

    def _forget(change: RowChange) -> None:
        if change.old is None:
            return
        job_queue.forget(change.key)
        change.effects.append(delete_effect(collection, change.key))
        if change.old["state"] in ACTIVE and not change.old.get("dry_run"):
            message = f"{change.old['name']} was cancelled by {change.env.user}"
            change.effects += records.log_event("cancelled", message, {"name": change.old["name"]})

        def after() -> None:
            job_queue.cancel(change.key, f"It was cancelled by {change.env.user}.")

        change.after = after

    shown: ListRows = rows or (lambda env, form: job_queue.rows())
    return SystemTable(collection, shown, write=write, changes_catalog=True, is_open=is_open)
