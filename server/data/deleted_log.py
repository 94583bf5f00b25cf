"""Notices that files of the WAL were deleted, and saves the acknowledged writes before the server stops.

The open segment is copied from its descriptor. The entries of other segments survive in the rows, which a clean stop
flushes.
"""

from collections.abc import Callable
from typing import Final

from rewinddb.consensus.logstore import LogStore
from rewinddb.model.errors import FolderGone, RewindError
from rewinddb.model.text.formatting import plural
from rewinddb.server.data.replica import Replica
from rewinddb.server.host.data_directory import DataDirectory
from rewinddb.wal.deleted_segments import deleted_segments, remove_before_gap
from rewinddb.wal.files import OsFiles

REFUSAL: Final = "Cannot perform write: files of this server's write-ahead log were deleted, and it is stopping."


class LogDeleted(RewindError):
    """Unlike other fatal errors, it calls for a clean stop."""


class DeletedLogMonitor:
    """`tick` must be called every second, and at the beginning of a clean stop."""

    def __init__(
        self, directory: DataDirectory, store: LogStore, replica: Replica, on_fatal: Callable[[Exception], None]
    ) -> None:
        self._directory = directory
        self._store = store
        self._replica = replica
        self._on_fatal = on_fatal
        self._has_noticed = False

    def tick(self) -> None:
        store = self._store
        deleted = deleted_segments(store.directory, store.segments, store.first_index())
        if not deleted:
            return
        try:
            self._directory.check()
        except FolderGone:
            return  # `DiskSpaceMonitor` reports that, and nothing must be created in its place
        if deleted[-1] is store.segments[-1]:
            store.recreate_open_segment()
        if not self._has_noticed:
            self._has_noticed = True
            self._replica.admission.set_refusal(self, REFUSAL)
            self._on_fatal(
                LogDeleted(
                    f"The write-ahead log in {store.directory} has lost {plural(len(deleted), 'file')}, beginning "
                    f"with {deleted[0].path.name}. These files hold data, and must never be deleted.",
                    "The server saves its rows and stops. Then start it again, and take a base backup.",
                )
            )

    def finish(self, flushed_index: int) -> None:
        """Call when the log is closed. Raises OSError."""
        if self._has_noticed:
            remove_before_gap(OsFiles(), self._store.segments, flushed_index)
