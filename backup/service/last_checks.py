"""Concludes from the latest drill and verification of a vault what it is known to restore.

The fields of `vaults`, and through them `rewinddb backups`, `rewinddb status` and the console, all show this result.
"""

from collections.abc import Iterable, Iterator
from typing import Final

from msgspec import Struct

from rewinddb.backup.service.documents import TaskJob, VaultDocument
from rewinddb.backup.vaults.planning.inventory import VaultListing
from rewinddb.server.jobs.documents import Timestamp
from rewinddb.server.jobs.queue import FAILED, SUCCESSFUL, JobDocument

MAX_AHEAD_S: Final = 86_400.0  # a later date comes from a wrong clock


class LastCheck(Struct, frozen=True, kw_only=True):
    """A verification or a drill, as far as it concerns one vault. `newer_images` counts the base backups since."""

    time: Timestamp
    state: str
    depth: str | None
    problems: int
    error: str | None
    restore_seconds: float | None
    newer_images: int


def last_finished[JobT: JobDocument](jobs: Iterable[JobT], now_ms: int) -> JobT | None:
    """Returns the job that finished last, except for those that a wrong clock dated in the future."""
    finished = [(job.finished.epoch_time, job) for job in jobs if job.finished is not None]
    plausible = [pair for pair in finished if pair[0] <= now_ms / 1000 + MAX_AHEAD_S]
    return max(plausible, key=lambda pair: pair[0])[1] if plausible else None


def tasks_of(vault: VaultDocument, tasks: Iterable[TaskJob]) -> Iterator[TaskJob]:
    """Yields the tasks of a vault's current location. One of a removed vault may end after another took its name."""
    for task in tasks:
        if vault.name in task.vaults and not task.dry_run and vault.added_s <= task.requested.epoch_time:
            yield task


def has_passed(task: TaskJob, vault_name: str) -> bool:
    """Whether the worker of a task has found nothing wrong in a vault."""
    result = (task.result or {}).get(vault_name)
    return result is not None and not result.get("problems")


def last_check(
    kind: str, vault: VaultDocument, listing: VaultListing | None, tasks: Iterable[TaskJob], now_ms: int
) -> LastCheck | None:
    """Returns None if there was none, or if it passed and none of the base backups that it covered remains."""
    task = last_finished((one for one in tasks_of(vault, tasks) if one.task == kind), now_ms)
    if task is None or task.finished is None:
        return None
    # A drill also fails if its rows are right, but the server's `bootstrap` settings would not find them.
    failed_elsewhere = has_passed(task, vault.name) and not all(has_passed(task, name) for name in task.vaults)
    is_good = task.state == SUCCESSFUL or failed_elsewhere
    images = [] if listing is None else listing.images
    newer = sum(image.time_ms > 1000 * task.finished.epoch_time for image in images)
    if is_good and listing is not None and newer == len(images):
        return None
    result = (task.result or {}).get(vault.name, {})
    return LastCheck(
        time=task.finished,
        state=SUCCESSFUL if is_good else FAILED,
        depth=task.depth if kind == "verify" else None,
        problems=len(result.get("problems", ())),
        error=None if is_good else task.error,
        restore_seconds=result.get("restore_seconds") if is_good else None,
        newer_images=newer,
    )


def restore_problem(
    listing: VaultListing | None, drill: LastCheck | None, verification: LastCheck | None
) -> str | None:
    """Returns why a restore from a vault may fail although it receives the log, as a clause."""
    if listing is not None and (listing.damaged or any(image.damage for image in listing.images)):
        return "it has damaged files"
    failed = (name for name, one in (("drill", drill), ("verification", verification)) if one and one.state == FAILED)
    return next((f"its last {name} failed" for name in failed), None)
