"""Warns when a job on a proxy has worked on tables that applications cannot see.

A proxy forwards the queries of applications to another cluster. A table that it does not replicate from there exists
only locally, so a successful backup or restore of that table is probably not what the operator intended.
"""

from collections.abc import Sequence
from typing import Final

from rewinddb.backup.service.documents import BackupJob
from rewinddb.history.erasure.request import ErasureJob
from rewinddb.history.restore.request import RestoreJob
from rewinddb.history.undo.request import UndoJob
from rewinddb.migration.replication.documents import current_source, replicas
from rewinddb.migration.replication.resumption import replicate_arguments, resumable_replication
from rewinddb.migration.source_jobs.proving import selects
from rewinddb.model.catalog import Catalog
from rewinddb.model.documents import replace
from rewinddb.model.scratch_databases import is_scratch
from rewinddb.reql.context.permissions import ADMIN
from rewinddb.server.jobs.queue import JobDocument

MAX_NAMED_TABLES: Final = 5


def with_hidden_warning[JobT: JobDocument](catalog: Catalog, row: JobT) -> JobT:
    """Adds a warning to the row of a successful job if it covers such tables."""
    if not isinstance(row, BackupJob | RestoreJob | UndoJob | ErasureJob):
        return row
    if current_source(catalog) is None:
        warning = (
            "This server is a proxy, but does not replicate its cluster. The job covers only this server's own tables, "
            f"which applications do not see. {replication_advice(catalog) if row.requested_by == ADMIN else ''}"
        ).rstrip()
    elif isinstance(row, UndoJob):
        if row.source or not row.taken_back:
            return row
        warning = "The undo covers only tables that are not replicated, which applications do not see."
    elif names := _hidden_names(catalog, row):
        listed = ", ".join(names[:MAX_NAMED_TABLES]) + (", ..." if names[MAX_NAMED_TABLES:] else "")
        warning = (
            f"The job covers tables that are not replicated from the proxied cluster, so applications do not see these "
            f"rows: {listed}."
        )
    else:
        return row
    return row if warning in (row.warnings or ()) else replace(row, warnings=[*(row.warnings or ()), warning])


def replication_advice(catalog: Catalog) -> str:
    """Returns a sentence with the command that starts or resumes replication."""
    if (ended := resumable_replication(catalog)) is None:
        return "`rewinddb replicate URL --replace` makes them replicas."
    return (
        f"To replicate, run `rewinddb replicate {replicate_arguments(ended.source)}`, with the cluster's new URL if it "
        "has moved."
    )


def _hidden_names(catalog: Catalog, row: BackupJob | RestoreJob | ErasureJob) -> list[str]:
    if isinstance(row, RestoreJob):
        return row.restored if not row.into else _own_tables(catalog, row.restored)
    return _own_tables(catalog, [row.table] if isinstance(row, ErasureJob) else [*row.databases, *row.tables])


def _own_tables(catalog: Catalog, names: Sequence[str]) -> list[str]:
    replicated = {table.table_id for table in replicas(catalog).values()}
    return sorted(
        name
        for table in catalog.tables.values()
        if table.table_id not in replicated
        and not is_scratch(catalog.databases_by_uuid[table.database])
        and selects(names, name := catalog.name_of(table))
    )
