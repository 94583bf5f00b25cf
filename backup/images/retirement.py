"""Deletes the backups of a cluster's predecessors, for retention, for a deletion by name, and for a purge.

A replaced cluster no longer runs, so its backups would stay forever unless its successor *retired* them. But the
successor may be a rehearsal, and those backups may be all that production has.

Invariant: nothing of a predecessor is deleted unless `Lineage.protections` allows it, the predecessor has stopped
writing, and the cluster can be restored from a verified backup of its own. Labels, claims, holds and erasure lists
stay. Each location records how far its log was deleted before anything is.
"""

from collections.abc import Collection, Iterable, Sequence
from dataclasses import replace
from functools import partial
from typing import Final, NamedTuple

from rewinddb.backup.images.consolidation import make_full
from rewinddb.backup.images.expire import (
    ExpiryResult,
    cap_at_log_end,
    damage_error,
    delete_image,
    dependants_first,
    expire,
    list_checked,
    retire_images,
    unlisted_images,
)
from rewinddb.backup.images.integrity import Progress, find_damaged
from rewinddb.backup.images.purge import purge_all, purge_before
from rewinddb.backup.vaults.format.key_filters import filter_name, summary_name
from rewinddb.backup.vaults.format.manifest import ImageManifest, SliceName
from rewinddb.backup.vaults.format.sealing import UnknownKey
from rewinddb.backup.vaults.format.vault import VaultUnavailable
from rewinddb.backup.vaults.format.vault_contents import (
    IMAGES,
    VaultContents,
    list_chain,
    read_manifest,
    record_expired_index,
    unfinished_images,
)
from rewinddb.backup.vaults.format.writable import WritableVault
from rewinddb.backup.vaults.inheritance.predecessors import Predecessors, find_predecessors
from rewinddb.backup.vaults.inheritance.stopped import find_writers
from rewinddb.backup.vaults.lifecycle.joined_retention import Generation, JoinedPlan, plan_joined_expiry
from rewinddb.backup.vaults.lifecycle.retention import RetentionPolicy, StillRequired, plan_expiry
from rewinddb.backup.vaults.planning.history_choice import select_history
from rewinddb.backup.vaults.planning.lineage import ClusterArchive
from rewinddb.backup.vaults.planning.recovery_target import find_image
from rewinddb.backup.vaults.planning.restorable import survey
from rewinddb.model.log.effect_types import PutSystem
from rewinddb.model.succession import HANDOVER

NO_OWN_BACKUP: Final = "this cluster has no base backup of the whole server yet"
NOT_SELECTED: Final = "the URL names only one cluster"


class _Deletion(NamedTuple):
    """What expires at one predecessor. Its log is deleted up to `log_index`.

    `last` is its last backup, if that is incremental and the only one that the policy keeps. No full backup will ever
    end that chain, so it is made full, and its ancestors expire.
    """

    generation: Generation
    images: list[str]
    leftovers: list[str]
    segments: list[SliceName]
    log_index: int
    last: ImageManifest | None = None

    @property
    def ancestors(self) -> list[str]:
        return [] if self.last is None else [one.image for one in self.last.ancestors]


def expire_history(
    vault: WritableVault,
    policy: RetentionPolicy,
    now_ms: int,
    dry_run: bool = False,
    running_since_ms: int | None = None,
    progress: Progress = lambda what, done, total: None,
    *,
    retires: bool = True,
) -> ExpiryResult:
    """Applies a retention policy to a cluster and its predecessors, as `expire` does to one location.

    If `retires` is false, the predecessors' backups count towards the policy, but none of them is deleted.
    """
    expire_own = partial(expire, vault, policy, now_ms, dry_run, running_since_ms, progress)
    predecessors = None if policy.is_empty else find_predecessors(vault)
    if predecessors is None or not predecessors.inherited:
        return expire_own(is_successor=predecessors is not None)
    own = list_checked(vault)[0]
    now_ms, uptime_s = cap_at_log_end(vault, own, now_ms), _recorded_uptime_s(own)
    reasons = _protections(predecessors, own)
    reasons = reasons if retires else dict.fromkeys(reasons, NOT_SELECTED)
    generations = [*_list_generations(predecessors, reasons), Generation(predecessors.own, own)]
    is_measured = predecessors.lineage.held_claim(predecessors.own) is not None
    plan = plan_joined_expiry(generations, policy, now_ms, uptime_s if is_measured else None)
    expiring = plan_expiry(own.images, (), (), policy, now_ms).images  # by its own clock
    is_own_oldest_kept = all(one.image not in expiring for one in own.images if one.is_whole_server)
    plan = plan._replace(justifying=plan.justifying.difference(expiring))
    result = expire_own(keeps_log=plan.position < len(generations) - 1 and is_own_oldest_kept, is_successor=True)

    def deletions() -> list[_Deletion]:
        planned = (_plan_deletion(one, position, plan) for position, one in enumerate(generations[:-1]))
        due = (one for one in planned if one.images or one.segments or one.leftovers or one.last)
        return [one for one in due if not reasons[one.generation.archive.cluster_id]]

    if deletions():
        _check_remainder(predecessors, generations, plan, dry_run, progress)
        unprotected = [one.archive for one in generations[:-1] if not reasons[one.archive.cluster_id]]
        for writer in find_writers(vault, [one for one in unprotected if one.has_data], progress):
            _protect(predecessors, writer, reasons, _still_writing(writer))
    for one in (due := deletions()):
        _check_listing(predecessors, one.generation)
    if not dry_run:
        _delete(predecessors, due, progress)
    return _report(result, generations[:-1], due, plan, reasons)


def check_retirable(predecessors: Predecessors, archive: ClusterArchive, progress: Progress) -> None:
    """Raises StillRequired unless an operator may delete backups of this predecessor."""
    reason = _protections(predecessors, list_checked(predecessors.vault)[0])[archive.cluster_id]
    _check_deletable(predecessors, {archive: reason}, progress)


def purge_history(vault: WritableVault, image: str, cluster_ids: Collection[str], progress: Progress) -> list[str]:
    """Deletes the history before the backup `image`, and all backups and log of the predecessors `cluster_ids`.

    Returns the names of the deleted backups. Raises RewindError.
    """
    predecessors, deleted = find_predecessors(vault), purge_before(vault, image, progress)
    if predecessors is None:
        return deleted
    record_expired_index(vault, read_manifest(vault, image).log_index)
    reasons = _protections(predecessors, list_checked(vault)[0])
    for missing in set(cluster_ids) - reasons.keys():
        raise VaultUnavailable(f"{predecessors.lineage.url} no longer lists the cluster {missing}.", "Purge again.")
    chosen = [one.archive for one in predecessors.inherited if one.archive.cluster_id in cluster_ids]
    _check_deletable(predecessors, {one: reasons[one.cluster_id] for one in chosen}, progress)
    for archive in (one for one in chosen if one.last_index):
        record_expired_index(predecessors.open(archive), archive.last_index)
    for archive in chosen:
        deleted += purge_all(predecessors.open(archive), progress)
    return deleted


def _check_deletable(predecessors: Predecessors, reasons: dict[ClusterArchive, str], progress: Progress) -> None:
    """Raises StillRequired if there is a reason to keep one of these predecessors, or if one still writes."""
    if not any(reasons.values()):
        writers = find_writers(predecessors.vault, [one for one in reasons if one.has_data], progress)
        reasons = {one: _still_writing(one) for one in writers}
    for archive, reason in reasons.items():
        if reason:
            raise StillRequired(f"The backups of the cluster {archive.short_id} in {archive.url} stay: {reason}.")


def _still_writing(archive: ClusterArchive) -> str:
    return f"the cluster {archive.short_id} still writes to the vault"


def _recorded_uptime_s(own: VaultContents) -> int:
    """Returns `Handover.uptime_s` as of the cluster's newest backup, which a tool without a server can read too."""
    for image in [one for one in own.images if one.is_whole_server][-1:]:
        for put in PutSystem.among(image.catalog):
            if (
                put.collection == HANDOVER.name
                and (one := HANDOVER.decode(put.document)).cluster_id == image.cluster_id
            ):
                return one.uptime_s
    return 0


def _protections(predecessors: Predecessors, own: VaultContents) -> dict[str, str]:
    reasons = predecessors.protections(_recorded_uptime_s(own))
    has_backup = any(one.is_whole_server and one.image not in own.damage for one in own.images)
    return {key: reason or ("" if has_backup else NO_OWN_BACKUP) for key, reason in reasons.items()}


def _protect(predecessors: Predecessors, archive: ClusterArchive, reasons: dict[str, str], reason: str) -> None:
    """Adds a reason to keep a predecessor, and with it the older ones."""
    for one in (archive, *predecessors.lineage.predecessors(archive)):
        reasons[one.cluster_id] = reasons[one.cluster_id] or reason


def _list_generations(predecessors: Predecessors, reasons: dict[str, str]) -> list[Generation]:
    """Lists the predecessors, and protects those that cannot be decrypted."""
    generations = []
    for archive, _, last_index, _ in predecessors.inherited:
        location, contents = predecessors.open(archive), VaultContents((), ())
        try:
            if archive.has_data or location.names(IMAGES):
                contents = list_checked(location)[0]
        except UnknownKey:
            _protect(predecessors, archive, reasons, f"the key of the cluster {archive.short_id} is missing")
        generations.append(Generation(archive, contents, last_index))
    return generations


def _plan_deletion(generation: Generation, position: int, plan: JoinedPlan) -> _Deletion:
    contents = generation.contents
    segments = [*contents.segments, *contents.truncated]
    images = [one.image for one in contents.images if one.image not in plan.kept]
    if position < plan.position:
        ends = (*(one.last_index for one in segments), *(one.log_index for one in contents.images))
        return _Deletion(generation, images, unfinished_images(contents), segments, max(ends, default=0))
    log_index = plan.log_index if position == plan.position else 0
    whole = [one for one in contents.images if one.is_whole_server]
    is_last_alone = [one for one in contents.images if one.image in plan.covered] == whole[-1:]
    last = whole[-1] if log_index and is_last_alone and whole[-1].ancestors else None
    end = min(log_index, generation.archive.last_index - 1)  # the last segment shows how the cluster has ended
    return _Deletion(generation, images, [], [one for one in segments if one.last_index <= end], log_index, last)


def _check_remainder(
    predecessors: Predecessors, generations: Sequence[Generation], plan: JoinedPlan, dry_run: bool, progress: Progress
) -> None:
    """Raises RewindError unless the cluster restores by itself, and the backups that the policy counts are intact."""
    survey(predecessors.vault).plan_latest()
    for archive, contents, _ in generations:
        location = predecessors.vault if archive == predecessors.own else predecessors.open(archive)
        if justifying := [one for one in contents.images if one.image in plan.justifying]:
            known = {one.image: contents.damage[one.image] for one in justifying if one.image in contents.damage}
            for image, reason in (known or find_damaged(location, justifying, progress, not dry_run)).items():
                raise damage_error(location, image, reason)


def _check_listing(predecessors: Predecessors, generation: Generation) -> None:
    """Raises RewindError unless the plan has taken all of a predecessor's backups into account."""
    location, contents = predecessors.open(generation.archive), select_history(generation.contents)
    for manifest, reason in contents.damaged:
        raise damage_error(location, manifest.split("/")[1], reason)
    if generation.archive.images - {one.image for one in contents.images} or unlisted_images(location, contents):
        raise VaultUnavailable(f"Nothing is deleted from {location.url}: its listings differ.", "Try again.")


def _delete(predecessors: Predecessors, deletions: Sequence[_Deletion], progress: Progress) -> None:
    locations = [predecessors.open(one.generation.archive) for one in deletions]
    for location, one in zip(locations, deletions, strict=True):
        if one.log_index > one.generation.contents.expired_index:
            record_expired_index(location, one.log_index)
    for location, one in zip(locations, deletions, strict=True):
        retire_images(location, dependants_first(one.images, one.generation.contents.images), progress)
        for image in one.leftovers:
            delete_image(location, image)
        for done, segment in enumerate(one.segments):
            progress("log", done, len(one.segments))
            location.delete_many([filter_name(segment), summary_name(segment), segment.name])
        if one.last is not None:
            stored = find_image(list_chain(location, one.last), one.last.image)  # the plan has corrected its time
            assert isinstance(stored, ImageManifest)
            make_full(location, stored, progress)
            retire_images(location, dependants_first(one.ancestors, one.generation.contents.images), progress)


def _report(
    own: ExpiryResult,
    generations: Iterable[Generation],
    deletions: Sequence[_Deletion],
    plan: JoinedPlan,
    reasons: dict[str, str],
) -> ExpiryResult:
    """Adds what was deleted and kept of the predecessors to the result for the cluster's own location."""
    kept, notes = dict(own.expiry.kept), []
    for archive, contents, _ in generations:
        reason = reasons[archive.cluster_id]
        for image in (one.image for one in contents.images if reason or one.image in plan.kept):
            kept[image] = plan.kept.get(image, f"it belongs to the cluster {archive.short_id}")
        if reason and archive.has_data:
            notes.append(f"nothing of the earlier cluster {archive.short_id} in {archive.url} is deleted: {reason}")
    deleted = [image for one in deletions for image in (*one.images, *one.ancestors)]
    consolidated = tuple(one.last.image for one in deletions if one.last is not None)
    expiry = replace(
        own.expiry,
        images=(*deleted, *own.expiry.images),
        segments=(*(segment for one in deletions for segment in one.segments), *own.expiry.segments),
        kept={image: reason for image, reason in kept.items() if image not in deleted},
    )
    return ExpiryResult(
        expiry, (*(name for one in deletions for name in one.leftovers), *own.leftovers), tuple(notes), consolidated
    )
