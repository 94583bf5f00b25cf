"""Shares backup state between the members of a cluster.

The leader sends its summary, and announces each lease token. All members pass on the tokens that they know, so that any
later leader can take over at once. Followers report which vaults they can write to.
"""

import logging
from collections.abc import Callable, Mapping
from pathlib import Path
from typing import Annotated, Final

import msgspec

from rewinddb.backup.service.summary import BackupSummary, decode_summary, encode_summary
from rewinddb.backup.vaults.archiving.lease_tokens import TokenRecord, merge_token_records, save_token, token_records
from rewinddb.server.cluster.cluster import Cluster
from rewinddb.server.cluster.control_messages import KIND_BYTES, Control
from rewinddb.server.cluster.members import role_of
from rewinddb.server.cluster.shared_status import SharedStatus

log = logging.getLogger("rewinddb.backup")

BACKUPS: Final = "backups"  # topics of the shared status
VAULTS: Final = "vaults"
LEASES: Final = "leases"
VOTER: Final = "voter"

LeaseKey = Annotated[str, msgspec.Meta(pattern=r"\A\w+\Z")]  # it becomes a file name


class BackupPeers:
    """The other members; empty until `connect`. Received lease tokens are stored in `data_dir`."""

    def __init__(self, data_dir: Path) -> None:
        self._data_dir = data_dir
        self._cluster: Cluster | None = None
        self._shared_status: SharedStatus
        self._merged: dict[int, object] = {}  # the last report of tokens that was stored, by member
        self._has_merge_failed = False

    def connect(
        self,
        cluster: Cluster,
        shared_status: SharedStatus,
        local_summary: Callable[[], BackupSummary | None],
        check_results: Callable[[], Mapping[str, str]],
    ) -> None:
        self._cluster = cluster
        self._shared_status = shared_status
        shared_status.publish(BACKUPS, lambda: encode_summary(local_summary()))
        shared_status.publish(VAULTS, check_results)
        shared_status.publish(LEASES, lambda: token_records(self._data_dir))
        cluster.add_handler(Control.LEASE_TOKEN, self._on_token)

    def summary_of_leader(self) -> BackupSummary | None:
        """Returns None if there is no leader or it has not reported yet."""
        leader = None if self._cluster is None else self._cluster.leader_id
        return None if leader is None else decode_summary(self._shared_status.of(leader, BACKUPS))

    def access_errors(self, vault_id: str) -> dict[str, str | None]:
        """Maps each other voter's name to why it cannot write to a vault: "" if it can, None if not yet known."""
        cluster, found = self._cluster, {}
        if cluster is None:
            return {}
        for member_id, member in cluster.members.items():
            results = self._shared_status.of(member_id, VAULTS)
            may_lead = member_id != cluster.member_id and role_of(member_id, cluster.conf) == VOTER
            if results is not None and may_lead:  # otherwise unreachable, or a version that does not report
                found[member.name] = results.get(vault_id)
        return found

    def broadcast_token(self, key: str, token: str) -> None:
        """Sends this server's new lease token (`backup.vaults.archiving.lease`) to the other members."""
        if self._cluster is None:
            return
        for member_id in self._cluster.members:
            if member_id != self._cluster.member_id:
                self._cluster.send(member_id, Control.LEASE_TOKEN + f"{key} {token}".encode())

    def merge_tokens(self) -> None:
        """Stores the lease tokens that the other members report. Call once per second."""
        for member, (_, report) in ({} if self._cluster is None else self._shared_status.all_of(LEASES)).items():
            if report == self._merged.get(member):
                continue
            try:
                for key, records in msgspec.convert(report, dict[LeaseKey, list[TokenRecord]]).items():
                    merge_token_records(self._data_dir, key, records)
            except (OSError, msgspec.ValidationError) as error:
                if not self._has_merge_failed:
                    log.warning("could not store the lease tokens from member %d: %s", member, error)
                self._has_merge_failed = True
            else:
                self._merged[member], self._has_merge_failed = report, False

    def _on_token(self, member: int, message: bytes) -> None:
        key, _, token = message[KIND_BYTES:].decode().partition(" ")
        if not key.isalnum():
            raise ValueError("invalid lease key")
        try:
            save_token(self._data_dir, key, token)
        except OSError as error:
            log.warning("could not store the lease token from member %d: %s", member, error)
