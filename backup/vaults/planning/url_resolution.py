"""Finds the cluster that a user means by `--vault URL`, and warns of others that could be meant.

After a recovery, a vault holds several clusters (`lineage`), but the user still knows only one URL:

    VAULT                the current cluster, or an earlier one if that has the recovery target
    VAULT/cluster=ID     the cluster whose ID begins with ID

A server's own vaults are never resolved: their rows name exact locations.
"""

import re
import shlex
from collections.abc import Iterator, Sequence
from contextlib import suppress
from dataclasses import replace
from itertools import dropwhile
from typing import Final, NamedTuple

from rewinddb.backup.vaults.format.access import VaultAccess, open_vault
from rewinddb.backup.vaults.format.claims import list_claims
from rewinddb.backup.vaults.planning.lineage import (
    CLOCK_SLACK_MS,
    AmbiguousCluster,
    ClusterArchive,
    Lineage,
    LockedClaim,
)
from rewinddb.backup.vaults.planning.recovery_target import RecoveryTarget
from rewinddb.backup.vaults.planning.successors import base_url, nested_locations, read_lineage
from rewinddb.model.text.formatting import format_time

CLUSTER_CHOICE: Final = re.compile(r"/cluster=([0-9A-Za-z-]+)/?\Z")


class ResolvedUrl(NamedTuple):
    """The location of the cluster that a URL means, and what was found on the way there.

    Attributes:
        notes: warnings that name the other clusters which the user may have meant.
        passed: the URLs of the clusters that the URL led past.
        successors: see `VaultRef`.
        is_holder: the URL has led to the holder of the newest claim.
    """

    access: VaultAccess
    notes: tuple[str, ...] = ()
    passed: tuple[str, ...] = ()
    successors: tuple[str, ...] = ()
    is_holder: bool = False


def resolve_url(access: VaultAccess, target: RecoveryTarget, image: str | None, now_ms: int) -> ResolvedUrl:
    """Finds the cluster that has a target or the base backup `image`. Raises AmbiguousCluster or VaultUnavailable."""
    choice, url = CLUSTER_CHOICE.search(access.url), CLUSTER_CHOICE.sub("", access.url).rstrip("/")
    open_at = open_vault(replace(access, url=base_url(url))).at
    if choice is None and not nested_locations(url, open_at) and not list_claims(open_at(base_url(url))):
        return ResolvedUrl(access)
    lineage = read_lineage(url, open_at)
    if choice is None and url != lineage.url and lineage.at(url) is None:
        return ResolvedUrl(access)  # there is no vault, which the caller reports
    try:
        needed = RecoveryTarget(image, image=image) if image else target
        *passed, chosen = lineage.select(url, choice[1] if choice else "", target=needed, now_ms=now_ms)
    except LockedClaim:
        raise
    except AmbiguousCluster as error:
        options = _as_options(lineage, lineage.archives)
        error.hint = f"Choose one with {options}." if options else "Check the URL."
        raise
    if choice is not None:
        return ResolvedUrl(replace(access, url=chosen.url))
    notes = []
    successors: tuple[str, ...] = ()
    with suppress(AmbiguousCluster):
        *_, current = lineage.succession(url)
        line = [*lineage.predecessors(current), current]
        successors = tuple(one.cluster_id for one in dropwhile(lambda one: one != chosen, line))[1:]
    if chosen.url != url and (earlier := [one for one in passed if one.has_data]):
        notes.append(
            f"Using the cluster {chosen.short_id} at {chosen.url}, which was recovered from this vault. "
            f"For the data before that, use {_as_options(lineage, earlier)}."
        )
    notes += _doubts(chosen, lineage, target)
    for other in lineage.later_writers(chosen):
        if chosen.is_running(now_ms) and not other.predecessor and other.end_ms - chosen.end_ms <= CLOCK_SLACK_MS:
            continue  # a copy that runs beside it
        notes.append(
            f"The cluster at {other.url} was written later, until {format_time(other.end_ms)}. "
            f"For its data, use {_as_options(lineage, [other])}."
        )
    notes += [
        f"The cluster at {other.url} was written later, until {format_time(other.end_ms)}, but has no base backup, so "
        "its writes cannot be restored. If it still runs, take one there."
        for other in lineage.later_without_backup(chosen)
        if other.has_data and other.cluster_id not in lineage.discarded
    ]
    passed_urls, is_holder = tuple(map(lineage.exact_url, passed)), lineage.held_claim(chosen) is not None
    return ResolvedUrl(replace(access, url=chosen.url), tuple(notes), passed_urls, successors, is_holder)


def _doubts(chosen: ClusterArchive, lineage: Lineage, target: RecoveryTarget) -> Iterator[str]:
    """Yields a warning for an incomplete promotion, and for a successor without a claim that has the target too."""
    if (claim := lineage.claims.get(chosen.family)) is not None and lineage.named(claim.cluster_id) is None:
        yield f"The promotion of the cluster {claim.cluster_id} has left no data in this vault."
    for one in lineage.direct_successors(chosen):
        is_later = target.time_ms is not None and target.time_ms > one.created_ms
        is_later |= target.index is not None and one.fork_index is not None and target.index > one.fork_index
        if is_later and one.cluster_id not in lineage.discarded and lineage.has_target(one, target):
            yield f"The cluster at {one.url} has that target too. For its data, use {_as_options(lineage, [one])}."


def _as_options(lineage: Lineage, archives: Sequence[ClusterArchive]) -> str:
    return " or ".join(f"--vault {shlex.quote(lineage.exact_url(archive))}" for archive in archives)
