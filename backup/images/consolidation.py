"""Consolidates chains: turns an incremental base backup into a full one of the same state, within the vault.

Rows are streamed from the chain's blocks into new ones, so this needs no server, log or scratch space. The chain itself
stays until retention deletes it.
"""

import secrets
import time
from contextlib import closing, suppress
from dataclasses import replace

from rewinddb.backup.images.block_writer import BlockWriter, StoredBlock
from rewinddb.backup.images.blocks import check_count, read_ahead, read_block
from rewinddb.backup.images.capture import deleting_on_failure, store_manifest
from rewinddb.backup.images.capture_tables import BLOCK_BYTES
from rewinddb.backup.images.entry_merging import merge_entries
from rewinddb.backup.images.integrity import Progress, clear_checks, recording_damage
from rewinddb.backup.images.receipts import write_receipts
from rewinddb.backup.images.table_reader import read_rows, regroup, whole_table
from rewinddb.backup.vaults.format import vault_contents
from rewinddb.backup.vaults.format.erasure_list import read_erasures
from rewinddb.backup.vaults.format.manifest import FORMAT, ImageManifest, encode, image_name
from rewinddb.backup.vaults.format.writable import WritableVault
from rewinddb.backup.vaults.planning.history_choice import select_history
from rewinddb.backup.vaults.planning.restorable import confirm_written
from rewinddb.model.errors import RewindError, UnfitArchive


def consolidate(vault: WritableVault, progress: Progress) -> list[ImageManifest]:
    """Consolidates the newest backup of each selection, if it is incremental, and returns the new backups.

    Raises UnfitArchive, VaultUnavailable or AmbiguousHistory.
    """
    contents = select_history(vault_contents.list_contents(vault))
    read_erasures(vault)  # no restore accepts the result without it
    newest = {frozenset(image.selection): image for image in contents.images}
    for orphan in contents.orphans:
        other = newest.get(frozenset(orphan.selection))
        if other is None or other.order < orphan.order:
            raise _refusal(orphan, "a backup that it depends on is missing or damaged")
    chosen, wrong = [image for image in newest.values() if image.ancestors], vault_contents.wrong_row_images(contents)
    for image in chosen:
        if image.image in wrong:
            raise _refusal(image, wrong[image.image])
    return [_consolidate(vault, image, progress) for image in chosen]


def _refusal(image: ImageManifest, reason: str) -> UnfitArchive:
    return UnfitArchive(
        f"The base backup {image.image} cannot be consolidated: {reason}.",
        "Take a full backup with `rewinddb backup --full`.",
    )


def _consolidate(vault: WritableVault, image: ImageManifest, progress: Progress) -> ImageManifest:
    name, began_s = image_name(image.time_ms, image.log_index), time.monotonic()
    with deleting_on_failure(vault, name), vault_contents.noting_start(vault, name):
        full = _write_blocks(vault, image, f"{vault_contents.IMAGES}/{name}", progress)
        ended_ms = image.began_ms + round((time.monotonic() - began_s) * 1000)
        return store_manifest(vault, replace(full, image=name, parent=image.image, ended_ms=ended_ms)).manifest


def make_full(vault: WritableVault, image: ImageManifest, progress: Progress) -> None:
    """Turns an incremental backup into a full one of the same name, so that its holds and dependants stay valid.

    Its manifest is replaced in one step, between writing the new blocks and deleting the old ones. Blocks that a crash
    leaves behind are deleted with the backup.
    """
    directory = f"{vault_contents.IMAGES}/{image.image}/full-{secrets.token_hex(3)}"
    try:
        full = _write_blocks(vault, image, directory, progress)
        confirm_written(vault, image)  # it must not return if it was deleted meanwhile
    except RewindError:
        with suppress(RewindError):  # keep the original error
            vault.delete_many([name for name, _ in vault.names(directory)])
            vault.delete_empty(directory)
        raise
    clear_checks(vault, [image.image])
    vault.replace(vault_contents.manifest_name(image.image), encode(full))
    confirm_written(vault, full)
    vault.delete_many(block.name for block in (*image.blocks, *image.index_blocks))


def _write_blocks(vault: WritableVault, image: ImageManifest, root: str, progress: Progress) -> ImageManifest:
    """Stores all rows of a chain below the directory `root`, and returns the manifest of a full backup of them."""
    tables, done, total = [], 0, image.rows
    with recording_damage(vault, image), closing(BlockWriter(vault)) as writer:
        for table in image.tables:
            directory = f"{root}/{table.uuid}"
            stored: list[StoredBlock] = []
            for number, (keys, rows) in enumerate(regroup(read_rows(vault, whole_table(table)), BLOCK_BYTES)):
                stored += writer.write(f"{directory}/{number:08d}", table.table_id, keys, rows)
                done += len(rows)
                progress(table.name, done, total)
            blocks = tuple(one.block for one in (*stored, *writer.finish()))
            check_count(table, sum(block.rows for block in blocks))
            if blocks:
                vault.sync(directory)
            size = sum(block.row_bytes for block in blocks)
            tables.append(
                replace(table, row_bytes=size, row_hash="", blocks=blocks, is_incremental=False, previous=None)
            )
    merged = merge_entries(vault, image, root, lambda: progress("indexes", total, total))
    tables = [replace(table, indexes=tuple(merged.get(table.table_id, ()))) for table in tables]
    with recording_damage(vault, image):
        receipts = write_receipts(vault, root, read_ahead(read_block, vault, image.receipts))
    return replace(image, tables=tuple(tables), receipts=receipts, format=FORMAT, depends_on=None, ancestors=())
