"""Carries out `rewinddb demote` and `rewinddb promote` on the leader of a running cluster.

A demotion makes the cluster read-only and archives its last write, so that a standby can take over without loss. A
promotion makes it the current cluster by writing a new claim, which fences the others. Both are safe to repeat.

    demote     check the vaults ──► let writers finish ──► close the gate, commit ──► wait until it is archived
    promote    check the vaults and --discard ──► claim in all vaults ──► commit, open the gate

For example, production is cluster A, and B is its standby. `demote` closes A's gate for writes, and returns once the
vaults have A's last entry. Promoting B then writes the *claim* with the next number, and A is B's *predecessor*. Had A
gone on writing, it would be a *rival*, whose writes B lacks, and the promotion would need `--discard A`.

Invariant: a new leader continues a demotion, but never a promotion, which may fence another cluster and so must not
happen when its operator has left.
"""

from collections.abc import Iterable, Iterator, Sequence
from functools import partial
from typing import Final

from msgspec import UNSET

from rewinddb.backup.service.documents import BACKUPS, VAULTS, VaultDocument, new_backup
from rewinddb.backup.service.replicated_source import Resumption
from rewinddb.backup.service.service import BackupService
from rewinddb.backup.service.succession.fence import Fence
from rewinddb.backup.service.succession.request import DEMOTE, RoleChange
from rewinddb.backup.service.succession.rivals import Rivals, promote_command
from rewinddb.backup.service.succession.running_writers import RunningWriters
from rewinddb.backup.service.succession.vault_jobs import FamilyView, InspectFamily, VaultClaim, WriteClaims
from rewinddb.backup.service.vault_progress import VaultBehind
from rewinddb.backup.vaults.archiving.writers import ServerJob
from rewinddb.backup.vaults.format.claims import Claim, ClaimName
from rewinddb.backup.vaults.planning.lineage import ID_DIGITS, Relative, build_claim
from rewinddb.model.catalog import Catalog
from rewinddb.model.documents import replace
from rewinddb.model.errors import RewindError
from rewinddb.model.log.effect import Effect
from rewinddb.model.succession import handover_of
from rewinddb.server.jobs.queue import STEPPED_DOWN, Job, SteppedDown

CATCH_UP_TIMEOUT_S: Final = 10.0  # before a demotion stops writes
ARCHIVE_TIMEOUT_S: Final = 60.0
MAX_PROMOTION_WAIT_MS: Final = 120_000  # in the queue, behind a demotion
COPY_WARNING: Final = (
    " This cluster was started from its data. If that one is production and this one a copy, do not: restart this "
    "one with `rewinddb serve --as-new-cluster` instead."
)


class RoleChanger:
    """Runs the jobs of `rethinkdb.role_changes`."""

    def __init__(self, backups: BackupService, fence: Fence, rivals: Rivals, writers: RunningWriters) -> None:
        self._backups = backups
        self._documents = backups.documents
        self._fence = fence
        self._rivals = rivals
        self._writers = writers
        self._writer = ServerJob(backups.context.data_dir)

    async def run(self, job: Job[RoleChange]) -> RoleChange:
        return await (self._demote if job.row.action == DEMOTE else self._promote)(job)

    # -- demotion

    async def _demote(self, job: Job[RoleChange]) -> RoleChange:
        # A repeated command, or a new leader, finds the demotion committed and only waits for the vaults.
        if not self._fence.stored.is_demoted:
            await job.wait_for(self._check_demotion(job))
            async with self._writers.finished(partial(self._check_still_current, job)):
                job.disable_cancel()
                await self._fence.demote()
        stop_index = self._fence.stored.stop_index
        if all(vault.pause for vault in self._vaults()):
            raise RewindError("The cluster is demoted, but no vault is archiving.", "Resume one, and repeat this.")
        if behind := await self._archive(stop_index, ARCHIVE_TIMEOUT_S):
            raise RewindError(
                f"The cluster is demoted, but {_describe(behind)}",
                "Repeat `rewinddb demote` once that is repaired, or reverse it with `rewinddb promote`.",
            )
        return replace(job.row, log_index=stop_index)

    async def _check_demotion(self, job: Job[RoleChange]) -> None:
        """Raises RewindError unless the vaults would let the demotion finish, and let a promotion reverse it."""
        if all(vault.pause for vault in self._vaults()):
            raise RewindError(
                "No vault is archiving, so no standby could take over.",
                "Add one with `rewinddb vault add`, or resume it.",
            )
        views = await self._inspect()
        self._check_still_current(job)
        for view in views.values():
            if view.lease_error:
                raise RewindError(view.lease_error)
        # The vaults catch up while writes are still accepted. Otherwise a slow vault would leave this cluster
        # read-only, and its standby unable to take over without loss.
        if behind := await self._archive(self._backups.state.archivable_index, CATCH_UP_TIMEOUT_S):
            raise RewindError(f"The cluster is not demoted, because {_describe(behind)}")

    def _check_still_current(self, job: Job[RoleChange]) -> None:
        job.check_cancelled()
        if not self._documents.is_leader():
            raise SteppedDown(STEPPED_DOWN)
        if (replacement := self._fence.state.replaced_by) is not None:
            raise RewindError(f"The cluster {replacement.cluster_id} has already replaced this one.")

    # -- promotion

    async def _promote(self, job: Job[RoleChange]) -> RoleChange:
        waited_ms = self._documents.now_ms() - 1000 * job.row.requested.epoch_time
        if job.row.attempt or waited_ms > MAX_PROMOTION_WAIT_MS:
            raise RewindError("The promotion was interrupted.", "Run `rewinddb promote` again.")
        views = await job.wait_for(self._inspect())
        inspected = (vault for vault in self._vaults() if vault.id in views)
        relatives = [(vault, one) for vault in inspected for one in views[vault.id].standing.relatives]
        self._check_discarded(job.row.discard, views.values(), relatives)
        unrestored = self._rivals.describe_unrestored(relatives)
        if any(view.lease_error for view in views.values()) and not self._fence.state.is_current:
            with self._backups.archiver.resumed():  # it takes the lease over, as after a move of the data directory
                await job.wait_for(self._archive(self._backups.state.archivable_index, ARCHIVE_TIMEOUT_S))
        source = self._backups.replicated
        resumption = Resumption() if source is None else await source.prepare_resumption(job)
        state, content = self._fence.state, self._claim_content(job.row.discard, list(views.values()))
        request = WriteClaims(
            claims=[self._claim_in(vault, views[vault.id], content) for vault in self._vaults() if vault.id in views],
            succession=state,
            above=max(state.number, state.replaced_by.number if state.replaced_by else 0),
            writer=self._writer,
        )
        job.disable_cancel()
        # A written claim fences other clusters at once. If the job could be cancelled between that and the commit
        # below, it might leave every cluster read-only.
        won = await self._backups.tasks.wait_for(self._backups.launcher.start(request))
        warnings = [*resumption.warnings, *filter(None, [unrestored])]
        row = replace(job.row, claim=won.number, resumed_source=resumption.url, warnings=warnings)

        def effects(catalog: Catalog) -> list[Effect]:
            backup = new_backup(won.emptied, self._documents.now_ms(), row.requested_by)
            queued = [BACKUPS.put(catalog, backup.id, backup)] if won.emptied else []
            return [
                *self._fence.promotion_effects(won.number, catalog),
                replace(handover_of(catalog, state.cluster_id), claim=content, number=won.number).put(catalog),
                *_confirm_places(catalog),
                *queued,
                *resumption.effects(catalog),
                *job.finish(row, catalog),
            ]

        await self._documents.change(effects)
        self._rivals.invalidate()
        return row

    def _check_discarded(
        self, prefixes: Sequence[str], views: Iterable[FamilyView], relatives: Sequence[tuple[VaultDocument, Relative]]
    ) -> None:
        """Raises RewindError unless --discard names every cluster whose writes are given up, and no unknown one."""
        state = self._fence.state
        required = self._rivals.writing_predecessors()
        if state.replaced_by:
            required.add(state.replaced_by.cluster_id)
        known = set(required)
        for view in views:
            required |= {one.cluster_id for one in view.standing.relatives if one.is_rival}
            earlier = {state.predecessor, *(one.cluster_id for one in view.standing.relatives if one.is_predecessor)}
            # Only an old claim of a predecessor needs no --discard. If A was promoted again after its successor B, then
            # promoting B gives up A's new writes, although A is a predecessor.
            if (newest := view.newest) and (newest.number > state.number or newest.cluster_id not in earlier):
                required.add(newest.cluster_id)
            known |= {*view.holders, *(one.cluster_id for one in view.standing.relatives)}
        required.discard(state.cluster_id)
        if missing := sorted(one for one in required if not one.startswith(tuple(prefixes))):
            warning = COPY_WARNING if state.predecessor in missing or state.family in missing else ""
            rescue = self._rivals.rescue_advice(pair for pair in relatives if pair[1].cluster_id in missing)
            raise RewindError(
                f"This would replace the cluster {' and '.join(missing)}, whose writes are not in this one. "
                f"{rescue}".rstrip(),
                f"To make it read-only and discard those writes, run `{promote_command(required)}`.{warning}",
            )
        for prefix in prefixes:
            if not any(one.startswith(prefix) for one in known - {state.cluster_id}):
                raise RewindError(f"No vault shows another cluster {prefix}.", "`rewinddb status` names the rivals.")

    def _claim_content(self, prefixes: Sequence[str], views: Sequence[FamilyView]) -> Claim:
        """Builds the claim of this promotion.

        An operator has confirmed this cluster, so the claim settles the earlier handovers. It stops at a predecessor
        that --discard names, because that one has writes of its own which may still be needed.
        """
        state, standings = self._fence.state, [view.standing for view in views]
        earlier = handover_of(self._documents.catalog(), state.cluster_id).claim or Claim()
        lines = [earlier.ancestors, *(one.ancestors for one in standings)]
        others = (one.cluster_id for standing in standings for one in standing.relatives)
        named = {prefix[:ID_DIGITS] for prefix in prefixes}
        return build_claim(state.predecessor, lines, others, lambda one: one not in named)

    def _claim_in(self, vault: VaultDocument, view: FamilyView, content: Claim) -> VaultClaim:
        newest = view.newest
        noted = None if newest is None else ClaimName(self._fence.state.family, newest.number, newest.cluster_id)
        return VaultClaim(vault.ref, noted, content)

    # -- vaults

    def _vaults(self) -> list[VaultDocument]:
        return list(self._documents.all(VAULTS).values())

    async def _inspect(self) -> dict[str, FamilyView]:
        """Returns what each vault shows of the family, by vault ID. Paused vaults are read too, but cannot fence."""
        views = {}
        for vault in self._vaults():
            request = InspectFamily(vault=vault.ref, succession=self._fence.stored, writer=self._writer)
            try:
                views[vault.id] = await self._backups.tasks.run(request)
            except RewindError as error:
                raise RewindError(
                    f"Vault {vault.name} cannot be read. {error.message}",
                    f"Repair it, or give it up with `rewinddb vault remove {vault.name}`.",
                ) from error
            if not vault.pause:
                self._fence.on_claim(vault.id, views[vault.id].newest)
        return views

    async def _archive(self, log_index: int, timeout_s: float) -> list[VaultBehind]:
        """Waits until the vaults have an entry, and returns those that still lack it after the timeout."""
        behind = await self._backups.progress.wait_for(log_index, timeout_s)
        if not self._documents.is_leader():
            raise SteppedDown(STEPPED_DOWN)
        return behind


def _confirm_places(catalog: Catalog) -> Iterator[Effect]:
    """Yields the effects that accept each vault as it is, even if it lacks the predecessor (see `vault_places`)."""
    for key, vault in VAULTS.all(catalog).items():
        if vault.expected is not UNSET and vault.place_problem:
            yield VAULTS.put(catalog, key, replace(vault, expected=replace(vault.expected, is_waived=True)))


def _describe(behind: Sequence[VaultBehind]) -> str:
    first = behind[0]
    return f"vault {first.name} lacks the log entries {first.first_index} to {first.last_index}. {first.error}".strip()
