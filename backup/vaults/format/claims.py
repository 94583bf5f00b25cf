"""The claims in a vault, which record the promotions of each family of clusters (`model/succession`).

    claims/<family>/<number>-<cluster>        the cluster became current; the highest number is the newest
    claims/<family>/<number>-<cluster>-bid    it was about to write that claim

They are at the vault's base, beside the first cluster's objects, and are never deleted.

Invariant: a claim that cannot be read or validated is reported as a problem. It is neither obeyed nor passed over.
"""

from __future__ import annotations

import re
from collections.abc import Iterable
from typing import Final, NamedTuple

import msgspec

from rewinddb.backup.vaults.format.sealing import key_for, unseal
from rewinddb.backup.vaults.format.vault import Vault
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


class NewestClaim(msgspec.Struct, frozen=True):
    """A family's newest claim. If `problem` says why it is invalid, `content` is empty."""

    number: int
    cluster_id: str
    content: Claim = Claim()
    problem: str = ""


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
    """Raises VaultUnavailable."""
    stored = base.get_stored(name.name)
    try:
        content = msgspec.json.decode(unseal(name.name, stored, base.keyring), type=Claim)
        if base.keyring.encrypts and key_for(name.name, stored, base.keyring) is None:
            raise UnfitArchive(f"{name.name} is not encrypted, although the vault is.")
    except UnfitArchive as error:
        return NewestClaim(name.number, name.cluster_id, problem=error.message)
    except UNDECODABLE as error:
        return NewestClaim(name.number, name.cluster_id, problem=f"{name.name} is not a claim: {error}.")
    return NewestClaim(name.number, name.cluster_id, content)


def read_newest_claim(base: Vault, family: str) -> NewestClaim | None:
    """Raises VaultUnavailable."""
    name = newest_name(list_claims(base, family))
    return None if name is None else read_claim(base, name)


def write_claim(base: WritableVault, name: ClaimName, content: Claim) -> None:
    """Stores a claim or a bid, and reads it back. Raises VaultUnavailable or UnfitArchive."""
    sha256, _ = base.put(name.name, msgspec.json.encode(content))
    base.get(name.name, sha256)


def copy_claim(base: WritableVault, name: ClaimName, content: Claim) -> None:
    """Like `write_claim`, for a claim that was won in another vault. Another job may be copying it too."""
    base.replace(name.name, msgspec.json.encode(content))
