"""Turns WAL records into a segment, stores it and reads it back."""

from collections.abc import Sequence

from rewinddb.backup.vaults.format.entries import StoredEntry
from rewinddb.backup.vaults.format.manifest import (
    ArchivedSegment,
    SliceName,
    decode_segment,
    encode_segment,
    entry_times,
)
from rewinddb.backup.vaults.format.sealing import UnknownKey, seal, unseal
from rewinddb.backup.vaults.format.vault import Vault, VaultUnavailable
from rewinddb.backup.vaults.format.vault_contents import read_segment
from rewinddb.backup.vaults.format.writable import WritableVault
from rewinddb.model.errors import UnfitArchive
from rewinddb.model.log.effect import is_packed
from rewinddb.wal.record import FIRST_ENTRY_KIND, Record


def seal_records(vault: Vault, cluster_id: str, records: Sequence[Record], before_ms: int) -> tuple[SliceName, bytes]:
    """Names and seals a segment. `before_ms` is the timestamp of the preceding entry."""
    entries = [StoredEntry(r.log_index, r.raft_term, r.kind - FIRST_ENTRY_KIND, r.payload) for r in records]
    times = entry_times(entries) or [before_ms]
    segment = SliceName(records[0].log_index, records[-1].log_index, times[0], max(times))
    packed = sum(len(record.payload) for record in records if is_packed(record.payload))
    level = 0 if 2 * packed > sum(len(record.payload) for record in records) else vault.level  # compressed already
    content = encode_segment(ArchivedSegment(cluster_id, entries))
    return segment, seal(segment.name, content, vault.keyring, level, is_log=True).stored


def store_segment(vault: WritableVault, segment: SliceName, stored: bytes, is_new: bool = False) -> None:
    """Stores a segment and reads it back. Retries must pass the same bytes: a failed write may have landed.

    For `is_new`, see `Vault.put_stored`.
    """
    try:
        vault.put_stored(segment.name, stored, sync_directory=True, is_new=is_new)
    except UnfitArchive:
        # An earlier process may have stored the same entries, sealed differently.
        try:
            existing = read_segment(vault, segment)
        except UnknownKey:
            raise
        except UnfitArchive as error:  # a store without atomic writes may keep a partial object
            raise _delete_for_retry(vault, segment, error) from error
        local = decode_segment(unseal(segment.name, stored, vault.keyring), segment)
        if (existing.cluster_id, existing.entries) != (local.cluster_id, local.entries):
            raise
        return
    try:
        vault.read_back(segment.name, stored)
    except UnfitArchive as error:
        raise _delete_for_retry(vault, segment, error) from error


def _delete_for_retry(vault: WritableVault, segment: SliceName, error: UnfitArchive) -> VaultUnavailable:
    vault.delete(segment.name)
    return VaultUnavailable(f"{error} It is removed, to be written again.")
