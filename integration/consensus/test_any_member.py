"""State that lives on one member is reached through any member: connections, jobs, branches and views."""

import json
from contextlib import closing

import pytest
import yaml
from rethinkdb import errors, r

from integration import DEADLINE_S
from integration.kit.cli import run_cli
from integration.kit.clusters import Cluster, free_port_range
from integration.kit.readers import BY_READERS, wait_for_readers
from integration.kit.waiting import wait_until
from rewinddb.app.server_process import COMMAND
from rewinddb.dump.driver_client import ConnectionParams
from rewinddb.dump.source import open_source, read_accounts, table_rows
from rewinddb.model.selection import Selection

SYSTEM = r.db("rethinkdb")
CONNECTIONS, JOBS, BRANCHES, VIEWS = map(SYSTEM.table, ("connections", "jobs", "branches", "views"))
ROWS = r.table("rows")
OWN = {"read_mode": "outdated"}


@pytest.fixture(scope="module", params=["plain", "readers"])
def cluster(request, tmp_path_factory):
    folder, has_readers = tmp_path_factory.mktemp("cluster"), request.param == "readers"
    with closing(Cluster(folder, commands=[BY_READERS if has_readers else COMMAND])) as cluster:
        for name in "abc":
            audit, file = str(folder / f"{name}.audit"), folder / "settings.yaml"
            settings = {"logging": {"audit_file": audit}, "branches": {"first_port": free_port_range()}}
            file.write_text(yaml.safe_dump(settings))
            cluster.add("--config", str(file), "--readers", str(int(has_readers)), name=name)
        cluster.wait_for_voters(3)
        if has_readers:
            wait_for_readers(cluster.any(), 3)
        run(cluster.any(), r.table_create("rows"))
        run(cluster.any(), ROWS.insert([{"id": 1, "name": None}, {"id": 2}]))
        for user in ("ann", "bob"):
            run(cluster.any(), SYSTEM.table("users").insert({"id": user, "password": False}))
            for table in (ROWS, CONNECTIONS, JOBS):
                run(cluster.any(), table.grant(user, {"read": True, "write": True}))
        yield cluster


def connect(member, user):
    return r.connect("127.0.0.1", member.driver_port, user=user)


def run(member, query, user="admin", **options):
    with connect(member, user) as conn:
        result = query.run(conn, **options)
        return list(result) if hasattr(result, "next") else result


def transfer(cluster):
    """Makes a follower the leader, and returns the former one."""
    former = cluster.leader()
    run_cli("member", "transfer-leadership", cluster.followers()[0].name, "-c", f"127.0.0.1:{former.driver_port}")
    return former


def is_closed(conn):
    try:
        ROWS.count().run(conn)
    except errors.ReqlError, OSError:
        return True
    return False


def wait_for_audit(cluster, name, *changes):
    def audited(member):
        lines = map(json.loads, (cluster.folder / f"{member.name}.audit").read_text().splitlines())
        return [(line["user"], one["change"]) for line in lines for one in line["changes"] if one["name"] == name]

    expected = [("admin", change) for change in changes]
    wait_until(lambda: list(map(audited, cluster.members)) == [expected] * 3, "the audit logs")


def test_profile(cluster):
    for member in cluster.members:
        for query in (ROWS.count(), ROWS.get(2)["id"], ROWS.filter({"id": 2}).sum("id")):
            result = run(member, query, profile=True)
            assert result["value"] == 2 and result["profile"]


def test_connections_are_listed_and_closed(cluster):
    clients, follower = [connect(member, "ann") for member in cluster.members], cluster.followers()[0]
    of_ann = CONNECTIONS.filter({"user": "ann"})
    for member in cluster.members:
        assert sorted(run(member, of_ann["server"])) == ["a", "b", "c"]
        assert run(member, of_ann["server"], **OWN) == [member.name]
    assert run(follower, of_ann, "bob") == []
    for key in run(follower, of_ann["id"]):
        assert run(follower, CONNECTIONS.get(key).delete(), "bob")["skipped"] == 1
    assert not any(map(is_closed, clients))
    assert run(follower, of_ann.delete())["deleted"] == 3
    assert all(map(is_closed, clients))


def test_own_connection_is_closed_last(cluster):
    for through in range(3):
        clients = [connect(member, "bob") for member in cluster.members * 3]
        assert CONNECTIONS.delete().run(clients[through])["deleted"] >= 9
        wait_until(lambda clients=clients: all(map(is_closed, clients)), "closed connections")


@pytest.mark.parametrize("feed", [ROWS.changes(), ROWS.count().changes(live=True)], ids=["local", "forwarded"])
def test_jobs_are_listed_once_and_ended(cluster, feed):
    clients, follower = [connect(member, "ann") for member in cluster.members], cluster.followers()[0]
    cursors = list(map(feed.run, clients))
    for member in cluster.members:
        assert sorted(run(member, JOBS["servers"])) == sorted([["a"], ["b"], ["c"], [member.name]])
    assert run(follower, JOBS["info"]["user"], "bob") == ["bob"]
    assert run(follower, JOBS.delete(), "ann")["deleted"] == 4
    for cursor, client in zip(cursors, clients, strict=True):
        with client, pytest.raises(errors.ReqlRuntimeError, match="terminated"):
            cursor.next(wait=DEADLINE_S)
    assert run(follower, SYSTEM.table("query_stats").filter(r.row["query"].match("identifier_?[fF]ormat.:"))) == []


def test_branch_of_a_follower(cluster):
    owner, other = cluster.followers()
    run(owner, BRANCHES.insert({"name": "trial"}), **OWN)
    assert run(other, BRANCHES.insert({"name": "child", "from": "trial"}))["inserted"] == 1
    assert run(other, BRANCHES["server"]) == [owner.name] * 2
    assert run(other, BRANCHES, **OWN) == []
    assert run(other, SYSTEM.table("branch_diffs").get("trial")["has_changes"]) is False
    assert "Only `expires`" in run(other, BRANCHES.get("trial").update({"port": 1}))["first_error"]
    assert run(other, BRANCHES.get("trial").update({"expires": r.now() + 900}))["replaced"] == 1
    assert run(owner, BRANCHES.get("trial")["expires"] - r.now(), **OWN) < 1000
    assert run(other, BRANCHES.delete())["deleted"] == 2
    assert run(owner, BRANCHES, **OWN) == []
    wait_for_audit(cluster, "trial", "created", "changed", "dropped")


def test_leaders_branch_hides_another_of_its_name(cluster):
    follower = cluster.followers()[0]
    for options in (OWN, {}):
        assert run(follower, BRANCHES.insert({"name": "twin"}), **options)["inserted"] == 1
    for owner in (cluster.leader(), follower):
        assert run(follower, BRANCHES["server"]) == [owner.name]
        assert run(follower, BRANCHES.get("twin").delete())["deleted"] == 1


def test_view_outlives_a_transfer(cluster):
    run(cluster.any(), VIEWS.insert({"id": "before"}))
    run(cluster.any(), ROWS.get(1).update({"name": "new"}))
    transfer(cluster)
    for member in cluster.members:
        assert run(member, ROWS.get(1), "ann", view="before") == {"id": 1, "name": None}
        run(member, ROWS.grant("ann", {"read": False}))
        with pytest.raises(errors.ReqlPermissionError):
            run(member, ROWS.get(1), "ann", view="before")
        run(member, ROWS.grant("ann", {"read": True}))
    run(cluster.any(), VIEWS.insert({"id": "before"}))
    for name in ("new", None):  # the leader's view hides the older one
        assert [run(member, ROWS.get(1)["name"], view="before") for member in cluster.members] == [name] * 3
        assert run(cluster.any(), VIEWS.get("before").delete())["deleted"] == 1
    with pytest.raises(errors.ReqlOpFailedError, match="does not exist"):
        run(cluster.any(), ROWS.count(), view="before")


@pytest.mark.parametrize("outdated", [False, True])
def test_dump_with_rotating_connections_and_a_transfer(cluster, outdated):
    members = iter(cluster.members * 10)

    class Balanced(ConnectionParams):
        def connect(self):
            return next(members).connect()

    with open_source(Balanced(), Selection(), pytest.fail, outdated) as source:
        run(cluster.any(), ROWS.insert({"id": 3}))
        transfer(cluster)
        for _ in cluster.members:
            source.session.close()
            assert sum(map(len, table_rows(source.session, source, source.tables[0]))) == 2
            assert len(read_accounts(source, pytest.fail, pytest.fail)[0]) == 3
            for metadata in (ROWS.info(), ROWS.index_status(), ROWS.get_write_hook(), r.db_list()):
                source.session.run("read metadata", metadata)
    run(cluster.any(), ROWS.get(3).delete())
    assert run(cluster.any(), VIEWS) == []


def test_only_feeds_of_the_leaders_state_end_with_its_leadership(cluster):
    with cluster.leader().connect() as direct, cluster.followers()[1].connect() as forwarded:
        names, clients = ("vaults", "sources", "alert_targets"), (direct, forwarded)
        ending = [SYSTEM.table(name).changes().run(conn) for name in names for conn in clients]
        lasting = [SYSTEM.table("db_config").changes().run(conn) for conn in clients]
        gathered = [VIEWS.changes().run(conn) for conn in clients]
        transfer(cluster)
        for feed in ending:
            with pytest.raises(errors.ReqlOpFailedError, match="Changefeed aborted"):
                feed.next(wait=DEADLINE_S)
        r.expr([r.db_create("later"), VIEWS.insert({"id": "later"})]).run(direct)
        assert [feed.next(wait=DEADLINE_S)["new_val"]["name"] for feed in lasting] == ["later"] * 2
        assert [feed.next(wait=DEADLINE_S)["new_val"]["id"] for feed in gathered] == ["later"] * 2
        VIEWS.delete().run(direct)


def test_member_that_is_cut_off(cluster):
    absent, present = cluster.followers()
    with absent.connect() as inside:
        VIEWS.insert({"id": "lost"}).run(inside, **OWN)
        BRANCHES.insert({"name": "alone"}).run(inside, **OWN)
        client = connect(present, "ann")
        cluster.isolate(absent)
        try:
            assert BRANCHES.get("alone").update({"expires": None}).run(inside, **OWN)["replaced"] == 1
            result = run(present, CONNECTIONS.filter({"user": "ann"}).delete())
            assert result["deleted"] == 1 and is_closed(client)
            assert f"Server `{absent.name}` did not answer" in result["warnings"][0]
            assert run(present, BRANCHES.get("alone").delete())["warnings"]
            with pytest.raises(errors.ReqlOpFailedError, match=f"unavailable: {absent.name}"):
                run(present, ROWS.count(), view="lost")
        finally:
            cluster.heal()
        wait_for_audit(cluster, "alone", "created", "changed")
        r.expr([BRANCHES.delete(), VIEWS.delete()]).run(inside, **OWN)
