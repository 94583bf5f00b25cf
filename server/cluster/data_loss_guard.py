"""Prevents a member that has lost its disk from founding a new, empty cluster by mistake.

A member whose disk is not mounted finds an empty directory. It would serve an empty database at its old address, and
its writes would vanish when the disk returns. The other members keep connecting to that address, which reveals the
mistake.

Those callers are not authenticated, so the check applies only to a directory that was empty at this startup.
"""

import logging
from collections.abc import Callable
from pathlib import Path
from typing import Final

from rewinddb.conf.settings import Cluster, Settings
from rewinddb.consensus.link_protocol import Hello, LinkLimits
from rewinddb.model.errors import RewindError
from rewinddb.operating_system.paths import exists
from rewinddb.server.host.data_directory import DataDirectory

log = logging.getLogger("rewinddb.server")

PROBATION_S: Final = LinkLimits().retry_max_s + 0.5  # members reconnect to a lost member at least this often
MISSING_DATA_HINT: Final = (
    "Check that its disk is mounted, and start it again. If the disk is lost, remove the member and start this "
    "server with an empty data directory and a new token (--join). To create a new cluster, start it with "
    "--as-new-cluster."
)


class DataMissing(RewindError):
    """This server has no data although some is expected. It does not serve until the operator intervenes."""

    def __init__(self, message: str) -> None:
        super().__init__(message, MISSING_DATA_HINT)


def check_data_expected(settings: Settings) -> None:
    """Raises DataMissing if `server.expect_data` is set and the data directory is not initialized."""
    data_dir = Path(settings.server.data_dir).absolute()
    if settings.server.expect_data and not exists(data_dir / "identity.json"):
        raise DataMissing(f"There are no data in {data_dir}, but server.expect_data is set.")


class DataLossGuard:
    """Watches for members of another cluster that take this server for one of theirs. `on_fatal` shuts it down."""

    def __init__(self, settings: Cluster, directory: DataDirectory, on_fatal: Callable[[RewindError], None]) -> None:
        self._on_fatal = on_fatal
        self._directory = directory
        self._is_suspect = directory.is_new and not directory.identity.peers and not directory.is_own_cluster
        # No member would call a random port, or the default address and port.
        usual = Cluster()
        is_known = settings.port != 0 and (settings.port, settings.address) != (usual.port, usual.address)
        self._probation_s = PROBATION_S if self._is_suspect and is_known else 0.0
        self._until_s: float | None = None
        self._is_serving = False
        self._error: DataMissing | None = None

    def is_waiting(self, now_s: float) -> bool:
        """Whether to keep waiting for such calls before serving. Raises DataMissing if there was one."""
        if self._error is not None:
            raise self._error
        if self._until_s is None:
            self._until_s = now_s + self._probation_s
            if self._probation_s:
                log.info(
                    "founding a new cluster, unless a member of another one connects within %.1f s", self._probation_s
                )
        self._is_serving = now_s >= self._until_s
        return not self._is_serving

    def on_foreign_member(self, hello: Hello) -> None:
        """Called when a member of another cluster connects."""
        if not self._is_suspect or self._error is not None:
            return
        self._error = DataMissing(
            f"Member {hello.member_id} of the cluster {hello.cluster_id[:64]} expects this server to be its member "
            f"{hello.to}, but the data directory {self._directory.path} was empty at startup, so this server does not "
            "serve."
        )
        self._directory.refuse(self._error.message)
        if self._is_serving:
            self._on_fatal(self._error)
