"""Prepares a restore that may write only the rows that differ (`row_rewrite`), and runs it if its worker agrees."""

import shlex
from collections.abc import Callable, Iterator, Sequence
from functools import partial
from typing import Final

from msgspec import UNSET

from rewinddb.history.queries.restore_jobs import PresentState, RewritePlan, TablesRead
from rewinddb.history.recent_writes import RecentEntries
from rewinddb.history.restore.request import RestoreJob, TableToRestore, restore_origin
from rewinddb.history.restore.reuse import MustCopy
from rewinddb.history.restore.row_receiver import RestorePorts, RowReceiver
from rewinddb.history.restore.row_rewrite import NeedsCopy, RewrittenTable, RowRewrite
from rewinddb.history.table_successors import successors
from rewinddb.model.documents import replace
from rewinddb.model.errors import RewindError
from rewinddb.model.row_conditions import (
    RowMatcher,
    SimilarValue,
    describe_dropped,
    describe_uncovered,
    parse_conditions,
)
from rewinddb.server.jobs.queue import Job

SCAN_ROWS: Final = 500


class InPlace:
    """Holds the present rows from before the worker starts. It must be closed.

    `similar` receives the worker's `SimilarFound`.
    """

    def __init__(self, ports: RestorePorts, job: Job[RestoreJob]) -> None:
        data, catalog = ports.data, ports.data.catalog
        if job.row.query and not job.row.selected:
            raise RewindError("An earlier release began this restore, and did not record how to resume it.")
        self.similar: list[SimilarValue] = []
        self._ports = ports
        self._job = job
        self._view = data.view()
        self.present = PresentState(
            log_index=data.applied_index,
            successors={
                uuid: (table.table_id, catalog.name_of(table), table.primary_key)
                for uuid, table in successors(catalog).items()
            },
            max_rows=data.transactions.limits.rows,
            where=parse_conditions(job.row.where or ()),
            resumed=job.row.selected if job.row.query and job.row.selected else None,
        )

    def close(self) -> None:
        self._view.close()

    async def rewrite(
        self,
        row: RestoreJob,
        plan: RewritePlan,
        targets: Sequence[TableToRestore],
        receiver: RowReceiver[TablesRead],
        check_whole_tables: Callable[[], None],
        now_ms: int,
    ) -> RestoreJob:
        """Continues from `row`, and returns the job's final row. Raises MustCopy."""
        data, job, requested = self._ports.data, self._job, self._job.row
        tables = dict(self._tables(plan))

        def check() -> None:
            job.check_cancelled()
            if not row.where:
                check_whole_tables()
            for table in tables.values():
                if table.table_id not in data.catalog.tables:
                    raise RewindError(f"Table {table.name} was dropped or replaced while the restore ran.")

        if row.where and not row.query:
            names = [table.name for table in tables.values()]
            row = await self._ports.fibers.run_task(partial(self._with_coverage, row, plan, targets, names))
        job.row = replace(row, phase="previewing" if row.dry_run else "writing the rows")
        rewrite = RowRewrite(
            data,
            self._ports.fibers,
            tables=tables,
            view=self._view,
            recent=RecentEntries(data, self.present.log_index),
            take=receiver.next_chunk,
            job=job,
            query=restore_origin(row, targets),
            check=check,
            similar=self.similar,
            now_ms=now_ms,
        )
        try:
            row = await receiver.write(rewrite.run)
        except MustCopy:
            job.row = requested
            raise
        except NeedsCopy as error:
            job.row = requested
            raise MustCopy({}, error.message) from error
        if row.dry_run:
            return replace(row, disk_bytes=receiver.foresee_room(rewrite.size))
        return row

    def _tables(self, plan: RewritePlan) -> Iterator[tuple[int, RewrittenTable]]:
        matchers = plan.selected.matchers(self.present.where) if self.present.where else {}
        for table in plan.selected.tables:
            (source, name), matcher = table.names, matchers.get(table.table_id)
            if matcher is None or matcher.conditions:
                yield table.table_id, RewrittenTable(table.present_id, name, source, matcher)

    def _with_coverage(
        self, row: RestoreJob, plan: RewritePlan, targets: Sequence[TableToRestore], names: Sequence[str]
    ) -> RestoreJob:
        """Says which tables the conditions of `where` reach. Runs in a fiber."""
        present_ids, conditions = plan.present_ids, plan.selected.conditions(self.present.where)
        gone = [str(one.source.name) for one in targets if one.source.table_id not in present_ids]
        catalog, ids = self._ports.data.catalog, set(present_ids.values())
        in_databases = (one for one in catalog.tables.values() if catalog.database_name(one) in row.databases)
        newer = sorted((catalog.name_of(one), one.table_id) for one in in_databases if one.table_id not in ids)
        present = {one.names[0]: one.names[-1] for one in plan.selected.tables}
        uncovered = sorted({*plan.uncovered, *{*present.values()}.difference(names)})
        renamed = [
            f"The table that was {old} at the target is {new} now." for old, new in present.items() if old != new
        ]
        later = [name for name, table_id in newer if self._has_match(table_id, RowMatcher(conditions, name))]
        omissions = [*plan.unmatched, *map(describe_dropped, gone), *(_describe_later(name, row) for name in later)]
        return replace(
            row,
            restored=[name for name in names if name not in uncovered],
            selected=plan.selected,
            uncovered=uncovered or UNSET,
            warnings=[*(row.warnings or ()), *renamed, *describe_uncovered(uncovered)],
            incomplete=[*(row.incomplete or ()), *omissions] or UNSET,
        )

    def _has_match(self, table_id: int, matcher: RowMatcher) -> bool:
        low = None
        while table_id in self._view.catalog.tables and matcher.conditions:
            rows, last_key = self._view.scan_rows(table_id, low, None, SCAN_ROWS)
            if (is_found := any(map(matcher.matches, rows))) or not last_key:
                return is_found
            low = last_key + b"\0"
            self._job.check_cancelled()
            self._ports.fibers.maybe_yield()
        return False


def _describe_later(name: str, row: RestoreJob) -> str:
    words = ["rewinddb", "undo", f"--table={name}", f"--since={row.moment}"]
    return (  # the values stay out of the job's row, which an erasure would have to rewrite
        f"{name} did not exist at the target, and has selected rows. To delete them, run `{shlex.join(words)}` with "
        "the same `--where`."
    )
