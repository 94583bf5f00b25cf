"""The system table `connections`."""

import pytest
from rethinkdb import r

from rewinddb.proxy.user_connections import OpenConnection
from rewinddb.server.monitoring.connections import connections_table
from tests.reql.conftest import SmallWorld

CONNECTIONS = r.db("rethinkdb").table("connections")


class Process:
    """A process of the server with some connections."""

    def __init__(self, *users: str) -> None:
        self.open = {
            user: OpenConnection(f"id-{user}", user, ("10.0.0.1", 5000 + at), 60.0 + at, 7, 1)
            for at, user in enumerate(users)
        }

    def connections(self, connection_id: str = "") -> list[OpenConnection]:
        return [one for one in self.open.values() if connection_id in ("", one.connection_id)]

    def close(self, connection_id: str) -> bool:
        return self.open.pop(connection_id.removeprefix("id-"), None) is not None


@pytest.fixture
def world() -> SmallWorld:
    return SmallWorld()


@pytest.fixture
def processes(world: SmallWorld) -> list[Process]:
    made = [Process("admin", "ann"), Process("bob")]
    world.system.add(connections_table(world.system, made, lambda: 1_000_100.0, lambda: 100.0))
    world.run(r.db("rethinkdb").table("users").insert({"id": "ann", "password": False}))
    world.run(CONNECTIONS.grant("ann", {"read": True, "write": True}))
    return made


def test_row_describes_a_connection(world: SmallWorld, processes: list[Process]) -> None:
    assert world.run(CONNECTIONS.get("id-ann")) == {
        "id": "id-ann",
        "user": "ann",
        "client_address": "10.0.0.1",
        "client_port": 5001,
        "server": "small",
        "time_connected": {"$reql_type$": "TIME", "epoch_time": 1_000_061, "timezone": "+00:00"},
        "queries_total": 7,
        "queries_open": 1,
    }
    assert world.run(CONNECTIONS["user"]) == ["admin", "ann", "bob"]
    assert "connections" not in world.run(r.db("rethinkdb").table_list())


def test_delete_closes_connections_in_all_processes(world: SmallWorld, processes: list[Process]) -> None:
    assert world.run(CONNECTIONS.filter({"user": "bob"}).delete())["deleted"] == 1
    assert [list(process.open) for process in processes] == [["admin", "ann"], []]
    assert world.run(CONNECTIONS.get("id-ann").update({"user": "x"}))["errors"] == 1


def test_users_see_and_close_only_their_own(world: SmallWorld, processes: list[Process]) -> None:
    world.user = "ann"
    assert world.run(CONNECTIONS["user"]) == ["ann"]
    assert world.run(CONNECTIONS.get("id-bob").delete())["skipped"] == 1
    assert world.run(CONNECTIONS.delete())["deleted"] == 1
    assert [list(process.open) for process in processes] == [["admin"], ["bob"]]
