"""Plans a restore from a vault, describes the plan, and handles damaged base backups.

Restores and time-travel queries share this planning, so that a recovery target means the same everywhere.
"""

from collections.abc import Callable, Collection, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from functools import partial
from typing import Any, Final, Protocol

from rewinddb.backup.images.integrity import damaged_ancestor
from rewinddb.backup.recovery.reading.checkpoints import CheckpointDeleted, blaming_checkpoint
from rewinddb.backup.recovery.reading.history import History, vault_history
from rewinddb.backup.recovery.reading.local_log import LocalLogInfo, LogSegmentReleased
from rewinddb.backup.recovery.reading.sources import RestoreSource
from rewinddb.backup.vaults.format.plan import NoBaseImage, ReplayPlan
from rewinddb.backup.vaults.format.vault import NotInVault, Vault, VaultUnavailable
from rewinddb.backup.vaults.format.vault_contents import HistoryListing, image_of, manifest_name
from rewinddb.backup.vaults.planning.history_choice import history_at
from rewinddb.backup.vaults.planning.recovery_target import RecoveryTarget, describe_target, plan_recovery
from rewinddb.backup.vaults.planning.restorable import older_base, skipped_images
from rewinddb.model.errors import RewindError, UnfitArchive
from rewinddb.model.text.formatting import format_time

MAX_SHOWN: Final = 8  # more segments than this are summarized in one line
MAX_REPLANS: Final = 2  # one purge can interrupt a read twice: it releases the log, and then deletes the checkpoints


class DamagedImage(UnfitArchive):
    """Part of a base backup is damaged or missing. `image` is its name if a retry without it may succeed."""

    def __init__(self, message: str, hint: str = "", image: str = "") -> None:
        super().__init__(message, hint)
        self.image = image

    def as_plain(self) -> dict[str, str | bool]:
        return {**super().as_plain(), "image": self.image}


class VanishedImage(DamagedImage):
    """A base backup lacks an object. If it was deleted or consolidated during the read, a new plan succeeds."""


HISTORY_DELETED: Final = {kind.__name__ for kind in (LogSegmentReleased, CheckpointDeleted, NotInVault, VanishedImage)}


def image_error(error: RewindError, hint: str, image: str) -> DamagedImage:
    return (VanishedImage if isinstance(error, NotInVault) else DamagedImage)(error.message, hint, image)


@dataclass(frozen=True, slots=True)
class RestorePlan:
    """A restore plan with its target and source.

    Attributes:
        is_own: this cluster is known to have made the backup.
        notes: those of `url_resolution`, if the plan's reader resolved the vault's URL.
    """

    target: RecoveryTarget
    known: History
    plan: ReplayPlan
    is_own: bool = False
    notes: tuple[str, ...] = ()

    @property
    def contents(self) -> HistoryListing:
        return self.known.contents

    @property
    def source(self) -> RestoreSource:
        """The readers for this plan."""
        return self.known.source(self.plan, self.is_own)

    @property
    def base(self) -> RestorePlan:
        """This plan itself, for compatibility with `PartialRestorePlan`."""
        return self

    @property
    def stored_bytes(self) -> int:
        return self.plan.stored_bytes

    def describe(self) -> list[str]:
        """Describes the plan, one line per step."""
        steps = self.plan.describe()
        if len(self.plan.replays) > MAX_SHOWN:
            first, last = self.plan.replays[0], self.plan.replays[-1]
            count = len(self.plan.replays)
            together = f"replay {count} log segments: entries {first.first_index} to {last.last_index}"
            steps = [steps[0], together, *steps[1 + count :]]
        lines = [f"recovery target: {describe_target(self.target.text)}", *steps]
        lines += [f"skipped as damaged: {name} ({why})" for name, why in self._skipped()]
        return lines

    def as_plain(self) -> dict[str, Any]:
        """Returns the plan as JSON."""
        image = self.plan.image
        segments = [replay.segment for replay in self.plan.replays]
        return {
            "moment": self.target.text,
            "image": image.image,
            "image_log_index": image.log_index,
            "image_time": format_time(image.time_ms),
            "image_rows": image.rows,
            "image_bytes": image.row_bytes,
            "last_log_index": self.plan.last_index,
            "until_time": None if self.plan.until_ms is None else format_time(self.plan.until_ms),
            "log_slices": len(segments),
            "stored_bytes": self.plan.stored_bytes,
            "damaged": [name for name, _ in self._skipped()],
        }

    def damage_warnings(self) -> list[str]:
        """Describes the newer base backups that the plan avoids, newest first."""
        skipped = reversed(skipped_images(self.contents, self.plan).items())
        return [f"The base backup {image} is damaged, so an older one is used: {why}." for image, why in skipped]

    def _skipped(self) -> list[tuple[str, str]]:
        skipped = skipped_images(self.contents, self.plan)
        return [*self.contents.damaged, *((manifest_name(image), why) for image, why in skipped.items())]


def plan_from_vault(
    vault: Vault,
    target: RecoveryTarget,
    base: str | None = None,
    names: Collection[str] = (),
    history: str | None = None,
    without: Collection[str] = (),
    own_log: LocalLogInfo | None = None,
    may_differ: bool = False,
) -> RestorePlan:
    """Plans a restore from a vault. Raises AmbiguousHistory or the errors of `plan_restore`.

    Args:
        base: name of the base backup to start from. One that is known to have wrong rows is used only by name.
        names: "db" and "db.table" names; empty for everything.
        history: the history to use if the log has forked.
        without: base backups that are known to be damaged.
        own_log, may_differ: see `History.with_local_log`.
    """
    known = history_for(vault, target, base, history, without)
    return plan_from_history(known if own_log is None else known.with_local_log(own_log, may_differ), target, names)


def history_for(
    vault: Vault, target: RecoveryTarget, base: str | None, history: str | None, without: Collection[str]
) -> History:
    """Opens the history for a restore. For the arguments, see `plan_from_vault`."""
    choose = partial(history_at, target=target, base=base, chosen=history)
    return vault_history(
        vault, back_to=target, if_diverged=choose, base=base, without=without, with_wrong_rows=bool(target.image)
    )


def plan_from_history(history: History, target: RecoveryTarget, names: Collection[str] = ()) -> RestorePlan:
    """Plans a restore from a known history. Raises the errors of `plan_restore`."""
    with reporting_damaged_manifests(history):
        return RestorePlan(target, history, plan_recovery(history.contents, target, history.log, names))


@contextmanager
def reporting_damaged_manifests(
    history: History, kinds: tuple[type[RewindError], ...] = (NoBaseImage,)
) -> Iterator[None]:
    """Adds any damaged manifests to errors of the given `kinds`, since they are the likely cause."""
    damaged = history.contents.damaged
    try:
        yield
    except kinds as error:
        if damaged:
            name, why = damaged[0]
            error.message += f" (Damaged manifests: {len(damaged)}, first {name}: {why})"
            error.hint = ""
        raise


class Planned(Protocol):
    """A `RestorePlan` or a `PartialRestorePlan`."""

    @property
    def base(self) -> RestorePlan: ...


@dataclass(slots=True)
class RetryPolicy:
    """Decides whether a failed read of one source is repeated, for commands, servers and standbys.

    What is missing may have been deleted or merged during the read, so a new plan is tried first. After that, the base
    backup that is at fault joins `without`, which the next plan must avoid.
    """

    without: tuple[str, ...] = ()
    replans: int = 0

    def plans_again(self, kind: str, was_deleted: bool = False) -> bool:
        """`kind` is the error's class name. `was_deleted` says that history is known to have been deleted."""
        is_granted = (was_deleted or kind in HISTORY_DELETED) and self.replans < MAX_REPLANS
        self.replans += is_granted
        return is_granted

    def excludes(self, image: str) -> bool:
        """Whether there is a retry without the base backup that an error blames, if any."""
        if not image or image in self.without:
            return False
        self.without, self.replans = (*self.without, image), 0
        return True

    def run[T](self, attempt: Callable[[RetryPolicy], T], on_damage: Callable[[str], None]) -> T:
        """Applies the policy to a read in this process. `on_damage` receives the reason for each exclusion."""
        while True:
            try:
                return attempt(self)
            except RewindError as error:
                if self.plans_again(type(error).__name__):
                    continue
                if not (isinstance(error, DamagedImage) and self.excludes(error.image)):
                    raise
                on_damage(error.message)


def retry_with_older_image[P: Planned, T](
    plan: Callable[[Collection[str]], P], work: Callable[[P], T], on_retry: Callable[[str], None]
) -> tuple[P, T]:
    """Plans and runs `work`, again from an older base backup if it meets damage and one reaches the target.

    `plan` receives the backups to exclude, and `on_retry` the reason for each one that is passed over.
    """

    def attempt(policy: RetryPolicy) -> tuple[P, T]:
        planned = plan(policy.without)
        for warning in () if policy.without or policy.replans else planned.base.damage_warnings():
            on_retry(warning)
        with suggesting_workarounds(planned.base):
            return planned, work(planned)

    return RetryPolicy().run(attempt, lambda reason: on_retry(f"{reason} Retrying with the previous base backup."))


@contextmanager
def suggesting_workarounds(planned: RestorePlan) -> Iterator[None]:
    """Adds a workaround to errors caused by damage: another base backup, or the last target before the bad segment."""
    try:
        with blaming_checkpoint(planned.plan.image.image):
            yield
    except (UnfitArchive, VaultUnavailable) as error:
        image = damaged_ancestor(planned.plan.image, error)
        if image is not None and (other := older_base(planned.contents, planned.plan, [image])) is not None:
            if planned.target.image is not None:  # the target itself would disappear in a retry
                error.hint = f"An older base backup reaches the same state: `--to index:{planned.plan.last_index}`."
                raise
            hint = f"The base backup {other.image} also reaches the target: use it (--image {other.image})."
            raise image_error(error, hint, image) from error
        for replay in planned.plan.replays:
            if replay.segment.name == error.object_name:
                error.hint = f"The log before it can be restored: `--to index:{replay.first_index - 1}`."
        raise


@contextmanager
def reporting_damaged_images() -> Iterator[None]:
    """Converts errors about a base backup's objects to DamagedImage, so that the job is retried without it."""
    try:
        yield
    except (UnfitArchive, VaultUnavailable) as error:
        if damaged := image_of(error.object_name):
            raise image_error(error, error.hint, damaged) from error
        raise
