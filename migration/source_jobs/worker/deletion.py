"""The worker job that deletes the rows of an erasure at the source.

Erasing them only in the replica would not do: applications would still read them, and replication would bring them
back. All tables are checked before the first row is deleted.
"""

from contextlib import closing

from rewinddb.dump.driver_client import DriverSession
from rewinddb.dump.unique_keys import TargetTable
from rewinddb.migration.source_jobs.worker.access import check_table, open_source
from rewinddb.migration.source_jobs.worker.messages import DeleteAtSource
from rewinddb.server.jobs.pipe import SimplePipe


def delete_at_source(request: DeleteAtSource, pipe: SimplePipe) -> None:
    with closing(DriverSession(open_source(request.access))) as session:
        hooks = [check_table(session, table) for table, _ in request.rows]
        for (table, keys), has_hook in zip(request.rows, hooks, strict=True):
            if keys:
                TargetTable(session, table.name, table.primary_key).delete(keys, has_hook)
