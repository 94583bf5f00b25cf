"""Routed and shared feeds on all members report what unoptimized ones on the leader do."""

import json
from contextlib import ExitStack, closing

import pytest
from rethinkdb import errors, r

from integration import DEADLINE_S
from integration.kit.cluster_logs import command
from integration.kit.clusters import Cluster
from integration.kit.raw_driver import CONTINUE, SERVER_INFO, RawDriver, encode
from integration.kit.waiting import wait_until
from tests.reql.feeds.random_feeds import INDEXES, T, random_feed, random_write

SYSTEM, USERS, REQUEST = r.db("rethinkdb"), ("ann", "bob"), -1
SECRETS = r.table("secrets")
SUBQUERY = T.changes().merge(lambda change: {"secrets": SECRETS.count()})


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with closing(Cluster(tmp_path_factory.mktemp("cluster"), "--readers", "0")) as made:
        with made.grow(3).leader().connect() as conn:
            SYSTEM.table("users").insert([{"id": user, "password": False} for user in USERS]).run(conn)
            r.expr([r.table_create("t"), r.table_create("secrets"), *INDEXES, T.index_wait()]).run(conn)
            SECRETS.grant("ann", {"read": True}).run(conn)
        yield made


class Client:
    """A connection whose feeds always wait. Each feed is the list of its elements, followed by how it ended."""

    def __init__(self, member, user):
        self._conn = r.connect("127.0.0.1", member.driver_port, user=user, timeout=DEADLINE_S)
        self._driver = RawDriver(member.driver_port, self._conn._instance._socket._socket)
        self._driver.socket.settimeout(DEADLINE_S)
        self._feeds = []
        self.close = self._driver.close

    def open(self, query):
        self._feeds.append([])
        self._request(len(self._feeds) - 1, encode(query))
        return self._feeds[-1]

    def read(self):
        while self._request(REQUEST, SERVER_INFO) != {REQUEST}:
            pass

    def _request(self, token, body):
        self._driver.send(token, body)
        answered = set()
        while token not in answered:
            for number, text in self._driver.receive():
                answered.add(number)
                if number != REQUEST:
                    response = json.loads(text)
                    self._feeds[number] += response["r"]
                    if response["t"] == 3:
                        self._driver.send(number, CONTINUE)
                    else:
                        self._feeds[number].append((response["t"], response.get("e")))
        return answered


def revoke(cluster, conn, rng):
    T.grant(rng.choice(USERS), {"read": False}).run(conn)


def change_leader(cluster, conn, rng):
    successor = rng.choice(cluster.followers())
    command(successor, "member", "transfer-leadership", successor.name)


def restore(cluster, conn, rng):
    request = {"to": "latest", "tables": ["test.t"], "replace": True, "wait": True}
    assert SYSTEM.table("restores").insert(request).run(conn).get("first_error") is None
    T.index_wait().run(conn)


@pytest.mark.parametrize("event", [revoke, change_leader, restore])
def test_feeds_agree_with_unoptimized_ones_on_the_leader(cluster, rng, event):
    rng.seed(f"{rng.random()} {event.__name__}")
    queries, compared = [(SUBQUERY, SUBQUERY), *(random_feed(rng) for _ in range(15))], []
    if event is change_leader:  # a query with `r.now()` is forwarded, and so ends with its leader
        queries = [pair for pair in queries if "r.now" not in str(pair[0])]
    with ExitStack() as stack:
        writers = [stack.enter_context(member.connect()) for member in cluster.members]
        r.expr([T.grant(user, {"read": True}) for user in USERS]).run(writers[0])
        clients = {
            (member, user): stack.enter_context(closing(Client(member, user)))
            for member in cluster.members
            for user in USERS
        }

        def differences():
            for client in clients.values():
                client.read()
            return [(query, feed, reference) for query, feed, reference in compared if feed != reference]

        def compare():
            wait_until(lambda: not differences(), lambda: f"equal feeds: {differences()[:1]}", pause_s=0.01)

        for step in range(40):
            if step == 25:
                event(cluster, writers[0], rng)
            if step % 10 == 0:
                leader = cluster.leader()
                for query, plain in queries:
                    user = rng.choice(USERS)
                    reference = clients[leader, user].open(plain)
                    compared += [(query, clients[member, user].open(query), reference) for member in cluster.members]
            compare()
            random_write(rng).run(rng.choice(writers), durability=rng.choice(["hard", "soft"]))
            for conn in writers:
                T.count().run(conn)  # each member has the write by now, so no feed gets it in a batch with the next
            compare()
        assert sum(len(feed) for _, feed, _ in compared) > 100


def test_follower_serves_its_feeds_until_it_has_no_leader(cluster):
    leader, follower = cluster.leader(), cluster.followers()[0]
    with follower.connect() as conn, leader.connect() as direct:
        [start] = SECRETS.changes(heartbeat=60).limit(1).run(direct)
        SECRETS.insert({"id": 1}).run(direct)
        resumed = SECRETS.changes(resume_after=start["position"]).run(conn)
        outdated = r.table("secrets", read_mode="outdated").changes(include_initial=True).run(conn)
        assert [feed.next(wait=DEADLINE_S)["new_val"] for feed in (resumed, outdated)] == [{"id": 1}] * 2
        cluster.isolate(follower)
        for feed in (resumed, outdated):
            with pytest.raises(errors.ReqlOpFailedError, match="Changefeed aborted"):
                feed.next(wait=DEADLINE_S)
        cluster.heal()
