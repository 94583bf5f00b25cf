"""Applies a retention policy: decides which base backups and archived log segments may be deleted.

Planning does no I/O. Anything covered by a hold or by any rule of the policy is kept, with all that it depends on.
Without a policy, nothing is deleted.
"""

from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, fields
from typing import Any, Final

from rewinddb.backup.vaults.format.chains import dependants
from rewinddb.backup.vaults.format.manifest import ImageManifest, SliceName
from rewinddb.backup.vaults.planning.proved_states import unproved_tables
from rewinddb.model.errors import BadSetting, RewindError

DAY_MS: Final = 86_400_000


class StillRequired(RewindError):
    """A base backup cannot be deleted because the retention policy or a hold covers it, or another depends on it."""


@dataclass(frozen=True, slots=True)
class RetentionPolicy:
    """A retention policy. A base backup is kept while any rule covers it; None disables a rule.

    Attributes:
        keep_images: keep this many of the newest backups.
        keep_full: keep this many of the newest full backups, and all backups after the oldest of them.
        keep_days: keep backups up to this age.
        window_days: keep what point-in-time recovery needs for this many days.
        minimum_images: always keep this many of the newest backups, even against an explicit request.
    """

    keep_images: int | None = None
    keep_days: float | None = None
    window_days: float | None = None
    minimum_images: int = 1
    keep_full: int | None = None

    @property
    def is_empty(self) -> bool:
        """Whether no rule is set, in which case nothing expires."""
        return all(rule is None for rule in (self.keep_images, self.keep_full, self.keep_days, self.window_days))


POLICY_FIELDS: Final = tuple(field.name for field in fields(RetentionPolicy))


def parse_policy(plain: Mapping[str, Any]) -> RetentionPolicy:
    """Parses the retention policy in a vault's row. Raises BadSetting."""
    unknown = set(plain) - set(POLICY_FIELDS)
    if unknown:
        raise BadSetting(f"A retention policy has no field `{min(unknown)}`; it may have: {', '.join(POLICY_FIELDS)}.")
    given = {name: value for name, value in plain.items() if value is not None}
    for name, value in given.items():
        is_count = name in ("keep_images", "keep_full", "minimum_images")
        is_valid = isinstance(value, int) or (isinstance(value, float) and not is_count)
        if isinstance(value, bool) or not is_valid or value < 1:
            raise BadSetting(
                f"`{name}` of a retention policy must be {'an integer' if is_count else 'a number'}, at least 1."
            )
    return RetentionPolicy(**given)


@dataclass(frozen=True, slots=True)
class ExpiryPlan:
    """The base backups and segments to delete.

    Attributes:
        kept: backup name -> reason for keeping it.
        gap_until: the last log entry that may be deleted although an older backup remains as a hold or a dependency; 0
            if there is none. `missing_entries` needs it to distinguish expired entries from lost ones.
        promised_index: the policy keeps every recovery target from this entry on.
    """

    images: tuple[str, ...]
    segments: tuple[SliceName, ...]
    kept: Mapping[str, str]
    gap_until: int = 0
    promised_index: int = 0


def plan_expiry(
    images: Sequence[ImageManifest],
    segments: Sequence[SliceName],
    held: Collection[str],
    policy: RetentionPolicy,
    now_ms: int,
    unlisted: Iterable[ImageManifest] = (),
    is_backup_running: bool = False,
) -> ExpiryPlan:
    """Returns what has expired. The log is kept from the oldest whole-server backup that the policy itself keeps.

    `unlisted` are further base backups. They satisfy no rule, but what they depend on is kept.
    """
    if policy.is_empty:
        return ExpiryPlan((), (), {image.image: "no retention is set" for image in images})
    reasons = required_images(images, held, policy, now_ms)
    chains = {image.image: image.chain for image in images}
    for image in unlisted:
        for ancestor in chains.get(image.depends_on or "", ()):
            reasons.setdefault(ancestor.image, _needed_by(image))
    for image in _possible_parents(images) if is_backup_running else ():
        for one in image.chain:
            reasons.setdefault(one.image, "the running backup may depend on it")
    expiring = tuple(image.image for image in images if image.image not in reasons)
    covered = _covered_by_policy(images, policy, now_ms)
    floor = min((image.log_index for image in images if image.is_whole_server and image.image in covered), default=0)
    is_older_kept = any(image.is_whole_server and image.log_index < floor for image in images if image.image in reasons)
    expired = tuple(segment for segment in segments if segment.last_index <= floor)
    return ExpiryPlan(expiring, expired, reasons, floor if is_older_kept else 0, floor)


def _possible_parents(images: Iterable[ImageManifest]) -> Iterator[ImageManifest]:
    """Yields the backups that may have been the newest when the running one began.

    A server takes one backup at a time, so only consolidated and synthetic ones can have been added since.
    """
    for newest_first in _by_selection(images):
        for image in newest_first:
            yield image
            if image.parent is None:
                break


def qualifying_images(images: Sequence[ImageManifest], policy: RetentionPolicy, now_ms: int) -> list[ImageManifest]:
    """Returns the backups that allow older history to expire: those that a rule counts, and the oldest that is kept."""
    covered, found = _covered_by_policy(images, policy, now_ms), []
    for newest_first in _by_selection(images):
        found += newest_first[: max(policy.minimum_images, policy.keep_images or 0)]
        found += [image for image in newest_first if image.depends_on is None][: policy.keep_full or 0]
        found.append(next(image for image in reversed(newest_first) if image.image in covered))
    return list({image.image: image for image in found}.values())


def _by_selection(images: Iterable[ImageManifest]) -> Iterable[list[ImageManifest]]:
    """Groups base backups by selection, newest first."""
    groups: dict[tuple[str, ...], list[ImageManifest]] = {}
    for image in sorted(images, key=lambda image: image.order, reverse=True):
        groups.setdefault(tuple(sorted(image.selection)), []).append(image)
    return groups.values()


def protected_images(
    images: Sequence[ImageManifest], held: Collection[str], policy: RetentionPolicy, now_ms: int
) -> dict[str, str]:
    """Returns the base backups that a rule or a hold covers, with reasons."""
    reasons = _covered_by_policy(images, policy, now_ms)
    for image in images:
        if image.image in held:
            reasons.setdefault(image.image, "it is held")
    return reasons


def required_images(
    images: Sequence[ImageManifest], held: Collection[str], policy: RetentionPolicy, now_ms: int
) -> dict[str, str]:
    """Returns the `protected_images` and those that they depend on, with reasons."""
    reasons = protected_images(images, held, policy, now_ms)
    for image in [image for image in images if image.image in reasons]:
        for ancestor in image.ancestors:
            reasons.setdefault(ancestor.image, _needed_by(image))
    return reasons


def _needed_by(image: ImageManifest) -> str:
    return f"the base backup {image.image} depends on it"


def _covered_by_policy(images: Sequence[ImageManifest], policy: RetentionPolicy, now_ms: int) -> dict[str, str]:
    """Returns the base backups that a rule covers, with reasons. Each selection is counted separately."""
    reasons: dict[str, str] = {}
    for newest_first in _by_selection(images):
        newer_full = 0
        for rank, image in enumerate(newest_first):
            reason = _retention_reason(image, rank, newer_full, policy, now_ms)
            newer_full += image.depends_on is None
            if reason:
                reasons[image.image] = reason
        if policy.window_days is not None and newest_first[0].is_whole_server:
            reasons |= _window(newest_first, now_ms - int(policy.window_days * DAY_MS), reasons)
        reasons = dict(_last_proved(newest_first, reasons)) | reasons
    return reasons


def _last_proved(newest_first: Sequence[ImageManifest], kept: Collection[str]) -> Iterator[tuple[str, str]]:
    """Yields the newest proved backup of each replica that a kept one has only in an unproved state."""
    lacking: set[int] = set()
    found: set[int] = set()
    for image in newest_first:
        unproved = unproved_tables(image)
        for table in image.tables:
            if table.table_id not in unproved and table.table_id not in found:
                found.add(table.table_id)
                if table.table_id in lacking:
                    yield image.image, f"it is the last in which {table.database}.{table.name} is proved complete"
        if image.image in kept:
            lacking |= unproved


def _newest(count: int, kind: str = "backup") -> str:
    return f"the newest {kind}" if count == 1 else f"the newest {count} {kind}s"


def _retention_reason(image: ImageManifest, rank: int, newer_full: int, policy: RetentionPolicy, now_ms: int) -> str:
    if rank < policy.minimum_images:
        return f"the policy always keeps {_newest(policy.minimum_images)}"
    if policy.keep_images is not None and rank < policy.keep_images:
        return f"the policy keeps {_newest(policy.keep_images)}"
    if policy.keep_full is not None and newer_full < policy.keep_full:
        return f"the policy keeps {_newest(policy.keep_full, 'full backup')} and all later ones"
    if policy.keep_days is not None and image.time_ms >= now_ms - policy.keep_days * DAY_MS:
        return f"it is not older than {policy.keep_days:g} days"
    return ""


def _window(newest_first: Sequence[ImageManifest], begin_ms: int, known: Mapping[str, str]) -> dict[str, str]:
    """Returns the base backup that precedes the recovery window, and those within it."""
    found = {}
    for image in newest_first:
        if image.image not in known:
            found[image.image] = "the recovery window needs it"
        if image.time_ms <= begin_ms:
            break
    return found


def check_no_dependants(chosen: Collection[str], images: Iterable[ImageManifest]) -> None:
    """Raises StillRequired if a base backup that is not in `chosen` depends on one that is."""
    if found := list(dependants(images, chosen)):
        needed = found[0][1]
        names = ", ".join(image for image, root in found if root == needed)
        options = " ".join(f"--image {name}" for name in (*chosen, *(image for image, _ in found)))
        raise StillRequired(
            f"The base backup {needed} cannot be deleted, because others depend on it: {names}.",
            f"They are damaged, or were taken just now. To delete them too: `rewinddb expire {options}`.",
        )


def check_deletion(
    chosen: Collection[str],
    images: Sequence[ImageManifest],
    held: Collection[str],
    policy: RetentionPolicy,
    now_ms: int,
) -> None:
    """Raises StillRequired if a base backup in `chosen` must be kept or does not exist."""
    known = {image.image for image in images}
    reasons = protected_images(images, held, policy, now_ms)
    for image in chosen:
        if image not in known:
            raise StillRequired(f"There is no base backup {image} in the vault.")
        if image in reasons:
            raise StillRequired(
                f"The base backup {image} cannot be deleted: {reasons[image]}.",
                "To delete it, change the vault's retention policy or release the hold.",
            )
