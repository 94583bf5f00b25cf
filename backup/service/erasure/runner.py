"""Runs the jobs of the table `erasures`.

    find the tables ──► erase ──► check every vault and member ──► purge the vaults ──► purge the members

A job succeeds only after every vault has returned the list and every member has confirmed. If it fails after the
second step, the rows stay erased, and vaults and members get the list when they return.
"""

from __future__ import annotations

import secrets
from collections.abc import Callable, Iterator, Sequence
from contextlib import nullcontext
from typing import Final

from rewinddb.backup.service.documents import VAULTS
from rewinddb.backup.service.erasure import remains
from rewinddb.backup.service.erasure.delivery import ListDelivery
from rewinddb.backup.service.erasure.eraser import Eraser, PlannedErasure
from rewinddb.backup.service.erasure.member import MemberErasures, MemberState
from rewinddb.backup.service.erasure.purge_runner import PurgeRunner
from rewinddb.backup.service.erasure.related_tables import (
    PastTable,
    RelatedTables,
    TableGraph,
    older_copies,
    replaced_uuids,
    tables_named,
)
from rewinddb.backup.service.erasure.request import ERASURES, ErasedTable, ErasureJob, Remainder
from rewinddb.backup.service.service import BackupService
from rewinddb.model.catalog import Catalog
from rewinddb.model.documents import replace
from rewinddb.model.erasure import ERASURE_LIST, SECRET_BYTES, KeyDigests
from rewinddb.model.errors import RewindError
from rewinddb.model.formatting import plural
from rewinddb.model.origin import WritingQuery
from rewinddb.model.selection import parse_name
from rewinddb.server.context import ServerContext
from rewinddb.server.jobs.documents import LogEvent, Timestamp
from rewinddb.server.jobs.queue import SUCCESSFUL, Job

POLL_S: Final = 0.1
MEMBER_TIMEOUT_S: Final = 10.0  # without a status report
KEYS_LOST: Final = "Nothing was erased: the leader that had the keys stopped or stepped down."


class ErasureRunner:
    """`keys` has the keys of the jobs that have not started, by job ID."""

    def __init__(self, server: ServerContext, backups: BackupService, eraser: Eraser, member: MemberErasures) -> None:
        self.keys: dict[str, list[bytes]] = {}
        self.delivery = ListDelivery(backups)
        self.purges = PurgeRunner(server, backups, eraser, member)
        self._server = server
        self._documents = server.documents
        self._backups = backups
        self._eraser = eraser
        self._member = member

    async def run(self, job: Job[ErasureJob]) -> ErasureJob:
        keys = self.keys.pop(job.id, None)
        if keys is None:
            raise RewindError(KEYS_LOST, "Run it again.")
        backups, row = self._backups, job.row
        job.row = replace(row, phase="waiting for restores and undos")
        held = self._eraser.holding(backups.restore_queue, backups.undo_queue, check=job.check_cancelled)
        async with nullcontext() if row.dry_run else held:
            job.row = replace(row, phase="finding the tables")
            graph, unread = await self._eraser.read_graph()
            for vault in self._documents.all(VAULTS).values():
                await backups.tasks.refresh_listing(vault)
            await self._server.fibers.run_task(lambda: self._preview(job, graph, keys))
            if row.purge:
                self._check_purge(unread)
            if row.dry_run:
                return replace(job.row, phase=None, warnings=[*job.row.warnings, *unread])
            job.check_cancelled()
            query = WritingQuery(row.requested_by, row.requested_from, f"erase {_subject(row)}")
            log_index = await self._eraser.commit(lambda catalog: [self._plan(row, graph, keys, catalog)], query, job)
        job.row = replace(job.row, log_index=log_index, phase="checking vaults and members")
        try:
            await self._check(job, log_index, unread)
            if row.purge:
                await self._purge(job, log_index)
        except RewindError:
            job.row = replace(job.row, remains=list(self._remains()))
            raise
        return replace(job.row, phase=None)

    # -- planning

    def _related(self, row: ErasureJob, graph: TableGraph, keys: Sequence[bytes], catalog: Catalog) -> RelatedTables:
        graph.add_catalog(catalog, self._server.node.applied_index)
        return tables_named(graph, catalog, parse_name(row.table), set(keys).__contains__)

    def _plan(self, row: ErasureJob, graph: TableGraph, keys: Sequence[bytes], catalog: Catalog) -> PlannedErasure:
        related, unique = self._related(row, graph, keys, catalog), sorted(set(keys))
        tables = related.own + related.copies if row.copies else related.own
        earlier = next(iter(ERASURE_LIST.all(catalog).values()), None)
        secret = secrets.token_hex(SECRET_BYTES) if earlier is None else earlier.keys.secret  # one hash per row
        rows = [(table.table_id, key) for table in tables if table.table_id in catalog.tables for key in unique]
        digests, replaced = KeyDigests.of(secret, unique), replaced_uuids(catalog, related.own)
        return PlannedErasure(secrets.token_hex(8), row.table, digests, tables, rows, replaced)

    def _preview(self, job: Job[ErasureJob], graph: TableGraph, keys: Sequence[bytes]) -> None:
        """Describes in the job's row what it erases. Runs in a fiber."""
        row, data = job.row, self._server.replica
        related = self._related(row, graph, keys, data.catalog)
        erased = related.own + related.copies if row.copies else related.own
        for reason in filter(None, (data.read_only.reasons.get(table.table_id) for table in erased)):
            raise RewindError(reason)
        present = {
            table.table_id: {key for key in keys if data.get(table.table_id, key) is not None}
            for table in erased
            if table.table_id in data.catalog.tables
        }

        def describe(table: PastTable) -> ErasedTable:
            rows, is_copy = present.get(table.table_id), table in related.copies
            return ErasedTable(table=str(table.name), is_copy=is_copy, is_dropped=rows is None, rows=len(rows or ()))

        tables = {
            (one.table, one.is_copy): one for one in sorted(map(describe, erased), key=lambda one: -one.is_dropped)
        }
        found = set().union(*(present.get(table.table_id, ()) for table in erased))
        window = self._backups.recovery_window()
        job.row = replace(
            row,
            rows=sum(table.rows for table in tables.values()),
            tables=sorted(tables.values(), key=lambda table: (table.is_copy, table.table)),
            not_there=[at for at, key in enumerate(keys) if key not in found],
            warnings=sorted(set(_spared_warnings(row, related, data.catalog))),
            remains=[] if row.purge else list(self._remains()),
            lost_since=self._oldest_time(None if window is None else window.since_ms) if row.purge else None,
        )

    def _oldest_time(self, window_ms: int | None) -> Timestamp | None:
        """Returns the oldest recovery target, which may be a base backup before a gap."""
        listings = filter(None, map(self._backups.inventory.listing, self._documents.all(VAULTS).values()))
        times = [image.time_ms for listing in listings for image in listing.images]
        oldest_ms = min(filter(None, [window_ms, *times]), default=None)
        return None if oldest_ms is None else Timestamp.at(oldest_ms)

    def _remains(self) -> Iterator[Remainder]:
        now_ms = self._documents.now_ms()
        yield from remains.on_servers(self._server.settings, now_ms)
        for server, state in self._states().items():
            yield from (remains.in_branch(server, name) for name in ([] if state is None else state.branches))
        for vault in self._documents.all(VAULTS).values():
            yield from remains.in_vault(vault, self._backups.inventory.listing(vault), now_ms)

    def _check_purge(self, unread: Sequence[str]) -> None:
        """Raises RewindError if a purge cannot succeed."""
        reasons = [*unread, *(f"Server {name} is unreachable." for name, state in self._states().items() if not state)]
        for vault in self._documents.all(VAULTS).values():
            listing = self._backups.inventory.listing(vault)
            reasons += [f"Vault {vault.name} is paused."] if vault.pause else []
            held = [] if listing is None else [image.image for image in listing.images if image.held]
            reasons += [f"The backup {image} in vault {vault.name} is held." for image in held]
        if reasons:
            raise RewindError(f"Nothing was erased, because a purge is not possible. {' '.join(reasons)}")

    # -- after the log entry

    async def _check(self, job: Job[ErasureJob], log_index: int, unread: Sequence[str]) -> None:
        problems = []
        for vault in self._documents.all(VAULTS).values():
            if error := await self.delivery.deliver(vault):
                problems.append(f"Vault {vault.name} gets the erasure list when it is available again: {error}")
        await self._wait_for_members(job, log_index, lambda state: state.erased_index, problems)
        if problems or unread:
            hint = "Erase again when it can be read, to cover tables that were dropped or copied long ago."
            raise RewindError(" ".join(problems or unread), hint if unread else "")

    async def _purge(self, job: Job[ErasureJob], log_index: int) -> None:
        await self.purges.purge_vaults(job)
        job.check_cancelled()
        await self.purges.request_of_members(log_index)
        problems: list[str] = []
        await self._wait_for_members(job, log_index, lambda state: state.purged_index, problems)
        if problems:
            raise RewindError(" ".join(problems))

    async def _wait_for_members(
        self, job: Job[ErasureJob], log_index: int, reached: Callable[[MemberState], int], problems: list[str]
    ) -> None:
        """Waits until each member has reached the erasure, failed or fallen silent. Adds the latter to `problems`."""
        seconds, waiting = self._backups.launcher.seconds, set(self._states())
        heard_s = dict.fromkeys(waiting, seconds())
        while waiting:
            job.check_cancelled()
            self._member.tick()
            states = self._states()
            for name in sorted(waiting):
                state = states.get(name)
                if name not in states or (state is not None and reached(state) >= log_index):
                    waiting.remove(name)
                elif state is None and seconds() - heard_s[name] > MEMBER_TIMEOUT_S:
                    problems.append(f"Server {name} is unreachable, and completes it when it returns.")
                    return
                elif state is not None and state.failed_index >= log_index:
                    problems.append(f"Server {name} keeps trying: {state.error}")
                    return
                elif state is not None:
                    heard_s[name] = seconds()
                    job.row = replace(job.row, phase=f"{name}: {state.phase}" if state.phase else job.row.phase)
            await self._backups.context.sleeper.sleep(POLL_S)

    def _states(self) -> dict[str, MemberState | None]:
        """The state of each member, by name."""
        return {one.name: self._member.state_of(member_id) for member_id, one in self._server.cluster.members.items()}

    def forget_keys(self) -> None:
        """Drops the keys of jobs that were cancelled before they started, or that another leader has ended."""
        jobs = self._documents.all(ERASURES) if self.keys else {}
        if not self._server.replica.catalog_lock.is_locked:  # otherwise a job may be on its way into the catalog
            for job_id in [job_id for job_id in self.keys if job_id not in jobs or jobs[job_id].finished]:
                del self.keys[job_id]


def _spared_warnings(job: ErasureJob, related: RelatedTables, catalog: Catalog) -> Iterator[str]:
    """Names the tables that may hold the rows, and that the erasure leaves alone."""
    spared = [(table, f"was once named {job.table}") for table in related.namesakes]
    spared += [(table, f"is a copy of {job.table}") for table in related.copies if not job.copies]
    for table, why in spared:
        if table.table_id in catalog.tables:
            yield f"{table.name} {why}, and keeps its rows and their past."
        else:
            yield f"The dropped table {table.name} {why}, and keeps the past of its rows."
    for name in older_copies(catalog, parse_name(job.table), related):
        yield f"{name} may be a copy of {job.table} that was restored earlier, and keeps its rows and their past."


def _subject(job: ErasureJob) -> str:
    return f"{plural(job.key_count, 'key')} in {job.table}"


def describe_erasure(job: ErasureJob) -> LogEvent:
    """Describes a finished erasure for `backup_log`."""
    outcome = "failed" if job.state != SUCCESSFUL else "planned" if job.dry_run else "successful"
    reason = "" if job.error is None else f": {job.error}"
    fields = {name: getattr(job, name) for name in ("name", "rows", "log_index", "purge", "seconds", "error")}
    message = f"erasure {outcome}: {_subject(job)}, by {job.requested_by}{reason}"
    return LogEvent(f"erasure {outcome}", message, {**fields, "erasure": job.id})
