"""Describes where the bytes of erased rows remain, and until when. No I/O."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

from rewinddb.backup.service.documents import VaultDocument
from rewinddb.backup.service.erasure.request import Remainder
from rewinddb.backup.vaults.format.locations import canonical_scheme
from rewinddb.backup.vaults.lifecycle.retention import DAY_MS, parse_policy
from rewinddb.backup.vaults.planning.inventory import VaultListing
from rewinddb.backup.vaults.planning.successors import base_url, is_successor_location
from rewinddb.conf.settings import Settings
from rewinddb.model.formatting import format_size, plural
from rewinddb.server.jobs.documents import Timestamp

EVERY_SERVER: Final = "every server"
WITHOUT_VERSIONS: Final = frozenset({"file", "ssh", "memory"})
KEPT_OBJECTS: Final = {  # by URL scheme: the features that keep deleted objects, and until when
    "s3": ("versioning or replication", "you delete the noncurrent versions in each bucket, or they expire"),
    "gs": ("soft delete (the default) or versioning", "you delete the noncurrent versions and soft delete expires"),
    "abfs": ("soft delete or versioning", "you delete the previous versions and soft delete expires"),
}


def on_servers(settings: Settings, now_ms: int) -> Iterator[Remainder]:
    """`settings` are the leader's."""
    if settings.checkpoints.disk_percent:
        yield Remainder(
            where=EVERY_SERVER,
            what="checkpoints and their log",
            until="they expire, or sooner if their disk space runs out",
            not_before=Timestamp.at(now_ms + settings.checkpoints.keep_ms),
        )
    written = format_size(settings.log.retain_bytes + settings.log.segment_bytes)
    yield Remainder(where=EVERY_SERVER, what="write-ahead log", until=f"at least {written} more are written")
    yield Remainder(where=EVERY_SERVER, what="storage files", until="a compaction happens to rewrite them")


def in_branch(server: str, name: str) -> Remainder:
    return Remainder(where=f"branch {name} on {server}", what="storage files and log", until="it is dropped")


def of_earlier_clusters(vault: VaultDocument) -> Iterator[Remainder]:
    """A cluster that was recovered or copied from another writes below that one's backups, and leaves them alone."""
    if (url := base_url(vault.url)) != vault.url.rstrip("/"):
        what = f"the backups of earlier clusters in {url}"
        yield Remainder(where=f"vault {vault.name}", what=what, until=f"you delete them; keep {vault.url}")


def warnings_of_earlier_clusters(vault: VaultDocument) -> Iterator[str]:
    """A successor's erasures apply to its predecessors, but those of a copy do not apply to the original."""
    for one in of_earlier_clusters(vault):
        if is_successor_location(vault.url):
            yield (
                f"The bytes remain in {one.what}. A restore from a predecessor leaves the rows out only if this "
                "cluster was promoted, with `rewinddb standby promote` or `rewinddb promote`."
            )
        else:
            yield f"A restore from {one.what} still returns the rows."


def in_deleted_objects(vault: VaultDocument) -> Iterator[Remainder]:
    """An object store may keep what is deleted from it. Its settings are not read: few credentials allow that."""
    if (scheme := canonical_scheme(vault.url)) not in WITHOUT_VERSIONS:
        features, remedy = KEPT_OBJECTS.get(scheme, ("versions or a trash", "you delete them there"))
        what = f"deleted objects, if {vault.url} has {features}"
        yield Remainder(where=f"vault {vault.name}", what=what, until=remedy)


def in_vault(vault: VaultDocument, listing: VaultListing | None, now_ms: int) -> Iterator[Remainder]:
    """`listing` is from the time of the erasure, or None if the vault could not be listed."""
    where, images = f"vault {vault.name}", [] if listing is None else listing.images
    for image in images:
        if image.held:
            yield Remainder(where=where, what=f"base backup {image.image}", until="its hold is released")
    count = "base backups" if listing is None else plural(sum(not image.held for image in images), "base backup")
    what, policy = f"{count} and the archived log", parse_policy(vault.retention or {})
    if policy.is_empty:
        yield Remainder(where=where, what=what, until="you delete them: the vault has no retention policy")
        return
    ends_ms = [] if policy.window_days is None else [now_ms + policy.window_days * DAY_MS]
    ends_ms += [image.time_ms + policy.keep_days * DAY_MS for image in images if policy.keep_days is not None]
    newer = plural(max(policy.minimum_images, policy.keep_images or 0), "newer backup")
    if policy.keep_full is not None:
        newer += f" and {plural(policy.keep_full, 'full backup')}"
    yield Remainder(
        where=where,
        what=what,
        until=f"they expire, which takes {newer} from the next full one on",
        not_before=Timestamp.at(max(ends_ms)) if ends_ms else None,
    )
