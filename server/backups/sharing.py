"""Shares backup state between the members of a cluster.

The leader sends its summary, and its lease tokens so that the next leader can take over at once. Followers report which
vaults they can write to.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from pathlib import Path
from typing import Any, Final

from rewinddb.backup.vaults.fence import remember
from rewinddb.server.backups.records import log
from rewinddb.server.backups.summary import Summary, decode_summary, encode_summary
from rewinddb.server.membership.cluster import Cluster
from rewinddb.server.membership.member_status import MARK
from rewinddb.server.membership.members import role_of
from rewinddb.server.membership.shared_status import SharedStatus

BACKUPS: Final = "backups"
VAULTS: Final = "vaults"
VOTER: Final = "voter"
SIGN: Final = MARK + b"S"  # message with a vault's `fence.Memory` key and its newest lease token


class OtherServers:
    """The other members; empty until `connect`. Received lease tokens are stored in `data_dir`."""

    def __init__(self, data_dir: Path) -> None:
        self._data_dir = data_dir
        self._cluster: Cluster | None = None
        self._shared_status: SharedStatus

    def connect(
        self,
        cluster: Cluster,
        shared_status: SharedStatus,
        own_summary: Callable[[], Summary | None],
        found: Callable[[], Mapping[str, Any]],
    ) -> None:
        """Must be called before the server runs. `found` returns this server's results of `vault_checks`."""
        self._cluster = cluster
        self._shared_status = shared_status
        shared_status.publish(BACKUPS, lambda: encode_summary(own_summary()))
        shared_status.publish(VAULTS, found)
        cluster.add_handler(SIGN, self._hear_sign)

    def summary_of_leader(self) -> Summary | None:
        """Returns None if there is no leader or it has not reported yet."""
        leader = None if self._cluster is None else self._cluster.leader_id
        return None if leader is None else decode_summary(self._shared_status.of(leader, BACKUPS))

    def seen_by(self, vault_id: str) -> dict[str, str | None]:
        """Maps each other voter's name to why it cannot write to a vault: "" if it can, None if not yet known."""
        cluster, found = self._cluster, {}
        if cluster is None:
            return {}
        for member_id, member in cluster.members.items():
            told = self._shared_status.of(member_id, VAULTS)
            may_lead = member_id != cluster.member_id and role_of(member_id, cluster.conf) == VOTER
            if told is not None and may_lead:  # otherwise unreachable, or a version that does not report
                found[member.name] = told.get(vault_id)
        return found

    def tell_sign(self, key: str, sign: str) -> None:
        """Sends this server's new lease token (`backup.vaults.fence`) to the other members."""
        if self._cluster is None:
            return
        for member_id in self._cluster.members:
            if member_id != self._cluster.member_id:
                self._cluster.send(member_id, SIGN + f"{key} {sign}".encode())

    def _hear_sign(self, member: int, message: bytes) -> None:
        key, _, sign = message[len(SIGN) :].decode().partition(" ")
        if not key.isalnum():
            raise ValueError("no key of a vault's memory")
        try:
            remember(self._data_dir, key, sign)
        except OSError as error:
            log.warning("what member %d says of a vault cannot be kept: %s", member, error)
