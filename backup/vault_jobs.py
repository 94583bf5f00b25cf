"""One-shot vault jobs for child processes: base backup, listing, retention, holds, verification and copying.

Each takes the job's fields and returns its result, both as plain JSON. A job returns only after it has read back what
it wrote.
"""

from __future__ import annotations

import os
import time
from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path
from typing import Any, Final

from rewinddb.backup.images.capture import CaptureRequest
from rewinddb.backup.images.capture import capture as take_image
from rewinddb.backup.images.expire import delete_image, delete_images
from rewinddb.backup.images.expire import expire as delete_expired
from rewinddb.backup.images.image_loading import Progress
from rewinddb.backup.recovery.drill import drill as restore_drill
from rewinddb.backup.recovery.synthesis import synthesise as make_image
from rewinddb.backup.recovery.verify import verify as look_deep
from rewinddb.backup.vaults import holds
from rewinddb.backup.vaults.access import (
    check_still_mounted,
    open_job_vault,
    open_vault,
    parse_access,
    prepare_for_writing,
)
from rewinddb.backup.vaults.copying import copy_vault
from rewinddb.backup.vaults.inventory import inventory
from rewinddb.backup.vaults.lease import check_lease
from rewinddb.backup.vaults.locations import local_directory
from rewinddb.backup.vaults.manifest import image_name, summarize_image
from rewinddb.backup.vaults.retention import parse_policy
from rewinddb.backup.vaults.vault import Vault, VaultUnavailable
from rewinddb.backup.vaults.vault_contents import check_keys
from rewinddb.model.errors import RewindError, UnfitArchive
from rewinddb.server.jobs.pipe import ServerPipe
from rewinddb.storage.checkpoint_reader import CheckpointReader

PROGRESS_PHASES: Final = frozenset({"log", "files", "objects"})  # progress phases other than "rows"


def progress_reporter(pipe: ServerPipe) -> Progress:
    """Returns a callback that reports (what, done, total) to the server."""
    return lambda what, done, total: pipe.step(what if what in PROGRESS_PHASES else "rows", done, total)


def capture(job: Mapping[str, Any], pipe: ServerPipe) -> dict[str, Any]:
    """Opens the vault, waits for a checkpoint, and takes a base backup of it.

    Fields: vault, cluster_id, is_known, label (vault.json as the leader sees it, or null), data_dir, sign (the leader's
    newest lease token). After sending `entered` with the label, it expects a command with `checkpoint` (a directory),
    `order` (the fields of `CaptureRequest`) and `hold`.
    """
    vault = open_vault(parse_access(job["vault"]))
    prepare_for_writing(vault, job["cluster_id"], bool(job["is_known"]), int(time.time() * 1000))
    label = vault.label()
    if job["label"] is not None:
        _check_label(vault, label, job["label"])
    _check_lease(vault, job)
    pipe.send_event("entered", label=label)
    with check_still_mounted(vault):
        return _capture_checkpoint(vault, pipe)


def _capture_checkpoint(vault: Vault, pipe: ServerPipe) -> dict[str, Any]:
    while (wanted := pipe.latest_command(timeout_s=60)) is None:
        pass  # this process exits if the server does
    order = CaptureRequest(**{**wanted["order"], "selection": tuple(wanted["order"]["selection"])})
    with CheckpointReader(Path(wanted["checkpoint"])) as image:
        captured = take_image(image, vault, order, pipe.progress)
    if wanted["hold"]:
        try:
            holds.hold(vault, order.image)
        except RewindError:
            with suppress(RewindError):  # a backup that is reported as failed must not be listed
                delete_image(vault, order.image)
            raise
    return {**summarize_image(captured.manifest), "manifest_sha256": captured.sha256}


def _open_for_writing(job: Mapping[str, Any], place: Mapping[str, Any]) -> Vault:
    """Opens a vault for writing. Raises OthersWrite if another server holds the lease, or UnknownKey.

    A command that runs without a server (`--vault URL`) has no `data_dir` and skips the lease check.
    """
    vault = open_job_vault(place)
    _check_lease(vault, job)
    check_keys(vault)
    return vault


def _check_lease(vault: Vault, job: Mapping[str, Any]) -> None:
    if "data_dir" in job:
        check_lease(vault, Path(job["data_dir"]), job.get("sign", ""))


def _check_label(vault: Vault, label: Mapping[str, Any] | None, expected: Mapping[str, Any]) -> None:
    """Raises UnfitArchive unless this server sees the same vault.json as the leader."""
    if label != expected:
        raise UnfitArchive(
            f"{vault.url} is another place here than on the server that leads.",
            "A vault that is a folder has to be the same one, shared by all servers, for each of them to write to it.",
        )


def see(job: Mapping[str, Any], pipe: ServerPipe) -> dict[str, Any]:
    """Checks, without writing, that this server can write to the vault. Fields: vault, label (see `capture`)."""
    vault = open_vault(parse_access(job["vault"]))
    _check_label(vault, vault.label(), job["label"])
    folder = local_directory(vault.url)
    if folder is not None and not os.access(folder, os.W_OK):
        raise VaultUnavailable(f"{vault.url} cannot be written to here.", "Give this server's account the right to.")
    return {}


def look(job: Mapping[str, Any], pipe: ServerPipe) -> dict[str, Any]:
    """Lists the vault: base backups, restorable ranges, log size and damage."""
    return inventory(open_job_vault(job))


def expire(job: Mapping[str, Any], pipe: ServerPipe) -> dict[str, Any]:
    """Applies the policy `retention`. With `dry_run`, only lists what would be deleted."""
    vault = _open_for_writing(job, job)
    dry_run, running_since_ms = bool(job["dry_run"]), job.get("running_since_ms")
    policy = parse_policy(job["retention"])
    done = delete_expired(vault, policy, job["now_ms"], dry_run, running_since_ms, progress_reporter(pipe))
    return {
        "images": list(done.expiry.images),
        "slices": len(done.expiry.segments),
        "leftovers": list(done.leftovers),
        "kept": dict(done.expiry.kept),
        "dry_run": dry_run,
    }


def delete(job: Mapping[str, Any], pipe: ServerPipe) -> dict[str, Any]:
    """Deletes the backups in `images` unless `retention` or a hold covers them. Honors `dry_run`."""
    policy, dry_run = parse_policy(job["retention"]), bool(job["dry_run"])
    vault = _open_for_writing(job, job)
    images = _selected_images(vault, job)
    delete_images(vault, images, policy, job["now_ms"], dry_run, progress_reporter(pipe))
    return {"images": images, "slices": 0, "leftovers": [], "kept": {}, "dry_run": dry_run}


def _selected_images(vault: Vault, job: Mapping[str, Any]) -> list[str]:
    """Returns the job's `images`. If it spans several vaults, only those that this one has."""
    if not job.get("is_one_of_several"):
        return list(job["images"])
    return [image for image in job["images"] if holds.image_exists(vault, image)]


def hold(job: Mapping[str, Any], pipe: ServerPipe) -> dict[str, Any]:
    """Puts a hold on the backups in `images`."""
    vault = _open_for_writing(job, job)
    images = _selected_images(vault, job)
    for image in images:
        holds.hold(vault, image)
    return {"images": images, "held": True}


def release(job: Mapping[str, Any], pipe: ServerPipe) -> dict[str, Any]:
    """Releases the holds on the backups in `images`."""
    vault = _open_for_writing(job, job)
    images = _selected_images(vault, job)
    for image in images:
        holds.release(vault, image)
    return {"images": images, "held": False}


def verify(job: Mapping[str, Any], pipe: ServerPipe) -> dict[str, Any]:
    """Verifies the vault to the given `depth`, using the directory `scratch` if necessary."""
    part = None if job["part"] is None else (int(job["part"][0]), int(job["part"][1]))
    vault = open_job_vault(job)
    return look_deep(vault, job["depth"], progress_reporter(pipe), Path(job["scratch"]), part).as_plain()


def drill(job: Mapping[str, Any], pipe: ServerPipe) -> dict[str, Any]:
    """Runs a restore drill: restores the latest state into `scratch`, checks it and deletes it."""
    return restore_drill(open_job_vault(job), Path(job["scratch"]), progress_reporter(pipe))


def synthesise(job: Mapping[str, Any], pipe: ServerPipe) -> dict[str, Any]:
    """Creates a synthetic base backup from the newest one and the archived log."""
    vault = _open_for_writing(job, job)
    with check_still_mounted(vault):
        return summarize_image(
            make_image(vault, Path(job["scratch"]), image_name, job["version"], progress_reporter(pipe))
        )


def sync(job: Mapping[str, Any], pipe: ServerPipe) -> dict[str, Any]:
    """Copies missing objects to the vault `to`, which has the same fields as the source."""
    target = _open_for_writing(job, job["to"])
    copied = copy_vault(open_job_vault(job), target, progress_reporter(pipe))
    plain = {"images": copied.images, "objects": copied.objects, "bytes": copied.bytes}
    return {**plain, "problems": list(copied.problems)}
