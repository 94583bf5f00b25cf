"""The messages between the server and the workers that restore, undo or delete rows at the source.

Only the server can write to the log, and knows whether a cutover has begun. So before a restore or an undo writes, its
worker sends an event that describes the step, and waits for `Proceed`.
"""

from typing import Any

from msgspec import Struct

from rewinddb.backup.recovery.reading.history_source import HistoryRequest, SimpleHistoryRequest
from rewinddb.backup.recovery.reading.target_scan import PastTable
from rewinddb.backup.vaults.planning.proved_states import Verdict
from rewinddb.history.restore.request import RestoreJob, TableToRestore
from rewinddb.history.undo.request import FieldSample, UndoJob
from rewinddb.migration.replication.documents import Placement
from rewinddb.migration.source_jobs.undo_journal import JournalRow
from rewinddb.model.selection import TableName
from rewinddb.server.jobs.messages import Command, Event, SimpleRequest
from rewinddb.server.jobs.pipe import WorkerPipe


class SourceAccess(Struct, frozen=True, kw_only=True):
    """How to log in to the source, and how to recognize it.

    `databases` and `servers` are the IDs that it is known to have. `upstream` has the addresses to which the proxy
    forwards queries.
    """

    url: str
    password_file: str
    tls_ca_file: str
    databases: list[str]
    servers: list[str]
    upstream: tuple[tuple[str, int], ...]
    upstream_ca_file: str


class SourceTable(Struct, frozen=True, kw_only=True):
    """A replicated table: its `id` at the source, and the `table_id` of its replica."""

    id: str
    table_id: int
    name: TableName
    primary_key: str


class Proceed(Command, tag="proceed", frozen=True):
    """The server has checked and logged the worker's last event."""


def send_for_approval(pipe: WorkerPipe[Any, Proceed], event: Event) -> None:
    """Sends an event, and waits until the server approves. A server that refuses kills this process."""
    pipe.send(event)
    while pipe.next_command(60) is None:
        pass


class ReplicaState(Struct, frozen=True, kw_only=True):
    """One replica at a recovery target: whether it is proved complete, and its shards and grants at the source."""

    id: str
    database_id: str
    verdict: Verdict
    placement: Placement | None


class ReplicaStates(Struct, frozen=True):
    """A row of the system table `replica_states`."""

    tables: list[ReplicaState]


class JudgeReplicas(SimpleHistoryRequest[ReplicaStates], tag="judge_replicas", frozen=True, kw_only=True):
    """Describes the replicas among the databases and tables in `names`, or all, at the recovery target `to`."""

    to: str
    names: list[str]


class RestorePlanned(Event, tag="planned", frozen=True, kw_only=True):
    """The plan of a restore, which is sent before anything is written.

    `row` has the preview. `remote` are the tables to write at the source, and `local` those that exist only here.
    """

    row: RestoreJob
    remote: list[TableToRestore]
    local: list[PastTable]
    created: list[str]  # the names of the new tables, including temporary ones


class RestoreToSource(
    HistoryRequest[RestoreJob | None, RestorePlanned, Proceed], tag="restore_to_source", frozen=True, kw_only=True
):
    """Restores the source's tables among those of a job, and returns its row, or None if there are none.

    `replicas` has the names and UUIDs of the present replicas.
    """

    row: RestoreJob
    access: SourceAccess
    replicas: frozenset[str]


def period_ms(job: UndoJob) -> tuple[int, int]:
    """Returns the start and the end of the period that an undo reverts."""
    since_ms, until_ms = (0 if time is None else round(time.epoch_time * 1000) for time in (job.since, job.until))
    return since_ms, until_ms


class UndoStep(Event, tag="undo_step", frozen=True, kw_only=True):
    """Asks the server to log journal records. After a batch, it also has the job's totals and the new conflicts."""

    journal: list[JournalRow]
    row: UndoJob
    conflicts: list[FieldSample] = []


class UndoAtSource(HistoryRequest[UndoJob, UndoStep, Proceed], tag="undo_at_source", frozen=True, kw_only=True):
    """Reverts a period of one table.

    Attributes:
        last_index: The log is read up to this entry, which follows a proof.
        unbroken_ms: See `ReplicatedTable`.
        is_continued: An earlier attempt has found the feed unbroken during the period.
    """

    row: UndoJob
    access: SourceAccess
    table: SourceTable
    last_index: int
    unbroken_ms: int
    is_continued: bool


class DeleteAtSource(SimpleRequest[None], tag="delete_at_source", frozen=True, kw_only=True):
    """Deletes rows by their keys. Without keys, it only checks that it could."""

    access: SourceAccess
    rows: list[tuple[SourceTable, list[bytes]]]
