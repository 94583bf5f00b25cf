"""Reads and writes claims, the objects that record promotions in a vault.

An old cluster and its replacement may be unable to reach each other, but both use the vault. So a promoted cluster
stores a numbered claim there. Other clusters of its family (`model/succession`) become read-only when they read it, and
restores use it to find the current cluster.

    claims/<family>/<number>-<cluster>        the cluster became current; the highest number is the newest
    claims/<family>/<number>-<cluster>-bid    it was about to write that claim
    claims/<family>/<key ID>/<number>-<cluster>   the same claim, sealed with a later key

Claims are at the vault's base, beside the first cluster's objects, and are never deleted. A claim keeps its first key,
because it must still fence a replaced cluster that has no other.

Invariant: a claim that cannot be read or validated is reported as a problem. It is neither obeyed nor passed over.
"""

import re
from collections.abc import Iterable
from contextlib import suppress
from typing import Final, NamedTuple

import msgspec

from rewinddb.backup.vaults.format.sealing import Keyring, UnknownKey, is_encrypted, unseal
from rewinddb.backup.vaults.format.vault import NotInVault, Vault
from rewinddb.backup.vaults.format.writable import WritableVault
from rewinddb.model.errors import UnfitArchive
from rewinddb.model.succession import Claim as Claim
from rewinddb.model.undecodable import UNDECODABLE

CLAIMS: Final = "claims"
_NAME: Final = re.compile(rf"{CLAIMS}/(?P<family>[\w-]+)/(?P<number>\d{{10}})-(?P<cluster>[\w-]+?)(?P<bid>-bid)?\Z")


class ClaimName(NamedTuple):
    """The name of a claim or a bid. Those of one family sort by age."""

    family: str
    number: int
    cluster_id: str
    is_bid: bool = False

    @property
    def name(self) -> str:
        return f"{CLAIMS}/{self.family}/{self.number:010d}-{self.cluster_id}{'-bid' if self.is_bid else ''}"

    def for_key(self, key_id: str) -> str:
        """Returns the name of the claim's copy that is sealed with a later key."""
        return f"{CLAIMS}/{self.family}/{key_id}/{self.number:010d}-{self.cluster_id}"


class NewestClaim(msgspec.Struct, frozen=True):
    """A family's newest claim. If `problem` says why it is invalid, `content` is empty.

    `key_hint` asks for the key, if the problem is only that it is missing.
    """

    number: int
    cluster_id: str
    content: Claim = Claim()
    problem: str = ""
    key_hint: str = ""


def list_claims(base: Vault, family: str = "") -> list[ClaimName]:
    """Lists the claims and bids of a family, or of all families, oldest first. Raises VaultUnavailable."""
    found = (_NAME.match(name) for name, _ in base.names(f"{CLAIMS}/{family}" if family else CLAIMS))
    return sorted(
        ClaimName(one["family"], int(one["number"]), one["cluster"], bool(one["bid"])) for one in found if one
    )


def newest_name(names: Iterable[ClaimName]) -> ClaimName | None:
    """Returns the newest claim among those of one family. Bids do not count."""
    return max((name for name in names if not name.is_bid), default=None)


def read_claim(base: Vault, name: ClaimName) -> NewestClaim:
    """Reads and validates a claim. Raises VaultUnavailable."""
    try:
        content = msgspec.json.decode(_open_claim(base, name), type=Claim)
    except UnfitArchive as error:
        key_hint = error.hint if isinstance(error, UnknownKey) else ""
        return NewestClaim(name.number, name.cluster_id, problem=error.message, key_hint=key_hint)
    except UNDECODABLE as error:
        return NewestClaim(name.number, name.cluster_id, problem=f"{name.name} is not a claim: {error}.")
    return NewestClaim(name.number, name.cluster_id, content)


def _open_claim(base: Vault, name: ClaimName) -> bytes:
    try:
        return _authentic(base, name.name)
    except UnknownKey:
        for key_id in reversed(base.keyring.ids):
            with suppress(NotInVault):
                return _authentic(base, name.for_key(key_id))
        raise


def _authentic(base: Vault, name: str) -> bytes:
    """Returns an object's content. Raises UnknownKey unless one of the vault's keys, if it has any, has sealed it."""
    content = unseal(name, stored := base.get_stored(name), base.keyring)
    if base.keyring.encrypts and not is_encrypted(stored):
        raise UnknownKey(f"{name} is not encrypted, although the vault is.")
    return content


def reseal_claim(base: WritableVault, family: str, cluster_id: str, recorded: NewestClaim | None) -> None:
    """Makes the newest claim readable with the current key alone, if this cluster holds it.

    `recorded` is the cluster's own record, which vouches for a claim that no present key has sealed. Raises
    VaultUnavailable or UnfitArchive.
    """
    name = newest_name(list_claims(base, family)) if base.keyring.encrypts else None
    if name is None or name.cluster_id != cluster_id:
        return
    (key_id, key), later = base.keyring.current(), base.at(base.url)
    later.keyring = Keyring([key])
    if read_claim(later, name).problem:
        claim = recorded if recorded is not None and recorded.number == name.number else read_claim(base, name)
        if not claim.problem:
            base.replace(name.for_key(key_id.hex()), msgspec.json.encode(claim.content))


def write_claim(base: WritableVault, name: ClaimName, content: Claim) -> None:
    """Stores a claim or a bid, and reads it back. Raises VaultUnavailable or UnfitArchive."""
    sha256, _ = base.put(name.name, msgspec.json.encode(content))
    base.get(name.name, sha256)


def copy_claim(base: WritableVault, name: ClaimName, content: Claim) -> None:
    """Stores a claim that was won in another vault. It may exist already, since another job may be copying it too."""
    base.replace(name.name, msgspec.json.encode(content))
