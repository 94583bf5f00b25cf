"""Decides which cluster wins when several are promoted at the same time.

The candidates share nothing but the vault. Each picks the next free number, announces it with a *bid*, and writes its
claim (`format/claims`) only if it sees no competitor:

    list ──► write a bid ──► list ──► write the claim ──► list ──► won
      ▲                        │                            │
      └──── random pause ◄─────┴──── another has this number, or a higher one

Each candidate writes before it lists, so of two that overlap, at least one sees the other. The store needs listings
that show completed writes, but no conditional write, which some S3 stores silently ignore. A bid fences nobody, so two
candidates that collide usually leave no claim behind.

Invariant: of the candidates that start from the same newest claim, at most one wins.
"""

import random
import time
from collections.abc import Callable, Sequence
from typing import Final, NamedTuple

from rewinddb.backup.vaults.format.claims import Claim, ClaimName, list_claims, newest_name, write_claim
from rewinddb.backup.vaults.format.vault import VaultUnavailable
from rewinddb.backup.vaults.format.writable import WritableVault
from rewinddb.model.errors import RewindError

MAX_ROUNDS: Final = 20
PAUSE_S: Final = 0.2  # the longest random pause is this much for each round so far


class Overtaken(RewindError):
    """Another cluster has written a claim since the promotion began."""


class BidRefused(VaultUnavailable):
    """The vault can be listed, but has accepted nothing from this candidate."""


class ClaimSite(NamedTuple):
    """A vault in which a claim is to be written.

    `noted` is the newest claim there when the promotion began, and `content` is what the new claim says.
    """

    base: WritableVault
    noted: ClaimName | None
    content: Claim


def win_claim(
    sites: Sequence[ClaimSite], family: str, cluster_id: str, above: int, sleep: Callable[[float], object] = time.sleep
) -> int:
    """Writes a claim with one number into all vaults, and returns that number, which is greater than `above`.

    It can be repeated after any interruption. Raises Overtaken, BidRefused, VaultUnavailable or UnfitArchive.
    """

    def listed() -> list[ClaimName]:
        return [name for site in sites for name in _list_unless_overtaken(site, family, cluster_id)]

    for round_number in range(1, MAX_ROUNDS + 1):
        number = 1 + max([above, *(name.number for name in listed())])
        for is_bid in (True, False):
            for site in sites:
                _write(site, ClaimName(family, number, cluster_id, is_bid))
            if any(name.number >= number and name.cluster_id != cluster_id for name in listed()):
                break
        else:
            return number
        sleep(random.uniform(0, PAUSE_S * round_number))
    raise RewindError("Other promotions kept competing with this one.", "Stop them, and repeat the command.")


def _list_unless_overtaken(site: ClaimSite, family: str, cluster_id: str) -> list[ClaimName]:
    names = list_claims(site.base, family)
    newest = newest_name(names)
    if newest is None and site.noted is not None:  # claims are never deleted
        raise VaultUnavailable(f"{site.base.url} no longer has {site.noted.name}.", "Check that its volume is mounted.")
    if newest is not None and newest != site.noted and newest.cluster_id != cluster_id:
        raise Overtaken(f"The cluster {newest.cluster_id} was promoted meanwhile.")
    return names


def _write(site: ClaimSite, name: ClaimName) -> None:
    try:
        write_claim(site.base, name, site.content)
    except VaultUnavailable as error:
        if all(other.cluster_id != name.cluster_id for other in list_claims(site.base, name.family)):
            raise BidRefused(error.message, error.hint) from error
        raise
