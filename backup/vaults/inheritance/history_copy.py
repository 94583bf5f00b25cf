"""Copies a cluster's whole history to another vault, so that the copy can restore whatever the source can.

After a recovery, that history consists of the cluster's own location, those of its predecessors, and the claims. A
predecessor keeps the location that it has in the destination, or gets a new one below `clusters/`.

If a predecessor has itself archived into the destination, it may still be using that location. Only the holder of the
newest claim adds to it. Any other cluster merely reports what is missing there.
"""

from collections.abc import Iterator
from dataclasses import replace
from functools import partial
from itertools import dropwhile

from rewinddb.backup.vaults.archiving.lease import list_tokens
from rewinddb.backup.vaults.format.claims import copy_claim, list_claims, read_claim
from rewinddb.backup.vaults.format.vault import Vault
from rewinddb.backup.vaults.format.vault_contents import expired_index, list_contents, record_expired_index
from rewinddb.backup.vaults.format.writable import WritableVault
from rewinddb.backup.vaults.inheritance.predecessors import Predecessors, find_predecessors
from rewinddb.backup.vaults.inheritance.spreading import spread_claim
from rewinddb.backup.vaults.lifecycle.concurrent_deletion import repeat_after_deletions
from rewinddb.backup.vaults.lifecycle.copying import CopyResult, Progress, copy_vault
from rewinddb.backup.vaults.planning.forks import list_inherited, with_predecessors
from rewinddb.backup.vaults.planning.lineage import Inherited
from rewinddb.backup.vaults.planning.restorable import Restorable, survey
from rewinddb.backup.vaults.planning.successors import cluster_location, find_misdirection, read_lineage


def copy_history(
    source: WritableVault, target: WritableVault, progress: Progress, running_since_ms: int | None = None
) -> CopyResult:
    """Copies what `target` lacks, and reports as a problem whatever can then be restored only from `source`.

    Does not change `source`. For the other arguments and the errors, see `copy_vault`.
    """
    predecessors = find_predecessors(source)
    # Surveyed before the copy, because the source keeps archiving. Its newer entries would count as missing.
    promised = None if predecessors is None else _survey_history(source, running_since_ms)
    own = partial(copy_vault, source, target, progress, None, running_since_ms)
    results = [repeat_after_deletions(source, own, lambda result: result.problems)]
    if predecessors is not None:
        results += _copy_predecessors(predecessors, target, progress)
    problems = [problem for result in results for problem in result.problems]
    if promised is not None and not problems:
        gaps = promised.lacking_in(_survey_history(target))
        problems += [f"the log indexes {first} to {last} cannot be restored from {target.url}" for first, last in gaps]
    if misdirection := find_misdirection(target):
        problems.append(misdirection)
    images, objects = sum(one.images for one in results), sum(one.objects for one in results)
    return CopyResult(images, objects, sum(one.bytes for one in results), tuple(problems))


def _survey_history(vault: Vault, running_since_ms: int | None = None) -> Restorable:
    """Returns what can be restored from a location and its predecessors."""
    contents = list_contents(vault)
    finished = (one for one in contents.images if running_since_ms is None or one.time_ms < running_since_ms)
    return survey(vault, with_predecessors(vault, replace(contents, images=tuple(finished))))


def _copy_predecessors(predecessors: Predecessors, target: WritableVault, progress: Progress) -> Iterator[CopyResult]:
    there, claim = read_lineage(target.url, target.at), predecessors.lineage.held_claim(predecessors.own)
    others = (one for one in there.archives if one.cluster_id != predecessors.own.cluster_id)
    # Lease tokens distinguish a location in which a cluster has archived from one that an earlier copy has made.
    foreign = {one.url for one in others if list_tokens(target.at(one.url))}
    if foreign and claim is not None:
        if (obstacle := spread_claim(target, claim, progress)) is None:
            foreign.clear()
        else:
            yield _failure(f"the claim is not copied: the cluster {obstacle.cluster_id} {obstacle.reason}")
    for inherited in dropwhile(lambda one: not one.archive.has_data, predecessors.inherited):
        archive, location = inherited.archive, predecessors.open(inherited.archive)
        existing = there.named(archive.cluster_id)
        url = existing.url if existing else cluster_location(target.url, archive.cluster_id, archive.predecessor)
        if url in foreign:
            yield from _compare_only(location, inherited, target.at(url))
            continue
        destination, listing = (
            WritableVault(target.at(url), target.permit),
            partial(list_inherited, inherited=inherited),
        )
        work = partial(copy_vault, location, destination, progress, list_source=listing)
        result = repeat_after_deletions(location, work, lambda result: result.problems)
        yield replace(result, problems=tuple(f"in the cluster {archive.short_id}: {one}" for one in result.problems))
        _explain_gap_after_fork(predecessors.vault, target)
    if not foreign:
        _copy_claims(predecessors, WritableVault(target.at(there.url), target.permit))


def _explain_gap_after_fork(source: Vault, target: WritableVault) -> None:
    """Records that the log between the predecessors and the target's own history has expired, if the source's has.

    The target may keep more than the source. What it lacks after its oldest backup or segment is lost, not expired.
    """
    if (index := expired_index(source)) > expired_index(target):
        own = list_contents(target)
        backups = (one.log_index for one in own.images if one.is_whole_server and one.image not in own.held)
        # Suppose that the source has expired its log up to 500, and the target has a backup at 300. Recording 500 there
        # would make `verify` accept the loss of entries 301 to 500.
        index = min([index, *backups, *(one.first_index - 1 for one in own.segments)])
        if index > own.expired_index:
            record_expired_index(target, index)


def _compare_only(location: Vault, inherited: Inherited, destination: Vault) -> Iterator[CopyResult]:
    """Reports what a predecessor's location in the destination lacks, without writing to it."""
    original = survey(location, list_inherited(location, inherited))
    for first, last in original.lacking_in(survey(destination)):
        yield _failure(
            f"the log indexes {first} to {last} cannot be restored from {destination.url}, which belongs to the "
            f"cluster {inherited.archive.short_id}; only a promoted successor adds to it"
        )


def _copy_claims(predecessors: Predecessors, base: WritableVault) -> None:
    """Copies the family's claims, if the newest one belongs to this cluster or a predecessor.

    The newest goes first, so that an interrupted copy never leads to an earlier holder.
    """
    lineage, own = predecessors.lineage, predecessors.own
    newest, source = lineage.claims.get(own.family), predecessors.vault.at(lineage.url)
    line = {one.cluster_id for one in (own, *lineage.predecessors(own))}
    if newest is None or newest.problem or newest.cluster_id not in line or own.cluster_id in lineage.discarded:
        return
    existing = list_claims(base, own.family)
    for name in reversed(list_claims(source, own.family)):
        is_lacking = not name.is_bid and name.number <= newest.number and name not in existing
        if is_lacking and not (claim := read_claim(source, name)).problem:
            copy_claim(base, name, claim.content)


def _failure(problem: str) -> CopyResult:
    return CopyResult(0, 0, 0, (problem,))
