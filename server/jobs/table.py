"""Exposes a job queue as a system table: insert a row to start a job, and delete it to cancel or remove the job.

`changes()` reports progress. An insert with `wait: true` returns when the job has finished, and fails if the job did.
"""

from collections.abc import Callable

from rewinddb.model.documents import Row, to_datum
from rewinddb.model.errors import ReqlOpFailedError, RewindError
from rewinddb.server.jobs.queue import FAILED, JobDeleted, JobDocument, JobQueue
from rewinddb.server.system_tables import RowChange, SystemTable
from rewinddb.server.system_tables.table import ListRows


def job_table[JobT: JobDocument](
    queue: JobQueue[JobT],
    make: Callable[[RowChange], tuple[JobT, bool]],
    *,
    failed: str,
    rows: ListRows | None = None,
    is_open: bool = False,
) -> SystemTable:
    """Builds the system table of a job queue.

    Args:
        make: validates an inserted row. Returns the job's document, and whether the insert waits for the job.
        failed: prefix of the error that a waiting insert gets if its job fails.
        rows: overrides the queue's rows.
        is_open: see `SystemTable`.
    """
    collection = queue.collection

    def write(change: RowChange) -> Row | None:
        if change.new is None:
            if change.old is not None:
                delete(change)
            return None
        if change.old is not None:
            raise ReqlOpFailedError(f"A row of `{collection.name}` cannot be changed; delete it to cancel the job.")
        job, waits = make(change)
        change.effects.append(collection.put(change.catalog, change.key, job))

        def after() -> Row:
            queue.tick()
            row: Row = to_datum(wait(change) if waits else job)
            return row

        change.after = after
        row: Row = to_datum(job)
        return row

    def wait(change: RowChange) -> JobT:
        queue.documents.job_waiters.add(change.env.fibers.current)
        try:
            job: JobT = change.env.fibers.wait_for(lambda done: queue.when_done(change.key, done))
        except JobDeleted as error:
            raise ReqlOpFailedError(f"{failed}: {error}") from error
        finally:
            queue.documents.job_waiters.discard(change.env.fibers.current)
        if job.state == FAILED:
            raise ReqlOpFailedError(f"{failed}: {job.error}")
        return job

    def delete(change: RowChange) -> None:
        try:
            change.effects += queue.deletion_effects(change.key, change.env.user, change.catalog)
        except RewindError as error:
            raise ReqlOpFailedError(error.message) from error

    shown: ListRows = rows or (lambda env, identifier_format: queue.rows())
    return SystemTable(collection.name, shown, write=write, changes_catalog=True, is_open=is_open)
