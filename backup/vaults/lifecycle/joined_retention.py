"""Plans which backups a retention policy keeps when the history spans several clusters. Does no I/O.

A policy such as "keep 30 days" must not start over at each failover. So the backups of a cluster and its predecessors
are put on one timeline, on which each cluster is a *generation*, and the usual planner is applied to that.
`images/retirement` carries out the plan.

Invariant: the clocks of two clusters are not compared. A predecessor's backups have the age that they had when it
stopped, plus the time for which its successors have run.
"""

from collections.abc import Sequence
from dataclasses import replace
from typing import Final, NamedTuple

from rewinddb.backup.vaults.format.manifest import ImageManifest
from rewinddb.backup.vaults.format.vault_contents import VaultContents
from rewinddb.backup.vaults.lifecycle import retention
from rewinddb.backup.vaults.planning.lineage import ClusterArchive
from rewinddb.model.succession import SETTLED_AFTER_S

GENERATION_SPAN: Final = 1 << 64  # above any log index, since those of two clusters can overlap


class Generation(NamedTuple):
    """One cluster and its backups. `last_index` is its last entry that belongs to the history, if that is limited."""

    archive: ClusterArchive
    contents: VaultContents
    last_index: int | None = None


class JoinedPlan(NamedTuple):
    """What the policy keeps: every recovery target from entry `log_index` of the generation at `position` on.

    Attributes:
        kept: backup name -> reason for keeping it.
        justifying: the names of the backups on whose strength the rest is deleted.
        covered: those that a rule or a hold keeps, and not merely a dependant.
    """

    position: int
    log_index: int
    kept: dict[str, str]
    justifying: frozenset[str]
    covered: frozenset[str]


def plan_joined_expiry(
    generations: Sequence[Generation], policy: retention.RetentionPolicy, now_ms: int, uptime_s: int | None
) -> JoinedPlan:
    """Applies a policy to the generations of a history, which are given oldest first.

    `uptime_s` is how long the newest cluster has run, according to its `Handover`. With None, all clocks are trusted.
    """
    began_ms = generations[-1].archive.created_ms
    if uptime_s is not None and uptime_s < SETTLED_AFTER_S:  # it is still measured, and exposes a jump of the clock
        now_ms = min(now_ms, began_ms + 1000 * uptime_s)
    shifts_ms = [0] * len(generations) if uptime_s is None else _clock_shifts(generations)
    shared: list[ImageManifest] = []
    diverged: list[ImageManifest] = []  # taken after a fork, so they restore nothing of the successor
    for position, (_, contents, last_index) in enumerate(generations):
        for image in contents.images:
            log_index, time_ms = position * GENERATION_SPAN + image.log_index, image.time_ms + shifts_ms[position]
            is_shared = last_index is None or image.log_index <= last_index
            (shared if is_shared else diverged).append(replace(image, log_index=log_index, time_ms=time_ms))
    held = {name for one in generations for name in one.contents.held}
    plan = retention.plan_expiry(shared, (), held, policy, now_ms)
    kept, covered = dict(plan.kept), set(retention.protected_images(shared, held, policy, now_ms))
    for image in diverged:
        is_recent = policy.keep_days is not None and image.time_ms >= now_ms - policy.keep_days * retention.DAY_MS
        if image.image in held or is_recent or image.log_index > plan.promised_index:
            kept[image.image] = "it is held" if image.image in held else "it has writes that the successor lacks"
            covered.add(image.image)
            for ancestor in image.ancestors:
                kept.setdefault(ancestor.image, f"the base backup {image.image} depends on it")
    justifying = retention.qualifying_images([one for one in shared if one.image in kept], policy, now_ms)
    names = frozenset(one.image for one in justifying)
    return JoinedPlan(*divmod(plan.promised_index, GENERATION_SPAN), kept, names, frozenset(covered))


def _clock_shifts(generations: Sequence[Generation]) -> list[int]:
    """Returns what to add to each generation's times, so that it does not end before its successor begins."""
    began_ms, shifts_ms = generations[-1].archive.created_ms, [0]
    for archive, contents, _ in generations[-2::-1]:
        end_ms = archive.end_ms or max([archive.created_ms, *(one.time_ms for one in contents.images)])
        shifts_ms.insert(0, max(began_ms - end_ms, 0))
        began_ms = archive.created_ms + shifts_ms[0]
    return shifts_ms
