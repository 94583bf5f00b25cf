"""The worker jobs that restore past rows into the source, and that check whether those rows are complete.

A restore rebuilds the tables as of the recovery target in a scratch directory, and compares them with the source. It
sends the result to the server for approval, and then writes only the rows that differ.
"""

from collections.abc import Sequence
from contextlib import ExitStack, closing

from msgspec import UNSET

from rewinddb.backup.recovery.reading.restore_plan import suggesting_workarounds
from rewinddb.backup.recovery.reading.target_scan import PastTable, scan_to_target, select_tables
from rewinddb.backup.recovery.restore.gap_report import judge_tables
from rewinddb.dump.driver_client import DriverSession, table_configs
from rewinddb.dump.progress import ProgressBar
from rewinddb.history.restore.request import (
    RestoreJob,
    TablePreview,
    TableToRestore,
    describe_missing_keys,
    refuse_taken_names,
    rename_tables,
)
from rewinddb.migration.replication.documents import ENDED_REPLICATION, ONLY_KEY, placement_of
from rewinddb.migration.restore_into.placement import temporary_name
from rewinddb.migration.restore_into.restore import RemoteRestore, TablePlan
from rewinddb.migration.restore_into.vault_tables import rebuilt_from_scan
from rewinddb.migration.source_jobs.worker import messages
from rewinddb.migration.source_jobs.worker.access import open_source
from rewinddb.model.catalog import Catalog
from rewinddb.model.documents import replace
from rewinddb.model.errors import ToolFailed
from rewinddb.model.selection import Selection, parse_name
from rewinddb.model.text.formatting import format_time
from rewinddb.model.values.keys import primary_key_bytes
from rewinddb.server.jobs.pipe import SimplePipe, WorkerPipe

Pipe = WorkerPipe[messages.RestorePlanned, messages.Proceed]


def judge_replicas(request: messages.JudgeReplicas, pipe: SimplePipe) -> messages.ReplicaStates:
    """Reports for each selected replica whether it is proved complete at a recovery target."""
    planned, selection = request.source.plan(request.to), Selection.parse(request.names)
    with suggesting_workarounds(planned):
        scan = scan_to_target(source := planned.source)
        tables = [one for one in select_tables(scan, ()) if selection.holds(scan.table_name(one).database, one.name)]
        verdicts, catalog = judge_tables(source, scan, tables), scan.state.catalog
    return messages.ReplicaStates(
        [
            messages.ReplicaState(
                id=catalog.tables[key].uuid,
                database_id=catalog.tables[key].database,
                verdict=verdict,
                placement=placement_of(catalog, key),
            )
            for key, verdict in verdicts.items()
        ]
    )


def restore_to_source(request: messages.RestoreToSource, pipe: Pipe) -> RestoreJob | None:
    """Restores the job's replicated tables, and returns its updated row, or None if it has no such table."""
    row, names = request.row, [*request.row.databases, *request.row.tables]
    planned = request.source.plan(row.to, names, row.image, row.history)
    with ExitStack() as stack:
        with suggesting_workarounds(planned):
            scan = scan_to_target(source := planned.source)
            state = scan.state
            tables = [PastTable.of(state.catalog, one) for one in select_tables(scan, list(map(parse_name, names)))]
            remote = [
                TableToRestore(one, name)
                for one, name in zip(
                    tables, rename_tables([one.name for one in tables], row.renames, row.affixes), strict=True
                )
                if one.table_id in state.replication_gaps.tables
                or not request.replicas.isdisjoint((one.uuid, str(one.name), str(name)))
            ]
            if not remote:
                return None
            target = open_source(request.access)
            if row.keys is None and not row.replace:
                _check_names_free(stack.enter_context(closing(DriverSession(target))), remote)
            chosen = {one.source.table_id: state.catalog.tables[one.source.table_id] for one in remote}
            past = stack.enter_context(
                rebuilt_from_scan(source, scan, list(chosen.values()), pipe.step, request.source.make_scratch())
            )
        keys = None if row.keys is None else list(map(primary_key_bytes, row.keys))
        pairs = [(table, one.name) for table, one in zip(past, remote, strict=True)]
        writer = stack.enter_context(closing(RemoteRestore(target, pairs, keys)))
        writer.check_permissions()
        plans = writer.survey(_PipeProgress(pipe, "comparing", sum(table.rows for table in past)))
        if row.keys is None and not row.replace:  # an application may have created one meanwhile
            taken = {plan.name for plan in plans if not plan.is_new}
            refuse_taken_names([one for one in remote if one.name in taken])
        warnings = [
            *_check_stale(state.catalog, plans),
            *planned.notes,
            *planned.damage_warnings(),
            *(one for plan in plans for one in plan.notices),
        ]
        row = replace(
            row,
            into=request.access.url,
            log_index=state.log_index,
            moment=format_time(state.time_ms) if state.time_ms else None,
            plan=planned.as_plain(),
            restored=[str(plan.name) for plan in plans],
            effects=list(map(_preview, plans)),
            warnings=warnings,
            not_in_step=[table.gap for table in past if table.gap is not None] or UNSET,
            not_there=UNSET if keys is None else plans[0].not_there,
            incomplete=describe_missing_keys(str(plans[0].name), len(plans[0].not_there)) or UNSET if keys else UNSET,
        )
        local = [one for one in tables if one.table_id not in chosen]
        new = [plan.name for plan in plans if plan.is_new]
        created = [*map(str, new), *(f"{name.database}.{temporary_name(str(name.table))}" for name in new)]
        messages.send_for_approval(pipe, messages.RestorePlanned(row=row, remote=remote, local=local, created=created))
        if row.dry_run:
            return replace(row, lines=[*planned.describe(), f"into the cluster {row.into}"])
        written = _PipeProgress(pipe, "writing", sum(plan.inserted + plan.changed for plan in plans))
        writer.write(plans, written, warnings.append)
        return replace(row, rows=written.rows, bytes=writer.written_bytes, warnings=warnings)


def _check_stale(catalog: Catalog, plans: Sequence[TablePlan]) -> list[str]:
    """Checks for a recovery target at which a rebuilt proxy had not resumed replication yet.

    Its tables lacked the source's recent writes then. Returns warnings, or raises ToolFailed if rows would be
    overwritten or deleted.
    """
    ended, warnings = ENDED_REPLICATION.get(catalog, ONLY_KEY), []
    former = set() if ended is None else {link.table for link in ended.tables.values()}
    for plan in plans:
        if plan.past.verdict is None and plan.past.uuid in former:
            warnings.append(f"At the recovery target, this rebuilt proxy did not replicate {plan.past.name} yet.")
            if plan.is_destructive:
                raise ToolFailed(
                    f"Nothing was written. {warnings[-1]}",
                    "Choose a proved time, or restore into a new table with --as.",
                )
    return warnings


def _check_names_free(session: DriverSession, targets: Sequence[TableToRestore]) -> None:
    taken = table_configs(session)
    refuse_taken_names([target for target in targets if target.name in taken])


def _preview(plan: TablePlan) -> TablePreview:
    return TablePreview(
        table=str(plan.name),
        source=str(plan.past.name),
        rows=plan.past.rows,
        inserted=plan.inserted,
        changed=plan.changed,
        deleted=plan.deleted,
    )


class _PipeProgress(ProgressBar):
    """Sends progress to the server instead of drawing a bar."""

    def __init__(self, pipe: Pipe, phase: str, total: int) -> None:
        super().__init__(phase, total, show=False)
        self._pipe, self._phase, self._total = pipe, phase, total

    def add(self, rows: int = 0, parts: int = 0) -> None:
        super().add(rows, parts)
        self._pipe.step(self._phase, self.rows, self._total)
