"""The child process that restores the newest state of `bootstrap.vault` into a staging directory.

It reads a `Request` from the first line of standard input and exits when that is closed. Its output is shown to the
operator. The exit code is 0 if the vault was restored or is empty; the staging directory exists only in the first case.
"""

from __future__ import annotations

import os
import signal
import sys
import threading
import time
from collections.abc import Callable
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import Final

import msgspec

from rewinddb.backup.past.restore_plan import Planned, from_sound_image, plan_from
from rewinddb.backup.vaults.access import VaultAccess, open_vault
from rewinddb.backup.vaults.places import folder_of
from rewinddb.backup.vaults.ship_job import MARK_EVERY_S
from rewinddb.backup.vaults.timeline import format_time, parse_moment
from rewinddb.backup.vaults.vault import Vault, VaultUnavailable
from rewinddb.backup.vaults.vault_contents import slices_of
from rewinddb.backup.vaults.vault_time import end_ms
from rewinddb.model.errors import RewindError
from rewinddb.server.new_clusters.bootstrap import Request, access_of
from rewinddb.server.new_clusters.lineage import Archive, archives_in, base_url, current_archive
from rewinddb.server.new_clusters.restored import NewCluster, restore_folder

QUIET_S: Final = MARK_EVERY_S + 5  # a running cluster writes into its vault more often than this
PROGRESS_EVERY_S: Final = 30.0


def restore_newest(
    access: VaultAccess,
    cluster: str,
    staging: Path,
    say: Callable[[str], None],
    now_s: Callable[[], float] = time.time,
    sleep: Callable[[float], None] = time.sleep,
) -> NewCluster | None:
    """Restores into `staging` a successor of the vault's cluster. Returns None if the vault is empty.

    For `cluster`, see `current_archive`. Raises RewindError.
    """

    def open_at(url: str) -> Vault:
        return open_vault(replace(access, url=url))

    def now_ms() -> int:
        return int(1000 * now_s())

    directory = folder_of(base_url(access.url))
    if directory is not None and not Path(directory).is_dir():
        raise VaultUnavailable(f"The directory {directory} does not exist.", "Mount it; for a first start, create it.")
    archives = archives_in(access.url, open_at)
    archive = current_archive(archives, access.url, cluster)
    if archive is None:
        say(f"The vault {access.url} is empty, so the cluster starts without data")
        return None
    if not archive.has_backup:
        raise RewindError(
            f"{archive.url} belongs to the cluster {archive.cluster_id}, but has no backup.",
            "To start without data, name an empty vault.",
        )
    vault = open_at(archive.url)
    sleep(min(max(archive.end_ms / 1000 + QUIET_S - now_s(), 0), QUIET_S))
    _check_is_quiet(vault, archive)
    for other in archives:
        if not other.has_backup and other.end_ms > archive.end_ms:
            say(f"Warning: {other.url} was written later, but has no backup: its changes cannot be restored")

    def restore(planned: Planned) -> NewCluster:
        say(f"Restoring the cluster {archive.cluster_id} from {archive.url}: {planned.stored_bytes >> 20} MiB")
        return restore_folder(planned, staging, _progress(say), now_ms, archive.cluster_id)

    latest = parse_moment("latest", now_ms())
    _, made = from_sound_image(lambda without: plan_from(vault, latest, without=without), restore, say)
    rebuilt = made.rebuilt
    if rebuilt.log_index < (last := max((one.last_index for one in slices_of(vault)), default=0)):
        say(f"Warning: the vault's log has a gap; entries {rebuilt.log_index + 1} to {last} are not restored")
    say(
        f"Restored {rebuilt.rows} rows in {made.tables} tables as of log index {rebuilt.log_index} "
        f"({format_time(rebuilt.time_ms)}). Later writes of the cluster {archive.cluster_id} are lost"
    )
    return made


def _check_is_quiet(vault: Vault, archive: Archive) -> None:
    if end_ms(vault) != archive.end_ms:
        raise RewindError(
            f"The cluster {archive.cluster_id} is still writing into {archive.url}.",
            "Stop it, or name another vault. To copy a running cluster, use `rewinddb restore --data-dir`.",
        )


def _progress(say: Callable[[str], None]) -> Callable[[str, int, int], None]:
    next_s = time.monotonic() + PROGRESS_EVERY_S

    def report(what: str, done: int, total: int) -> None:
        nonlocal next_s
        if time.monotonic() >= next_s:
            next_s = time.monotonic() + PROGRESS_EVERY_S
            say(f"Restoring {what}: {done} of {total}")

    return report


def _end_with_parent() -> None:
    os.read(0, 1)
    os.killpg(0, signal.SIGKILL)  # includes the worker processes


def main() -> int:
    """Must run as the leader of its own process group."""
    request = msgspec.json.decode(sys.stdin.buffer.readline(), type=Request)
    threading.Thread(target=_end_with_parent, daemon=True).start()
    say = partial(print, flush=True)
    try:
        restore_newest(access_of(request.settings), request.settings.cluster, Path(request.staging), say)
    except RewindError as error:
        say(" ".join(str(error).split()))
        return 1
    return 0


if __name__ == "__main__":
    sys.exit(main())
