"""Brings the index entries of a chain's full backup up to date, for a consolidated backup."""

import logging
import sys
from collections.abc import Callable, Iterator
from typing import Final

from rewinddb.backup.images.blocks import BlockContent, read_ahead, read_block
from rewinddb.backup.images.index_entries import keeps_entries, read_entries, store_entries
from rewinddb.backup.images.table_reader import Rows, overlay, regroup
from rewinddb.backup.vaults.format.manifest import DELETED, ImageManifest, IndexImage, TableImage
from rewinddb.backup.vaults.format.vault import NotInVault, Vault
from rewinddb.backup.vaults.format.writable import WritableVault
from rewinddb.model.catalog import Catalog, Index, Table
from rewinddb.model.errors import ReqlError, UnfitArchive
from rewinddb.server.host.event_loop import RECURSION_LIMIT
from rewinddb.storage.entry_blocks import BLOCK_BYTES, pack_entries, unpack_entries
from rewinddb.storage.layout import PREFIX_BYTES
from rewinddb.storage.sindex import ENTRY_OVERHEAD_BYTES, Sindex, joint_decoder

log = logging.getLogger("rewinddb.backup")

MAX_MEMORY_BYTES: Final = 512 << 20  # of the changed keys and their entries in one index


def merge_entries(
    vault: WritableVault, image: ImageManifest, root: str, heartbeat: Callable[[], None]
) -> dict[int, list[IndexImage]]:
    """Stores the indexes as of `image` below `root`, and returns them by table ID. Omits those it cannot merge."""
    catalog, merged = Catalog(), dict[int, list[IndexImage]]()
    for effect in image.catalog:
        catalog.apply(effect)
    for stored in image.tables:
        table = catalog.tables.get(stored.table_id)
        if table is None or not keeps_entries(vault, stored):
            continue
        for name, index in table.indexes.items():
            if (old := read_entries(vault, image, stored, index.index_id)) is None:
                continue
            try:
                blocks = _merge(old, *_changes(vault, stored, compile_index(table, index), heartbeat), heartbeat)
                written = store_entries(vault, f"{root}/{stored.uuid}", index.index_id, blocks)
            except (UnfitArchive, NotInVault, ReqlError) as error:
                log.warning("the consolidated backup lacks the entries of index %s of %s: %s", name, table.name, error)
            else:
                merged.setdefault(table.table_id, []).append(written)
    return merged


def compile_index(table: Table, index: Index) -> Sindex:
    from rewinddb.reql import terms as _terms  # noqa: F401  (registers the ReQL terms, which takes 0.3 s)
    from rewinddb.reql.compilation.index_functions import index_function

    sys.setrecursionlimit(max(sys.getrecursionlimit(), RECURSION_LIMIT))
    sindex = Sindex(table.table_id, index.index_id)
    sindex.function = index_function(table, index)
    return sindex


def _changes(vault: Vault, table: TableImage, sindex: Sindex, heartbeat: Callable[[], None]) -> tuple[set[bytes], Rows]:
    """Returns the keys in the incremental layers, and the sorted entries of their newest rows."""
    changed, entries, size, decode = set[bytes](), dict[bytes, bytes](), 0, joint_decoder([sindex])
    newest_first = [block for layer in reversed(table.layers[1:]) for block in layer]
    for keys, rows in read_ahead(read_block, vault, newest_first):
        new = {key: row for key, row in zip(keys, rows, strict=True) if key not in changed}
        present = {key: row for key, row in new.items() if row != DELETED}
        found = sindex.entries_of_rows(list(present), decode(list(present.values()))) if present else {}
        size += sum(map(len, [*new, *found, *found.values()])) + ENTRY_OVERHEAD_BYTES * (len(new) + len(found))
        if size > MAX_MEMORY_BYTES:
            raise UnfitArchive("Too many rows have changed since the full backup.")
        changed.update(new)
        entries.update((key[PREFIX_BYTES:], value) for key, value in found.items())
        heartbeat()
    ordered = sorted(entries)
    return changed, (ordered, [entries[key] for key in ordered])


def _merge(
    old: Iterator[BlockContent], changed: set[bytes], new: Rows, heartbeat: Callable[[], None]
) -> Iterator[Rows]:
    unchanged = (unpack_entries(content.rows(), without=changed) for content in old)
    for keys, values in regroup(overlay(unchanged, iter([new])), BLOCK_BYTES):
        heartbeat()
        yield pack_entries(keys, values)
