"""Restores tables in place by writing only the rows that differ from the target: all of them, or those of `where`.

The tables keep their IDs and their changefeeds. The rows are written by a query of their own, which can be undone.

    worker   the rows that were written from the target up to the entry of `view`
    view     any other row, which was therefore the same at the target
    recent   the keys that clients have written since

Invariant: rows that fit into one atomic write appear at once, in the entry that reports the job as successful, and no
earlier write to them remains. More rows of whole tables are left to a copy. More rows of `where` are written in
batches. After an interruption they continue from the job's `selected`, without the rows that have been restored.

A restore of whole tables pauses their expiry. One with `where` must not affect the other rows, so it leaves out those
that the expiry would delete again.
"""

from collections import Counter
from collections.abc import Callable, Container, Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from functools import partial
from itertools import chain
from typing import Final, NamedTuple

from msgspec import UNSET

from rewinddb.backup.recovery.restore.changed_rows import ABSENT, CHUNK_ROWS, MOVED
from rewinddb.history.recent_writes import LogReleased, RecentEntries
from rewinddb.history.restore.request import RefusedRow, RestoreJob, TablePreview
from rewinddb.history.restore.writing import POLL_S, PipelinedData, ReceivedChunk
from rewinddb.model.catalog import Catalog, Table
from rewinddb.model.constraints import constraints_of
from rewinddb.model.documents import replace
from rewinddb.model.errors import Overloaded, ReqlOpFailedError, ReqlResourceLimitError, RewindError
from rewinddb.model.features import ATOMIC_QUERIES
from rewinddb.model.log.effect import Effect, payload_row_changes
from rewinddb.model.log.effect_types import AlterTable
from rewinddb.model.log.origin import QueryId, WritingQuery
from rewinddb.model.row_conditions import (
    MAX_LISTED_MOVED,
    MovedRow,
    Ownership,
    RowMatcher,
    SimilarValue,
    describe_moved,
    describe_overdue,
    describe_similar,
    parse_conditions,
)
from rewinddb.model.table_definition import TableDefinition, pause_effects, paused_notice
from rewinddb.model.text.formatting import plural
from rewinddb.model.values.keys import key_from_bytes
from rewinddb.reql.context.data import RowReader, WritableData
from rewinddb.reql.context.responses import Fibers
from rewinddb.reql.context.row_check import Refusals
from rewinddb.reql.context.waiting import pause
from rewinddb.server.data.attempt import Attempt
from rewinddb.server.data.expiry import overdue_test
from rewinddb.server.jobs.queue import Job

MAX_REFUSED_BYTES: Final = 64 << 20  # of the rows that wait for a unique key
RECENT_PER_ROW: Final = 10  # keys that clients may write meanwhile, for each row that an atomic write may have

Rows = dict[bytes, bytes]
"""The rows of a table by key, in the form of `changed_rows`."""


class NeedsCopy(RewindError):
    """Whole tables cannot be restored by one atomic write. Nothing was written."""


class RewrittenTable(NamedTuple):
    """A live table, with its present name and that at the target. Without a `matcher`, all its rows are restored."""

    table_id: int
    name: str
    source: str
    matcher: RowMatcher | None


@dataclass(slots=True)
class _Changes:
    """What is to become of some rows of one table. `rows` has their versions now and afterwards."""

    table: RewrittenTable
    rows: dict[bytes, tuple[bytes | None, bytes | None]] = field(default_factory=dict)
    moved: list[bytes] = field(default_factory=list)
    overdue: list[bytes] = field(default_factory=list)
    refused: Refusals = field(default_factory=dict)


class RowRewrite:
    """One attempt. Must run in a fiber.

    Args:
        tables: by their IDs at the target, which the chunks have.
        view, recent: see the module.
        take: waits for the next chunk; returns None at the end.
        check: raises if the tables can no longer be restored in this way.
        similar: is complete once the chunks have ended.
        now_ms: the time up to which rows are overdue.
    """

    def __init__(
        self,
        data: PipelinedData,
        fibers: Fibers,
        *,
        tables: Mapping[int, RewrittenTable],
        view: RowReader,
        recent: RecentEntries,
        take: Callable[[], ReceivedChunk | None],
        job: Job[RestoreJob],
        query: WritingQuery,
        check: Callable[[], None],
        similar: Sequence[SimilarValue],
        now_ms: int,
    ) -> None:
        self._data = data
        self._fibers = fibers
        self._tables = {table.table_id: table for table in tables.values()}
        self._view = view
        self._recent = recent
        self._chunks = ((tables[one.table_id], dict(zip(one.keys, one.rows, strict=True))) for one in iter(take, None))
        self._job = job
        self._query = query
        self._check = check
        self._similar = similar
        self._now_ms = now_ms
        self._is_whole = not job.row.where
        self._rows: dict[int, Rows] = {table_id: {} for table_id in self._tables}  # not written yet
        self._recent_keys: dict[int, set[bytes]] = {table_id: set() for table_id in self._tables}
        self._at_target: dict[tuple[int, bytes], bytes] = {}  # if `latest` has turned out to be after the view
        self._paused: list[Effect] = []  # the effects that resume what it has paused
        self.size = 0  # of the rows that a dry run has counted

    def run(self) -> RestoreJob:
        """Returns the job's final row. Raises NeedsCopy."""
        row = replace(self._job.row, moved=UNSET, moved_rows=UNSET, refused=UNSET, refused_rows=UNSET)
        self._job.row = replace(row, overdue=UNSET, overdue_rows=UNSET)  # each attempt sees these rows again
        if self._job.row.query is not UNSET:  # an earlier attempt has written batches
            self._query.began(*QueryId.parse(self._job.row.query)[:2])
        else:
            try:
                with suppress(_TooLarge, ReqlResourceLimitError, LogReleased):
                    self._take_all()
                    return self._write_at_once()
                if self._is_whole:
                    raise NeedsCopy("The changed rows do not fit into one atomic write.")
            except RewindError:
                if self._paused:
                    self._data.change_catalog(lambda catalog, _: (self._paused, None), self._query)
                raise
        return self._write_in_batches()

    # -- as one atomic write

    def _take_all(self) -> None:
        limits, size = self._data.transactions.limits, 0
        try:
            self._data.require_feature(ATOMIC_QUERIES)
        except ReqlOpFailedError:
            raise _TooLarge from None
        for table, rows in self._chunks:
            self._rows[table.table_id] |= rows
            size += sum(map(len, rows.values()))
            if sum(map(len, self._rows.values())) > limits.rows or size > limits.bytes:
                raise _TooLarge

    def _write_at_once(self) -> RestoreJob:
        for table_id in self._tables:
            self._data.previewing(table_id)  # it may be read-only, or wait for a unique index
        while True:
            planned = self._plan_all(self._data)  # reads most of the log, outside the time limit
            if self._job.row.dry_run:
                return self._final(self._counted(self._job.row, planned), planned)
            self._begin(planned)
            try:
                row, commit = self._data.run_atomically(self._attempt, may_write=True)
            except Overloaded:
                pause(self._fibers, POLL_S)
            except _MustPause:
                pass
            else:
                if commit is not None:
                    self._fibers.wait_for(commit)
                return row

    def _attempt(self, attempt: WritableData) -> RestoreJob:
        assert isinstance(attempt, Attempt)
        for table_id in self._tables:
            attempt.depend_on_table(table_id)
        planned = self._plan_all(attempt)
        if self._expiring(planned):
            raise _MustPause
        row = self._final(self._counted(self._job.row, planned))
        for changes in planned:
            batch = attempt.writing(changes.table.table_id, self._query)
            for key, (now, then) in changes.rows.items():
                batch.put(key, now, then)
            batch.commit(job=partial(self._job.finish, row))
            self._fibers.maybe_yield()
        return row

    def _plan_all(self, data: WritableData) -> list[_Changes]:
        self._check()
        limits = self._data.transactions.limits
        for entries in self._recent.read(self._fibers.maybe_yield):
            for log_index, payload in entries:
                for table_id, key, row in payload_row_changes(payload, self._rows):
                    self._recent_keys[table_id].add(key)
                    if log_index <= (self._job.row.log_index or 0):
                        self._at_target[table_id, key] = row or ABSENT
            if sum(map(len, self._recent_keys.values())) > RECENT_PER_ROW * limits.rows:
                raise _TooLarge
        planned = []
        for table_id, table in self._tables.items():
            rows = dict(self._rows[table_id])
            for key in self._recent_keys[table_id] - rows.keys():
                rows[key] = self._at_target.get((table_id, key)) or self._view.get(table_id, key) or ABSENT
                self._fibers.maybe_yield()
            planned.append(self._plan(data, table, rows, self._fibers.maybe_yield))
        versions = [(key, *pair) for changes in planned for key, pair in changes.rows.items()]
        size = sum(len(key) + max(len(now or b""), len(then or b"")) for key, now, then in versions)
        if (
            len(versions) > limits.rows
            or size > limits.bytes
            or (self._is_whole and any(one.refused for one in planned))
        ):
            raise _TooLarge  # a schema may refuse rows that are older than it, and that a copy takes along
        return planned

    # -- in batches

    def _write_in_batches(self) -> RestoreJob:
        """A row may need a unique key that a later batch gives up, so the refused ones are tried again together."""
        taken = [(self._tables[table_id], rows) for table_id, rows in self._rows.items()]
        waiting: dict[int, Rows] = {table_id: {} for table_id in self._tables}
        freed: set[int] = set()  # hashes of the rows that a dry run would have changed in tables with unique keys
        size = 0
        for table, rows in chain(_divided(taken), self._chunks):
            changes = self._write_batch(table, rows, is_last_try=size > MAX_REFUSED_BYTES)
            if size <= MAX_REFUSED_BYTES:
                waiting[table.table_id] |= (refused := {key: rows[key] for key in changes.refused})
                size += sum(map(len, refused.values()))
            if self._job.row.dry_run and TableDefinition.of(self._data.catalog.tables[table.table_id]).unique_indexes:
                freed.update(hash((table.table_id, key)) for key in changes.rows)
        for table_id, rows in waiting.items():
            if rows:
                self._write_batch(self._tables[table_id], rows, is_last_try=True, freed=freed)
        return self._final(self._job.row)

    def _write_batch(
        self, table: RewrittenTable, rows: Rows, *, is_last_try: bool, freed: Container[int] = ()
    ) -> _Changes:
        data, job = self._data, self._job
        while True:
            self._check()
            try:
                batch = (
                    data.previewing(table.table_id) if job.row.dry_run else data.writing(table.table_id, self._query)
                )
                changes = self._plan(data, table, rows, lambda: None, freed)
                if not job.row.dry_run and changes.rows and job.row.query is UNSET:
                    self._begin([changes])
                    continue
                counted = changes if is_last_try else _Changes(table, changes.rows, changes.moved, changes.overdue)
                row = self._counted(job.row, [counted])
                if changes.rows and not job.row.dry_run:
                    new = {key for key, (now, _) in changes.rows.items() if now is None}
                    batch.put_all({key: then for key, (_, then) in changes.rows.items()}, new)
                    batch.commit(job=partial(job.record, replace(row, attempt=1)))
            except Overloaded:
                pause(self._fibers, POLL_S)
                continue
            job.row = row
            job.progress(row.percent, row.rows, row.bytes)
            self._fibers.maybe_yield()
            return changes

    # -- both

    def _plan(
        self,
        data: WritableData,
        table: RewrittenTable,
        rows: Rows,
        maybe_yield: Callable[[], object],
        freed: Container[int] = (),
    ) -> _Changes:
        """Compares rows with their newest versions, and leaves out those that a constraint refuses."""
        changes, matcher = _Changes(table), table.matcher
        is_overdue = overdue_test(self._data.catalog.tables[table.table_id], self._now_ms)
        for key, stored in rows.items():
            now, then = data.get_pending(table.table_id, key), None if stored == ABSENT else stored
            ownership = Ownership.SELECTED
            if stored == MOVED:
                ownership = Ownership.MOVED
            elif matcher is not None and now != then:
                ownership = matcher.ownership(now) | matcher.ownership(then)
                if key not in self._recent_keys[table.table_id] or key in self._rows[table.table_id]:
                    ownership |= Ownership.SELECTED  # the worker has seen the versions in between
            if ownership is Ownership.MOVED:
                changes.moved.append(key)
            elif ownership is Ownership.SELECTED and now != then:
                if not self._is_whole and then is not None and is_overdue(then):
                    changes.overdue.append(key)
                else:
                    changes.rows[key] = now, then
            maybe_yield()
        new_rows = {key: then for key, (_, then) in changes.rows.items()}
        refused = self._data.previewing(table.table_id).refusals(new_rows, maybe_yield)
        changes.refused = {key: why for key, why in refused.items() if hash((table.table_id, why.holder)) not in freed}
        for key in changes.refused:
            del changes.rows[key]
        return changes

    def _expiring(self, planned: Iterable[_Changes]) -> list[_Changes]:
        """Returns one item for each table whose running expiry would delete the rows that return."""
        tables = self._data.catalog.tables
        return [
            *{
                changes.table: changes
                for changes in planned
                if self._is_whole
                and TableDefinition.of(tables[changes.table.table_id]).is_expiring
                and any(then is not None for _, then in changes.rows.values())
            }.values()
        ]

    def _begin(self, planned: Sequence[_Changes]) -> None:
        """Commits an entry before the rows, if that has to determine the query's ID or to pause expiry."""
        job, query = self._job, self._query

        def change(catalog: Catalog, allocate_id: Callable[[], int]) -> tuple[list[Effect], None]:
            tables = [catalog.tables[changes.table.table_id] for changes in self._expiring(planned)]
            job.row = _with_pauses(job.row, map(catalog.name_of, tables))
            self._paused += [effect for table in tables for effect in _resuming_effects(table)]
            return [*job.record(job.row, catalog), *pause_effects(tables)], None

        if any(changes.rows for changes in planned) and (not query.entry or self._expiring(planned)):
            self._data.change_catalog(change, query)
        if query.entry:
            job.row = replace(job.row, query=str(QueryId(query.entry, query.position)))

    def _counted(self, row: RestoreJob, planned: Iterable[_Changes]) -> RestoreJob:
        """Returns the job's document with these changes added. As for a copy, it counts all rows of whole tables."""
        effects = {one.table: one for one in row.effects or ()}
        for changes in planned:
            name, versions = changes.table.name, changes.rows.values()
            counts = Counter("inserted" if now is None else "changed" if then else "deleted" for now, then in versions)
            added_bytes = sum(len(then or b"") for _, then in versions)
            self.size += added_bytes
            old = effects.get(name) or _no_effect(changes.table)
            effects[name] = replace(
                old,
                rows=old.rows + counts["inserted"] + counts["changed"],
                inserted=old.inserted + counts["inserted"],
                changed=old.changed + counts["changed"],
                deleted=old.deleted + counts["deleted"],
            )
            moved = (MovedRow(name, key_from_bytes(key)) for key in changes.moved[:MAX_LISTED_MOVED])
            overdue = (MovedRow(name, key_from_bytes(key)) for key in changes.overdue[:MAX_LISTED_MOVED])
            refused = (RefusedRow(name, key_from_bytes(key), why.constraint) for key, why in changes.refused.items())
            if self._is_whole:
                added_bytes -= sum(len(now or b"") for now, _ in versions)
            row = replace(
                row,
                rows=row.rows + (counts["inserted"] - counts["deleted"] if self._is_whole else len(versions)),
                bytes=max(0, row.bytes + added_bytes),
                moved=[*(row.moved or ()), *moved][:MAX_LISTED_MOVED] or UNSET,
                moved_rows=(row.moved_rows or 0) + len(changes.moved) or UNSET,
                overdue=[*(row.overdue or ()), *overdue][:MAX_LISTED_MOVED] or UNSET,
                overdue_rows=(row.overdue_rows or 0) + len(changes.overdue) or UNSET,
                refused=[*(row.refused or ()), *refused][:MAX_LISTED_MOVED] or UNSET,
                refused_rows=(row.refused_rows or 0) + len(changes.refused) or UNSET,
            )
        return replace(row, effects=list(effects.values()))

    def _final(self, row: RestoreJob, previewed: Sequence[_Changes] = ()) -> RestoreJob:
        """Adds the tables without changes, and the omissions. `previewed` are the changes of a dry run."""
        effects = {one.table: one for one in row.effects or ()}
        listed = [effects.get(table.name) or _no_effect(table) for table in self._tables.values()]
        unchanged = [one.table for one in listed if not (one.inserted or one.changed or one.deleted)]
        if self._is_whole:
            counts = [self._data.count(table_id) for table_id in self._tables]
            listed = [replace(one, rows=n + one.inserted - one.deleted) for one, n in zip(listed, counts, strict=True)]
        command = f"rewinddb restore --to index:{row.log_index} --table DB.TABLE --key KEY"
        omissions = [*(row.incomplete or ()), *describe_moved(row.moved_rows or 0, command)]
        omissions += describe_overdue(row.overdue_rows or 0)
        if row.refused_rows:
            omissions.append(
                f"A unique index or a schema refuses {plural(row.refused_rows, 'row', grouped=True)}. Change the rows "
                "that are in the way, or the schema, and repeat the restore."
            )
        row = _with_pauses(row, (changes.table.name for changes in self._expiring(previewed)))
        return replace(
            row,
            effects=listed,
            unchanged=unchanged or UNSET,
            incomplete=omissions or UNSET,
            warnings=[*(row.warnings or ()), *describe_similar(self._similar, parse_conditions(row.where or ()))],
            similar=list(self._similar) or UNSET,
            selected=UNSET,
            rewritten=True,
            phase=None,
        )


class _TooLarge(Exception):
    """The rows cannot be written atomically."""


class _MustPause(Exception):
    """A write has just given an expiring table rows to restore."""


def _divided(taken: Iterable[tuple[RewrittenTable, Rows]]) -> Iterator[tuple[RewrittenTable, Rows]]:
    for table, rows in taken:
        items = list(rows.items())
        yield from ((table, dict(items[at : at + CHUNK_ROWS])) for at in range(0, len(items), CHUNK_ROWS))


def _no_effect(table: RewrittenTable) -> TablePreview:
    return TablePreview(table=table.name, source=table.source, rows=0, inserted=0, changed=0, deleted=0)


def _with_pauses(row: RestoreJob, names: Iterable[str]) -> RestoreJob:
    return replace(row, warnings=[*(row.warnings or ()), *map(paused_notice, names)])


def _resuming_effects(table: Table) -> list[Effect]:
    return [AlterTable(table.table_id, constraints_of(table).as_options())]
