"""A mixed load of every kind of query, feed, connection, job and error, to see what a server keeps of it.

One rule: the data stay as large as they were, so whatever the server has more of afterwards is left over.
"""

from __future__ import annotations

import random
import select
import threading
import time
from collections import Counter
from collections.abc import Callable
from pathlib import Path
from typing import Final

import requests
from rethinkdb import errors, r

from integration.backup_kit import SYSTEM, add_vault, done
from integration.raw_driver import CONTINUE, RawDriver, encode
from rewinddb.app.server_process import ServerProcess

ROWS: Final = r.table("rows")
COUNT: Final = 2000
CLIENTS: Final = 6

FINE: Final = (
    lambda dice: ROWS.get(dice.randrange(COUNT)),
    lambda dice: ROWS.get_all(dice.randrange(20), index="group").count(),
    lambda dice: ROWS.between(dice.randrange(COUNT), r.maxval).limit(50).coerce_to("array"),
    lambda dice: ROWS.filter(r.row["n"] > dice.randrange(1000)).count(),
    lambda dice: ROWS.order_by("n").limit(200).coerce_to("array"),
    lambda dice: ROWS.group("group").sum("n").ungroup(),
    lambda dice: ROWS.map(lambda row: row.merge({"text": row["text"] + row["text"]})).coerce_to("array"),
    lambda dice: ROWS.limit(300).eq_join("group", r.table("groups")).zip().coerce_to("array"),
    lambda dice: ROWS.get(dice.randrange(COUNT)).update({"n": dice.randrange(1000)}),
    lambda dice: ROWS.insert({"id": dice.randrange(COUNT), "n": 0, "group": 1, "text": "y" * 500}, conflict="update"),
    lambda dice: ROWS.filter({"group": dice.randrange(20)}).update({"n": r.row["n"] + 1}, durability="soft"),
    lambda dice: r.table("hooked").insert({"id": dice.randrange(20), "n": 1}, conflict="replace"),
    lambda dice: r.range(20_000).map(lambda n: r.expr("z") + n.coerce_to("string")).coerce_to("array").count(),
    lambda dice: r.expr(["x" * dice.randrange(5_000_000), 0])[1],
    lambda dice: r.polygon([0, 0], [0, 1], [dice.random() + 1, 1]).intersects(r.point(0.1, 0.9)),
    lambda dice: SYSTEM.table(dice.choice(("stats", "jobs", "logs", "table_status", "current_issues"))).count(),
    lambda dice: r.js(f"[{dice.random()}].concat([1, 2, 3])"),
)
FAILING: Final = (
    lambda dice: r.error(str(dice.random())),
    lambda dice: ROWS.map(lambda row: row["missing"]).coerce_to("array"),
    lambda dice: ROWS.coerce_to("array").do(lambda rows: rows.add(1)),
    lambda dice: r.table(f"no_table_{dice.random()}".replace(".", "_")),
    lambda dice: r.range(150_000).coerce_to("array"),
    lambda dice: r.expr("x" * 1000).match("("),
    lambda dice: r.js("throw 'no'"),
    lambda dice: r.http("http://127.0.0.1:1/", attempts=1, timeout=1),
)
LONG: Final = ROWS.coerce_to("array").do(
    lambda rows: r.range(10**9).map(lambda n: n + 1).sum().add(rows.count())  # holds all rows for as long as it runs
)
FEEDS: Final = (
    lambda dice: ROWS.changes(include_initial=True),
    lambda dice: ROWS.get(dice.randrange(COUNT)).changes(squash=True),
    lambda dice: ROWS.filter(r.row["n"] > 10).changes(include_states=True),
    lambda dice: ROWS.order_by(index="id").limit(10).changes(include_initial=True),
)


class Soak:
    """The load on one server, by clients in threads of their own."""

    def __init__(self, server: ServerProcess, vault: Path, dice: random.Random) -> None:
        self.done: Counter[str] = Counter()
        self.unexpected: list[BaseException] = []
        self._is_going_back = False
        self._server = server
        self._dice = dice
        self._http = next(line.split()[-1] for line in server.lines if "HTTP connections on port" in line)
        with server.connect() as conn:
            for name in ("rows", "groups", "hooked"):
                r.table_create(name).run(conn)
            ROWS.index_create("group").run(conn)
            ROWS.index_wait().run(conn)
            ROWS.insert([{"id": n, "n": n, "group": n % 20, "text": "x" * 500} for n in range(COUNT)]).run(conn)
            r.table("groups").insert([{"id": n, "name": f"group {n}"} for n in range(20)]).run(conn)
            r.table("hooked").set_write_hook(lambda context, old, new: new.merge({"hooked": True})).run(conn)
            add_vault(conn, vault.as_uri())
            done(conn)

    def run(self, seconds: float) -> None:
        """Returns once all clients have ended. Raises the first error that nobody had in mind."""
        until_s = time.monotonic() + seconds
        kinds: list[Callable[[random.Random], None]] = [
            *(6 * [self._ask]), self._fail, self._vanish, self._cancel, self._follow, self._browse, self._log_in,
            self._administer, self._go_back,
        ]  # fmt: skip

        def work(dice: random.Random) -> None:
            try:
                while time.monotonic() < until_s and not self.unexpected:
                    kind = dice.choice(kinds)
                    kind(dice)
                    self.done[kind.__name__.strip("_")] += 1
            except BaseException as error:
                self.unexpected.append(error)

        clients = [threading.Thread(target=work, args=(random.Random(self._dice.random()),)) for _ in range(CLIENTS)]
        for client in clients:
            client.start()
        for client in clients:
            client.join()
        if self.unexpected:
            raise self.unexpected[0]

    def _ask(self, dice: random.Random) -> None:
        with self._server.connect() as conn:
            for _ in range(10):
                dice.choice(FINE)(dice).run(conn)

    def _fail(self, dice: random.Random) -> None:
        with self._server.connect() as conn:
            for query in FAILING:
                try:
                    found = query(dice).run(conn)
                except errors.ReqlError:
                    continue
                raise AssertionError(f"{query(dice)} was to fail, and gave {found}")

    def _vanish(self, dice: random.Random) -> None:
        driver = RawDriver(self._server.port)
        driver.say(1, encode(LONG))
        time.sleep(dice.random() / 2)
        driver.close()

    def _cancel(self, dice: random.Random) -> None:
        driver = RawDriver(self._server.port)
        driver.say(1, encode(LONG))
        driver.say(2, encode(ROWS))  # a stream of which only the first part is read
        time.sleep(dice.random() / 2)
        driver.say(1, b"[3]")
        driver.say(2, b"[3]")
        driver.ask(b"[5]", 3)
        driver.close()

    def _follow(self, dice: random.Random) -> None:
        driver = RawDriver(self._server.port)
        for token, query in enumerate(FEEDS):
            driver.say(token, encode(query(dice)))
            driver.say(token, CONTINUE)
        until_s = time.monotonic() + dice.random()
        while time.monotonic() < until_s:
            if select.select([driver.socket], [], [], 0.1)[0]:
                for token, body in driver.heard():
                    if body.startswith(b'{"t":3'):
                        driver.say(token, CONTINUE)
        driver.close()

    def _browse(self, dice: random.Random) -> None:
        for path in ("", "metrics", "no/such/page"):
            requests.get(f"http://127.0.0.1:{self._http}/{path}", timeout=60)

    def _log_in(self, dice: random.Random) -> None:
        for _ in range(5):
            self._server.connect().close()
        try:
            self._server.connect(user=f"nobody {dice.random()}", password="wrong")
        except errors.ReqlError:
            return
        raise AssertionError("a user that does not exist was let in")

    def _administer(self, dice: random.Random) -> None:
        name = f"t{dice.randrange(1 << 60)}"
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

    def _go_back(self, dice: random.Random) -> None:
        """Asks the past, and restores a table. One client at a time does: others would only wait for it."""
        if self._is_going_back:
            return
        self._is_going_back = True
        name = f"back{dice.randrange(1 << 60)}"
        with self._server.connect() as conn:
            ROWS.count().run(conn, at="-1s")
            job = {"table": "test.groups", "as": {"test.groups": f"test.{name}"}, "to": "latest", "wait": True}
            assert SYSTEM.table("restores").insert(job).run(conn)["errors"] == 0
            r.db("test").table_drop(name).run(conn)
        self._is_going_back = False


def anonymous_bytes(pid: int) -> int:
    """The memory of a process that is no file's: what it holds, and what it has not given back."""
    for line in Path(f"/proc/{pid}/status").read_text().splitlines():
        if line.startswith("RssAnon:"):
            return int(line.split()[1]) << 10
    raise ValueError("this system does not tell the memory of a process")
