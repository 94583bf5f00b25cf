"""The child process that restores the newest state of `bootstrap.vault` into a staging directory.

It reads a `BootstrapRequest` from the first line of standard input and exits when that is closed. Its output is shown
to the operator. The exit code is 0 if the vault was restored or is empty, and otherwise a `Sighting`. Only a restore
creates the staging directory.
"""

import shlex
import sys
import time
from collections.abc import Callable, Collection, Sequence
from functools import partial
from pathlib import Path
from typing import Final

import msgspec

from rewinddb.app.new_cluster.bootstrap import BootstrapRequest
from rewinddb.app.new_cluster.live_cluster import ClusterAlive, Sighting
from rewinddb.app.new_cluster.separation import successor_effects
from rewinddb.app.new_cluster.stale_vault import check_not_stale
from rewinddb.app.new_cluster.successor_vault import adopt_vault
from rewinddb.app.parent_process import request_of_parent
from rewinddb.backup.recovery.reading.restore_plan import RestorePlan, retry_with_older_image
from rewinddb.backup.recovery.reading.target_scan import scan_to_target
from rewinddb.backup.recovery.restore.latest_state import cluster_to_recover, plan_latest
from rewinddb.backup.recovery.restore.restore_directory import NewCluster, restore_to_directory
from rewinddb.backup.service.declared.bootstrap_access import bootstrap_access, declared_vaults
from rewinddb.backup.vaults.archiving.lease_tokens import MARK_INTERVAL_S
from rewinddb.backup.vaults.format.access import VaultAccess, open_vault
from rewinddb.backup.vaults.format.vault import LABEL, Vault, VaultUnavailable
from rewinddb.backup.vaults.format.vault_contents import IMAGES, list_segments
from rewinddb.backup.vaults.inheritance.stopped import read_final_state
from rewinddb.backup.vaults.planning.lineage import ClusterArchive
from rewinddb.backup.vaults.planning.successors import base_url, read_lineage
from rewinddb.backup.vaults.planning.vault_time import log_end_ms
from rewinddb.model.catalog import Catalog
from rewinddb.model.clocks import WallClock
from rewinddb.model.errors import RewindError
from rewinddb.model.log.effect import Effect
from rewinddb.model.succession import KEY, SUCCESSION, Succession
from rewinddb.model.text.formatting import format_size, format_time, plural
from rewinddb.operating_system.os_calls import wall_seconds
from rewinddb.server.cluster.discovery_protocol import normalize_peers
from rewinddb.server.cluster.members import VOTER, current_members

QUIET_S: Final = MARK_INTERVAL_S + 5  # a running cluster writes into its vault more often than this
PROGRESS_EVERY_S: Final = 30.0


def restore_newest(
    access: VaultAccess,
    cluster: str,
    staging: Path,
    say: Callable[[str], None],
    *,
    now_s: WallClock = wall_seconds,
    sleep: Callable[[float], None] = time.sleep,
    if_empty: str = "the cluster starts without data",
    declared: Sequence[VaultAccess] = (),
    sighting: Sighting = Sighting.NONE,
    peers: Collection[str] = (),
) -> NewCluster | None:
    """Restores into `staging` a successor of the vault's cluster. Returns None if the vault is empty.

    For `cluster`, see `Lineage.current`. `declared` are the vaults of `backup.vaults`, `sighting` is the result of
    the earlier attempts, and `peers` are the addresses of `cluster.peers`. Raises RewindError.
    """

    def now_ms() -> int:
        return int(1000 * now_s())

    open_at = open_vault(access).at
    lineage = read_lineage(access.url, open_at)
    archive = cluster_to_recover(lineage, access.url, cluster)
    if not cluster:
        check_not_stale(access.url, archive, declared, say)
    if archive is None:
        if sighting is not Sighting.NONE:
            raise VaultUnavailable(f"{access.url} had backups, and is now empty.", "Check that its volume is mounted.")
        _check_empty(open_at(base_url(access.url)))
        say(f"The vault {access.url} is empty, so {if_empty}")
        if not declared:
            say(f"Warning: nothing is backed up until you run `rewinddb vault add NAME {shlex.quote(access.url)}`")
        return None
    if not archive.is_restorable:
        raise RewindError(
            f"{archive.url} belongs to the cluster {archive.cluster_id}, but has no backup.",
            "To start without data, use an empty vault.",
        )
    vault = open_at(archive.url)
    if sighting is Sighting.ALIVE and not ((final := read_final_state(vault, archive)) and final.is_demoted):
        raise RewindError(f"The cluster {archive.cluster_id} last wrote at {format_time(archive.end_ms)}.")
    age_s = now_s() - archive.end_ms / 1000 if sighting is Sighting.NONE else 0  # the clocks may differ
    sleep(min(max(QUIET_S - age_s, 0), QUIET_S))
    _check_no_writer(vault, archive, sighting, peers)
    for other in lineage.later_without_backup(archive):
        say(f"Warning: {other.url} was written later, but has no backup: its changes cannot be restored")
    for other in lineage.later_writers(archive):
        say(
            f"Warning: {other.url} was written later, until {format_time(other.end_ms)}. If that cluster is the "
            f"current one, start again with empty data directories and --bootstrap-cluster {other.cluster_id}"
        )

    def first_effects(erased_index: int, catalog: Catalog, cluster_id: str, log_index: int) -> list[Effect]:
        _check_no_writer(vault, archive, sighting, peers)  # an outage may have ended during the restore
        adopt_vault(catalog, access, vault.label(), say)
        predecessor = Succession(cluster_id=archive.cluster_id, ancestry=archive.ancestry)
        inherited = SUCCESSION.get(catalog, KEY)  # an earlier cluster's, if this one has archived nothing
        numbers = [inherited.number] if inherited and inherited.family == predecessor.family else []
        number = max([0, *numbers, *([claim.number] if (claim := lineage.claims.get(archive.family)) else ())])
        successor = predecessor.successor(cluster_id, log_index, number, archive.end)
        return successor_effects(catalog, successor, log_index, now_ms(), erased_index=erased_index)

    def restore(planned: RestorePlan) -> NewCluster:
        say(f"Restoring the cluster {archive.cluster_id} from {archive.url}: {format_size(planned.stored_bytes)}")
        effects = partial(first_effects, planned.known.erased.last_index)
        return restore_to_directory(planned, staging, _progress(say), now_ms, effects)

    _, made = retry_with_older_image(partial(plan_latest, vault), restore, say)
    for warning in made.indexes.warnings:
        say(f"Warning: {warning}")
    rebuilt = made.rebuilt
    if rebuilt.log_index < (last := max((one.last_index for one in list_segments(vault)), default=0)):
        say(f"Warning: the vault's log has a gap; entries {rebuilt.log_index + 1} to {last} are not restored")
    say(
        f"Restored {plural(rebuilt.rows, 'row')} in {plural(made.tables, 'table')} as of log index {rebuilt.log_index} "
        f"({format_time(rebuilt.time_ms)}). Later writes of the cluster {archive.cluster_id}, if any, are lost"
    )
    return made


def _check_empty(vault: Vault) -> None:
    """Raises RewindError unless a location without a label and backups is a new vault."""
    if not vault.has_location():
        raise VaultUnavailable(
            f"The directory or bucket of {vault.url} does not exist.",
            "Check the URL, and that its volume is mounted. For a first start, create it.",
        )
    if list_segments(vault) or vault.names(IMAGES):
        raise RewindError(
            f"{vault.url} holds parts of a vault, but neither {LABEL} nor a complete backup.",
            "If it is a copy, complete it. To start without data, use an empty vault.",
        )


def _check_no_writer(vault: Vault, archive: ClusterArchive, earlier: Sighting, peers: Collection[str]) -> None:
    if log_end_ms(vault) != archive.end_ms:
        may_retry = earlier is Sighting.NONE or (peers and _has_its_addresses(vault, archive, peers))
        raise ClusterAlive(archive.cluster_id, archive.url, Sighting.WRITES if may_retry else Sighting.ALIVE)


def _has_its_addresses(vault: Vault, archive: ClusterArchive, peers: Collection[str]) -> bool:
    """Whether the peers, none of which has data, answer at the addresses of most of a cluster's voters."""
    catalog = scan_to_target(plan_latest(vault).source).state.catalog
    voters = [one for one in current_members(catalog, archive.cluster_id).values() if one.wanted == VOTER]
    return 2 * sum(one.address in peers for one in voters) > len(voters)


def _progress(say: Callable[[str], None]) -> Callable[[str, int, int], None]:
    next_s = time.monotonic() + PROGRESS_EVERY_S

    def report(what: str, done: int, total: int) -> None:
        nonlocal next_s
        if time.monotonic() >= next_s:
            next_s = time.monotonic() + PROGRESS_EVERY_S
            say(f"Restoring {what}: {done} of {total}")

    return report


def receive_request() -> BootstrapRequest:
    return msgspec.json.decode(request_of_parent(), type=BootstrapRequest)


def main() -> int:
    request, say = receive_request(), partial(print, flush=True)
    settings = request.settings
    try:
        declared = declared_vaults(settings.backup)
        restore_newest(
            bootstrap_access(settings.bootstrap, declared, say),
            settings.bootstrap.cluster,
            Path(request.staging),
            say,
            declared=declared,
            sighting=request.sighting,
            peers=normalize_peers(settings.cluster.peers, settings.cluster.port),
        )
    except RewindError as error:
        say(" ".join(str(error).split()))
        return error.sighting if isinstance(error, ClusterAlive) else request.sighting
    return 0


if __name__ == "__main__":
    sys.exit(main())
