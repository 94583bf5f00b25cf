"""A vault's copy of the erasure list, by which a restore without a server honors erasures.

    erasures/<random>    all erasures so far

Invariant: the list only grows. An object is deleted after one with all its erasures was read back. A reader that
cannot read the list returns no rows.
"""

import secrets
from collections.abc import Iterable
from typing import Final

import msgspec

from rewinddb.backup.vaults.format.sealing import UnknownKey, key_for, unseal
from rewinddb.backup.vaults.format.vault import NotInVault, Vault
from rewinddb.backup.vaults.format.writable import WritableVault
from rewinddb.model.erasure import Erasure
from rewinddb.model.errors import UnfitArchive
from rewinddb.model.undecodable import UNDECODABLE

ERASURES: Final = "erasures"
MAX_LISTINGS: Final = 5  # a writer may replace an object between the listing and the read


def read_erasures(vault: Vault) -> list[Erasure]:
    """Raises VaultUnavailable, UnknownKey or UnfitArchive."""
    listings = 1
    while True:
        try:
            names = vault.names(ERASURES) or vault.names(ERASURES)  # a listing may miss an object and its replacement
            return [one for name, _ in names for one in _decode(vault, name, vault.get_stored(name))]
        except NotInVault:
            if listings == MAX_LISTINGS:
                raise
            listings += 1


def add_erasures(vault: WritableVault, erasures: Iterable[Erasure], is_complete: bool = False) -> None:
    """Adds erasures to a vault's list, encrypted with its current key, and checks that it has them.

    `is_complete` says that these are all erasures of the vault's cluster, so that they may replace an unreadable list.
    """
    merged = {erasure.id: erasure for erasure in erasures}
    key = vault.keyring.current()[1] if vault.keyring.encrypts else None
    names = [name for name, _ in vault.names(ERASURES)]
    current: dict[str, int] = {}  # the lists with that key, and their lengths
    for name in names:
        stored = vault.get_stored(name)
        try:
            existing = {erasure.id: erasure for erasure in _decode(vault, name, stored)}
        except UnfitArchive:
            if not is_complete:
                raise
            continue
        if key_for(name, stored, vault.keyring) == key:
            current[name] = len(existing)
        merged |= existing
    if not merged:
        return
    whole = max((name for name, length in current.items() if length == len(merged)), default="")
    if not whole:
        whole = f"{ERASURES}/{secrets.token_hex(8)}"
        sha256, _ = vault.put(whole, msgspec.msgpack.encode(list(merged.values())))
        vault.get(whole, sha256)
    for name in names:
        if name != whole and vault.discard(name) and name not in current:  # it would stop every reader without its key
            vault.replace(name, msgspec.msgpack.encode(list(merged.values())))


def _decode(vault: Vault, name: str, stored: bytes) -> list[Erasure]:
    try:
        return msgspec.msgpack.decode(unseal(name, stored, vault.keyring), type=list[Erasure])
    except UnknownKey:
        raise
    except (UnfitArchive, *UNDECODABLE) as error:
        raise UnfitArchive(
            f"The erasure list {name} in {vault.url} is damaged, so erased rows cannot be left out.",
            f"A running server repairs it. Otherwise replace the directory {ERASURES} with that of another vault, or "
            "delete it and erase the rows again after the restore.",
        ) from error
