"""Describes the members as servers for RethinkDB's system tables, from their own reports.

An unreachable server still counts as a replica of all tables until it is removed.
"""

from typing import Any, Final

from rewinddb.model.catalog import Catalog
from rewinddb.server.cluster.cluster import Cluster
from rewinddb.server.cluster.members import Member, role_of
from rewinddb.server.system_tables.server_info import ClusterServer, ServerInfo, configured_server, single_server

_REPORTED_FIELDS: Final = [name for name in ServerInfo.__dataclass_fields__ if name not in ("server_id", "name")]


def cluster_servers(cluster: Cluster, info: ServerInfo, catalog: Catalog) -> list[ClusterServer]:
    """Returns all members, sorted by server ID. `info` describes this server and may be newer than its document."""
    members, conf = cluster.members, cluster.conf
    ids = {member_id: member.server_id for member_id, member in members.items()}
    found = []
    for member_id, member in members.items():
        role = role_of(member_id, conf)
        if not role:
            continue
        is_own = member_id == cluster.member_id
        links = cluster.linked_members(member_id)
        found.append(
            configured_server(
                info if is_own else _server_info(member),
                catalog,
                is_voter=role == "voter",
                is_leader=member_id == cluster.leader_id,
                is_reachable=is_own or links is not None,
                connected_to=frozenset(ids[other] for other in links or () if other in ids),
            )
        )
    return sorted(found, key=lambda server: server.server_id) or single_server(info, catalog)


def server_details(info: ServerInfo) -> dict[str, Any]:
    """Returns what system tables show about a server, for its member document."""
    lists = {"argv": list(info.argv), "addresses": list(info.addresses), "advertised": list(map(list, info.advertised))}
    return {name: getattr(info, name) for name in _REPORTED_FIELDS} | lists


def _server_info(member: Member) -> ServerInfo:
    """Builds another server's `ServerInfo` from its member document."""
    defaults: dict[str, Any] = dict.fromkeys(_REPORTED_FIELDS, 0) | {"hostname": "", "version": member.version}
    reported = {name: value for name, value in member.about.items() if name in _REPORTED_FIELDS}
    host = member.address.rpartition(":")[0].strip("[]")
    advertised = tuple(map(tuple, reported.pop("advertised", ())))
    addresses = tuple(reported.pop("addresses", ())) or (() if advertised else (host,))
    argv = tuple(reported.pop("argv", ()))
    fields = {**defaults, **reported, "argv": argv, "addresses": addresses, "advertised": advertised}
    return ServerInfo(server_id=member.server_id, name=member.name, **fields)
