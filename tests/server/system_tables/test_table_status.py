"""RethinkDB's system tables on a cluster of three, with one unreachable member and one learner."""

from collections.abc import Callable
from copy import replace
from typing import Any

import pytest
from rethinkdb import r
from twisted.internet.task import Clock

from rewinddb.model.catalog import Catalog
from rewinddb.model.errors import ReqlOpFailedError
from rewinddb.server.host.loop_lag import LoopLag
from rewinddb.server.monitoring.issues import IssueRegistry, table_availability_issues
from rewinddb.server.monitoring.rates import TrafficTotals
from rewinddb.server.monitoring.stats import StatsTable
from rewinddb.server.system_tables import ServerInfo, SystemTables
from rewinddb.server.system_tables.server_info import ClusterServer, configured_server
from tests.reql.conftest import SmallWorld

SYSTEM = r.db("rethinkdb")
T = r.db("test").table("t")
IDS = [f"5100000{at}-0000-4000-8000-000000000000" for at in range(3)]


class Cluster(SmallWorld):
    """The servers alpha (the leader, which is queried), beta and gamma."""

    def __init__(self) -> None:
        super().__init__()
        self.away = {IDS[1]}
        self.leader: str | None = IDS[0]
        self.paused = 0
        server_info = ServerInfo(IDS[0], "alpha", "host", "rethinkdb 2.4.4", 1, (), 0.0, 0.0)
        self.system = SystemTables(server_info, list_servers=self.see)
        issues = IssueRegistry()
        issues.add(table_availability_issues(self.system))
        self.system.add(issues.definition())
        self.make_table("t", [])

    def see(self, server_info: ServerInfo, catalog: Catalog) -> list[ClusterServer]:
        others = [ServerInfo(IDS[at], name, name, "", 1, (), 0.0, 0.0) for at, name in ((1, "beta"), (2, "gamma"))]
        return [
            configured_server(
                each,
                catalog,
                is_leader=each.server_id == self.leader,
                is_voter=each.name != "gamma",
                is_reachable=each.server_id not in self.away,
                connected_to=frozenset(IDS) - self.away - {each.server_id},
            )
            for each in (server_info, *others)
        ]

    def pause(self, env: Any, seconds: float) -> None:
        self.paused += 1
        if self.paused == 3:
            self.away.clear()


@pytest.fixture
def cluster() -> Cluster:
    return Cluster()


def test_only_reachable_servers_have_rows(cluster: Cluster) -> None:
    assert cluster.run(SYSTEM.table("server_config")["name"]) == ["alpha", "gamma"]
    status = {row["name"]: row["network"]["connected_to"] for row in cluster.run(SYSTEM.table("server_status"))}
    assert status == {"alpha": {"beta": False, "gamma": True}, "gamma": {"alpha": True, "beta": False}}


def test_server_status_shows_addresses_and_process(cluster: Cluster) -> None:
    known = replace(cluster.system.server_info, pid=7, argv=("rewinddb", "serve"), started=12.5, cache_mb=100.0)
    cluster.system.server_info = replace(known, driver_port=28015, cluster_port=29015)
    started = {"$reql_type$": "TIME", "epoch_time": 12.5, "timezone": "+00:00"}
    row = cluster.run(SYSTEM.table("server_status", identifier_format="uuid").get(IDS[0]))
    assert row == {
        "id": IDS[0],
        "name": "alpha",
        "network": {
            "canonical_addresses": [{"host": "host", "port": 29015}],
            "cluster_port": 29015,
            "connected_to": {IDS[1]: False, IDS[2]: True},
            "hostname": "host",
            "http_admin_port": "<no http admin>",
            "reql_port": 28015,
            "time_connected": started,
        },
        "process": {
            "argv": ["rewinddb", "serve"],
            "cache_size_mb": 100.0,
            "pid": 7,
            "time_started": started,
            "version": "rethinkdb 2.4.4",
        },
    }
    cluster.system.server_info = replace(
        cluster.system.server_info, addresses=("10.0.0.1", "alpha.example"), http_port=8080
    )
    network = cluster.run(SYSTEM.table("server_status").get(IDS[0])["network"])
    assert [address["host"] for address in network["canonical_addresses"]] == ["10.0.0.1", "alpha.example"]
    assert network["http_admin_port"] == 8080
    cluster.system.server_info = replace(cluster.system.server_info, addresses=(), advertised=(("db", 1), ("alias", 0)))
    listed = cluster.run(SYSTEM.table("server_status").get(IDS[0])["network"]["canonical_addresses"])
    assert [(one["host"], one["port"]) for one in listed] == [("db", 1), ("alias", 29015)]


def test_every_table_is_on_every_server(cluster: Cluster) -> None:
    shard = cluster.run(T.config()["shards"][0])
    assert shard == {
        "nonvoting_replicas": ["gamma"],
        "primary_replica": "alpha",
        "replicas": ["alpha", "beta", "gamma"],
    }
    status = cluster.run(T.status())
    statuses = SYSTEM.table("table_status")
    assert cluster.run(statuses) == [status] == [cluster.run(statuses.get(status["id"]))]
    assert cluster.run(statuses.get(5)) is None
    assert cluster.run(SYSTEM.table("table_status", identifier_format="uuid")["raft_leader"]) == [IDS[0]]
    assert len(status["shards"]) == len(cluster.run(T.config()["shards"])) == 1
    assert status["raft_leader"] == "alpha"
    assert status["status"]["ready_for_writes"]
    assert not status["status"]["all_replicas_ready"]
    assert status["shards"][0]["primary_replicas"] == ["alpha"]
    assert [replica["state"] for replica in status["shards"][0]["replicas"]] == ["ready", "disconnected", "ready"]
    by_id = cluster.run(SYSTEM.table("table_config", identifier_format="uuid").nth(0))
    assert by_id["shards"][0]["replicas"] == IDS


def test_primary_replica_is_the_leader_on_any_server(cluster: Cluster) -> None:
    cluster.away.clear()
    cluster.leader = IDS[1]
    assert cluster.run(T.config()["shards"][0]["primary_replica"]) == "beta"
    status = cluster.run(T.status())
    assert (status["raft_leader"], status["shards"][0]["primary_replicas"]) == ("beta", ["beta"])
    assert all(status["status"].values())
    cluster.leader = None
    assert not cluster.run(T.status())["status"]["all_replicas_ready"]


def test_configuration_can_be_written_back(cluster: Cluster) -> None:
    for identifier_format in ("name", "uuid"):
        table = SYSTEM.table("table_config", identifier_format=identifier_format)
        assert cluster.run(table.update({"durability": "hard"}))["unchanged"] == 1


@pytest.mark.parametrize(
    ("shard", "message"),
    [
        (
            {"replicas": ["beta"], "primary_replica": "alpha"},
            "The server listed in the `primary_replica` field (`alpha`) must also appear in `replicas`.",
        ),
        (
            {"replicas": ["alpha"], "primary_replica": "alpha", "nonvoting_replicas": ["gamma"]},
            "Every server listed in the `nonvoting_replicas` field must also appear in `replicas`.",
        ),
    ],
)
def test_primary_must_be_a_replica(cluster: Cluster, shard: dict[str, Any], message: str) -> None:
    refused = cluster.run(T.config().update({"shards": [r.literal(shard)]}))
    assert refused["first_error"].endswith(f"In `shards`: {message}")


def test_unreachable_server_is_an_issue(cluster: Cluster) -> None:
    issue = cluster.run(SYSTEM.table("current_issues").nth(0))
    assert (issue["type"], issue["critical"], issue["info"]["table"]) == ("table_availability", False, "t")
    assert issue["description"] == (
        "Table `test.t` is available for all operations, but some replicas are not ready.\n"
        "The servers that are not ready are:\n beta (secondary replica)"
    )
    cluster.away.clear()
    assert cluster.run(SYSTEM.table("current_issues").count()) == 0


def test_only_outdated_reads_without_a_leader(cluster: Cluster) -> None:
    cluster.leader = None
    issue, status = cluster.run(SYSTEM.table("current_issues").nth(0)), cluster.run(T.status())
    assert issue["critical"]
    assert issue["description"].startswith(
        "Table `test.t` is available for outdated reads, but not up-to-date reads or writes.\n"
    )
    assert [name for name, is_so in status["status"].items() if is_so] == ["ready_for_outdated_reads"]
    assert cluster.run(T.config()["shards"][0]["primary_replica"]) == "alpha"
    assert [replica["state"] for replica in status["shards"][0]["replicas"]] == [
        "waiting_for_primary",
        "disconnected",
        "waiting_for_primary",
    ]


def test_wait_needs_all_replicas(cluster: Cluster) -> None:
    assert cluster.run(T.wait(wait_for="ready_for_writes")) == {"ready": 1}
    assert cluster.paused == 0
    assert cluster.run(T.wait()) == {"ready": 1}
    assert cluster.paused == 3


def test_wait_times_out(cluster: Cluster) -> None:
    cluster.paused = 10
    with pytest.raises(ReqlOpFailedError, match="Timed out while waiting for tables"):
        cluster.run(T.wait(timeout=1))


def test_replica_count_is_limited_to_reachable_servers(cluster: Cluster) -> None:
    assert cluster.run(T.reconfigure(shards=1, replicas=2))["reconfigured"] == 1
    with pytest.raises(ReqlOpFailedError, match="there are only 2 servers with the tag `default`"):
        cluster.run(T.reconfigure(shards=1, replicas=3))


def test_server_names_are_unique(cluster: Cluster) -> None:
    renamed = cluster.run(SYSTEM.table("server_config").get(IDS[0]).update({"name": "beta"}))
    assert renamed["first_error"] == ("Cannot rename server `alpha` to `beta` because server `beta` already exists.")
    assert cluster.run(SYSTEM.table("server_config").get(IDS[2]).update({"name": "delta"}))["replaced"] == 1
    assert cluster.run(T.config()["shards"][0]["nonvoting_replicas"]) == ["delta"]


class FakeClients:
    """The client connections of a server."""

    query_count = 9
    connection_count = 3
    active = 1


def with_stats(cluster: Cluster, answers: Callable[[str], Any]) -> Any:
    """Adds the table `stats` to alpha. `answers` decides whether gamma responds about a subject."""
    traffic = TrafficTotals(lambda: 0.0, lambda: (0, 0))

    def stats_of(ask: Any) -> StatsTable:
        return StatsTable(
            cluster.system,
            cluster.data,
            traffic=traffic,
            connections=FakeClients(),
            sizes=dict,
            shares=dict,
            stalls=LoopLag(Clock()),
            call_members=ask,
        )

    gamma = stats_of(None)

    def ask(env: Any, subject: str, about: str, server_ids: Any) -> Any:
        assert (subject, set(server_ids) - {IDS[2]}) == ("stats", set())
        return {IDS[2]: gamma.metrics(about)} if server_ids and answers(about) else {}

    cluster.system.add(stats_of(ask).definition())
    return SYSTEM.table("stats")


def test_cluster_stats_are_the_sum_of_server_stats(cluster: Cluster) -> None:
    stats = with_stats(cluster, lambda about: True)
    rows = {tuple(row["id"]): row for row in cluster.run(stats)}
    assert sorted(kind for kind, *_ in rows) == ["cluster", "server", "server", "table", "table_server", "table_server"]
    assert rows["cluster",]["query_engine"]["client_connections"] == 6
    assert rows["server", IDS[2]]["server"] == "gamma"
    assert rows["server", IDS[2]]["query_engine"] == rows["server", IDS[0]]["query_engine"]
    for key, row in rows.items():
        assert cluster.run(stats.get(list(key))) == row
    assert cluster.run(stats.get(["reactor", IDS[2]]))["stalls_over_50_ms"] == 0
    assert cluster.run(stats.get(["server", IDS[1]])) is None  # beta is away


def test_unresponsive_server_has_no_stats(cluster: Cluster) -> None:
    stats = with_stats(cluster, lambda about: False)
    silent = {"id": ["server", IDS[2]], "server": "gamma", "error": "Timed out. Unable to retrieve stats."}
    assert cluster.run(stats.get(["server", IDS[2]])) == silent
    assert cluster.run(stats.filter(r.row["id"].nth(0) == "server").count(r.row.has_fields("error"))) == 1
    assert cluster.run(stats.get(["cluster"]))["query_engine"]["client_connections"] == 3
