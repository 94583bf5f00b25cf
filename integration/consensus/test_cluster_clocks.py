"""A cluster whose members' clocks jump, singly and together."""

import time
from datetime import UTC, datetime, timedelta

import pytest
from rethinkdb import r

from integration.kit.clusters import Cluster
from integration.kit.faults.own_clock import OwnClock
from integration.kit.vaults import SYSTEM
from integration.kit.waiting import wait_until

pytestmark = pytest.mark.needs("cc")

DAY_S = 86_400
ROW = r.table("t").get(1)


@pytest.fixture
def clocks(tmp_path):
    return [OwnClock(tmp_path) for _ in range(3)]


@pytest.fixture
def cluster(tmp_path, clocks):
    cluster = Cluster(tmp_path, is_proxied=False)
    for clock in clocks:
        cluster.add(environment=clock.environment)
    cluster.wait_for_voters(3)
    yield cluster
    cluster.close()


def say(conn, text):
    r.table("t").insert({"id": 1, "v": text}, conflict="replace").run(conn)
    time.sleep(1.1)
    moment = datetime.now(UTC)
    time.sleep(1.1)
    return text, moment


def is_right(conn):
    tolerance = timedelta(seconds=2)
    return datetime.now(UTC) - tolerance < r.now().run(conn) < datetime.now(UTC) + tolerance


def test_clock_jumps_on_one_member_and_on_all(cluster, clocks):
    leader = cluster.leader()
    with leader.connect() as conn:
        r.table_create("t").run(conn)
        said = [say(conn, "before")]
        for clock in clocks:
            clock.set(DAY_S)
        said.append(say(conn, "all are a day ahead"))
        for clock in clocks:
            clock.set(0)
        clocks[cluster.members.index(leader)].set(-3600)
        said.append(say(conn, "the leader is an hour behind"))
        assert is_right(conn)
        [issue] = wait_until(lambda: list(SYSTEM.table("current_issues").filter({"type": "clock_leap"}).run(conn)))
        assert issue["info"]["server"] == leader.name
    leader.kill()
    leader = cluster.leader()
    with leader.connect() as conn:
        assert wait_until(lambda: is_right(conn))
        said.append(say(conn, "another one leads"))
        for text, moment in said:
            assert ROW["v"].run(conn, at=r.iso8601(moment.isoformat())) == text
