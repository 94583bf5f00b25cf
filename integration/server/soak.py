"""A mixed load of queries, feeds, connections, jobs and errors, for finding memory leaks.

The data size stays constant, so any growth of the server is a leak.
"""

import json
import random
import select
import threading
import time
from collections import Counter
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Final

import requests
from rethinkdb import errors, r

from integration.kit.raw_driver import CONTINUE, RawDriver, encode
from integration.kit.vaults import SYSTEM, add_vault, done
from rewinddb.app.server_process import ServerProcess
from rewinddb.reql.execution.evaluator import MAX_CACHED_QUERIES
from rewinddb.reql.syntax.shapes import MAX_SHAPES

ROWS: Final = r.table("rows")
COUNT: Final = 2000
CLIENTS: Final = 6
ACTIONS: Final = 8  # of each client in a round
COLD: Final = r.table("cold")  # larger than the cache
COLD_ROW_BYTES: Final = 100
SCANNED_ROWS: Final = 200_000  # in a round
RANGE_ROWS: Final = 2000
WATCHED: Final = r.table("watched")
WATCHED_ROW_BYTES: Final = 50_000
WATCHED_WRITES: Final = 200  # in a round

FINE: Final = (
    lambda rng: ROWS.get(rng.randrange(COUNT)),
    lambda rng: ROWS.get_all(rng.randrange(20), index="group").count(),
    lambda rng: ROWS.between(rng.randrange(COUNT), r.maxval).limit(50).coerce_to("array"),
    lambda rng: ROWS.filter(r.row["n"] > rng.randrange(1000)).count(),
    lambda rng: ROWS.order_by("n").limit(200).coerce_to("array"),
    lambda rng: ROWS.group("group").sum("n").ungroup(),
    lambda rng: ROWS.map(lambda row: row.merge({"text": row["text"] + row["text"]})).coerce_to("array"),
    lambda rng: ROWS.limit(300).eq_join("group", r.table("groups")).zip().coerce_to("array"),
    lambda rng: ROWS.get(rng.randrange(COUNT)).update({"n": rng.randrange(1000)}),
    lambda rng: ROWS.insert({"id": rng.randrange(COUNT), "n": 0, "group": 1, "text": "y" * 500}, conflict="update"),
    lambda rng: ROWS.filter({"group": rng.randrange(20)}).update({"n": r.row["n"] + 1}, durability="soft"),
    lambda rng: r.table("hooked").insert({"id": rng.randrange(20), "n": 1}, conflict="replace"),
    lambda rng: r.range(20_000).map(lambda n: r.expr("z") + n.coerce_to("string")).coerce_to("array").count(),
    lambda rng: r.expr(["x" * rng.randrange(5_000_000), 0])[1],
    lambda rng: r.polygon([0, 0], [0, 1], [rng.random() + 1, 1]).intersects(r.point(0.1, 0.9)),
    lambda rng: SYSTEM.table(rng.choice(("stats", "jobs", "logs", "table_status", "current_issues"))).count(),
    lambda rng: COLD.get(rng.randrange(SCANNED_ROWS)),
    lambda rng: COLD.get_all(*rng.sample(range(SCANNED_ROWS), 20)).count(),
    lambda rng: COLD.get(rng.randrange(SCANNED_ROWS)).update({"n": rng.randrange(10)}),
    lambda rng: r.js(f"[{rng.random()}].concat([1, 2, 3])"),
)
FAILING: Final = (
    lambda rng: r.error(str(rng.random())),
    lambda rng: ROWS.map(lambda row: row["missing"]).coerce_to("array"),
    lambda rng: ROWS.coerce_to("array").do(lambda rows: rows.add(1)),
    lambda rng: r.table(f"no_table_{rng.random()}".replace(".", "_")),
    lambda rng: r.range(150_000).coerce_to("array"),
    lambda rng: r.expr("x" * 1000).match("("),
    lambda rng: WATCHED.changes(include_initial=True).map(lambda change: change["missing"]),
    lambda rng: WATCHED.changes().count(),
    lambda rng: ROWS.sum("text").changes(live=True),
    lambda rng: r.js("throw 'no'"),
    lambda rng: r.http("http://127.0.0.1:1/", attempts=1, timeout=1),
)
LONG: Final = ROWS.coerce_to("array").do(
    lambda rows: r.range(10**9).map(lambda n: n + 1).sum().add(rows.count())  # holds all rows for as long as it runs
)
FEEDS: Final = (
    lambda rng: ROWS.changes(include_initial=True),
    lambda rng: ROWS.get(rng.randrange(COUNT)).changes(squash=True),
    lambda rng: ROWS.filter(r.row["n"] > 10).changes(include_states=True),
    lambda rng: ROWS.order_by(index="id").limit(10).changes(include_initial=True),
    lambda rng: ROWS.sum("n").changes(live=True, include_initial=True),
    lambda rng: ROWS.get_all(rng.randrange(20), index="group").eq_join("group", r.table("groups")).changes(live=True),
)


class Soak:
    """Generates load in rounds of equal work, from several client threads, on a server or the members of a cluster."""

    def __init__(self, servers: Sequence[ServerProcess], vault: Path, rng: random.Random, cold_bytes: int) -> None:
        self.done: Counter[str] = Counter()
        self.unexpected: list[BaseException] = []
        self._is_time_travelling = False
        self._servers = servers
        self._rng = rng
        self._cold_count = max(cold_bytes // COLD_ROW_BYTES, SCANNED_ROWS)
        with servers[0].connect() as conn:
            for name in ("rows", "groups", "hooked", "cold", "watched"):
                r.table_create(name).run(conn)
            for first in range(0, self._cold_count, 10 * RANGE_ROWS):
                rows = [{"id": n, "text": rng.randbytes(40).hex()} for n in range(first, first + 10 * RANGE_ROWS)]
                COLD.insert(r.json(json.dumps(rows)), durability="soft").run(conn)
            WATCHED.insert({"id": 0, "n": 0, "text": "x" * WATCHED_ROW_BYTES}).run(conn)
            ROWS.index_create("group").run(conn)
            ROWS.index_wait().run(conn)
            ROWS.insert([{"id": n, "n": n, "group": n % 20, "text": "x" * 500} for n in range(COUNT)]).run(conn)
            r.table("groups").insert([{"id": n, "name": f"group {n}"} for n in range(20)]).run(conn)
            r.table("hooked").set_write_hook(lambda context, old, new: new.merge({"hooked": True})).run(conn)
            add_vault(conn, vault.as_uri())
            done(conn)
        self._watcher = servers[-1].connect()
        self._lasting_feeds = [
            query.changes().run(self._watcher) for query in (WATCHED, WATCHED.order_by(index="id").limit(1))
        ]

    @property
    def _server(self) -> ServerProcess:
        return self._rng.choice(self._servers)

    def fill_caches(self) -> None:
        """Fills the caches of compiled and parsed queries, which the rounds would take minutes to fill."""
        for server in self._servers:
            driver = RawDriver(server.port)
            for number in range(MAX_SHAPES):
                driver.ask(encode(ROWS.get(0).pluck(f"field {number}")), 1)
            template = encode(ROWS.get(COUNT)).replace(b"%d" % COUNT, b"%d")
            for number in range(2 * MAX_CACHED_QUERIES):
                driver.ask(template % number, 1)
            driver.close()

    def run_round(self) -> None:
        """Raises the first unexpected error."""
        self._run_clients()
        with self._server.connect() as conn:
            for _ in range(WATCHED_WRITES):
                WATCHED.get(0).update({"n": r.row["n"] + 1}, durability="soft").run(conn)
                for feed in self._lasting_feeds:
                    feed.next(wait=60)
        for server in self._servers:
            with server.connect() as conn:
                for first in self._rng.sample(range(0, self._cold_count, RANGE_ROWS), SCANNED_ROWS // RANGE_ROWS):
                    COLD.between(first, first + RANGE_ROWS).count().run(conn)

    def close(self) -> None:
        """Ends the changefeeds that last through all rounds."""
        self._watcher.close()

    def _run_clients(self) -> None:
        kinds: list[Callable[[random.Random], None]] = [
            *(6 * [self._query]), self._fail, self._transact, self._vanish, self._cancel, self._follow, self._browse,
            self._log_in, self._administer, self._time_travel,
        ]  # fmt: skip

        def work(rng: random.Random) -> None:
            try:
                for kind in rng.choices(kinds, k=ACTIONS):
                    kind(rng)
                    self.done[kind.__name__.strip("_")] += 1
            except BaseException as error:
                self.unexpected.append(error)

        clients = [threading.Thread(target=work, args=(random.Random(self._rng.random()),)) for _ in range(CLIENTS)]
        for client in clients:
            client.start()
        for client in clients:
            client.join()
        if self.unexpected:
            raise self.unexpected[0]

    def _query(self, rng: random.Random) -> None:
        with self._server.connect() as conn:
            for _ in range(10):
                rng.choice(FINE)(rng).run(conn)

    def _fail(self, rng: random.Random) -> None:
        with self._server.connect() as conn:
            for query in FAILING:
                try:
                    found = query(rng).run(conn)
                except errors.ReqlError:
                    continue
                raise AssertionError(f"{query(rng)} was to fail, and gave {found}")

    def _transact(self, rng: random.Random) -> None:
        with self._server.connect() as conn:
            r.table("groups").get(rng.randrange(20)).update({"n": rng.randrange(10)}).run(conn, atomic=True)

    def _vanish(self, rng: random.Random) -> None:
        driver = RawDriver(self._server.port)
        driver.send(1, encode(LONG))
        time.sleep(rng.random() / 2)
        driver.close()

    def _cancel(self, rng: random.Random) -> None:
        driver = RawDriver(self._server.port)
        driver.send(1, encode(LONG))
        driver.send(2, encode(ROWS))  # a stream of which only the first part is read
        time.sleep(rng.random() / 2)
        driver.send(1, b"[3]")
        driver.send(2, b"[3]")
        driver.ask(b"[5]", 3)
        driver.close()

    def _follow(self, rng: random.Random) -> None:
        driver = RawDriver(self._server.port)
        for token, query in enumerate(FEEDS):
            driver.send(token, encode(query(rng)))
            driver.send(token, CONTINUE)
        until_s = time.monotonic() + rng.random()
        while time.monotonic() < until_s:
            if select.select([driver.socket], [], [], 0.1)[0]:
                for token, body in driver.receive():
                    if body.startswith(b'{"t":3'):
                        driver.send(token, CONTINUE)
        driver.close()

    def _browse(self, rng: random.Random) -> None:
        port = next(line.split()[-1] for line in self._server.lines if "HTTP connections on port" in line)
        for path in ("", "metrics", "no/such/page"):
            requests.get(f"http://127.0.0.1:{port}/{path}", timeout=60)

    def _log_in(self, rng: random.Random) -> None:
        for _ in range(5):
            self._server.connect().close()
        try:
            self._server.connect(user=f"nobody {rng.random()}", password="wrong")
        except errors.ReqlError:
            return
        raise AssertionError("a user that does not exist was let in")

    def _administer(self, rng: random.Random) -> None:
        name = f"t{rng.randrange(1 << 60)}"
        table = r.db(name).table(name)
        with self._server.connect() as conn:
            r.db_create(name).run(conn)
            r.db(name).table_create(name).run(conn)
            table.index_create("n", lambda row: [row["n"], "x" * 1000]).run(conn)
            table.set_write_hook(lambda context, old, new: new.merge({"text": "x" * 1000})).run(conn)
            table.insert([{"id": n, "n": n} for n in range(20)]).run(conn)
            table.index_wait().run(conn)
            SYSTEM.table("users").insert({"id": name, "password": False}).run(conn)
            table.grant(name, {"read": True}).run(conn)
            SYSTEM.table("users").get(name).delete().run(conn)
            r.db_drop(name).run(conn)

    def _time_travel(self, rng: random.Random) -> None:
        """Runs a time-travel query and a restore. One client at a time, since others would only queue."""
        if self._is_time_travelling:
            return
        self._is_time_travelling = True
        name = f"back{rng.randrange(1 << 60)}"
        with self._server.connect() as conn:
            ROWS.count().run(conn, at="-1s")
            job = {"table": "test.groups", "as": {"test.groups": f"test.{name}"}, "to": "latest", "wait": True}
            assert SYSTEM.table("restores").insert(job).run(conn)["errors"] == 0
            r.db("test").table_drop(name).run(conn)
        self._is_time_travelling = False
