"""Takes a base backup: writes the rows of a checkpoint to a vault as blocks, followed by the manifest.

Invariant: the manifest is written only after every block has been read back and verified, so any listed backup was
complete. A backup succeeds only if the vault still has its whole chain after that.
"""

import time
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from typing import NamedTuple

from rewinddb.backup.images.capture_changes import ChangeSet, capture_changes
from rewinddb.backup.images.capture_tables import Progress, capture_tables
from rewinddb.backup.images.expire import delete_failed_image
from rewinddb.backup.images.index_entries import ENTRIES_PHASE, capture_entries
from rewinddb.backup.images.rate_limit import RateLimit
from rewinddb.backup.images.receipts import RECEIPTS_PHASE, write_receipts
from rewinddb.backup.images.table_reader import Rows
from rewinddb.backup.vaults.format.manifest import FORMAT, INCREMENTAL_FORMAT, CaptureRequest, ImageManifest, encode
from rewinddb.backup.vaults.format.vault_contents import IMAGES, finished_name, manifest_name
from rewinddb.backup.vaults.format.writable import WritableVault
from rewinddb.backup.vaults.planning.restorable import confirm_written
from rewinddb.model.catalog import Catalog, Table
from rewinddb.model.errors import RewindError, UnfitArchive
from rewinddb.model.log.effect import Effect
from rewinddb.model.log.effect_types import DatabaseEffect, TableEffect, named
from rewinddb.model.scratch_databases import is_scratch
from rewinddb.model.text.suggestions import did_you_mean
from rewinddb.storage.catalog_documents import creation_effects
from rewinddb.storage.checkpoint_reader import CheckpointReader


def selected_tables(catalog: Catalog, selection: Sequence[str]) -> list[Table]:
    """Returns the selected tables, sorted by ID. Raises UnfitArchive for an unknown name.

    Kept tables are selected by their last names. An undrop after the backup logs no rows, so without them a restore
    to a later target would lack the table.
    """
    if not selection:
        return sorted(catalog.stored_tables.values(), key=lambda table: table.table_id)
    named = {(catalog.database_name(table), table.name): table for table in catalog.tables.values()}
    chosen = [one.table for one in catalog.kept.values() if one.database_name in selection or one.name in selection]
    for name in selection:
        database, _, table_name = name.partition(".")
        if database not in catalog.databases:
            raise UnfitArchive(f"Database `{database}` does not exist.", did_you_mean(database, catalog.databases))
        if table_name and (database, table_name) not in named:
            raise UnfitArchive(f"Table `{name}` does not exist.", did_you_mean(name, map(".".join, named)))
        chosen += [table for key, table in named.items() if key[0] == database and table_name in ("", key[1])]
    return sorted({table.table_id: table for table in chosen}.values(), key=lambda table: table.table_id)


def selected_catalog(catalog: Catalog, tables: Sequence[Table], selection: Sequence[str]) -> list[Effect]:
    """Returns the effects that recreate the catalog, limited by a selection to `tables` and their databases."""
    effects = creation_effects(catalog)
    if not selection:
        return effects
    ids = {table.table_id for table in tables}
    databases = _databases_of(catalog, tables, selection)
    selected = []
    for effect in effects:
        match named(effect):
            case DatabaseEffect(uuid) if uuid not in databases:
                continue
            case TableEffect(table_id) if table_id not in ids:
                continue
        selected.append(effect)
    return selected


def _databases_of(catalog: Catalog, tables: Sequence[Table], selection: Sequence[str]) -> set[str]:
    """Returns the UUIDs of the tables' databases, and of selected ones that have no table yet.

    A kept table returns into the one that has its database's name.
    """
    names = {*map(catalog.database_name, tables), *selection}
    return {database.uuid for name, database in catalog.databases.items() if name in names}


def excluded_tables(catalog: Catalog, tables: Sequence[Table]) -> tuple[tuple[int, str], ...]:
    """Returns the IDs and names of the tables that are not in `tables`."""
    ids = {table.table_id for table in tables}
    return tuple(
        (table_id, f"{catalog.databases_by_uuid[table.database].name}.{table.name}")
        for table_id, table in sorted(catalog.tables.items())
        if table_id not in ids and not is_scratch(catalog.databases_by_uuid[table.database])
    )


def excluded_databases(
    catalog: Catalog, tables: Sequence[Table], selection: Sequence[str]
) -> tuple[tuple[str, str], ...]:
    """Returns the UUIDs and names of the databases that are not selected and have none of `tables`."""
    held = _databases_of(catalog, tables, selection)
    databases = catalog.databases.values()
    return tuple(sorted((one.uuid, one.name) for one in databases if one.uuid not in held and not is_scratch(one)))


class CaptureResult(NamedTuple):
    """A completed base backup and the hash of its stored manifest."""

    manifest: ImageManifest
    sha256: str


def capture(
    image: CheckpointReader,
    vault: WritableVault,
    request: CaptureRequest,
    progress: Progress,
    changes: ChangeSet | None = None,
) -> CaptureResult:
    """Stores a base backup of a checkpoint: an incremental one if `changes` are given, otherwise a full one.

    Raises VaultUnavailable, UnfitArchive or Corrupt.
    """
    with deleting_on_failure(vault, request.image):
        return store_manifest(vault, _store_blocks(image, vault, request, progress, changes))


@contextmanager
def deleting_on_failure(vault: WritableVault, image: str) -> Iterator[None]:
    """Tries to delete an unfinished backup after an error, so that a vault without space has room for the log."""
    try:
        yield
    except RewindError:
        with suppress(RewindError):  # keep the original error
            delete_failed_image(vault, image)
        raise


def _store_blocks(
    image: CheckpointReader,
    vault: WritableVault,
    request: CaptureRequest,
    progress: Progress,
    changes: ChangeSet | None,
) -> ImageManifest:
    began_s = time.monotonic()
    tables = selected_tables(image.catalog, request.selection)
    directory = f"{IMAGES}/{request.image}"
    whole = [table for table in tables if changes is None or table.table_id not in changes.tables]
    images = capture_tables(image, vault, whole, directory, request.max_bytes_per_s, progress)
    done_rows, done_bytes = sum(table.rows for table in images), sum(table.row_bytes for table in images)

    def on_entries(entries: int) -> None:
        progress(ENTRIES_PHASE, entries, done_bytes)

    images = list(capture_entries(image, vault, images, directory, RateLimit(request.max_bytes_per_s), on_entries))
    if changes is not None:

        def report(what: str, rows: int, size: int) -> None:
            progress(what, done_rows + rows, done_bytes + size)

        images += capture_changes(image, vault, changes, directory, request.max_bytes_per_s, report)

    def receipt_blocks() -> Iterator[Rows]:
        for block in () if request.selection else image.receipts():
            progress(RECEIPTS_PHASE, done_rows, done_bytes)
            yield block

    receipts = write_receipts(vault, directory, receipt_blocks())
    return ImageManifest(
        image=request.image,
        cluster_id=request.cluster_id,
        log_index=image.applied_index,
        raft_term=request.raft_term,
        time_ms=request.time_ms,
        began_ms=request.time_ms,
        ended_ms=request.time_ms + round((time.monotonic() - began_s) * 1000),
        server_version=request.server_version,
        selection=request.selection,
        catalog=tuple(selected_catalog(image.catalog, tables, request.selection)),
        tables=tuple(sorted(images, key=lambda table: table.table_id)),
        parent=request.parent,
        next_id=image.catalog.next_id,
        left_out=excluded_tables(image.catalog, tables),
        other_databases=excluded_databases(image.catalog, tables, request.selection) if request.selection else (),
        format=FORMAT if changes is None else INCREMENTAL_FORMAT,
        depends_on=None if changes is None else changes.parent.image,
        receipts=receipts,
        ancestors=() if changes is None else changes.parent.chain,
    )


def store_manifest(vault: WritableVault, manifest: ImageManifest) -> CaptureResult:
    """Completes a base backup whose blocks are stored. Raises NotRestorable if any that it needs are gone."""
    name = manifest_name(manifest.image)
    text = encode(manifest)
    sha256, _ = vault.put(name, text)
    if vault.get(name, sha256) != text:
        raise UnfitArchive(f"The manifest {name} does not read back as it was written.")
    confirm_written(vault, manifest)
    vault.put_marker(finished_name(manifest.image))
    return CaptureResult(manifest, sha256)
