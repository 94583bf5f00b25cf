"""A member's responses to servers that search `cluster.peers` for a cluster.

An empty server at a member's address replaces that member under a new ID. This is an ordinary membership change, so it
needs a quorum.
"""

import logging
import secrets
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any, Final

from twisted.internet.defer import Deferred, succeed
from twisted.python.failure import Failure

from rewinddb.consensus.releases import TOO_FAR_APART, is_too_old
from rewinddb.model.errors import ReqlError, RewindError
from rewinddb.model.undecodable import UNDECODABLE
from rewinddb.server.cluster.cluster import Cluster
from rewinddb.server.cluster.discovery_protocol import (
    AdmissionRefused,
    AdmissionRequest,
    Admitted,
    PeerResponse,
    PeerState,
    ReplicaState,
    decode_peer_request,
    encode_peer_message,
)
from rewinddb.server.cluster.join_protocol import JoinRefused
from rewinddb.server.cluster.listener import add_member
from rewinddb.server.cluster.member_queries import delete_row, insert_row
from rewinddb.server.cluster.members import INVITATIONS, LEARNER, MEMBERS

log = logging.getLogger("rewinddb.server")

INVITATION_HOURS: Final = 1  # lifetime of an invitation that a crash left behind
KEY_BYTES: Final = 32


@dataclass(eq=False, repr=False)
class DiscoveryHandler:
    """Answers peer discovery requests.

    Args:
        secret: the cluster's secret.
        names: this member's `cluster.peers`.
        last_entry: returns (raft_term, index) of the last log entry.
        predecessor: see `PeerState`.
    """

    cluster: Cluster
    secret: bytes
    names: tuple[str, ...]
    last_entry: Callable[[], tuple[int, int]]
    predecessor: str

    def answer(self, data: bytes) -> Deferred[bytes]:
        """Returns the encoded response to a request. Never fails."""
        try:
            request = decode_peer_request(data)
        except UNDECODABLE:
            return succeed(encode_peer_message(AdmissionRefused("the servers' versions are incompatible")))
        if not isinstance(request, AdmissionRequest):
            me = self.cluster.me
            replica = ReplicaState(me.member_id, *self.last_entry(), self.cluster.leader_id is not None)
            state = PeerState(
                me.server_id, me.name, self.names, me.cluster_id, replica=replica, predecessor=self.predecessor
            )
            return succeed(encode_peer_message(state))
        admitting: Deferred[Any] = self.cluster.fibers.run_task(lambda: self._admit(request))
        return admitting.addErrback(self._refused, request).addCallback(encode_peer_message)

    def _refused(self, failure: Failure, request: AdmissionRequest) -> PeerResponse:
        error = failure.value
        if not isinstance(error, ReqlError | RewindError):
            log.error("unexpected error while admitting a server", exc_info=error)
            return AdmissionRefused("internal error; see that member's log")
        log.debug(
            "server %s at %s cannot be admitted yet: %s", request.server_id[:64], request.address[:300], error.message
        )
        return AdmissionRefused(error.message)

    def _admit(self, request: AdmissionRequest) -> Admitted:
        """Runs in a fiber. Raises JoinRefused or the leader's error."""
        cluster = self.cluster
        if cluster.member_id not in cluster.members:
            raise JoinRefused("This member has just started.")
        if cluster.leader_id is None:
            raise JoinRefused(
                "It currently has no majority. If most of its members are permanently lost, and no vault has later "
                "writes, restart all servers with --as-new-cluster (docs/disaster-recovery.md)."
            )
        is_learner = False
        if is_too_old(request.program):
            raise JoinRefused(TOO_FAR_APART)
        for member in list(cluster.members.values()):
            if member.address == request.address and member.server_id != request.server_id:
                if cluster.status_of(member.member_id) is not None:
                    raise JoinRefused(f"Member {member.member_id} is still running at the address {request.address}.")
                log.warning("member %d lost its disk: the server at its address is empty", member.member_id)
                cluster.run_query(delete_row(MEMBERS, member.member_id))
                is_learner = member.wanted == LEARNER
        invitation = secrets.token_hex(16)
        row = {"id": invitation, "key": secrets.token_hex(KEY_BYTES), "hours": INVITATION_HOURS, "learner": is_learner}
        cluster.run_query(insert_row(INVITATIONS, row))
        joined = add_member(cluster, self.secret, request, invitation)
        cluster.run_query(delete_row(INVITATIONS, invitation))
        return Admitted(cluster.cluster_id, joined.member_id, joined.name, self.secret, joined.addresses)
