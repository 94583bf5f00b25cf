"""Invitations to join the cluster: their documents, their validation, and the system table `invitations`.

Insert {"hours", "learner"} to get a join token in the result's `new_val`, or {"id", "key", "hours", "learner"} to admit
a server that knows the secret of that key.
"""

import secrets
from collections.abc import Iterator
from typing import Final, NotRequired, TypedDict

from rewinddb.consensus.handshake import KEY_BYTES
from rewinddb.model.documents import Collection, Document
from rewinddb.model.errors import ReqlOpFailedError
from rewinddb.reql.context.env import Env
from rewinddb.server.cluster import join_protocol
from rewinddb.server.cluster.cluster import Cluster
from rewinddb.server.cluster.members import INVITATIONS, current_members
from rewinddb.server.jobs.documents import time_at
from rewinddb.server.system_tables import Row, RowChange, SystemTable

MAX_HOURS: Final = 24 * 30
MAX_INVITATIONS: Final = 100


class InvitationDocument(Document, frozen=True, kw_only=True):
    """An invitation. `key` is derived from the token's secret, in hexadecimal; `used_by` is a server ID or ""."""

    key: str
    ends_ms: int
    learner: bool
    used_by: str = ""


STORED_INVITATIONS: Final = Collection(INVITATIONS, InvitationDocument)


class InvitationRow(TypedDict):
    """`token` is only in the result of the insert."""

    id: str
    ends: Row
    learner: bool
    used_by: str | None
    token: NotRequired[str]


def refusal_reason(
    document: InvitationDocument | None, request: join_protocol.ReceivedJoinRequest, cluster_id: str, now_ms: int
) -> str:
    """Returns the reason for refusing a request, or "". `document` is the invitation that it names, if that exists."""
    payload = request.payload
    if payload.version != join_protocol.VERSION:
        return f"it uses protocol version {payload.version}, but this member uses version {join_protocol.VERSION}"
    if payload.cluster_id != cluster_id:
        return f"this member belongs to the cluster {cluster_id}, the token to {payload.cluster_id[:64]}"
    if document is None:
        return "there is no such invitation"
    if not request.is_authenticated(bytes.fromhex(document.key)):
        return "the token does not match the invitation"
    if document.ends_ms < now_ms:
        return "the invitation has expired; create a new one"
    if document.used_by not in ("", payload.server_id):
        return "the invitation was used by another server; create a new one"
    return ""


def invitations_table(cluster: Cluster, has_port: bool = True) -> SystemTable:
    """Returns `rethinkdb.invitations`. Keys are never shown, and a token only to its creator.

    `has_port` says whether the cluster port is enabled.
    """

    def rows(env: Env, identifier_format: str) -> Iterator[Row]:
        return (dict(_row(*item)) for item in STORED_INVITATIONS.all(env.rows.catalog).items())

    def write(change: RowChange) -> Row | None:
        if change.new is None:
            if change.old is not None:
                change.effects.append(STORED_INVITATIONS.delete(change.key))
            return None
        if change.old is not None:
            raise ReqlOpFailedError("An invitation cannot be changed, only created or deleted.")
        if not has_port:
            raise ReqlOpFailedError("No server can join: `cluster.enabled` is false on this server.")
        if "key" in change.new:
            return dict(_invite(change, change.new))
        secret = secrets.token_bytes(join_protocol.SECRET_BYTES)
        row = _invite(change, {**change.new, "key": join_protocol.invitation_key(secret).hex()})
        members = list(current_members(change.catalog, cluster.cluster_id).values())
        members.sort(key=lambda member: member.member_id != cluster.leader_id)
        addresses = tuple(member.address for member in members)
        row["token"] = join_protocol.encode_token(
            join_protocol.Invitation(addresses, cluster.cluster_id, change.key, secret)
        )
        return dict(row)

    return SystemTable(INVITATIONS, rows, write=write, changes_catalog=True, admin_only=True, has_secrets=True)


def _invite(change: RowChange, new: Row) -> InvitationRow:
    unknown = set(new) - {"id", "key", "hours", "learner"}
    hours, learner = new.get("hours", 24), new.get("learner", False)
    try:
        key = bytes.fromhex(new["key"])
    except KeyError, ValueError, TypeError:
        key = b""
    if unknown or len(key) != KEY_BYTES or learner.__class__ is not bool or change.key.__class__ is not str:
        raise ReqlOpFailedError("An invitation has `id`, `key` (64 hexadecimal digits), `hours` and `learner`.")
    if hours.__class__ not in (int, float) or not 0 < hours <= MAX_HOURS:
        raise ReqlOpFailedError(f"The `hours` of an invitation must be more than 0 and at most {MAX_HOURS}.")
    now_ms = int(change.env.world.now_s() * 1000)
    existing = STORED_INVITATIONS.all(change.catalog)
    expired = [name for name, document in existing.items() if document.ends_ms < now_ms]
    if len(existing) - len(expired) >= MAX_INVITATIONS:
        raise ReqlOpFailedError(f"There are already {MAX_INVITATIONS} invitations; delete some.")
    change.effects += map(STORED_INVITATIONS.delete, expired)
    document = InvitationDocument(key=key.hex(), ends_ms=now_ms + int(hours * 3_600_000), learner=learner)
    change.effects.append(STORED_INVITATIONS.put(change.catalog, change.key, document))
    return _row(change.key, document)


def _row(invitation_id: str, document: InvitationDocument) -> InvitationRow:
    return {
        "id": invitation_id,
        "ends": time_at(document.ends_ms),
        "learner": document.learner,
        "used_by": document.used_by or None,
    }
