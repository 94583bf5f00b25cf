"""Describes the members as servers for RethinkDB's system tables, from their own reports.

An unreachable server still counts as a replica of all tables until it is removed.
"""

from __future__ import annotations

from typing import Any, Final

from rewinddb.model.catalog import Catalog
from rewinddb.server.membership.cluster import Cluster
from rewinddb.server.membership.members import Member, role_of
from rewinddb.server.system_tables.site import Server, Site, alone, configured

_TOLD: Final = frozenset(Site.__dataclass_fields__) - {"server_id", "name"}


def servers_of(cluster: Cluster, site: Site, catalog: Catalog) -> list[Server]:
    """Returns all members, sorted by server ID. `site` describes this server and may be newer than its document."""
    members, conf = cluster.members, cluster.conf
    ids = {member_id: member.server_id for member_id, member in members.items()}
    found = []
    for member_id, member in members.items():
        role = role_of(member_id, conf)
        if not role or member.is_removed:
            continue
        is_own = member_id == cluster.member_id
        links = cluster.links_of(member_id)
        found.append(
            configured(
                site if is_own else _site_of(member),
                catalog,
                is_voter=role == "voter",
                is_leader=member_id == cluster.leader_id,
                is_reached=is_own or links is not None,
                reaches=frozenset(ids[other] for other in links or () if other in ids),
            )
        )
    return sorted(found, key=lambda server: server.server_id) or alone(site, catalog)


def _site_of(member: Member) -> Site:
    """Builds another server's `Site` from its member document."""
    nothing: dict[str, Any] = dict.fromkeys(_TOLD, 0) | {"hostname": "", "version": member.version, "argv": ()}
    told = {name: value for name, value in member.about.items() if name in _TOLD}
    host = member.address.rpartition(":")[0].strip("[]")
    advertised = tuple(map(tuple, told.pop("advertised", ())))
    addresses = tuple(told.pop("addresses", ())) or (() if advertised else (host,))
    argv = tuple(told.pop("argv", ()))
    fields = {**nothing, **told, "argv": argv, "addresses": addresses, "advertised": advertised}
    return Site(server_id=member.server_id, name=member.name, **fields)
