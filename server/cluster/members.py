"""Member documents, and the steps that reconcile the Raft configuration with them.

The documents hold the desired state and the Raft configuration the actual state. The leader changes the configuration
one step at a time, and any later leader resumes from there. Documents are never deleted, so member IDs are never
reused: a server that lost its disk joins as a new member.

This module does no I/O. It uses two collections of the catalog:

    members       member ID → identity, desired role, details reported at the last startup
    invitations   invitation ID → key derived from its secret, expiry time, the server that used it
"""

from collections.abc import Iterable, Mapping
from dataclasses import asdict, dataclass, field, replace
from typing import Any, Final

from msgspec import Struct

from rewinddb.consensus.messages import ChangeKind, ConfState, MemberChange
from rewinddb.consensus.releases import MEMBER_FEATURES
from rewinddb.model.catalog import Catalog
from rewinddb.model.log.effect import Effect
from rewinddb.model.log.effect_types import DeleteSystem, PutSystem
from rewinddb.model.text.digits import parse_port
from rewinddb.server.system_tables.server_info import SERVERS

MEMBERS: Final = "members"
INVITATIONS: Final = "invitations"

VOTER: Final = "voter"
LEARNER: Final = "learner"
REMOVED: Final = "removed"

CAUGHT_UP_ENTRIES: Final = 1000  # a learner within this many entries of the leader may be promoted

KEEPS_NO_HISTORY: Final = "keeps no history"  # added for `checkpoints.disk_percent: 0`, so that no table is kept


@dataclass(frozen=True, slots=True)
class Member:
    """A current or former member. `address` is its host:port; `about` holds details for system tables."""

    member_id: int
    cluster_id: str
    server_id: str
    name: str
    address: str
    wanted: str = VOTER
    version: str = ""
    features: tuple[str, ...] = ()
    joined_ms: int = 0
    about: Mapping[str, Any] = field(default_factory=dict)
    first_name: str = field(default="", compare=False)  # its name when it joined; derived, not stored

    @property
    def is_removed(self) -> bool:
        return self.wanted == REMOVED

    def effect(self) -> Effect:
        document = {**asdict(self), "features": list(self.features), "about": dict(self.about)}
        del document["first_name"]
        return PutSystem(MEMBERS, str(self.member_id), document)


def current_members(catalog: Catalog, cluster_id: str) -> dict[int, Member]:
    """Returns the members by ID, oldest first: voters and learners, reachable or not, until their removal commits."""
    known = catalog.derived(_members_by_cluster)
    if cluster_id not in known:
        documents = sorted(read_member_documents(catalog, cluster_id).items())
        known[cluster_id] = {member_id: member for member_id, member in documents if not member.is_removed}
    return known[cluster_id].copy()


def _members_by_cluster(catalog: Catalog) -> dict[str, dict[int, Member]]:
    """The cache of `current_members` for one revision of the catalog. Periodic work asks every second."""
    return {}


def read_member_documents(catalog: Catalog, cluster_id: str) -> dict[int, Member]:
    """Returns current and former members by ID, with their names from `server_config`, for changes of membership.

    Ignores documents of another cluster, which restored data may contain.
    """
    found = {}
    servers = SERVERS.all(catalog)
    for key, document in catalog.documents(MEMBERS).items():
        if document.get("cluster_id") == cluster_id:
            known = {name: value for name, value in document.items() if name in _FIELDS}
            known["first_name"] = known["name"]
            if config := servers.get(known["server_id"]):
                known["name"] = config.name
            found[int(key)] = Member(**{**known, "features": tuple(document.get("features", ()))})
    return found


_FIELDS: Final = frozenset(Member.__dataclass_fields__)


def delete_foreign_members(catalog: Catalog, cluster_id: str) -> list[Effect]:
    """Returns the effects that delete the members and invitations of the cluster from which data was restored."""
    documents = catalog.documents(MEMBERS).items()
    foreign = [key for key, document in documents if document.get("cluster_id") != cluster_id]
    invitations = list(catalog.documents(INVITATIONS)) if foreign else []
    return [*(DeleteSystem(MEMBERS, key) for key in foreign), *(DeleteSystem(INVITATIONS, key) for key in invitations)]


def next_member_id(members: Mapping[int, Member], conf: ConfState) -> int:
    """Returns an ID that has never been used."""
    return max([0, *members, *conf.voters, *conf.learners, *conf.voters_outgoing, *conf.learners_next]) + 1


def unique_name(name: str, members: Iterable[Member], member_id: int) -> str:
    """Returns `name`, with the member ID appended if another member has it."""
    taken = {member.name for member in members if not member.is_removed and member.member_id != member_id}
    return name if name not in taken else f"{name}_{member_id}"


def role_of(member_id: int, conf: ConfState) -> str:
    """Returns "voter", "learner", or "" if the member is not in the configuration."""
    if member_id in conf.voters or member_id in conf.voters_outgoing:
        return VOTER
    return LEARNER if member_id in (*conf.learners, *conf.learners_next) else ""


def is_quorum(conf: ConfState, members: set[int]) -> bool:
    halves = (conf.voters, conf.voters_outgoing)
    return all(2 * len(members.intersection(voters)) > len(voters) for voters in halves if voters)


@dataclass(frozen=True, slots=True)
class LocalMember:
    """This server's identity in the cluster. `address` is its advertised host:port."""

    cluster_id: str
    member_id: int
    server_id: str
    name: str
    address: str
    version: str
    peers: Mapping[int, str]  # the other members' addresses when this server joined
    features: tuple[str, ...] = MEMBER_FEATURES


class FollowerProgress(Struct, frozen=True):
    """The leader's view of another member: its match index and whether it responds."""

    match: int
    is_active: bool


def next_conf_changes(
    members: Mapping[int, Member], conf: ConfState, progress: Mapping[int, FollowerProgress], last_index: int, me: int
) -> list[MemberChange]:
    """Returns the next Raft configuration changes for the leader `me`, or none during a joint configuration.

    The leader never removes or demotes itself: it transfers leadership, and its successor makes the change.
    """
    if conf.voters_outgoing:
        return []
    changes = []
    for member in sorted(members.values(), key=lambda member: member.member_id):
        member_id = member.member_id
        change = _needed_change(member, role_of(member_id, conf), progress.get(member_id), last_index)
        if change is not None and (member_id != me or change is ChangeKind.ADD_VOTER):
            changes.append(MemberChange(change, member_id))
    return changes


def _needed_change(member: Member, role: str, progress: FollowerProgress | None, last_index: int) -> ChangeKind | None:
    if member.is_removed:
        return ChangeKind.REMOVE if role else None
    if not role or (role == VOTER and member.wanted == LEARNER):
        return ChangeKind.ADD_LEARNER
    if role == member.wanted:
        return None
    is_near = progress is not None and progress.is_active and progress.match + CAUGHT_UP_ENTRIES >= last_index
    return ChangeKind.ADD_VOTER if is_near else None


def must_step_down(members: Mapping[int, Member], conf: ConfState, me: int) -> bool:
    """Whether the leader must transfer leadership because it is to be removed or demoted."""
    own = members.get(me)
    return own is not None and own.wanted != VOTER and me in conf.voters


def removal_refusal(member: Member, conf: ConfState, active: Iterable[int]) -> str:
    """Returns why a voter cannot leave now, or "". The remaining voters must have a reachable quorum.

    `active` lists the responsive members, including the leader.
    """
    if member.member_id not in conf.voters:
        return ""
    left = [voter for voter in conf.voters if voter != member.member_id]
    if not left:
        return "It is the only voter, and has the only complete copy of the data."
    alive = sum(voter in set(active) for voter in left)
    needed = len(left) // 2 + 1
    if alive < needed:
        return (
            f"Only {alive} of the {len(left)} remaining voters can be reached, and {needed} are needed. Restart the "
            "others first, or add new members."
        )
    return ""


def choose_successor(
    conf: ConfState, progress: Mapping[int, FollowerProgress], unfit: Iterable[int], me: int
) -> int | None:
    """Returns the responsive voter with the longest log, other than `me` and `unfit`."""
    excluded = {me, *unfit}
    fit = [voter for voter in conf.voters if voter not in excluded and voter in progress and progress[voter].is_active]
    return max(fit, key=lambda voter: (progress[voter].match, -voter), default=None)


def with_reported_fields(member: Member, reported: Mapping[str, Any]) -> Member:
    """Returns the member updated with the details that it reported at startup."""
    fresh = {name: reported[name] for name in ("address", "version", "about") if name in reported}
    return replace(member, **fresh, features=tuple(reported.get("features", member.features)))


def split_address(address: str) -> tuple[str, int] | None:
    """Parses `host:port` or `[host]:port`. Returns None if it is neither."""
    host, colon, port = address.rpartition(":")
    if host.startswith("[") and host.endswith("]"):
        host = host[1:-1]
    elif ":" in host:
        return None
    number = parse_port(port) if port.isascii() else None
    return (host, number) if colon and host and number is not None else None
