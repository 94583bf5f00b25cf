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
from rewinddb.backup.past.drill import drill as restore_drill
from rewinddb.backup.past.synthesis import synthesise as make_image
from rewinddb.backup.past.verify import verify as look_deep
from rewinddb.backup.server_pipe import ServerPipe
from rewinddb.backup.vaults import holds
from rewinddb.backup.vaults.access import access_from, enter, open_vault, staying, vault_of
from rewinddb.backup.vaults.copying import copy_vault
from rewinddb.backup.vaults.fence import check_writer
from rewinddb.backup.vaults.inventory import inventory
from rewinddb.backup.vaults.manifest import as_plain, image_name
from rewinddb.backup.vaults.places import folder_of
from rewinddb.backup.vaults.plan_expiry import policy_from
from rewinddb.backup.vaults.vault import Vault, VaultUnavailable
from rewinddb.backup.vaults.vault_contents import check_keys
from rewinddb.model.errors import RewindError, UnfitArchive
from rewinddb.storage.image import Image

STEPS: Final = frozenset({"log", "files", "objects"})  # progress phases other than "rows"


def steps_of(line: ServerPipe) -> Progress:
    """Returns a callback that reports (what, done, total) to the server."""
    return lambda what, done, total: line.step(what if what in STEPS else "rows", done, total)


def capture(job: Mapping[str, Any], line: ServerPipe) -> dict[str, Any]:
    """Opens the vault, waits for a checkpoint, and takes a base backup of it.

    Fields: vault, cluster_id, is_known, label (vault.json as the leader sees it, or null), data_dir, sign (the leader's
    newest lease token). After sending `entered` with the label, it expects a command with `checkpoint` (a directory),
    `order` (the fields of `CaptureRequest`) and `hold`.
    """
    vault = open_vault(access_from(job["vault"]))
    enter(vault, job["cluster_id"], bool(job["is_known"]), int(time.time() * 1000))
    label = vault.label()
    if job["label"] is not None:
        _check_label(vault, label, job["label"])
    _check_turn(vault, job)
    line.send_event("entered", label=label)
    with staying(vault):
        return _take(vault, line)


def _take(vault: Vault, line: ServerPipe) -> dict[str, Any]:
    while (wanted := line.newest_order(timeout_s=60)) is None:
        pass  # this process exits if the server does
    order = CaptureRequest(**{**wanted["order"], "selection": tuple(wanted["order"]["selection"])})
    with Image(Path(wanted["checkpoint"])) as image:
        captured = take_image(image, vault, order, line.progress)
    if wanted["hold"]:
        try:
            holds.hold(vault, order.image)
        except RewindError:
            with suppress(RewindError):  # a backup that is reported as failed must not be listed
                delete_image(vault, order.image)
            raise
    return {**as_plain(captured.manifest), "manifest_sha256": captured.sha256}


def _writable(job: Mapping[str, Any], place: Mapping[str, Any]) -> Vault:
    """Opens a vault for writing. Raises OthersWrite if another server holds the lease, or UnknownKey.

    A command that runs without a server (`--vault URL`) has no `data_dir` and skips the lease check.
    """
    vault = vault_of(place)
    _check_turn(vault, job)
    check_keys(vault)
    return vault


def _check_turn(vault: Vault, job: Mapping[str, Any]) -> None:
    if "data_dir" in job:
        check_writer(vault, Path(job["data_dir"]), job.get("sign", ""))


def _check_label(vault: Vault, label: Mapping[str, Any] | None, expected: Mapping[str, Any]) -> None:
    """Raises UnfitArchive unless this server sees the same vault.json as the leader."""
    if label != expected:
        raise UnfitArchive(
            f"{vault.url} is another place here than on the server that leads.",
            "A vault that is a folder has to be the same one, shared by all servers, for each of them to write to it.",
        )


def see(job: Mapping[str, Any], line: ServerPipe) -> dict[str, Any]:
    """Checks, without writing, that this server can write to the vault. Fields: vault, label (see `capture`)."""
    vault = open_vault(access_from(job["vault"]))
    _check_label(vault, vault.label(), job["label"])
    folder = folder_of(vault.url)
    if folder is not None and not os.access(folder, os.W_OK):
        raise VaultUnavailable(f"{vault.url} cannot be written to here.", "Give this server's account the right to.")
    return {}


def look(job: Mapping[str, Any], line: ServerPipe) -> dict[str, Any]:
    """Lists the vault: base backups, restorable ranges, log size and damage."""
    return inventory(vault_of(job))


def expire(job: Mapping[str, Any], line: ServerPipe) -> dict[str, Any]:
    """Applies the policy `retention`. With `dry_run`, only lists what would be deleted."""
    vault = _writable(job, job)
    dry_run, running_since_ms = bool(job["dry_run"]), job.get("running_since_ms")
    policy = policy_from(job["retention"])
    done = delete_expired(vault, policy, job["now_ms"], dry_run, running_since_ms, steps_of(line))
    return {
        "images": list(done.expiry.images),
        "slices": len(done.expiry.slices),
        "leftovers": list(done.leftovers),
        "kept": dict(done.expiry.kept),
        "dry_run": dry_run,
    }


def delete(job: Mapping[str, Any], line: ServerPipe) -> dict[str, Any]:
    """Deletes the backups in `images` unless `retention` or a hold covers them. Honors `dry_run`."""
    policy, dry_run = policy_from(job["retention"]), bool(job["dry_run"])
    vault = _writable(job, job)
    images = _meant(vault, job)
    delete_images(vault, images, policy, job["now_ms"], dry_run, steps_of(line))
    return {"images": images, "slices": 0, "leftovers": [], "kept": {}, "dry_run": dry_run}


def _meant(vault: Vault, job: Mapping[str, Any]) -> list[str]:
    """Returns the job's `images`. If it spans several vaults, only those that this one has."""
    if not job.get("is_one_of_several"):
        return list(job["images"])
    return [image for image in job["images"] if holds.is_there(vault, image)]


def hold(job: Mapping[str, Any], line: ServerPipe) -> dict[str, Any]:
    """Puts a hold on the backups in `images`."""
    vault = _writable(job, job)
    images = _meant(vault, job)
    for image in images:
        holds.hold(vault, image)
    return {"images": images, "held": True}


def release(job: Mapping[str, Any], line: ServerPipe) -> dict[str, Any]:
    """Releases the holds on the backups in `images`."""
    vault = _writable(job, job)
    images = _meant(vault, job)
    for image in images:
        holds.release(vault, image)
    return {"images": images, "held": False}


def verify(job: Mapping[str, Any], line: ServerPipe) -> dict[str, Any]:
    """Verifies the vault to the given `depth`, using the directory `scratch` if necessary."""
    part = None if job["part"] is None else (int(job["part"][0]), int(job["part"][1]))
    vault = vault_of(job)
    return look_deep(vault, job["depth"], steps_of(line), Path(job["scratch"]), part).as_plain()


def drill(job: Mapping[str, Any], line: ServerPipe) -> dict[str, Any]:
    """Runs a restore drill: restores the latest state into `scratch`, checks it and deletes it."""
    return restore_drill(vault_of(job), Path(job["scratch"]), steps_of(line))


def synthesise(job: Mapping[str, Any], line: ServerPipe) -> dict[str, Any]:
    """Creates a synthetic base backup from the newest one and the archived log."""
    vault = _writable(job, job)
    with staying(vault):
        return as_plain(make_image(vault, Path(job["scratch"]), image_name, job["version"], steps_of(line)))


def sync(job: Mapping[str, Any], line: ServerPipe) -> dict[str, Any]:
    """Copies missing objects to the vault `to`, which has the same fields as the source."""
    target = _writable(job, job["to"])
    copied = copy_vault(vault_of(job), target, steps_of(line))
    plain = {"images": copied.images, "objects": copied.objects, "bytes": copied.bytes}
    return {**plain, "problems": list(copied.problems)}
