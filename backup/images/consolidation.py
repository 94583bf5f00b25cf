"""Consolidates chains: turns an incremental base backup into a full one of the same state, within the vault.

Rows are streamed from the chain's blocks into new ones, so this needs no server, log or scratch space. The chain itself
stays until retention deletes it.
"""

from __future__ import annotations

import time
from collections.abc import Iterator
from contextlib import closing
from dataclasses import replace

from rewinddb.backup.images.block_writer import BlockWriter, StoredBlock
from rewinddb.backup.images.blocks import check_count
from rewinddb.backup.images.capture import deleting_on_failure, store_manifest
from rewinddb.backup.images.capture_tables import BLOCK_BYTES
from rewinddb.backup.images.integrity import Progress, recording_damage
from rewinddb.backup.images.table_reader import Rows, read_rows, whole_table
from rewinddb.backup.vaults.history_choice import select_history
from rewinddb.backup.vaults.manifest import FORMAT, ImageManifest, TableImage, image_name
from rewinddb.backup.vaults.vault import Vault
from rewinddb.backup.vaults.vault_contents import IMAGES, list_contents, wrong_row_images
from rewinddb.backup.vaults.writable import WritableVault
from rewinddb.model.errors import UnfitArchive


def consolidate(vault: WritableVault, progress: Progress) -> list[ImageManifest]:
    """Consolidates the newest backup of each selection, if it is incremental, and returns the new backups.

    Raises UnfitArchive, VaultUnavailable or AmbiguousHistory.
    """
    contents = select_history(list_contents(vault))
    newest = {frozenset(image.selection): image for image in contents.images}
    for orphan in contents.orphans:
        other = newest.get(frozenset(orphan.selection))
        if other is None or other.order < orphan.order:
            raise _refusal(orphan, "a backup that it depends on is missing or damaged")
    chosen, wrong = [image for image in newest.values() if image.ancestors], wrong_row_images(contents)
    for image in chosen:
        if image.image in wrong:
            raise _refusal(image, wrong[image.image])
    return [_consolidate(vault, image, progress) for image in chosen]


def _refusal(image: ImageManifest, reason: str) -> UnfitArchive:
    return UnfitArchive(
        f"The image {image.image} cannot be consolidated: {reason}.",
        "Take a full backup with `rewinddb backup --full`.",
    )


def _consolidate(vault: WritableVault, image: ImageManifest, progress: Progress) -> ImageManifest:
    name, began_s = image_name(image.time_ms, image.log_index), time.monotonic()
    tables, done, total = [], 0, image.rows
    with deleting_on_failure(vault, name), recording_damage(vault, image), closing(BlockWriter(vault)) as writer:
        for table in image.tables:
            directory = f"{IMAGES}/{name}/{table.uuid}"
            stored: list[StoredBlock] = []
            for number, (keys, rows) in enumerate(_blocks(vault, table)):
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
        full = replace(image, image=name, tables=tuple(tables), format=FORMAT, depends_on=None, ancestors=())
        ended_ms = image.began_ms + round((time.monotonic() - began_s) * 1000)
        return store_manifest(vault, replace(full, parent=image.image, ended_ms=ended_ms)).manifest


def _blocks(vault: Vault, table: TableImage) -> Iterator[Rows]:
    """Regroups a table's rows into blocks of the usual size."""
    keys: list[bytes] = []
    rows: list[bytes] = []
    size = 0
    for batch in read_rows(vault, whole_table(table)):
        for key, row in zip(*batch, strict=True):
            keys.append(key)
            rows.append(row)
            size += len(key) + len(row)
            if size >= BLOCK_BYTES:
                yield keys, rows
                keys, rows, size = [], [], 0
    if keys:
        yield keys, rows
