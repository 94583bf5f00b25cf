"""The table `erasures`: an erasure job's document, and validation of a new one.

Invariant: no document holds an erased key or a value of `where`. The leader keeps a job's selection in memory until it
has run.
"""

from collections.abc import Mapping
from typing import Any, Final

from msgspec import UNSET, UnsetType

from rewinddb.backup.service.documents import check_key_and_name
from rewinddb.model.documents import Collection, Document
from rewinddb.model.features import ERASURE
from rewinddb.model.repair_selection import RepairSelection
from rewinddb.model.row_conditions import MovedRow, SimilarValue
from rewinddb.model.text.formatting import plural
from rewinddb.model.values.keys import primary_key_bytes
from rewinddb.reql.context.permissions import ADMIN
from rewinddb.server.jobs.documents import Timestamp
from rewinddb.server.jobs.queue import JobQueue, RepairJob
from rewinddb.server.jobs.table import job_table
from rewinddb.server.system_tables import RowChange, SystemTable
from rewinddb.server.system_tables.row_parser import RowParser, checked, refuse

MAX_KEYS: Final = 1000


class ErasedTable(Document, frozen=True, kw_only=True):
    """A table that an erasure applies to. `rows` counts the keys that had a row in it.

    Attributes:
        is_source: it is a dropped table that the rows came from.
    """

    table: str
    is_copy: bool
    is_dropped: bool
    rows: int
    is_source: bool = False
    versions: int = 0


class Remainder(Document, frozen=True, kw_only=True):
    """Files that may still hold bytes of erased rows. `not_before` is the earliest time at which they expire."""

    where: str
    what: str
    until: str
    not_before: Timestamp | None = None


class ErasureJob(RepairJob, frozen=True, kw_only=True):
    """A row of `rethinkdb.erasures`. `log_index` is set once the rows are erased.

    Attributes:
        copies: whether the rows are also erased in the tables that restores and undos copied from `table`.
        dropped: it has no keys, and purges the dropped tables of that name or of the database `table`.
        versions: for each key of the request, the versions that it had in all `tables`.
        not_there, erased_before: the positions of the keys that had no row, and that an earlier erasure covered.
        where: the fields of its conditions. `table` may then be a database, and there is nothing for each key.
        moved, moved_rows, uncovered, similar: as for a restore.
        lost_since: for a purge, the start of the recovery window that it deletes.
    """

    table: str
    key_count: int
    copies: bool = True
    purge: bool = False
    dropped: bool = False
    dry_run: bool = False
    requested_from: str = ""
    phase: str | None = None
    tables: list[ErasedTable] = []
    versions: list[int] = []
    not_there: list[int] = []
    erased_before: list[int] = []
    remains: list[Remainder] = []
    lost_since: Timestamp | None = None
    warnings: list[str] = []
    where: list[str] | UnsetType = UNSET
    moved: list[MovedRow] | UnsetType = UNSET
    moved_rows: int | UnsetType = UNSET
    uncovered: list[str] | UnsetType = UNSET
    similar: list[SimilarValue] | UnsetType = UNSET

    @property
    def subject(self) -> str:
        """What it erases, in words that show no key."""
        return (
            f"the dropped rows of {self.table}" if self.dropped else f"{plural(self.key_count, 'key')} in {self.table}"
        )

    def describe_failure(self, reason: str) -> str:
        if self.where and self.log_index is not None:  # it may take several entries
            return f"Some or all of the rows are erased, and the same erasure completes the job. {reason}"
        return reason if self.log_index is None else f"The rows are erased, but the job is incomplete. {reason}"


ERASURES: Final = Collection("erasures", ErasureJob)


def erasures_table(queue: JobQueue[ErasureJob], selections: dict[str, RepairSelection]) -> SystemTable:
    """Builds the table. `selections` receives that of each new job under its ID."""

    def make(change: RowChange) -> tuple[ErasureJob, bool]:
        env = change.env
        if env.permissions is not None:
            raise env.permissions.refusal(ADMIN)
        env.writer.require_feature(ERASURE)
        row, now_ms = change.new or {}, queue.documents.now_ms()
        job, selections[job.id], waits = checked(lambda: parse_erasure(change.key, row, now_ms, env.query.client))
        return job, waits

    return job_table(queue, make, failed="erasure failed")


def parse_erasure(
    key: Any, row: Mapping[str, Any], now_ms: int, client: tuple[str, str]
) -> tuple[ErasureJob, RepairSelection, bool]:
    """Returns the job, its selection, and whether the insert waits for it. Raises BadSetting or ReqlError."""
    fields = RowParser(ERASURES.name, row)
    fields.any("id")
    selection = fields.selection("table", "keys", "where", max_keys=MAX_KEYS)
    names, keys = selection.names, selection.keys
    is_dropped = fields.flag("dropped", default=False)
    if names is None or not (keys or selection.where or is_dropped):
        raise refuse("An erasure requires a `table`, and `keys` or `where`.")
    name, purge = names[0], fields.flag("purge", default=is_dropped)
    if is_dropped and (keys or selection.where or not purge):
        raise refuse("An erasure of `dropped` tables has no `keys` or `where`, and is always a `purge`.")
    if name.table is None and keys:
        raise refuse(f"`table` must be DATABASE.TABLE, not {str(name)!r}.")
    encoded = list(map(primary_key_bytes, keys or ()))
    job = ErasureJob(
        id=key,
        name=fields.text("name") or f"erase-{now_ms}",
        requested=Timestamp.at(now_ms),
        requested_by=client[0],
        requested_from=client[1],
        table=str(name),
        key_count=len(set(encoded)),
        copies=fields.flag("copies", default=True),
        where=[one.subject for one in selection.where or ()] or UNSET,
        purge=purge,
        dropped=is_dropped,
        dry_run=fields.flag("dry_run", default=False),
    )
    waits = fields.flag("wait", default=False)
    fields.end()
    check_key_and_name(ERASURES.name, key, job.name)
    return job, selection, waits
