"""A standby's view of its vault: the current cluster, the end of its log, its erasures, and its signs of life.

A poll lists only the log from the standby's position on. The whole vault is surveyed when there is a new claim, and
otherwise rarely, unless it has gone quiet, as it does when a successor without a claim has replaced the cluster.

Object stores charge for each request. A routine poll of a remote vault therefore lists the log, and the rest only when
its interval has passed or the log has changed.
"""

from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from dataclasses import replace
from functools import partial
from math import inf
from typing import Final, NamedTuple

from rewinddb.app.new_cluster.bootstrap_job import QUIET_S
from rewinddb.app.standby.files import Position
from rewinddb.backup.recovery.reading.erased_rows import hide_in_log
from rewinddb.backup.recovery.reading.log_entries import VaultLog
from rewinddb.backup.recovery.restore.latest_state import cluster_to_recover
from rewinddb.backup.vaults.archiving.lease import newest_token
from rewinddb.backup.vaults.archiving.lease_tokens import LeaseToken
from rewinddb.backup.vaults.format.access import VaultAccess, file_fingerprints, open_vault
from rewinddb.backup.vaults.format.claims import ClaimName, list_claims, newest_name
from rewinddb.backup.vaults.format.erasure_list import ERASURES, read_erasures
from rewinddb.backup.vaults.format.histories import find_histories
from rewinddb.backup.vaults.format.locations import local_directory
from rewinddb.backup.vaults.format.log import Log
from rewinddb.backup.vaults.format.manifest import SliceName
from rewinddb.backup.vaults.format.plan import IdleMark, NoBaseImage
from rewinddb.backup.vaults.format.vault import Label, Vault, VaultUnavailable
from rewinddb.backup.vaults.format.vault_contents import is_truncated, list_marks, list_segments, read_segment
from rewinddb.backup.vaults.planning.history_choice import AmbiguousHistory, describe_fork
from rewinddb.backup.vaults.planning.lineage import ClusterArchive, Lineage, LogPart, Relative
from rewinddb.backup.vaults.planning.successors import base_url, read_lineage
from rewinddb.model.clocks import MonotonicClock
from rewinddb.model.erasure import Erasure, ErasureList

SURVEY_INTERVAL_S: Final = 900.0
QUIET_SURVEY_INTERVAL_S: Final = 30.0  # on a remote store, for each cluster in the vault
LOCAL_POLL_S: Final = 0.5
LABEL_WAIT_S: Final = 30.0  # after a new claim, each poll looks for its holder's label for this long
# The rest apply to remote stores.
BUSY_S: Final = 5.0  # a vault counts as busy for this long after its log has changed
BUSY_POLL_S: Final = 2.0
IDLE_POLL_S: Final = 3.0
QUIET_POLL_S: Final = 6.0  # while no cluster writes into it
SIGNS_INTERVAL_S: Final = 12.0  # of marks, lease tokens and claims
ERASURES_INTERVAL_S: Final = 30.0


class _EarlierPart(NamedTuple):
    """A part of the history that a predecessor has archived, which no longer changes."""

    part: LogPart
    vault: Vault
    segments: Sequence[SliceName]
    erasures: Sequence[Erasure]


class VaultWatch:
    """The attributes are those of the last successful `poll`.

    Attributes:
        current, vault, segments, marks, last_index: the cluster to follow, and the end of its log.
        part: the part of its history that continues the standby's rows; None if they are not in that history.
        changes: how often the vault was seen to have changed.
        quiet_s: for how long it is known to have been unchanged. No clocks of different machines are compared.
    """

    vault: Vault
    current: ClusterArchive
    _base: Vault

    def __init__(self, access: VaultAccess, cluster: str, seconds: MonotonicClock) -> None:
        self.access = access
        self._cluster = cluster
        self._seconds = seconds
        self._fingerprints: object = None
        self._erasure_names: object = None
        self._signs_of_life: object = None
        self._token: LeaseToken | None = None
        self._is_local = local_directory(access.url) is not None
        self._surveyed_s = self._changed_s = self._log_changed_s = self._signs_read_s = self._erasures_read_s = -inf
        self.lineage = Lineage(base_url(access.url), ())
        self.segments: Sequence[SliceName] = []
        self.marks: Sequence[IdleMark] = ()
        self.part: LogPart | None = None
        self.label: Label | None = None
        self._earlier: _EarlierPart | None = None
        self._claims: Sequence[ClaimName] = ()
        self._claimed_s = -inf
        self._erasures: Sequence[Erasure] = ()
        self._erased = ErasureList(())
        self.last_index: int | None = None
        self.changes = 0
        self.quiet_s = 0.0

    def invalidate(self) -> None:
        """Makes the next poll survey the whole vault."""
        self._surveyed_s = -inf

    @contextmanager
    def pinned(self, cluster_id: str) -> Iterator[None]:
        """Follows this cluster during the block, whichever is current."""
        configured, self._cluster = self._cluster, cluster_id
        try:
            yield
        finally:
            self._cluster = configured
            self.invalidate()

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
        vault, marks, token = self.vault, self.marks, self._token
        reads_all = self._is_local or not is_routine
        if reads_signs := reads_all or began_s - self._signs_read_s >= SIGNS_INTERVAL_S:
            # Before the log, so that no mark points past its end.
            marks, token = list_marks(vault, marks[-1] if marks else None)[-1:], newest_token(vault, token)
        segments = self._list_log(0 if position is None else max(position.log_index, self.current.fork_index or 0))
        if has_changed := segments[-1:] != self.segments[-1:]:
            self._log_changed_s = self._seconds()
        is_busy = began_s - self._log_changed_s < BUSY_S  # the list is written about when the erasure's entry is
        if reads_all or is_busy or began_s - self._erasures_read_s >= ERASURES_INTERVAL_S:
            self._read_erasures()
            self._erasures_read_s = began_s
        if reads_all or has_changed:
            self._check_label()
        if (reads_signs or has_changed) and self._has_new_claim():  # after the log, whose end may be a replaced one's
            self._claimed_s = began_s
            self.invalidate()
            return self.poll(position)
        if histories := find_histories((), segments, partial(read_segment, vault)):
            raise AmbiguousHistory(
                describe_fork(histories), "Restore one of them with `rewinddb restore --history ID`."
            )
        self._find_part(position)
        self.marks, self._token, self.segments = marks, token, segments
        self.last_index = max(
            [self.current.fork_index or 0, *(one.last_index for one in segments), *(one.index for one in marks)]
        )
        if (signs := (vault.url, self.last_index, marks, token, self.newest_claim)) != self._signs_of_life:
            self._signs_of_life, self._changed_s = signs, self._seconds()
            self.changes += 1
        if reads_signs:
            self._signs_read_s = began_s
        self.quiet_s = max(self._signs_read_s - self._changed_s, 0)

    @property
    def log(self) -> Log:
        """The log of `part`, from the standby's position on. A predecessor's may continue beyond the fork."""
        if (earlier := self._earlier) is not None:
            return hide_in_log(self.erased, VaultLog(earlier.vault, earlier.part.archive.cluster_id, earlier.segments))
        return self.current_log

    @property
    def current_log(self) -> Log:
        return hide_in_log(self.erased, VaultLog(self.vault, self.current.cluster_id, self.segments))

    @property
    def erased(self) -> ErasureList:
        """The erasures of the current cluster, and of the one that wrote `part`."""
        return self._erased if self._earlier is None else ErasureList([*self._erasures, *self._earlier.erasures])

    # -- the family

    @property
    def newest_claim(self) -> ClaimName | None:
        return newest_name(self._claims)

    def has_claimed(self, cluster_id: str) -> bool:
        return any(name.cluster_id == cluster_id and not name.is_bid for name in self._claims)

    @property
    def relatives(self) -> list[Relative]:
        """As of the last survey."""
        return self.lineage.relatives(self.current) if self.lineage.archives else []

    def family_signs(self) -> dict[str, tuple[int, int]]:
        """Returns the end of the log of the current cluster and of each relative, as of the last survey."""
        own = {self.current.cluster_id: (self.current.last_index, self.current.end_ms)}
        return own | {one.cluster_id: one.end for one in self.relatives}

    def _has_new_claim(self) -> bool:
        self._claims = list_claims(self._base, self.current.family)
        newest, surveyed = self.newest_claim, self.lineage.claims.get(self.current.family)
        return (newest and (newest.number, newest.cluster_id)) != (surveyed and (surveyed.number, surveyed.cluster_id))

    def _find_part(self, position: Position | None) -> None:
        parts = self.lineage.log_parts(self.current)
        is_shared = position is not None and any(
            one.archive.cluster_id == position.cluster_id and position.log_index <= (one.last_index or inf)
            for one in parts
        )
        if position is not None and position.erased_by:
            is_shared &= any(one.archive.cluster_id == position.erased_by for one in parts)
        following = (one for one in parts if position and position.log_index < (one.last_index or inf))
        self.part = part = next(following) if is_shared else None
        if part is None or part.last_index is None:
            self._earlier = None
        elif self._earlier is None or self._earlier.part != part:
            vault = self._base.at(part.archive.url)
            segments = [one for one in list_segments(vault) if not is_truncated(one)]
            self._earlier = _EarlierPart(part, vault, segments, read_erasures(vault))

    # -- requests

    @property
    def _survey_interval_s(self) -> float:
        claim = self.newest_claim
        has_label = claim is None or self.lineage.named(claim.cluster_id) is not None
        if not has_label and self._seconds() - self._claimed_s < LABEL_WAIT_S:
            return 0.0
        if self.quiet_s < QUIET_S:
            return SURVEY_INTERVAL_S
        return QUIET_SURVEY_INTERVAL_S * (1 if self._is_local else len(self.lineage.archives))

    def _survey(self, position: Position | None, is_incremental: bool) -> None:
        url = self.access.url
        base = self._base if is_incremental else open_vault(replace(self.access, url=base_url(url)), is_patient=False)
        lineage = read_lineage(url, base.at, self.lineage if is_incremental else None)
        if position is not None and not lineage.knows(position.cluster_id):
            raise self._missing(position.cluster_id)
        archive = cluster_to_recover(lineage, url, self._cluster)
        if archive is None:
            raise NoBaseImage(f"There is no vault at {url}.", "Check the URL, and that its volume is mounted.")
        if not is_incremental or (archive.url, archive.cluster_id) != (self.current.url, self.current.cluster_id):
            self._base = base
            self.vault, self.segments, self._erasure_names = base.at(archive.url), [], None
            self._signs_read_s = self._erasures_read_s = -inf
        self.current, self.lineage, self._earlier = archive, lineage, None

    def _read_erasures(self) -> None:
        if (names := self.vault.names(ERASURES)) != self._erasure_names:
            self._erasures, self._erasure_names = read_erasures(self.vault), names
            self._erased = ErasureList(self._erasures)

    def _check_label(self) -> None:
        label = self.vault.label()
        if label is None or label["cluster_id"] != self.current.cluster_id:  # an empty mount point lists nothing
            raise self._missing(self.current.cluster_id)
        self.label = label

    def _list_log(self, log_index: int) -> list[SliceName]:
        """Lists from the segment that has the entry, or everything if that segment was merged or deleted."""

        def holders(segments: Sequence[SliceName]) -> list[int]:
            return [one.first_index for one in segments if one.first_index - 1 <= log_index <= one.last_index]

        first_index = min(holders(self.segments), default=0)
        segments = list_segments(self.vault, first_index)
        if first_index and first_index not in holders(segments):
            segments = list_segments(self.vault)
        return [one for one in segments if not is_truncated(one)]

    def _missing(self, cluster_id: str) -> VaultUnavailable:
        return VaultUnavailable(
            f"{self.access.url} does not hold the cluster {cluster_id}, which this standby follows.",
            "Check that its volume is mounted. To follow another cluster, start with an empty data directory.",
        )
