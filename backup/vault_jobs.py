"""The handlers of the one-shot workers that operate on a vault. `vault_requests` describes their requests.

A handler returns only after it has read back what it wrote.
"""

import os
import time
from collections.abc import Callable
from functools import partial
from typing import Any, Final

from msgspec import UNSET

from rewinddb.backup import vault_requests
from rewinddb.backup.images.capture import capture as capture_image
from rewinddb.backup.images.consolidation import consolidate as consolidate_chains
from rewinddb.backup.images.expire import delete_failed_image
from rewinddb.backup.images.image_loading import Progress
from rewinddb.backup.images.named_deletion import delete_images
from rewinddb.backup.images.retirement import check_retirable, expire_history
from rewinddb.backup.recovery.backups.incremental import capture_incremental
from rewinddb.backup.recovery.backups.synthesis import synthesise as synthesise_image
from rewinddb.backup.recovery.checks.verify_history import verify_history
from rewinddb.backup.stores.factory import import_client
from rewinddb.backup.vaults.archiving.writers import writing_to
from rewinddb.backup.vaults.format.access import open_vault
from rewinddb.backup.vaults.format.erasure_list import read_erasures
from rewinddb.backup.vaults.format.locations import local_directory
from rewinddb.backup.vaults.format.manifest import ImageSummary, image_name, summarize_image
from rewinddb.backup.vaults.format.sealing import UnknownKey, digest
from rewinddb.backup.vaults.format.vault import Label, NotInVault, ObjectArchived, Vault, VaultUnavailable
from rewinddb.backup.vaults.format.vault_contents import finished_name, list_contents, manifest_name, read_manifest
from rewinddb.backup.vaults.format.writable import WritableVault
from rewinddb.backup.vaults.inheritance.history_copy import copy_history
from rewinddb.backup.vaults.inheritance.predecessors import Predecessors, find_predecessors
from rewinddb.backup.vaults.lifecycle import holds
from rewinddb.backup.vaults.lifecycle.concurrent_deletion import repeat_after_deletions
from rewinddb.backup.vaults.lifecycle.tombstones import deleted_images
from rewinddb.backup.vaults.planning.inventory import VaultListing, list_vault
from rewinddb.backup.vaults.planning.lineage import ClusterArchive
from rewinddb.backup.vaults.planning.restorable import confirm_written
from rewinddb.backup.vaults.planning.successors import claim_location, find_misdirection
from rewinddb.model.errors import RewindError, UnfitArchive
from rewinddb.server.jobs.pipe import SimplePipe, WorkerPipe
from rewinddb.storage.checkpoint_reader import CheckpointReader

ERASURE_WAIT_S: Final = 15  # a server archives an erasure's entry and writes the list independently
PROGRESS_PHASES: Final = frozenset({"log", "files", "objects", "indexes"})  # progress phases other than "rows"


def progress_reporter(pipe: SimplePipe) -> Progress:
    """Returns a callback that reports (what, done, total) to the server."""
    return lambda what, done, total: pipe.step(what if what in PROGRESS_PHASES else "rows", done, total)


def capture(
    request: vault_requests.CaptureImage, pipe: WorkerPipe[vault_requests.VaultOpened, vault_requests.WriteImage]
) -> vault_requests.CapturedImage:
    opened = open_vault(request.vault.access)
    is_known = request.vault.is_known or request.label is not None  # only the leader claims a vault
    claim_location(
        request.writer.attach(opened), request.cluster_id, is_known, int(time.time() * 1000), request.ancestry
    )
    label = opened.label()
    if request.label is not None:
        _check_label(opened, label, request.label)
    with writing_to(opened, request.writer) as vault:
        pipe.send(vault_requests.VaultOpened(label))
        while (command := pipe.latest_command(timeout_s=60)) is None:
            pass  # this process exits if the server does
        with CheckpointReader(command.checkpoint) as checkpoint:
            if command.incremental is None:
                captured, reason = capture_image(checkpoint, vault, command.image, pipe.progress), ""
            else:
                captured, reason = capture_incremental(
                    checkpoint, vault, command.image, command.incremental, pipe.progress
                )
        _finish_image(vault, command.image.image, command.hold)
        return vault_requests.CapturedImage(summarize_image(captured.manifest), captured.sha256, reason)


def confirm_image(request: vault_requests.ConfirmImage, pipe: SimplePipe) -> vault_requests.CapturedImage | None:
    vault = request.writer.attach(request.vault.open())  # the lease is needed only if something remains to be written
    for image in reversed(list_contents(vault).images):
        if (image.log_index, list(image.selection), image.parent) == (request.log_index, request.selection, None):
            confirm_written(vault, image)
            vault.put_marker(finished_name(image.image))
            _finish_image(vault, image.image, request.hold)
            sha256 = digest(vault.get_stored(manifest_name(image.image)))
            return vault_requests.CapturedImage(summarize_image(image), sha256)
    return None


def _finish_image(vault: WritableVault, image: str, is_held: bool) -> None:
    if is_held:
        try:
            holds.hold(vault, image)
        except RewindError as error:
            try:
                delete_failed_image(vault, image)  # a backup that is reported as failed must not be listed
            except RewindError as second:
                raise RewindError(
                    f"The base backup {image} is stored, but could be neither held nor deleted. {error} {second}"
                ) from error
            raise
    _check_erasure_list(vault, image)


def check_access(request: vault_requests.CheckAccess, pipe: SimplePipe) -> None:
    vault = open_vault(request.vault.access)
    _check_label(vault, vault.label(), request.label)
    directory = local_directory(vault.url)
    if directory is not None and not os.access(directory, os.W_OK):
        raise VaultUnavailable(
            f"{vault.url} is not writable on this server.", "Give the server's OS user write permission."
        )


def probe(request: vault_requests.ProbeVault, pipe: SimplePipe) -> None:
    import_client(request.vault.access.url)
    pipe.progress("request", 0, 0)
    open_vault(request.vault.access).label()


def look(request: vault_requests.ListVault, pipe: SimplePipe) -> VaultListing:
    return list_vault(request.vault.open(is_patient=False), request.known_mark)


def find_deleted(request: vault_requests.FindDeleted, pipe: SimplePipe) -> list[str]:
    vault = request.vault.open()
    found = deleted_images(vault, (one for one in request.images if one not in request.inherited))
    for url in sorted(set(request.inherited.values())):
        location, images = vault.at(url), [one for one, at in request.inherited.items() if at == url]
        found += deleted_images(location, images)
        found += [one for one in images if one not in found and _lacks_key(location, one)]
    return found


def expire(request: vault_requests.ExpireImages, pipe: SimplePipe) -> vault_requests.DeletionReport:
    with writing_to(request.vault.open(), request.writer) as vault:
        options = (request.retention, request.now_ms, request.dry_run, request.running_since_ms)
        work = partial(expire_history, vault, *options, progress_reporter(pipe), retires=request.retires)
        result = repeat_after_deletions(vault, work)
    return vault_requests.DeletionReport(
        images=list(result.expiry.images),
        slices=len(result.expiry.segments),
        leftovers=list(result.leftovers),
        kept=dict(result.expiry.kept),
        consolidated=list(result.consolidated),
        notes=list(result.notes) or UNSET,
        dry_run=request.dry_run,
    )


def delete(request: vault_requests.DeleteImages, pipe: SimplePipe) -> vault_requests.DeletionReport:
    progress, deleted, consolidated = progress_reporter(pipe), [], []
    with writing_to(request.vault.open(), request.writer) as vault:
        for location, images in _locate_images(vault, request, partial(check_retirable, progress=progress)):
            work = partial(
                delete_images, location, images, request.retention, request.now_ms, request.dry_run, progress
            )
            consolidated += repeat_after_deletions(location, work)
            deleted += images
    return vault_requests.DeletionReport(images=deleted, consolidated=consolidated, dry_run=request.dry_run)


def hold(request: vault_requests.SetHolds, pipe: SimplePipe) -> vault_requests.HoldReport:
    with writing_to(request.vault.open(), request.writer) as vault:
        located = [(location, image) for location, images in _locate_images(vault, request) for image in images]
        for location, image in located:
            (holds.hold if request.held else holds.release)(location, image)
    return vault_requests.HoldReport([image for _, image in located], request.held)


def verify(request: vault_requests.VerifyVault, pipe: SimplePipe) -> vault_requests.VerifySummary:
    vault = request.writer.attach(request.vault.open())  # without the lease, it checks but records nothing
    report = verify_history(
        vault, request.depth, progress_reporter(pipe), request.scratch, request.part, ERASURE_WAIT_S
    )
    if request.vault.cluster_id is not None and (misdirection := find_misdirection(vault)):  # else a URL has led here
        report.add(misdirection)
    return report.summary()


def drill(request: vault_requests.RunDrill, pipe: SimplePipe) -> vault_requests.DrillReport:
    from rewinddb.backup.recovery.checks.drill import drill as run_drill  # loads all ReQL terms, which takes 0.3 s

    vault = request.writer.attach(request.vault.open())
    source = None if request.bootstrap is None else open_vault(request.bootstrap).at(vault.url)
    work = partial(run_drill, vault, request.scratch, progress_reporter(pipe), request.url, source)
    return repeat_after_deletions(vault, work, lambda report: report.problems)


def synthesise(request: vault_requests.SynthesiseImage, pipe: SimplePipe) -> ImageSummary:
    with writing_to(request.vault.open(), request.writer) as vault:
        work = partial(
            synthesise_image, vault, request.scratch, image_name, request.server_version, progress_reporter(pipe)
        )
        return summarize_image(repeat_after_deletions(vault, work))


def consolidate(request: vault_requests.ConsolidateImages, pipe: SimplePipe) -> vault_requests.ConsolidationReport:
    with writing_to(request.vault.open(), request.writer) as vault:
        images = repeat_after_deletions(vault, partial(consolidate_chains, vault, progress_reporter(pipe)))
    return vault_requests.ConsolidationReport(list(map(summarize_image, images)))


def sync(request: vault_requests.SyncVault, pipe: SimplePipe) -> vault_requests.SyncReport:
    with writing_to(request.to.open(), request.writer) as target:
        source = request.writer.attach(request.vault.open())
        copied = copy_history(source, target, progress_reporter(pipe), request.running_since_ms)
    return vault_requests.SyncReport(copied.images, copied.objects, copied.bytes, list(copied.problems))


def _lacks_key(vault: Vault, image: str) -> bool:
    """Whether a base backup exists, but is encrypted with a key that the vault no longer has."""
    try:
        read_manifest(vault, image)
    except (NotInVault, ObjectArchived, UnfitArchive) as error:
        return isinstance(error, UnknownKey)
    return False


def _check_erasure_list(vault: Vault, image: str) -> None:
    """Fails a backup that no restore would accept. It is kept, because the list can be repaired."""
    try:
        read_erasures(vault)
    except UnfitArchive as error:
        raise UnfitArchive(
            f"The base backup {image} is stored, but not restorable. {error.message}", error.hint
        ) from error


def _locate_images(
    vault: WritableVault,
    request: vault_requests.ImagesRequest[Any],
    check: Callable[[Predecessors, ClusterArchive], None] = lambda predecessors, archive: None,
) -> list[tuple[WritableVault, list[str]]]:
    """Groups the named base backups by location. `check` is called for each predecessor that has one."""
    names = list(dict.fromkeys(request.images))
    missing = [name for name in names if not holds.has_traces(vault, name)]
    inherited: dict[ClusterArchive, list[str]] = {}
    located = []
    if missing and (predecessors := find_predecessors(vault)) is not None:
        for name in missing:
            if (owner := predecessors.owner_of(name)) is not None:
                inherited.setdefault(owner, []).append(name)
                names.remove(name)
        for owner, images in inherited.items():
            check(predecessors, owner)
            located.append((predecessors.open(owner), images))
    return [(vault, [name for name in names if not request.skip_missing or name not in missing]), *located]


def _check_label(vault: Vault, label: Label | None, expected: Label) -> None:
    """Raises UnfitArchive unless this server sees the same vault.json as the leader."""
    if label != expected:
        raise UnfitArchive(
            f"{vault.url} is not the same location on this server as on the leader.",
            "A vault in a directory must be on a file system that all servers share.",
        )
