"""A standby's view of its vault: the current cluster, the end of its log, its erasures, and its signs of life.

A poll lists only the log from the standby's position on. The whole vault is surveyed rarely, unless it has gone quiet,
as it does when a successor has replaced the cluster.

Object stores charge for each request. A routine poll of a remote vault therefore lists the log, and the rest only when
its interval has passed or the log has changed.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace
from functools import partial
from math import inf
from typing import Final

from rewinddb.app.new_cluster.bootstrap_job import QUIET_S
from rewinddb.app.standby.files import Position
from rewinddb.backup.recovery.reading.erased_rows import hide_in_log
from rewinddb.backup.recovery.reading.log_entries import VaultLog
from rewinddb.backup.vaults.archiving.lease import list_tokens
from rewinddb.backup.vaults.format.access import VaultAccess, file_fingerprints, open_vault
from rewinddb.backup.vaults.format.erasure_list import ERASURES, read_erasures
from rewinddb.backup.vaults.format.histories import find_histories
from rewinddb.backup.vaults.format.locations import local_directory
from rewinddb.backup.vaults.format.log import Log
from rewinddb.backup.vaults.format.manifest import SliceName
from rewinddb.backup.vaults.format.plan import IdleMark, NoBaseImage
from rewinddb.backup.vaults.format.vault import LABEL, Vault, VaultUnavailable
from rewinddb.backup.vaults.format.vault_contents import is_truncated, list_marks, list_segments, read_segment
from rewinddb.backup.vaults.planning.history_choice import AmbiguousHistory, describe_fork
from rewinddb.backup.vaults.planning.lineage import ClusterArchive, current_archive, list_cluster_archives
from rewinddb.model.clocks import MonotonicClock
from rewinddb.model.erasure import ErasureList
from rewinddb.model.errors import UnfitArchive

SURVEY_INTERVAL_S: Final = 900.0
QUIET_SURVEY_INTERVAL_S: Final = 30.0  # on a remote store, for each cluster in the vault
LOCAL_POLL_S: Final = 0.5
# The rest apply to remote stores.
BUSY_S: Final = 5.0  # a vault counts as busy for this long after its log has changed
BUSY_POLL_S: Final = 2.0
IDLE_POLL_S: Final = 3.0
QUIET_POLL_S: Final = 6.0  # while no cluster writes into it
SIGNS_INTERVAL_S: Final = 12.0  # of marks and lease tokens
ERASURES_INTERVAL_S: Final = 30.0


class VaultWatch:
    """The attributes are those of the last successful `poll`.

    Attributes:
        changes: how often the vault was seen to have changed.
        quiet_s: for how long it is known to have been unchanged. No clocks of different machines are compared.
    """

    vault: Vault
    archive: ClusterArchive

    def __init__(self, access: VaultAccess, cluster: str, seconds: MonotonicClock) -> None:
        self.access = access
        self._cluster = cluster
        self._seconds = seconds
        self._fingerprints: object = None
        self._erasure_names: object = None
        self._signs_of_life: object = None
        self._tokens: object = None
        self._is_local = local_directory(access.url) is not None
        self._surveyed_s = self._changed_s = self._log_changed_s = self._signs_read_s = self._erasures_read_s = -inf
        self.archives: Sequence[ClusterArchive] = ()
        self.segments: Sequence[SliceName] = []
        self.marks: Sequence[IdleMark] = ()
        self.erased = ErasureList(())
        self.last_index: int | None = None
        self.changes = 0
        self.quiet_s = 0.0

    def invalidate(self) -> None:
        """Makes the next poll survey the whole vault."""
        self._surveyed_s = -inf

    @property
    def pause_s(self) -> float:
        """The time until the next poll."""
        if self._is_local:
            return LOCAL_POLL_S
        if self._seconds() - self._log_changed_s < BUSY_S:
            return BUSY_POLL_S
        return QUIET_POLL_S if self.quiet_s >= QUIET_S else IDLE_POLL_S

    def poll(self, position: Position | None, is_routine: bool = False) -> None:
        """Raises RewindError. A routine poll may leave the marks, the erasures and `quiet_s` as they were."""
        began_s, fingerprints = self._seconds(), file_fingerprints(self.access)
        is_valid = self._surveyed_s > -inf and fingerprints == self._fingerprints
        if not is_valid or began_s - self._surveyed_s >= self._survey_interval_s:
            self._survey(position, is_incremental=is_valid and not self._is_local)
            self._surveyed_s, self._fingerprints = began_s, fingerprints
        vault, marks, tokens = self.vault, self.marks, self._tokens
        reads_all = self._is_local or not is_routine
        if reads_signs := reads_all or began_s - self._signs_read_s >= SIGNS_INTERVAL_S:
            marks, tokens = list_marks(vault), list_tokens(vault)  # before the log, so that no mark points past its end
        segments = self._list_log(0 if position is None else position.log_index)
        if has_changed := segments[-1:] != self.segments[-1:]:
            self._log_changed_s = self._seconds()
        is_busy = began_s - self._log_changed_s < BUSY_S  # the list is written about when the erasure's entry is
        if reads_all or is_busy or began_s - self._erasures_read_s >= ERASURES_INTERVAL_S:
            self._read_erasures()
            self._erasures_read_s = began_s
        if reads_all or has_changed:
            self._check_label()
        if histories := find_histories((), segments, partial(read_segment, vault)):
            raise AmbiguousHistory(
                describe_fork(histories), "Restore one of them with `rewinddb restore --history ID`."
            )
        self.marks, self._tokens, self.segments = marks, tokens, segments
        self.last_index = max([0, *(one.last_index for one in segments), *(one.index for one in marks)])
        if (signs := (vault.url, self.last_index, marks, tokens)) != self._signs_of_life:
            self._signs_of_life, self._changed_s = signs, self._seconds()
            self.changes += 1
        if reads_signs:
            self._signs_read_s = began_s
        self.quiet_s = max(self._signs_read_s - self._changed_s, 0)

    @property
    def log(self) -> Log:
        """The log from the standby's position on."""
        return hide_in_log(self.erased, VaultLog(self.vault, self.archive.cluster_id, self.segments))

    @property
    def _survey_interval_s(self) -> float:
        if self.quiet_s < QUIET_S:
            return SURVEY_INTERVAL_S
        return QUIET_SURVEY_INTERVAL_S * (1 if self._is_local else len(self.archives))

    def _survey(self, position: Position | None, is_incremental: bool) -> None:
        url = self.access.url
        archives = list_cluster_archives(url, self._open_at, self.archives if is_incremental else ())
        for unknown in (one for one in archives if not one.has_label):
            raise UnfitArchive(f"{unknown.url} has no readable {LABEL} that identifies its cluster.")
        if position is not None and all(one.cluster_id != position.cluster_id for one in archives):
            raise self._missing(position.cluster_id)
        archive = current_archive(archives, url, self._cluster)
        if archive is None:
            raise NoBaseImage(f"There is no vault at {url}.", "Check the URL, and that its volume is mounted.")
        if not is_incremental or (archive.url, archive.cluster_id) != (self.archive.url, self.archive.cluster_id):
            self.vault, self.segments, self._erasure_names = self._open_at(archive.url), [], None
            self._signs_read_s = self._erasures_read_s = -inf
        self.archive, self.archives = archive, archives

    def _read_erasures(self) -> None:
        if (names := self.vault.names(ERASURES)) != self._erasure_names:
            self.erased, self._erasure_names = ErasureList(read_erasures(self.vault)), names

    def _check_label(self) -> None:
        if (self.vault.label() or {}).get(
            "cluster_id"
        ) != self.archive.cluster_id:  # an empty mount point lists nothing
            raise self._missing(self.archive.cluster_id)

    def _list_log(self, log_index: int) -> list[SliceName]:
        """Lists from the segment that has the entry, or everything if that segment was merged or deleted."""

        def holders(segments: Sequence[SliceName]) -> list[int]:
            return [one.first_index for one in segments if one.first_index - 1 <= log_index <= one.last_index]

        first_index = min(holders(self.segments), default=0)
        segments = list_segments(self.vault, first_index)
        if first_index and first_index not in holders(segments):
            segments = list_segments(self.vault)
        return [one for one in segments if not is_truncated(one)]

    def _open_at(self, url: str) -> Vault:
        return open_vault(replace(self.access, url=url))

    def _missing(self, cluster_id: str) -> VaultUnavailable:
        return VaultUnavailable(
            f"{self.access.url} does not hold the cluster {cluster_id}, which this standby follows.",
            "Check that its volume is mounted. To follow another cluster, start with an empty data directory.",
        )
