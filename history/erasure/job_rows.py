"""Removes the keys and values of erased rows from the documents of restores and undos."""

from collections.abc import Iterable, Iterator, Mapping, Sequence, Set
from typing import Any, Final

from msgspec import UNSET
from msgspec.structs import replace as replace_fields

from rewinddb.history.erasure.request import ERASURES
from rewinddb.history.restore.request import RESTORES, RefusedRow, RestoreJob
from rewinddb.history.undo.request import UNDOS, FieldSample, UndoJob
from rewinddb.model.catalog import Catalog
from rewinddb.model.documents import replace
from rewinddb.model.erasure import KeyDigests
from rewinddb.model.errors import ReqlError
from rewinddb.model.log.effect import Effect
from rewinddb.model.provenance import TableRecord
from rewinddb.model.row_conditions import Condition, MovedRow
from rewinddb.model.values.keys import key_from_bytes, primary_key_bytes
from rewinddb.server.jobs.queue import ACTIVE

ERASED: Final = "(erased)"  # in place of a key or value


def pending_with_values(catalog: Catalog) -> set[tuple[str, str]]:
    """Returns the table and ID of each unfinished job that selects by keys or values."""
    restores = (one for one in RESTORES.all(catalog).values() if one.keys or one.where)
    undos = (one for one in UNDOS.all(catalog).values() if one.keys or one.where or one.tags or one.value_json)
    return {
        *((RESTORES.name, one.id) for one in restores if one.state in ACTIVE),
        *((UNDOS.name, one.id) for one in undos if one.state in ACTIVE),
    }


def scrub_jobs(
    catalog: Catalog,
    erasures: Iterable[tuple[Sequence[TableRecord], KeyDigests]],
    purged_table_ids: Set[int] = frozenset(),
) -> Iterator[Effect]:
    """Yields the effects that rewrite the jobs. One that has yet to run keeps what selects its rows.

    The undos of `purged_table_ids` also lose their query texts and field names, which may hold personal data.
    """
    erased = _Erased(erasures)
    for erasure in ERASURES.all(catalog).values():
        if erasure.moved and (moved := erased.without_erased(erasure.moved)) != erasure.moved:
            yield ERASURES.put(catalog, erasure.id, replace(erasure, moved=moved))
    for undo in UNDOS.all(catalog).values():
        new = replace(
            undo, returned=erased.scrub_samples(undo.returned), conflicts=erased.scrub_samples(undo.conflicts)
        )
        new = replace(new, written_values=[one for one in undo.written_values if not erased.keys_in([one.table])])
        if undo.state not in ACTIVE:
            done, table_ids = undo.done, () if undo.into else undo.table_ids or ()
            if done is not None and erased.has(key_from_bytes(bytes.fromhex(done[1])), (), table_ids):
                done = None
            tables = [*undo.tables, undo.into] if undo.tables and undo.into else undo.tables
            new = replace(new, keys=erased.scrub_keys(undo.keys, tables, table_ids), done=done)
            new = _without_values(new) if erased.keys_in(tables) else new
            if purged_table_ids and (undo.table_ids is UNSET or not purged_table_ids.isdisjoint(undo.table_ids)):
                new = _without_texts(new)
        if (new := erased.scrub_where(new, undo.tables)) != undo:
            yield UNDOS.put(catalog, undo.id, new)
    for restore in RESTORES.all(catalog).values():
        scrubbed = erased.scrub_where(restore, [*restore.databases, *restore.tables, *restore.restored])
        if restore.refused:
            scrubbed = replace(scrubbed, refused=erased.without_erased(restore.refused))
        if restore.keys and restore.state not in ACTIVE:
            tables = [*restore.tables, *restore.restored, *restore.renames.values()] if restore.tables else []
            scrubbed = replace(scrubbed, keys=erased.scrub_keys(restore.keys, tables))
            if restore.not_there:
                scrubbed = replace(scrubbed, not_there=erased.scrub_keys(restore.not_there, tables))
        if scrubbed != restore:
            yield RESTORES.put(catalog, restore.id, scrubbed)


class _Erased:
    """Recognizes what the rows of jobs must no longer show."""

    def __init__(self, erasures: Iterable[tuple[Sequence[TableRecord], KeyDigests]]) -> None:
        self._named = [(_names(tables), {one.table_id for one in tables}, keys) for tables, keys in erasures]

    def keys_in(self, tables: Sequence[str], table_ids: Sequence[int] = ()) -> list[KeyDigests]:
        """`tables` has the names of tables or databases; none stands for all.

        The erasure of a whole table has every key, so it spares a job that is known to have other `table_ids`.
        """
        return [
            keys
            for names, ids, keys in self._named
            if not tables or names is None or names & {*tables}
            if keys.digests or not table_ids or not ids.isdisjoint(table_ids)
        ]

    def has(self, key: Any, tables: Sequence[str], table_ids: Sequence[int] = ()) -> bool:
        try:
            encoded = primary_key_bytes(key)
        except ReqlError:  # a restore fails on an invalid key, but keeps it
            return False
        return any(encoded in keys for keys in self.keys_in(tables, table_ids))

    def scrub_keys(self, listed: Sequence[Any], tables: Sequence[str], table_ids: Sequence[int] = ()) -> list[Any]:
        return [ERASED if self.has(key, tables, table_ids) else key for key in listed]

    def shows_erased(self, sample: FieldSample) -> bool:
        """A conflict with a unique index also shows the key and the indexed value of the row that is in the way."""
        return any(key is not UNSET and self.has(key, [sample.table]) for key in (sample.key, sample.holder))

    def scrub_samples(self, samples: Sequence[FieldSample]) -> list[FieldSample]:
        return [sample for sample in samples if not self.shows_erased(sample)]

    def scrub_where[JobT: (UndoJob, RestoreJob)](self, job: JobT, tables: Sequence[str]) -> JobT:
        """On a covered table, any value may be an erased row's. On others, the erasure's own `where` is recognized."""
        is_covered = bool(self.keys_in(tables))

        def scrubbed(text: str) -> str:
            one = Condition.parse(text)
            is_stand_in = any(key in keys for key in one.stand_in_keys() for _, _, keys in self._named if keys.digests)
            return f"{one.subject}={ERASED}" if is_covered or is_stand_in else text

        if job.where and job.state not in ACTIVE:
            job = replace(job, where=list(map(scrubbed, job.where)))
        if job.overdue:
            job = replace(job, overdue=self.without_erased(job.overdue))
        return replace(job, moved=self.without_erased(job.moved)) if job.moved else job

    def without_erased[RowT: (MovedRow, RefusedRow)](self, rows: Sequence[RowT]) -> list[RowT]:
        return [row for row in rows if not self.has(row.key, [row.table])]


def _without_values(undo: UndoJob) -> UndoJob:
    """The selected value may be an erased row's, and every sample shows it. The tags may be those of its writes."""
    if undo.value_json:
        undo = replace(undo, value_json=f'"{ERASED}"', returned=[], conflicts=[], written_values=[])
    return replace(undo, tags=dict.fromkeys(undo.tags, ERASED)) if undo.tags else undo


def _without_texts(undo: UndoJob) -> UndoJob:
    def merged(by_field: Mapping[str, int]) -> dict[str, int]:
        return {ERASED: sum(by_field.values())} if by_field else {}

    return replace(
        undo,
        taken_back=[replace_fields(query, text=ERASED) for query in undo.taken_back],
        fields=merged(undo.fields),
        in_conflict=merged(undo.in_conflict),
        counters=merged(undo.counters) if undo.counters else UNSET,
        only_fields=[ERASED] * len(undo.only_fields),
        ignore_fields=[ERASED] * len(undo.ignore_fields),
        overwrite=[ERASED] * len(undo.overwrite),
        delta=[ERASED] * len(undo.delta),
        returned=[],
        conflicts=[],
        written_values=[],
        warnings=[],
    )


def _names(tables: Sequence[TableRecord]) -> set[str] | None:
    """Returns all names of the tables and of their databases, or None if some are unknown."""
    if not all(table.is_complete for table in tables):
        return None
    return {text for table in tables for name in table.names for text in (name, name.partition(".")[0])}
