"""Runs the jobs of the table `erasures`.

    find the tables ──► erase ──► check every vault and member ──► purge the vaults ──► purge the members

A job succeeds only after every vault has returned the list and every member has confirmed. If it fails after the
second step, the rows stay erased, and vaults and members get the list when they return. Restores and undos are held
only during the second step, which uses no vault.
"""

import secrets
from collections.abc import Callable, Collection, Iterator, Sequence
from dataclasses import dataclass, field
from functools import partial
from itertools import chain, product
from typing import Final

from msgspec import UNSET

from rewinddb.backup.service.documents import VAULTS, VaultDocument
from rewinddb.backup.service.service import BackupService
from rewinddb.backup.vaults.archiving.writers import ServerJob
from rewinddb.history.erasure import remains
from rewinddb.history.erasure.delivery import ListDelivery
from rewinddb.history.erasure.eraser import Eraser, PlannedErasure
from rewinddb.history.erasure.job_rows import pending_with_values
from rewinddb.history.erasure.local_purge import required_bytes
from rewinddb.history.erasure.member import MemberErasures, MemberState
from rewinddb.history.erasure.past_tables import PastTables
from rewinddb.history.erasure.purge_runner import PurgeRunner
from rewinddb.history.erasure.queue_holds import holding
from rewinddb.history.erasure.related_tables import Coverage, Relation, TableGraph
from rewinddb.history.erasure.report import Findings, joined_reports
from rewinddb.history.erasure.request import ErasureJob, Remainder
from rewinddb.history.erasure.selected_rows import NamedKeys, SelectedRows
from rewinddb.history.erasure.vault_jobs import FindOtherClusters, OtherCluster
from rewinddb.history.service import HistoryService
from rewinddb.model.documents import replace
from rewinddb.model.erasure import ERASURE_LIST, SECRET_BYTES, ErasureList, KeyDigests
from rewinddb.model.errors import RewindError
from rewinddb.model.key_hashes import key_hash
from rewinddb.model.log.origin import WritingQuery
from rewinddb.model.phased_progress import PhasedProgress
from rewinddb.model.repair_selection import RepairSelection
from rewinddb.model.storage_findings import StorageStatus
from rewinddb.model.succession import handover_of
from rewinddb.model.text.formatting import format_size
from rewinddb.model.values.keys import primary_key_bytes
from rewinddb.server.context import ServerContext
from rewinddb.server.data.receipt_cleanup import forget_erased_results
from rewinddb.server.jobs.documents import Timestamp
from rewinddb.server.jobs.queue import Job
from rewinddb.storage.engine_activity import is_compacting
from rewinddb.storage.wiping import COMPACTION_WAIT_S, DELETION_S

BACKUP_WEIGHT: Final = 2  # the time of a purge's full backup, relative to that of rewriting the storage files
POLL_S: Final = 0.1
REPORT_DELAY_S: Final = 3.0  # until each member has measured its room for a purge, and reported it
MEMBER_TIMEOUT_S: Final = 10.0  # without a status report
KEYS_LOST: Final = "Nothing was erased: the leader that had the keys stopped or stepped down."


@dataclass(slots=True)
class _CountedVersions:
    """The results of `Eraser.count_versions` for the tables that were searched so far."""

    table_ids: set[int] = field(default_factory=set)
    versions: dict[tuple[int, bytes], int] = field(default_factory=dict)
    errors: list[str] = field(default_factory=list)


class ErasureRunner:
    """`selections` has those of the jobs that have not started, by job ID."""

    def __init__(
        self,
        server: ServerContext,
        backups: BackupService,
        history: HistoryService,
        *,
        eraser: Eraser,
        member: MemberErasures,
        delivery: ListDelivery,
        purges: PurgeRunner,
        selections: dict[str, RepairSelection],
    ) -> None:
        self._selections = selections
        self._delivery = delivery
        self._purges = purges
        self._server = server
        self._documents = server.documents
        self._backups = backups
        self._history = history
        self._eraser = eraser
        self._member = member
        self._new_secret = secrets.token_hex(SECRET_BYTES)  # for the first erasure of the cluster
        self._others: dict[str, list[OtherCluster]] = {}  # by vault ID, as the running job has found them

    async def run(self, job: Job[ErasureJob]) -> ErasureJob:
        selection = self._selections.pop(job.id, None)
        if selection is None:
            raise RewindError(KEYS_LOST, "Run it again.")
        backups, history, row = self._backups, self._history, job.row
        job.row = replace(row, phase="finding the tables")
        if selection.where and self._proxied():
            raise RewindError(
                "`where` is not available on a proxy of another cluster.", "Erase the rows by their keys."
            )
        if history.source is not None:
            await history.source.catch_up(job, row.table)
        past = await job.wait_for(self._eraser.read_tables())
        unread = [one.message for one in past.unread]
        self._others = {}
        for vault in self._documents.all(VAULTS).values():
            if not past.is_unread(vault.name):
                await job.wait_for(backups.tasks.refresh_listing(vault), keeps_running=True)
                unread += await job.wait_for(self._find_other_clusters(vault))
        counted = _CountedVersions()
        parts: list[NamedKeys] = [{row.table: list(map(primary_key_bytes, selection.keys or ()))}]
        if selected := selection.where and SelectedRows(self._server, self._eraser, selection.where):
            catalog = self._server.replica.catalog
            parts = await selected.find(job, TableGraph(past.records(catalog), catalog), past.is_unread)
            counted.versions, unread = selected.versions, [*unread, *selected.errors]
        covered, _ = await self._preview(job, past, parts, counted, past.is_unread)
        job.row = selected.describe(job.row) if selected else job.row
        if row.purge:
            await self._wait_for_first_reports(job)
            obstacles = remains.obstacles_to_dropped(chain(*self._others.values())) if row.dropped else ()
            self._check_purge([*unread, *obstacles, *await self._wait_for_room(job, covered)])
        if row.dry_run:
            if history.source is not None:
                await history.source.delete_rows(job, dict.fromkeys(covered, ()))
            return replace(job.row, phase=None, warnings=[*job.row.warnings, *unread])
        job.row = replace(job.row, phase="waiting for restores and undos")
        await self._wait_for_earlier_repairs(job)
        async with holding(self._backups.context, history.restore_queue, history.undo_queue, check=job.check_cancelled):
            _, named = await self._preview(job, past, parts, counted, lambda vault: True)  # they may have made copies
            if row.purge:
                self._check_purge([])
            job.check_cancelled()
            await self._delete_at_source(job, past, parts[0])
            log_index = await self._commit(job, past, parts, named, selected or None)
        job.row = replace(job.row, log_index=log_index, phase="checking vaults and members")
        try:
            await self._check(job, log_index, unread)
            if row.purge:
                await self._purge(job, log_index)
        except RewindError:
            job.row = replace(job.row, remains=[*self._remains(), *self._remains_at_source(covered)])
            raise
        return replace(job.row, phase=None)

    async def _wait_for_earlier_repairs(self, job: Job[ErasureJob]) -> None:
        """A queued job needs its keys and values, so the erasure can remove them from its row only once it has run."""
        earlier = pending_with_values(self._documents.catalog())
        while earlier and (earlier := earlier & pending_with_values(self._documents.catalog())):
            job.check_cancelled()
            await self._backups.context.sleeper.sleep(POLL_S)

    async def _commit(
        self,
        job: Job[ErasureJob],
        past: PastTables,
        parts: Sequence[NamedKeys],
        named: Collection[int],
        selected: SelectedRows | None,
    ) -> int:
        """Erases each part in one entry, and returns the log index of the last."""

        def plan(keys: NamedKeys, graph: TableGraph) -> list[PlannedErasure]:
            return self._plan(job.row, keys if selected is None else selected.without_moved(keys), named, graph)

        job.row = job.row if selected is None else selected.describe(job.row)
        query = WritingQuery(job.row.requested_by, job.row.requested_from, f"erase {job.row.subject}")
        for keys in parts:
            log_index = await self._eraser.commit(past, partial(plan, keys), query, job)
        if selected is not None:
            late = await self._server.fibers.run_task(partial(selected.describe_late_rows, log_index))
            row = selected.describe(job.row)
            job.row = replace(row, incomplete=[*(row.incomplete or ()), *late] or UNSET)
        return log_index

    async def _delete_at_source(self, job: Job[ErasureJob], past: PastTables, keys: NamedKeys) -> None:
        """Replicas are read-only, so their rows must be gone before the entry that erases their past."""
        replicated, proxied, data = self._history.source, self._proxied(), self._server.replica
        if replicated is None or not proxied:
            return
        rows: dict[int, list[bytes]] = {}
        for planned in self._plan(job.row, keys, (), TableGraph(past.records(data.catalog), data.catalog)):
            for table_id, key in planned.rows:
                if table_id in proxied:
                    rows.setdefault(table_id, []).append(key)
        job.row = replace(job.row, phase="deleting the rows in the cluster")
        await replicated.delete_rows(job, rows)
        if await self._server.fibers.run_task(lambda: any(any(self._current_rows([one], rows[one])) for one in rows)):
            raise RewindError("The rows were deleted, but an application wrote them again. Their past was not erased.")

    def _proxied(self) -> dict[int, str]:
        return {} if self._history.source is None else self._history.source.proxied_tables()

    def _remains_at_source(self, covered: Collection[int]) -> list[Remainder]:
        urls = {url for table_id, url in self._proxied().items() if table_id in covered}
        what, until = "its data files, which are not covered", "it overwrites them"
        return [Remainder(where=f"cluster {url}", what=what, until=until) for url in urls]

    # -- planning

    async def _find_other_clusters(self, vault: VaultDocument) -> list[str]:
        """Returns the errors."""
        context = self._backups.context
        uptime_s = handover_of(self._documents.catalog(), context.cluster_id).uptime_s
        request = FindOtherClusters(
            vault=vault.ref, writer=ServerJob(context.data_dir), succession=context.succession, uptime_s=uptime_s
        )
        try:
            self._others[vault.id] = await self._backups.tasks.run(request)
        except RewindError as error:
            return [f"The other clusters in vault {vault.name} cannot be listed: {error.message}"]
        return []

    def _cover(self, row: ErasureJob, name: str, keys: Sequence[bytes], graph: TableGraph) -> list[Coverage]:
        earlier_ids = self._documents.catalog().documents(ERASURE_LIST.name)
        earlier = self._documents.get(ERASURE_LIST, next(iter(earlier_ids), ""))
        secret = self._new_secret if earlier is None else earlier.keys.secret  # one hash per row
        digests = KeyDigests.of(secret, keys)
        return graph.cover_dropped(name, digests) if row.dropped else graph.cover(name, digests, row.copies)

    def _plan(
        self, row: ErasureJob, keys: NamedKeys, named: Collection[int], graph: TableGraph
    ) -> list[PlannedErasure]:
        """Of the undecided tables, the list has only the `named` ones, since they may be all tables."""
        planned = []
        for name, coverage in ((table, one) for table in keys for one in self._cover(row, table, keys[table], graph)):
            own_keys = sorted({key for key in keys[name] if key in coverage.keys})
            rows = [(table_id, key) for table_id in sorted(graph.live & coverage.covered.keys()) for key in own_keys]
            spared = {one: why for one, why in coverage.spared.items() if why is not Relation.UNDECIDED or one in named}
            listed = Coverage(coverage.keys, coverage.primary_key, coverage.covered, spared)
            hashes = {table_id: {key_hash(table_id, key) for key in own_keys} for table_id in coverage.covered}
            planned.append(PlannedErasure(secrets.token_hex(8), name, listed, not row.copies, rows, hashes))
        return planned

    async def _preview(
        self,
        job: Job[ErasureJob],
        past: PastTables,
        parts: Sequence[NamedKeys],
        counted: _CountedVersions,
        skips: Callable[[str], bool],
    ) -> tuple[set[int], set[int]]:
        """Describes the erasure in the job's row. Returns the IDs of the covered tables, and of the named ones.

        Tables that are not in `counted` yet are searched in the history, except in the vaults that it `skips`.
        """
        row, data = job.row, self._server.replica
        graph = TableGraph(past.records(data.catalog), data.catalog)
        earlier = ErasureList(self._documents.all(ERASURE_LIST).values())
        covered, named, reports = set[int](), set[int](), list[ErasureJob]()
        proxied = self._proxied()
        selected = {name for part in parts for name, keys in part.items() if keys and row.where}
        for name, keys in (item for part in parts for item in part.items()):
            planned = self._cover(row, name, keys, graph)
            covered.update(table_ids := [one for coverage in planned for one in coverage.covered])
            for reason in filter(None, (data.admission.read_only.get(one) for one in table_ids if one not in proxied)):
                raise RewindError(reason)
            searched = set[int]().union(*(chain(coverage.covered, coverage.spared) for coverage in planned))
            if keys and not row.where and (new := searched - counted.table_ids):
                job.row = replace(row, phase="counting the versions")
                versions, errors = await job.wait_for(self._eraser.count_versions(new, keys, skips))
                counted.table_ids |= new
                counted.versions |= versions
                counted.errors += errors
            current = await self._server.fibers.run_task(
                partial(set[tuple[int, bytes]], self._current_rows(searched, keys))
            )
            known = {one: counted.versions[one] for one in product(searched, keys) if one in counted.versions}
            findings = Findings(graph, planned, keys, known, current)
            named.update(findings.spared())
            reports.append(findings.describe(replace(row, table=name), earlier, selected))
        row = joined_reports(row, reports) if row.where else reports[0]
        vaults = self._documents.all(VAULTS).values()
        others = [
            one
            for vault in vaults
            for one in remains.of_other_clusters(vault, self._others.get(vault.id, ()), is_purge=True)
        ]
        deleted = [one for vault in vaults for one in remains.in_deleted_objects(vault)]
        if row.dropped:  # the tables may not be dropped there
            deleted += self._remains_in_branches()
            if self._backups.history.is_branch:
                deleted.append(remains.in_parent_server())
        window = self._backups.recovery_window()
        job.row = replace(
            row,
            warnings=[
                *row.warnings,
                *(f"Versions may be missing from the counts. {error}" for error in counted.errors if not past.unread),
                *remains.warnings_of_other_clusters(chain(*self._others.values()), has_keys=not row.dropped),
            ],
            remains=[*(others + deleted if row.purge else self._remains()), *self._remains_at_source(covered)],
            lost_since=self._oldest_time(None if window is None else window.since_ms) if row.purge else None,
        )
        return covered, named

    def _current_rows(self, table_ids: Collection[int], keys: Sequence[bytes]) -> Iterator[tuple[int, bytes]]:
        """Runs in a fiber."""
        data = self._server.replica
        for table_id in table_ids:
            for key in keys:
                if table_id in data.catalog.tables and data.get(table_id, key) is not None:
                    yield table_id, key
            self._server.fibers.maybe_yield()

    def _oldest_time(self, window_ms: int | None) -> Timestamp | None:
        """Returns the oldest recovery target, which may be a base backup before a gap."""
        listings = filter(None, map(self._backups.inventory.listing, self._documents.all(VAULTS).values()))
        times = [image.time_ms for listing in listings for image in listing.images]
        inherited = (other.oldest_ms for other in chain(*self._others.values()))
        oldest_ms = min(filter(None, [window_ms, *times, *inherited]), default=None)
        return None if oldest_ms is None else Timestamp.at(oldest_ms)

    def _remains(self) -> Iterator[Remainder]:
        now_ms = self._documents.now_ms()
        yield from remains.on_servers(self._server.settings, now_ms)
        yield from (remains.in_damaged_files(name) for name, storage in self._storage() if storage.finding)
        yield from (remains.in_rethinkdb_files(*one) for one in self._rethinkdb_directories())
        yield from self._remains_in_branches()
        for vault in self._documents.all(VAULTS).values():
            yield from remains.in_vault(vault, self._backups.inventory.listing(vault), now_ms)
            yield from remains.of_other_clusters(vault, self._others.get(vault.id, ()), is_purge=False)
            yield from remains.in_deleted_objects(vault)

    def _rethinkdb_directories(self) -> list[tuple[str, str]]:
        """(server, directory) wherever RethinkDB's files remain after a conversion."""
        states = self._states().items()
        return [(name, state.rethinkdb_directory) for name, state in states if state and state.rethinkdb_directory]

    def _remains_in_branches(self) -> Iterator[Remainder]:
        for server, state in self._states().items():
            yield from (remains.in_branch(server, name) for name in ([] if state is None else state.branches))

    async def _wait_for_first_reports(self, job: Job[ErasureJob]) -> None:
        """A member that has just started is reachable, but takes a second or so to report its state."""
        cluster, seconds = self._server.cluster, self._backups.launcher.seconds
        until_s = seconds() + MEMBER_TIMEOUT_S
        for member_id in self._member.names():
            while self._member.state_of(member_id) is None and cluster.status_of(member_id) and seconds() < until_s:
                job.check_cancelled()
                await self._backups.context.sleeper.sleep(POLL_S)

    async def _wait_for_room(self, job: Job[ErasureJob], table_ids: Collection[int]) -> list[str]:
        """Names the members that lack the disk space for a purge, even after the running compactions."""
        machine, seconds = self._server.machine, self._backups.launcher.seconds
        began_s = compacted_s = seconds()
        while True:
            needed = required_bytes(machine, table_ids)  # the members have the same rows
            problems = [
                problem
                for name, state in self._states().items()
                if state is not None and (problem := _shortage(name, state, needed))
            ]
            compacted_s = seconds() if is_compacting(machine) else compacted_s
            if not problems or seconds() > min(compacted_s + DELETION_S + REPORT_DELAY_S, began_s + COMPACTION_WAIT_S):
                return problems
            job.check_cancelled()
            await self._backups.context.sleeper.sleep(POLL_S)

    def _check_purge(self, problems: Sequence[str]) -> None:
        """Raises RewindError if a purge cannot succeed."""
        reasons = [
            *problems,
            *(f"Server {name} is unreachable." for name, state in self._states().items() if not state),
            *(f"Server {name} must repair its damaged storage." for name, one in self._storage() if one.is_damaged),
            *(
                f"Server {name} still has RethinkDB's files: delete everything in {directory} except `rewinddb/`."
                for name, directory in self._rethinkdb_directories()
            ),
        ]
        for vault in self._documents.all(VAULTS).values():
            listing = self._backups.inventory.listing(vault)
            reasons += [f"Vault {vault.name} is paused."] if vault.pause else []
            held = [] if listing is None else [image.image for image in listing.images if image.held]
            held += [image for other in self._others.get(vault.id, ()) for image in other.held]
            reasons += [f"The backup {image} in vault {vault.name} is held." for image in held]
        if reasons:
            raise RewindError(f"Nothing was erased, because a purge is not possible. {' '.join(reasons)}")

    # -- after the log entry

    async def _check(self, job: Job[ErasureJob], log_index: int, unread: Sequence[str]) -> None:
        problems = []
        for vault in self._documents.all(VAULTS).values():
            if error := await job.wait_for(self._delivery.deliver(vault), keeps_running=True):
                problems.append(f"Vault {vault.name} gets the erasure list when it is available again: {error}")
        await self._wait_for_members(job, log_index, lambda state: state.erased_index, problems)
        if problems or unread:
            hint = "Erase again when it can be read, to cover tables that were dropped or copied long ago."
            raise RewindError(" ".join(problems or unread), hint if unread else "")

    async def _purge(self, job: Job[ErasureJob], log_index: int) -> None:
        emptied = {key: [one.cluster_id for one in found if not one.protection] for key, found in self._others.items()}
        weights = {"backup": BACKUP_WEIGHT if self._documents.all(VAULTS) else 0, "members": 1}
        progress = PhasedProgress(lambda _, done, total: job.progress(100 * done / total, job.row.rows, 0), weights)
        server = self._server
        await server.fibers.run_task(partial(forget_erased_results, server.replica, server.machine, server.fibers))
        await self._purges.purge_vaults(job, emptied, lambda percent: progress("backup", percent, 100))
        job.check_cancelled()
        await self._purges.request_of_members(log_index)
        problems: list[str] = []
        on_percent = partial(progress, "members", total=100)
        await self._wait_for_members(job, log_index, lambda state: state.purged_index, problems, on_percent)
        if problems:
            raise RewindError(" ".join(problems))

    async def _wait_for_members(
        self,
        job: Job[ErasureJob],
        log_index: int,
        reached: Callable[[MemberState], int],
        problems: list[str],
        on_percent: Callable[[float], None] = lambda percent: None,
    ) -> None:
        """Waits until each member has reached the erasure, failed or fallen silent. Adds the latter to `problems`.

        `on_percent` receives the progress of the slowest member's purge.
        """
        seconds, waiting = self._backups.launcher.seconds, set(self._states())
        heard_s = dict.fromkeys(waiting, seconds())
        while waiting:
            job.check_cancelled()
            self._member.tick()
            states = self._states()
            running = (one for one in map(states.get, waiting) if one is not None and reached(one) < log_index)
            on_percent(min((one.percent if one.phase else 0 for one in running), default=0))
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
        return {name: self._member.state_of(member_id) for member_id, name in self._member.names().items()}

    def _storage(self) -> Iterator[tuple[str, StorageStatus]]:
        """The name of each member that reports on its storage, and that report."""
        for member_id, name in self._member.names().items():
            if (status := self._server.cluster.status_of(member_id)) and status.storage:
                yield name, status.storage


def _shortage(server: str, state: MemberState, own_bytes: int) -> str:
    """Describes a member's lack of disk space for a purge, or returns ""."""
    needed, count = state.purge_bytes(own_bytes), len(state.branch_bytes)
    if state.spare_bytes is None or needed <= state.spare_bytes:
        return ""
    branches = f" with its {count} {'branch' if count == 1 else 'branches'}" if count else ""
    return (
        f"Rewriting the storage files of server {server}{branches} takes about {format_size(needed)} of disk space, "
        f"but it can spare only {format_size(state.spare_bytes)}."
    )
