"""Backups, restores and undos of three real RethinkDB servers agree with a model of the acknowledged writes.

Each seed runs each command during a fault, while a client keeps writing. SHARDED_SEEDS=FIRST:END selects the seeds.
"""

# ruff: noqa: T201  (a failure shows the history that led to it)

import os
import threading
import time
from collections import Counter
from contextlib import closing, contextmanager, suppress
from random import Random
from typing import NamedTuple

import pytest
from rethinkdb import r
from rethinkdb.errors import ReqlAvailabilityError, ReqlDriverError, ReqlInternalError, ReqlOpFailedError

from integration.kit.faults.proving_server import CREDULOUS
from integration.kit.proxied_source import Proxy, now, rethinkdb_cluster
from integration.kit.replication import SHOP
from integration.kit.waiting import wait_until

pytestmark = pytest.mark.needs("rethinkdb")

SEEDS = range(*map(int, os.environ.get("SHARDED_SEEDS", "0:30").split(":")))
EVENTS, ACCOUNTS, NAMES = SHOP.table("events"), SHOP.table("accounts"), ("shop.events", "shop.accounts")
KEYS = [f"{n * 8:02x}" for n in range(32)]  # spread over the shards
PRECISION_S = 5  # of a proved time: the interval of proofs, their time limit, and a tick
MISTAKE = 1_000_000


class Disagreement(AssertionError):
    pass


def expect_none(wrong, what):
    if wrong:
        raise Disagreement(f"{len(wrong)} {what}, such as {sorted(wrong)[:5]}")


def run_on_source(query, conn):
    """A write reads its table's hook first. If no replica is reachable, RethinkDB reports an internal error."""
    try:
        return query.run(conn)
    except ReqlInternalError as error:
        if "none of the servers were accessible" in error.message:
            raise ReqlOpFailedError(error.message) from error
        raise


class Target(NamedTuple):
    """A recovery target, with the events that it must have and those that it may."""

    to: str
    must: set
    may: set


class Client:
    """Inserts events and increments accounts. Hold `lock` to use the model, or to write in between.

    Attributes:
        events: The time since which each one is known to exist.
        sent: All events that may ever have existed.
        balances, unknown: The increments that were acknowledged, and those that may have been applied.
    """

    def __init__(self, node, seed):
        self.events, self.sent, self.balances, self.unknown = {}, set(), Counter(), Counter()
        self.lock, self.increments = threading.Lock(), True
        self._node = node
        self._conn, self._rng, self._is_over = node.connect(), Random(seed), threading.Event()
        self._thread = threading.Thread(target=self._run)
        self._thread.start()

    def close(self):
        self._is_over.set()
        self._thread.join()
        self._conn.close(noreply_wait=False)

    def write(self, query):
        with suppress(ReqlAvailabilityError, ReqlDriverError):
            self._conn = self._conn if self._conn.is_open() else self._node.connect()
            return not run_on_source(query, self._conn)["errors"]
        return False

    def insert(self, count, size=0):
        keys = [f"{self._rng.getrandbits(64):016x}" for _ in range(count)]
        self.sent.update(keys)
        if self.write(EVENTS.insert([{"id": key, "text": "x" * size or None} for key in keys])):
            self.events |= dict.fromkeys(keys, time.monotonic())

    def _run(self):
        while not self._is_over.wait(0.1):
            with self.lock:
                self.insert(1)
                if self.increments:
                    key = self._rng.choice(KEYS)
                    is_done = self.write(ACCOUNTS.get(key).update({"balance": r.row["balance"] + 1}))
                    (self.balances if is_done else self.unknown)[key] += 1


class History:
    def __init__(self, nodes, proxy, seed):
        self.nodes, self.proxy, self.rng, self.outcomes = nodes, proxy, Random(seed), []
        self.query(EVENTS.delete())
        self.query(ACCOUNTS.insert([{"id": key, "balance": 0} for key in KEYS], conflict="replace"))
        self.targets = [Target(proxy.proved_time(*NAMES), set(), set())]
        self.client = Client(nodes[0], seed)

    def run(self):
        with closing(self.client):
            for command in self.rng.sample([self.back_up, self.restore, self.undo], 3):
                fault = self.rng.choice([self.lag, self.lag, self.lose_shard, self.reshard, self.restart])
                row = command(fault)
                print(command.__name__, fault.__name__, row["state"], row["error"] or "")
                self.outcomes.append((command.__name__, row["state"]))

    def query(self, query):
        def attempt():
            with self.nodes[0].connect() as conn:
                SHOP.wait().run(conn)
                return [run_on_source(query, conn)]

        return wait_until(attempt, pause_s=0.2)[0]

    def during(self, fault, table, request, starts=("before", "in", "in", "after")):
        """Runs a job that starts before, in or after a fault. `request` is called then. Returns its last row."""
        when = self.rng.choice(starts)
        if when == "before":
            finished = self.proxy.start_job(table, **request())
            time.sleep(self.rng.uniform(0, 0.4))
        with fault():
            if when == "in":
                finished = self.proxy.start_job(table, **request())
            time.sleep(self.rng.choice([0.5, 1, PRECISION_S + 0.5]))
            with self.client.lock:
                must = {key for key, at_s in self.client.events.items() if at_s < time.monotonic() - PRECISION_S}
                self.targets.append(Target(now(), must, set(self.client.sent)))
        return (self.proxy.start_job(table, **request()) if when == "after" else finished)()

    # -- faults

    @contextmanager
    def lag(self):
        self.proxy.link.rate = 30_000
        with self.client.lock:
            self.client.insert(100, 3000)
        yield
        self.proxy.link.rate = None

    @contextmanager
    def lose_shard(self):
        (node := self.rng.choice(self.nodes[1:])).kill()
        yield
        node.start()

    @contextmanager
    def reshard(self):
        self.query(SHOP.reconfigure(shards=self.rng.randint(2, 3), replicas=self.rng.choice([1, 1, 3])))
        yield

    @contextmanager
    def restart(self):
        if self.rng.random() < 0.6:
            self.proxy.restart()
        else:
            self.nodes[0].kill()
            self.nodes[0].start()
            self.proxy.conn.close(noreply_wait=False)
            self.proxy.conn = wait_until(self.proxy.server.connect)
        yield

    # -- commands

    def back_up(self, fault):
        client, must, balances = self.client, set(), Counter()

        def request():
            with client.lock:
                must.update(client.events)
                balances.update(client.balances)
            return {}

        if (row := self.during(fault, "backups", request))["state"] == "successful":
            to, conn = f"image:{row['images'][0]['image']}", self.proxy.conn
            expect_none(must - set(EVENTS["id"].run(conn, at=to)), "acknowledged events are not in the backup")
            saved = {one["id"]: one["balance"] % MISTAKE for one in ACCOUNTS.run(conn, at=to)}
            expect_none(balances - Counter(saved), "accounts lack acknowledged increments in the backup")
            self.targets.append(Target(to, must, set(client.sent)))
        return row

    def restore(self, fault):
        client, chosen, before = self.client, [], set()
        with client.lock:
            lost = self.rng.sample(sorted(client.events), len(client.events) // 3)
            self.query(EVENTS.get_all(r.args(lost)).delete())
            client.events = {key: at_s for key, at_s in client.events.items() if key not in lost}

        def request():
            chosen.append(self.rng.choice(self.targets[-2:]))
            with client.lock:
                before.update(client.events)
            return {"to": chosen[0].to, "tables": [NAMES[0]], "replace": True}

        row, [target] = self.during(fault, "restores", request), chosen
        with client.lock:
            present = set(self.query(EVENTS["id"].coerce_to("array")))
            if row["state"] == "successful":
                expect_none((before - target.may) & present, "later events have survived the restore")
            if row["state"] == "successful" and "not_in_step" not in row:
                expect_none(target.must - present, "acknowledged events are missing after the restore")
            else:
                kept = before & target.must if "into" in row and "not_in_step" not in row else before
                expect_none(kept - present, "events were deleted by a restore that failed or was not proved")
            client.events = dict.fromkeys(present, time.monotonic())
        return row

    def undo(self, fault):
        client = self.client
        with client.lock:
            client.increments = False  # an undo reverts every write in its period
        self.query(r.expr(0))
        since = self.proxy.proved_time(NAMES[1])
        assert self.query(ACCOUNTS.update({"balance": MISTAKE + r.row["balance"] % MISTAKE}))["errors"] == 0
        request = {"tables": [NAMES[1]], "since": since, "until": self.proxy.proved_time(NAMES[1]), "delta": "balance"}
        client.increments = True
        row = self.during(fault, "undos", lambda: request, ["before"] * 4 + ["in", "after"])

        def is_right(key, balance):
            surplus = balance - client.balances[key] - MISTAKE * (balance >= MISTAKE)
            return 0 <= surplus <= client.unknown[key]

        with client.lock:
            accounts = [(one["id"], one["balance"]) for one in self.query(ACCOUNTS.coerce_to("array"))]
            expect_none([one for one in accounts if not is_right(*one)], "balances are wrong after the undo")
        if row["state"] == "successful":
            samples = {conflict["key"] for conflict in row["conflicts"]}
            unlisted = {key for key, balance in accounts if balance >= MISTAKE} - samples
            if len(unlisted) > sum(row["in_conflict"].values()) - len(row["conflicts"]):
                expect_none(unlisted, "accounts keep the mistake, more than the conflicts explain")
        return row


@pytest.fixture(scope="module")
def nodes(tmp_path_factory):
    with rethinkdb_cluster(tmp_path_factory.mktemp("cluster"), 3) as nodes:
        with nodes[0].connect() as conn:
            r.db_create("shop").run(conn)
            for name in ("events", "accounts"):
                SHOP.table_create(name, shards=3).run(conn)
        yield nodes


@pytest.mark.timeout(120 * (len(SEEDS) + 1))
def test_successful_commands_agree_with_the_model(nodes, tmp_path):
    outcomes = Counter()
    with closing(Proxy(tmp_path / "proxy", nodes[0])) as proxy:
        for seed in SEEDS:
            print("seed", seed)
            (history := History(nodes, proxy, seed)).run()
            outcomes.update(history.outcomes)
    print(outcomes)
    assert all(outcomes[name, "successful"] >= len(SEEDS) // 8 for name in ("back_up", "restore", "undo"))


@pytest.mark.timeout(1800)
def test_model_notices_a_server_without_proofs(nodes, tmp_path):
    with closing(Proxy(tmp_path / "proxy", nodes[0], CREDULOUS)) as proxy, pytest.raises(Disagreement) as found:
        for seed in range(30):
            print("seed", seed)
            History(nodes, proxy, seed).run()
    print(found.value)


def test_proof_does_not_overtake_a_large_write(nodes, tmp_path):
    """Its changes are still in the server's ordering queues when the write is acknowledged."""
    with closing(Proxy(tmp_path / "proxy", nodes[0])) as proxy, nodes[1].connect() as conn:
        SHOP.wait().run(conn)
        proxy.proved_time(*NAMES)
        rows = EVENTS.count().run(conn)
        for _ in range(5):
            rows += EVENTS.insert([{}] * 2000, durability="soft").run(conn)["inserted"]
            assert proxy.start_job("backups", tables=[NAMES[0]])()["rows"] == rows
