"""Summarizes a vault as JSON: base backups, restorable ranges, sizes and damage."""

from __future__ import annotations

from contextlib import suppress
from typing import Any

from rewinddb.backup.vaults.manifest import summarize_image
from rewinddb.backup.vaults.plan import RestorableRange, oldest_restorable_times, restorable_ranges
from rewinddb.backup.vaults.vault import DamagedLabel, Vault
from rewinddb.backup.vaults.vault_contents import VaultContents, list_contents


def inventory(vault: Vault) -> dict[str, Any]:
    """Lists the vault and returns its summary, with times in milliseconds. Raises VaultUnavailable."""
    return describe(list_contents(vault), vault)


def describe(contents: VaultContents, vault: Vault) -> dict[str, Any]:
    """Like `inventory`, for an existing listing."""
    label: dict[str, Any] = {}
    with suppress(DamagedLabel):  # the backups may still be intact; `verify` reports the label
        label = vault.label() or label
    log_bytes = sum(segment.stored_bytes for segment in contents.segments)
    return {
        "url": vault.url,
        "cluster_id": label.get("cluster_id"),
        "encrypted": vault.keyring.encrypts,
        "histories": [
            {
                "history": one.history,
                "after_index": one.after_index,
                "last_index": one.last_index,
                "last_ms": one.last_ms,
                "images": [image.image for image in one.images if image.log_index > one.after_index],
            }
            for one in contents.histories
        ],
        "images": [{**summarize_image(image), "held": image.image in contents.held} for image in contents.images],
        "ranges": [
            {
                "first_index": found.first_index,
                "last_index": found.last_index,
                "first_ms": found.first_ms,
                "last_ms": _idle_until(contents, found.last_index, found.last_ms),
            }
            for found in _ranges(contents)
        ],
        "reaches": [
            {"selection": list(selection), "since_ms": since_ms}
            for selection, since_ms in oldest_restorable_times(contents.images, contents.segments).items()
        ],
        "log": {
            "slices": len(contents.segments),
            "bytes": log_bytes,
            "first_index": min((segment.first_index for segment in contents.segments), default=None),
            "last_index": max((segment.last_index for segment in contents.segments), default=None),
        },
        "stored_bytes": log_bytes + sum(image.stored_bytes for image in contents.images),
        "damaged": [{"name": name, "why": reason} for name, reason in contents.damaged],
    }


def _ranges(contents: VaultContents) -> list[RestorableRange]:
    """Returns the restorable ranges of all histories."""
    if not contents.histories:
        return restorable_ranges(contents.images, contents.segments)
    return [found for one in contents.histories for found in restorable_ranges(one.images, one.segments)]


def _idle_until(contents: VaultContents, last_index: int, last_ms: int) -> int:
    """Returns the latest time at which `last_index` is known to have been the last entry."""
    return max([last_ms, *(mark.time_ms for mark in contents.marks if mark.index == last_index)])
