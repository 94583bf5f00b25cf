"""A deployment with a database and a user for each customer, what its operators do, and the stalls that this causes."""

import base64
import itertools
import re
import threading
import time
import urllib.request
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path
from typing import NamedTuple

from rethinkdb import r

from benchmarks.closed_loop import cpu_seconds
from integration.kit.cli import run_cli
from integration.kit.deployed.deployment import VAULT
from integration.kit.vaults import SYSTEM, done, moment, shipped
from integration.kit.waiting import wait_until

TABLES = [f"t{number}" for number in range(10)]  # of each customer
ROWS = [{"id": 0, "owner": 1, "made": 1}, {"id": 1, "owner": None, "made": 2}, {"id": 2, "owner": 1}]
POLL_S = 0.02
PROBE_MS = 10  # of CPU time between two queries, which an idle member is therefore spared
IDLE_S = 5


def sign_up(conn, name):
    db, tables = r.db(name), r.expr(TABLES)
    r.db_create(name).run(conn)
    tables.for_each(lambda table: db.table_create(table)).run(conn)
    tables.for_each(lambda table: [db.table(table).index_create(field) for field in ("owner", "made")]).run(conn)
    tables.for_each(lambda table: db.table(table).insert(ROWS)).run(conn)
    SYSTEM.table("users").insert({"id": name, "password": False}).run(conn)
    db.grant(name, {"read": True, "write": True}).run(conn)


class Cost(NamedTuple):
    """CPU times: of all processes of all members, and the most that an event loop spent between two answers."""

    cpu_ms: float
    stall_ms: float


def _loop_ms(member):
    return int(Path(f"/proc/{member.process.pid}/schedstat").read_text().split()[0]) / 1e6


def _total_ms(members):
    return 1000 * sum(cpu_seconds(member.process.pid) for member in members)


def measure(members, action):
    """Runs `action` while a client sends trivial queries to each member. Those count towards `cpu_ms`."""
    is_over = threading.Event()

    def probe(member, conn):
        longest_ms, answered_ms, is_last = 0, _loop_ms(member), False
        with conn:
            while not is_last:
                is_last = is_over.wait(POLL_S)
                if is_last or _loop_ms(member) - answered_ms >= PROBE_MS:
                    r.expr(1).run(conn, read_mode="outdated")
                    before_ms, answered_ms = answered_ms, _loop_ms(member)
                    longest_ms = max(longest_ms, answered_ms - before_ms)
        return longest_ms

    connections = [member.connect() for member in members]
    with ThreadPoolExecutor(len(members)) as pool:
        stalls, before_ms = pool.map(probe, members, connections), _total_ms(members)
        try:
            action()
        finally:
            is_over.set()
        return Cost(_total_ms(members) - before_ms, max(stalls))


class Customers:
    """The customers `c0`, `c1` and so on of a `Deployment` that has HTTP ports. Queries go through a follower."""

    def __init__(self, deployment):
        self.deployment = deployment
        self.conn = deployment.followers()[0].connect()
        self.count = 0
        self._leader = deployment.leader()
        self._target = None
        self._numbers = itertools.count()

    def grow(self, tables):
        while self.count * len(TABLES) < tables:
            sign_up(self.conn, f"c{self.count}")
            self.count += 1

    def elections(self):
        return self.deployment.output().count("is the leader in term")

    def operations(self):
        """The operations by name, to be run in this order. Each checks its result."""
        return {
            f"{IDLE_S} seconds without clients": partial(time.sleep, IDLE_S),
            "sign-up, atomic update and `db_drop`": self._visit,
            "`stats`, as the console reads it": self._read_stats,
            "the other listed system tables": self._read_system_tables,
            "`/metrics` and `rewinddb status`": self._monitor,
            "backup and drill": self._back_up,
            "undo and undrop": self._revert,
            "restore of one customer": partial(self._restore, databases=["c1"]),
            "dry run for all customers": self._preview,
            "restore of all customers": self._restore,
        }

    def _visit(self):
        sign_up(self.conn, name := f"visitor{next(self._numbers)}")
        update = r.db("c0").table("t0").get_all(1, index="owner").update({"seen": name})
        assert update.run(self.conn, atomic=True)["replaced"] == 2
        assert r.db_drop(name).run(self.conn)["tables_dropped"] == len(TABLES)

    def _read_stats(self):
        of_tables = SYSTEM.table("stats").filter(lambda row: row["id"][0] == "table")
        assert of_tables.count().run(self.conn) == self.count * len(TABLES)

    def _read_system_tables(self):
        names = set(SYSTEM.table_list().run(self.conn)) - {"stats"}
        counts = {name: SYSTEM.table(name).count().run(self.conn) for name in names}
        assert counts["table_config"] == counts["table_status"] == self.count * len(TABLES)

    def _monitor(self):
        port = re.findall(r"HTTP connections on port (\d+)", self._leader.process.output)[-1]
        login = base64.b64encode(f"admin:{self.deployment.login['password']}".encode()).decode()
        request = urllib.request.Request(f"http://127.0.0.1:{port}/metrics", None, {"Authorization": f"Basic {login}"})
        with urllib.request.build_opener(urllib.request.ProxyHandler({})).open(request) as response:
            text = response.read().decode()
        assert text.count("\nrewinddb_table_rows{") == self.count * len(TABLES)
        assert text.count("# TYPE rewinddb_table_rows ") == 1
        run_cli("status", *self.deployment.client_flags)

    def _back_up(self):
        self._target = f"index:{done(self.conn, 'backups')['log_index']}"
        shipped(self.conn, VAULT)
        drilled = done(self.conn, "backup_tasks", task="drill")["result"][VAULT]
        assert drilled["rows"] == self.count * len(TABLES) * len(ROWS)

    def _revert(self):
        table, since = r.db("c2").table("t0"), moment(self.conn)
        table.delete().run(self.conn)
        done(self.conn, "undos", user="admin", since=since)
        r.db("c2").table_drop("t0").run(self.conn)
        done(self.conn, "restores", undrop="c2.t0")
        assert table.count().run(self.conn) == len(ROWS)

    def _preview(self):
        planned = done(self.conn, "restores", to=self._target, replace=True, dry_run=True)
        assert len(planned["effects"]) == self.count * len(TABLES)

    def _restore(self, **selection):
        table = r.db("c1").table("t0")
        table.delete().run(self.conn)
        done(self.conn, "restores", to=self._target, replace=True, **selection)
        wait_until(lambda: all(row["health"] == "ok" for row in self.deployment.rows(self.conn)), "all indexes")
        for member in self.deployment.members:
            with member.connect(user="c1", password="") as conn:
                assert table.get_all(1, index="owner").count().run(conn) == 2
