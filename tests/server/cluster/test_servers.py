"""Converts member documents to the servers that system tables show."""

from collections.abc import Mapping
from typing import Any

from rewinddb.consensus.messages import ConfState
from rewinddb.model.catalog import Catalog
from rewinddb.model.log.effect import Kind
from rewinddb.server.cluster.members import LEARNER, Member
from rewinddb.server.cluster.servers import cluster_servers, server_details
from rewinddb.server.system_tables import ServerInfo

SITE = ServerInfo("id-1", "one", "host1", "v", 7, ("a",), 1.0, 2.0, 3, 4, 5, ("10.0.0.1",))
OTHER = ServerInfo("id-2", "two", "host2", "v", 8, ("b",), 1.5, 2.5, 6, 7, 8, ("10.0.0.2",))


class View:
    """The cluster as seen by member 1."""

    member_id = 1
    leader_id = 2

    def __init__(self, members: Mapping[int, Member], conf: ConfState, links: Mapping[int, list[int]]) -> None:
        self.members = members
        self.conf = conf
        self._links = links

    def linked_members(self, member_id: int) -> list[int] | None:
        return self._links.get(member_id)


def member(member_id: int, **more: Any) -> Member:
    return Member(member_id, "c", f"id-{member_id}", f"name{member_id}", f"10.0.0.{member_id}:29015", **more)


def test_servers_have_the_reported_details() -> None:
    members = {
        1: member(1),
        2: member(2, about=server_details(OTHER)),
        3: member(3, wanted=LEARNER),
        5: member(5),
    }
    view = View(
        members,
        ConfState(voters=(1, 2, 4), learners=(3,)),
        {1: [2], 2: [1, 9]},
    )
    first, second, third = cluster_servers(view, SITE, Catalog())
    assert first.server_info == SITE
    assert (first.is_leader, first.is_voter, first.is_reachable, first.connected_to) == (False, True, True, {"id-2"})
    assert (second.server_info.hostname, second.server_info.driver_port, second.server_info.addresses) == (
        "host2",
        6,
        ("10.0.0.2",),
    )
    assert (second.name, second.is_leader, second.is_reachable, second.connected_to) == ("name2", True, True, {"id-1"})
    assert (third.name, third.is_voter, third.is_reachable) == ("name3", False, False)
    assert third.server_info.addresses == ("10.0.0.3",)


def test_configured_name_takes_precedence() -> None:
    catalog = Catalog()
    catalog.apply((Kind.PUT_SYSTEM, "servers", "id-1", {"name": "new", "tags": ["x"], "cache_size_mb": 5}))
    (server,) = cluster_servers(View({1: member(1)}, ConfState(voters=(1,)), {}), SITE, catalog)
    assert (server.name, server.server_info.name, server.tags, server.cache_size_mb) == ("new", "new", ("x",), 5)


def test_single_server_without_documents() -> None:
    (server,) = cluster_servers(View({}, ConfState(voters=(1,)), {}), SITE, Catalog())
    assert (server.server_id, server.is_leader) == ("id-1", True)
