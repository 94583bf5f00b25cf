"""Random histories in which each restore of a database in place is compared with a copy, while clients write.

A restore leaves unchanged tables alone, and may write only the changed rows of others. A copy under another name does
neither, so it shows what the restore must produce. The server keeps every dropped table (`eager_keeping`).
"""

import random
import threading
import time
from collections import Counter
from contextlib import closing, suppress
from uuid import uuid4

from rethinkdb import r
from rethinkdb.errors import ReqlOpFailedError

from integration.backup.stateful.oracle import require, require_equal
from integration.kit.vaults import SYSTEM, done, ended
from integration.kit.waiting import wait_until

NAMES = ("a", "b", "c", "d", "e")
SHOP, COPY = r.db("shop"), r.db("copy")
RESTORES = 4  # per history
SCHEMA = {"properties": {"n": {"type": ["number", "null"]}}}


class History:
    """`start` returns a running server, always on the same data directory."""

    def __init__(self, start, seed):
        self.start, self.rng = start, random.Random(seed)
        self.server = start()
        self.conn = self.server.connect()
        self.targets = []
        self.ways = Counter()  # how the tables were restored

    def run(self, query):
        return query.run(self.conn)

    def play(self):
        self.run(r.db_create("shop"))
        self.run(SYSTEM.table("users").insert({"id": "ann", "password": False}))
        for name in NAMES:
            self.create(name)
        changes = [self.write] * 4 + [self.index, self.configure, self.grant, self.drop, self.undrop, self.swap_names]
        changes += [self.erase, self.restart]
        for _ in range(RESTORES):
            for _ in range(self.rng.randrange(1, 6)):
                self.targets.append(f"index:{self.run(SYSTEM.table('members')[0]['log']['applied'])}")
                self.rng.choice(changes)(self.rng.choice(self.run(SHOP.table_list())))
            self.restore(self.rng.choice(self.targets[-4:]))
        return self.ways

    # -- changes

    def create(self, name):
        self.run(SHOP.table_create(name))
        self.run(SHOP.table(name).insert([{"id": 1, "n": None}, {"id": 2, "n": 2}, {"id": 3}, {"id": 4, "n": 4}]))
        self.run(SHOP.table(name).index_create("until"))
        self.run(SHOP.table(name).index_wait())

    def write(self, name):
        row = SHOP.table(name).get(self.rng.randrange(1, 5))
        self.run(self.rng.choice([row.delete(), row.update({"n": 2}), row.update({"n": self.rng.random()})]))

    def index(self, name):
        table = SHOP.table(name)
        if "n" in self.run(table.index_list()):
            self.run(table.index_drop("n"))
        if self.rng.random() < 0.7:
            self.run(table.index_create("n", lambda row: row["n"] * self.rng.choice([1, -1])))
        self.run(table.index_wait())

    def configure(self, name):
        table, choice = SHOP.table(name), self.rng.choice
        changes = choice([{"durability": choice(["soft", "hard"])}, {"schema": SCHEMA}, {"expiry": {"index": "until"}}])
        hook = choice([None, lambda context, old, new: new])
        self.run(choice([table.config().update(changes), table.set_write_hook(hook)]))

    def grant(self, name):
        self.run(SHOP.table(name).grant("ann", {"read": self.rng.choice([True, False])}))

    def drop(self, name):
        if len(self.run(SHOP.table_list())) > 2:
            self.run(SHOP.table_drop(name))
            if self.rng.random() < 0.3:
                self.create(name)

    def undrop(self, name):
        self.run(SHOP.table_drop(name))
        done(self.conn, "restores", undrop=f"shop.{name}")

    def swap_names(self, name):
        other = self.rng.choice([one for one in self.run(SHOP.table_list()) if one != name])
        for old, new in ((name, "swapped"), (other, name), ("swapped", other)):
            self.run(SHOP.table(old).config().update({"name": new}))

    def erase(self, name):
        ended(self.conn, "erasures", table=f"shop.{name}", key=self.rng.randrange(1, 5))

    def restart(self, name):
        self.write(name)
        self.rng.choice([self.server.stop, self.server.kill])()
        self.server = self.start()
        self.conn = self.server.connect()

    # -- the comparison

    def restore(self, target):
        done(self.conn, "restores", to=target, database="shop", **{"as": {"shop": "copy"}})
        expected, live = self.describe(COPY), self.run(SHOP.table_list())
        self.run(r.db_drop("copy"))
        grants, job_id = self.grants(), str(uuid4())
        feeds = {name: self.subscribe(name) for name in live}
        writer = _Writer(self.server.connect(), job_id, self.rng.sample(live, self.rng.randrange(3)), self.rng.random())
        writer.start()
        try:
            row = done(self.conn, "restores", id=job_id, to=target, database="shop", replace=True)
        finally:
            writer.is_over.set()
            writer.join()
        found = {name: one for name, one in self.describe(SHOP).items() if name in expected}
        for name, table in found.items():
            added = {one["id"] for one in table["rows"]} & writer.written[name]
            require(not added & writer.early, "restore", f"{name} has writes from before the restore ended")
            require(writer.late & writer.written[name] <= added, "restore", f"{name} lacks writes from after it")
            table["rows"] = [one for one in table["rows"] if one["id"] not in added]
        require_equal(found, expected, "restore", f"the tables at {target}")
        unchanged = [name.removeprefix("shop.") for name in row.get("unchanged", ())]
        in_place = list(expected) if "rewritten" in row else unchanged
        require_equal(
            {name: one for name, one in self.grants().items() if name in in_place},
            {name: one for name, one in grants.items() if name in in_place},
            "restore",
            "the grants of the tables that were left in place",
        )
        for name, (conn, feed) in feeds.items():
            with closing(conn):
                if name in in_place:
                    self.check_feed(name, feed)
        self.ways.update(unchanged=len(unchanged), revived=len(row.get("revived", ())), all=len(expected))
        self.ways.update(rewritten=len(in_place) - len(unchanged))

    def describe(self, database):
        def table(name):
            one = database.table(name)
            self.run(one.index_wait())
            config = self.run(one.config().without("id", "db", "shards", {"expiry": "paused"}))
            indexes = {
                index: [row["id"] for row in self.run(one.order_by(index=index)) if row["id"] in range(5)]
                for index in config["indexes"]
            }
            return {"config": config, "entries": indexes, "rows": list(self.run(one.order_by(index="id")))}

        return {name: table(name) for name in self.run(database.table_list())}

    def grants(self):
        rows = self.run(SYSTEM.table("permissions").filter({"user": "ann", "database": "shop"}))
        return {row["table"]: row["permissions"] for row in rows}

    def subscribe(self, name):
        conn = self.server.connect()
        return conn, SHOP.table(name).changes(include_initial=True).run(conn)

    def check_feed(self, name, feed):
        """A mirror that has followed the feed through the restore equals the table."""
        self.run(SHOP.table(name).insert({"id": (last := str(uuid4()))}))
        expected, mirror = {row["id"]: row for row in self.run(SHOP.table(name))}, {}
        while last not in mirror or len(mirror) < len(expected):
            change = feed.next(wait=20)
            mirror.pop((change.get("old_val") or {}).get("id"), None)
            mirror |= {change["new_val"]["id"]: change["new_val"]} if change["new_val"] else {}
        require_equal(mirror, expected, "restore", f"the mirror of {name}")


class _Writer(threading.Thread):
    """Inserts rows from some moment of the restore on. `early` ones precede its end, and `late` ones follow it."""

    def __init__(self, conn, job_id, names, delay):
        super().__init__()
        self.conn, self.job, self.names, self.delay = conn, SYSTEM.table("restores").get(job_id), names, delay
        self.is_over = threading.Event()
        self.written = {name: set() for name in NAMES}
        self.early, self.late = set(), set()

    def has_ended(self):
        return self.job["state"].default("").run(self.conn) == "successful"

    def run(self):
        with closing(self.conn):
            wait_until(lambda: self.is_over.is_set() or self.job.run(self.conn), "the restore")
            time.sleep(self.delay * 0.1)
            for is_last in iter(self.is_over.is_set, None):
                for name in self.names:
                    self.write(name)
                if is_last:
                    return
                time.sleep(0.005)

    def write(self, name):
        key, had_ended = str(uuid4()), self.has_ended()
        self.written[name].add(key)
        with suppress(ReqlOpFailedError):  # its table was replaced meanwhile
            if SHOP.table(name).insert({"id": key}).run(self.conn)["inserted"]:
                if had_ended:
                    self.late.add(key)
                elif not self.has_ended():
                    self.early.add(key)
