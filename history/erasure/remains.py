"""Describes where the bytes of erased rows remain, and until when. No I/O."""

from collections.abc import Iterable, Iterator
from typing import Final

from rewinddb.backup.service.documents import VaultDocument
from rewinddb.backup.service.succession.handover import EXTENDING_ERASURES
from rewinddb.backup.vaults.format.locations import canonical_scheme
from rewinddb.backup.vaults.lifecycle.retention import DAY_MS, parse_policy
from rewinddb.backup.vaults.planning.inventory import VaultListing
from rewinddb.conf.settings import Settings
from rewinddb.history.erasure.request import Remainder
from rewinddb.history.erasure.vault_jobs import OtherCluster
from rewinddb.model.text.formatting import format_size, plural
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


def in_damaged_files(server: str) -> Remainder:
    return Remainder(
        where=f"server {server}", what="any files that a repair keeps in damaged/", until="you delete them"
    )


def in_rethinkdb_files(server: str, directory: str) -> Remainder:
    return Remainder(where=f"server {server}", what=f"RethinkDB's files in {directory}", until="you delete them")


def in_branch(server: str, name: str) -> Remainder:
    return Remainder(where=f"branch {name} on {server}", what="storage files and log", until="it is dropped")


def of_other_clusters(vault: VaultDocument, others: Iterable[OtherCluster], is_purge: bool) -> Iterator[Remainder]:
    for other in others:
        where, what = f"vault {vault.name}", f"the backups in {other.url}"
        if other.protection:
            yield Remainder(where=where, what=what, until=f"they are deleted there: {other.protection}")
        elif not is_purge:
            until = "they expire" if vault.retention else "you delete them: the vault has no retention policy"
            yield Remainder(where=where, what=what, until=until)
            yield from (
                Remainder(where=where, what=f"base backup {one}", until="its hold is released") for one in other.held
            )


def obstacles_to_dropped(others: Iterable[OtherCluster]) -> Iterator[str]:
    """An erasure of dropped tables has no keys that could hide rows, so it must delete all that a restore can read."""
    for other in others:
        if other.is_predecessor and other.protection:
            yield f"A restore would still read the earlier cluster {other.url}: {other.protection}."


def in_parent_server() -> Remainder:
    return Remainder(where="the server of this branch", what="its own tables and history", until="you erase them there")


def warnings_of_other_clusters(others: Iterable[OtherCluster], has_keys: bool = True) -> Iterator[str]:
    for other in others:
        if not has_keys:
            if other.protection:
                yield f"A restore from {other.url} still returns the rows that it has."
        elif other.is_predecessor and not other.hides_rows:
            yield f"A restore from the earlier cluster {other.url} still returns the rows. {EXTENDING_ERASURES}"
        elif not other.hides_rows:
            yield f"A restore from {other.url} still returns the rows that it has."
        elif other.protection:
            yield f"The bytes remain in {other.url}, although a restore leaves the rows out: {other.protection}."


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
    until = f"they expire, which takes {newer} from the next full one on"
    yield Remainder(where=where, what=what, until=until, not_before=Timestamp.at(max(ends_ms)) if ends_ms else None)
