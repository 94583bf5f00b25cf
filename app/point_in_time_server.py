"""`rewinddb at`: serves the data at a recovery target, read-only, over the driver protocol.

It is an ordinary server on a temporary restore that rejects writes, so every read behaves as it did at that time.
Only its users are not those of that time: like a branch, it admits nobody whom the newest known state refuses.
"""

import shutil
import signal
import sys
import tempfile
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from rewinddb.backup.images.image_loading import Progress
from rewinddb.backup.recovery.reading.restore_plan import RestorePlan
from rewinddb.backup.recovery.restore.partial_restore import PartialRestorePlan
from rewinddb.backup.recovery.restore.restore_directory import NewCluster, restore_to_directory
from rewinddb.branches.accounts import Inheritance, ServerAccounts, account_effects
from rewinddb.conf.settings import load
from rewinddb.history.table_successors import access_catalog
from rewinddb.model.catalog import Catalog
from rewinddb.model.log.effect import Effect
from rewinddb.model.text.formatting import format_time
from rewinddb.model.users import USERS
from rewinddb.server.cluster.new_log import copy_effects


@dataclass(frozen=True, slots=True)
class PointInTimeOptions:
    """Options of `rewinddb at`. `scratch` is the parent directory of the copy; None for the system's default."""

    driver_port: int
    address: str
    scratch: Path | None


def serve_point_in_time(
    planned: RestorePlan | PartialRestorePlan,
    newest: Catalog,
    options: PointInTimeOptions,
    progress: Progress,
    now_ms: Callable[[], int],
    on_ready: Callable[[NewCluster], None],
) -> int:
    """Restores the target, builds its indexes and serves it until stopped. Returns the exit code.

    `newest` has the users and grants that apply.
    """

    def first_effects(catalog: Catalog, cluster_id: str, log_index: int) -> list[Effect]:
        effects = copy_effects(catalog, cluster_id)
        if users := USERS.all(newest):  # backups of single tables have none
            accounts = ServerAccounts(access_catalog(newest, users), credential=None)
            effects += account_effects(catalog, accounts, Inheritance(log_index=log_index, is_past=True))
        return effects

    with scratch_directory(options.scratch) as scratch:
        cluster = restore_to_directory(planned, scratch / "data", progress, now_ms, first_effects)
        on_ready(cluster)
        return _serve(cluster, options)


@contextmanager
def scratch_directory(parent: Path | None) -> Iterator[Path]:
    """Creates a temporary directory that is removed on exit, even on SIGTERM during the restore."""

    def stop(number: int, frame: Any) -> None:
        raise KeyboardInterrupt

    before = signal.signal(signal.SIGTERM, stop)
    scratch = Path(tempfile.mkdtemp(prefix="rewinddb-at-", dir=parent))
    try:
        yield scratch
    finally:
        shutil.rmtree(scratch, ignore_errors=True)
        signal.signal(signal.SIGTERM, before)


def _serve(cluster: NewCluster, options: PointInTimeOptions) -> int:
    from rewinddb.app.daemon import Daemon
    from rewinddb.server.host import log_output
    from rewinddb.server.host.data_directory import DataDirectory
    from rewinddb.server.host.event_loop import RECURSION_LIMIT, install_reactor

    sys.setrecursionlimit(RECURSION_LIMIT)
    log_output.set_up("warning", "text", "", "")
    flags: dict[str, Any] = {
        "server.data_dir": str(cluster.data_dir),
        "driver.port": options.driver_port,
        "driver.address": options.address,
        "cluster.port": 0,
        "http.enabled": False,
    }
    with closing(DataDirectory(cluster.data_dir)) as directory:
        daemon = Daemon(load(None, flags), directory, install_reactor())
        when = format_time(cluster.rebuilt.time_ms)
        daemon.refuse_writes(f"This server is read-only: it serves the data as of {when}.")
        return daemon.run()
