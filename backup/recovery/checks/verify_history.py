"""Verifies a cluster's whole history: its own location, those of its predecessors, and the log across each fork."""

from contextlib import suppress
from functools import partial
from pathlib import Path

from rewinddb.backup.images.image_loading import Progress
from rewinddb.backup.recovery.checks.verify import VerifyReport, verify
from rewinddb.backup.vaults.format.sealing import UnknownKey
from rewinddb.backup.vaults.format.vault_contents import IMAGES, list_contents
from rewinddb.backup.vaults.format.writable import WritableVault
from rewinddb.backup.vaults.inheritance.predecessors import Predecessors, find_predecessors
from rewinddb.backup.vaults.lifecycle.concurrent_deletion import repeat_after_deletions
from rewinddb.backup.vaults.planning.forks import history_gaps, with_predecessors
from rewinddb.backup.vaults.planning.lineage import Inherited


def verify_history(
    vault: WritableVault,
    depth: str,
    progress: Progress,
    scratch: Path | None = None,
    part: tuple[int, int] | None = None,
    erasure_wait_s: int = 0,
) -> VerifyReport:
    """Runs `verify` on a cluster's location and on each predecessor's, and returns one report.

    Damage in a predecessor is always reported, but only the holder of the newest claim marks it in the vault.
    """

    def check(location: WritableVault, wait_s: int, inherited: Inherited | None = None) -> VerifyReport:
        work = partial(verify, location, depth, progress, scratch, part, wait_s, inherited)
        return repeat_after_deletions(location, work, lambda report: report.problems)

    report, predecessors = check(vault, erasure_wait_s), find_predecessors(vault)
    if predecessors is None:
        return report
    for inherited in predecessors.inherited:
        location, prefix = predecessors.open(inherited.archive), f"in the earlier cluster {inherited.archive.short_id}"
        try:
            if inherited.archive.has_data or location.names(IMAGES):
                _merge(report, check(location, 0, inherited), prefix)
        except UnknownKey as error:
            report.add(f"{prefix}: {error}")
    with suppress(UnknownKey):  # which has been reported
        _check_forks(predecessors, report)
    return report


def _merge(report: VerifyReport, other: VerifyReport, prefix: str) -> None:
    report.images += other.images
    report.segments += other.segments
    report.objects += other.objects
    report.bytes += other.bytes
    report.rows += other.rows
    report.notes += [f"{prefix}: {note}" for note in other.notes]
    for problem in other.problems:
        report.add(f"{prefix}: {problem}")


def _check_forks(predecessors: Predecessors, report: VerifyReport) -> None:
    """Reports the gaps that no single location shows."""
    vault, parts = predecessors.vault, predecessors.lineage.log_parts(predecessors.own)
    joined = with_predecessors(vault, list_contents(vault))
    for first, last, is_lost in history_gaps(vault, joined, parts):
        gap = f"the log lacks the entries {first} to {last}: points in time in between cannot be restored"
        if not is_lost:
            report.notes.append(gap)
        elif not any(gap in problem for problem in report.problems):
            report.add(gap)
