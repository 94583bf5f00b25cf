"""Random histories of repairs of one customer or one request, on three servers, while another customer writes.

The model is the list of each row's versions. Rows move between tenants and lose their tenant, and leaders fail.
"""

import random
import threading
import time
from collections import Counter
from contextlib import closing, contextmanager
from uuid import uuid4

from rethinkdb import r

from integration.backup.stateful.oracle import count_changes, require, require_equal
from integration.kit.vaults import SYSTEM, done, ended, job, moment, shipped

TABLES, KEYS, TENANTS = ("a", "b"), range(9), (1, 2, 3)
BUSY = "busy"  # the tenant, and the key in each table, of the concurrent writer
REPAIRS = 4  # per history


class History:
    """`cluster` has the vault `main`. Each history has a database of its own."""

    def __init__(self, cluster, seed):
        self.cluster, self.rng, self.name = cluster, random.Random(seed), f"shop{seed}"
        self.db, self.conn = r.db(self.name), cluster.followers()[0].connect()
        self.versions = {(table, key): [(0, None)] for table in TABLES for key in KEYS}  # (number of a target, row)
        self.targets, self.times = [], []  # each target as a log index, and as a time
        self.ways = Counter()

    def run(self, query, **options):
        return query.run(self.conn, **options)

    def play(self):
        self.run(r.db_create(self.name))
        for table in TABLES:
            self.run(self.db.table_create(table))
            self.run(self.db.table(table).insert({"id": BUSY, "tenant": BUSY, "n": 0}))
            for key in KEYS[:6]:
                self.put(table, key, {"id": key, "tenant": TENANTS[key % 3], "n": 0})
        changes = [self.write] * 5 + [self.write_all, self.write_all, self.move]
        repairs = [self.restore, self.restore, self.restore_table, self.undo, self.undo_request, self.erase]
        for _ in range(REPAIRS):
            for _ in range(self.rng.randrange(2, 8)):
                self.mark()
                self.rng.choice(changes)(self.rng.choice(TABLES), self.rng.choice(KEYS))
            if self.rng.random() < 0.15:
                self.fail_over()
            repair, target = self.rng.choice(repairs), self.rng.randrange(len(self.targets))
            self.mark()
            repair(target, self.rng.choice(TENANTS))
            require_equal(self.read(self.db), self.at(len(self.targets)), repair.__name__, "the rows")
            self.ways[repair.__name__] += 1
        self.run(r.db_drop(self.name))
        self.conn.close()
        return self.ways

    # -- the model

    def mark(self):
        """Adds a recovery target. Later versions have a higher number than its index in `targets`."""
        self.targets.append(self.run(SYSTEM.table("recovery_targets").get("latest")["log_index"]))
        time.sleep(0.003)  # the times of log entries are whole milliseconds
        self.times.append(moment(self.conn))
        time.sleep(0.003)

    def record(self, rows):
        for place, row in rows.items():
            if row != self.versions[place][-1][1]:
                self.versions[place].append((len(self.targets), row))

    def since(self, target, place):
        """The row at the target, and its later versions."""
        first = max(n for n, (number, _) in enumerate(self.versions[place]) if number <= target)
        return [row for _, row in self.versions[place][first:]]

    def at(self, target):
        return {place: row for place in self.versions if (row := self.since(target, place)[0])}

    def select(self, target, tenant):
        """The rows that have had only this tenant from the target on, and those that have had another one too."""
        owners = {place: {row.get("tenant") for row in self.since(target, place) if row} for place in self.versions}
        found = {place: had - {None} for place, had in owners.items() if tenant in had}
        return [place for place in found if len(found[place]) == 1], [one for one in found if len(found[one]) > 1]

    def read(self, database, **options):
        rows = ((table, row) for table in TABLES for row in self.run(database.table(table), **options))
        return {(table, row["id"]): row for table, row in rows if row["id"] != BUSY}

    # -- changes

    def now(self, table, key):
        return self.versions[table, key][-1][1]

    def put(self, table, key, row):
        self.run(self.db.table(table).get(key).replace(row))
        self.record({(table, key): row})

    def write(self, table, key):
        row = (self.now(table, key) or {"id": key, "tenant": TENANTS[key % 3]}) | {"n": self.rng.randrange(1000)}
        self.put(table, key, self.rng.choice([row, row, row, None, {"id": key, "n": row["n"]}]))

    def write_all(self, table, key, field="n", **options):
        fields = {field: self.rng.randrange(1000)}
        self.run(self.db.table(table).between(key // 2, KEYS.stop).update(fields), **options)
        self.record({(table, one): row | fields for one in KEYS[key // 2 :] if (row := self.now(table, one))})

    def move(self, table, key):
        self.put(table, key, {"id": key, "tenant": self.rng.choice(TENANTS), "n": 0})

    def fail_over(self):
        self.conn.close()
        (leader := self.cluster.leader()).kill()
        leader.start()
        self.cluster.wait_for_voters(3)
        self.conn = self.cluster.followers()[0].connect()
        self.ways["fail_over"] += 1

    # -- repairs

    @contextmanager
    def busy_customer(self, tables=TABLES):
        """Every write that it makes meanwhile must remain."""
        rows = r.expr([self.db.table(table).get(BUSY) for table in tables])
        before, is_over, results = self.run(rows["n"]), threading.Event(), []

        def write():
            with closing(self.cluster.any().connect()) as conn:
                query = r.expr([self.db.table(one).get(BUSY).update({"n": r.row["n"] + 1}) for one in tables])
                while not is_over.wait(0.02):
                    results.append(query["replaced"].run(conn, tags={"request": str(uuid4())}))
            results.append(None)

        (writer := threading.Thread(target=write)).start()
        try:
            yield
        finally:
            is_over.set()
            writer.join()
        require_equal(results, [[1] * len(tables)] * (len(results) - 1) + [None], "writer", "its results")
        require_equal(self.run(rows["n"]), [n + len(results) - 1 for n in before], "writer", "another tenant's rows")

    def repair(self, kind, request, selected, moved):
        """Runs a job with `where`. Returns its row, or None if it is refused since no row has had the value."""
        if not selected and not moved:
            require("has had that value" in (job(self.conn, kind, **request)[1] or ""), kind, "an unknown value")
            return None
        with self.busy_customer():
            plan = done(self.conn, kind, **request, dry_run=True)
            row = ended(self.conn, kind, **request)
        for one in (plan, row):
            listed = sorted((each["table"].partition(".")[2], each["key"]) for each in one.get("moved", ()))
            require_equal(listed, sorted(moved), kind, "the rows that have moved")
        require_equal(row["state"], "failed" if moved else "successful", kind, f"the outcome of {row}")
        self.ways["moved"] += len(moved)
        return row

    def source(self):
        if self.rng.random() < 0.6:
            return {}
        shipped(self.conn)
        self.ways["vault"] += 1
        return {"vault": "main"}

    def check_copy(self, target):
        """A copy takes no short cut. It shows that the model's past is the server's."""
        request = {"to": f"index:{self.targets[target]}", "database": self.name, "as": {self.name: "copy"}}
        done(self.conn, "restores", **request, **self.source())
        require_equal(self.read(r.db("copy")), self.at(target), "copy", "the rows at the target")
        self.run(r.db_drop("copy"))

    def restore(self, target, tenant):
        self.check_copy(target)
        (selected, moved), then = self.select(target, tenant), self.at(target)
        request = {"to": f"index:{self.targets[target]}", "database": self.name, "where": f"tenant={tenant}"}
        if row := self.repair("restores", request | {"replace": True} | self.source(), selected, moved):
            expected = count_changes((self.now(*place), then.get(place)) for place in selected)
            counts = {name: sum(one[name] for one in row["effects"]) for name in expected}
            require_equal(counts, expected, "restore", "the reported changes")
            self.record({place: then.get(place) for place in selected})

    def restore_table(self, target, tenant):
        self.check_copy(target)
        request = {"to": f"index:{self.targets[target]}", "table": f"{self.name}.a", "replace": True}
        with self.busy_customer(["b"]):
            self.ways["rewritten"] += "rewritten" in done(self.conn, "restores", **request, **self.source())
        self.record({("a", key): self.at(target).get(("a", key)) for key in KEYS})

    def undo(self, target, tenant):
        (selected, moved), then = self.select(target, tenant), self.at(target)
        request = {"since": self.times[target], "table": self.name, "where": {"tenant": tenant}}
        if self.repair("undos", request | {"atomic": False}, selected, moved):
            self.record({place: then.get(place) for place in selected})

    def undo_request(self, target, tenant):
        """One request sets a field in both tables. Others write the same rows in between."""
        target, tags, field = len(self.targets) - 1, {"request": str(uuid4())}, f"bad{len(self.targets)}"
        for table in TABLES:
            self.write_all(table, self.rng.choice(KEYS[:3]), field, tags=tags | {"user": "ann"})
            self.write_all(table, self.rng.choice(KEYS), tags={"request": str(uuid4()), "user": "ann"})
        if self.rng.random() < 0.15:
            self.fail_over()
        request = {"since": self.times[0], "tags": tags}
        rows = {place: row for place, row in self.at(len(self.targets)).items() if field in row}
        if self.rng.random() < 0.5 and (own := {one: row for one, row in rows.items() if row.get("tenant") == tenant}):
            request, rows = request | {"since": self.times[target], "where": {"tenant": tenant}}, own
        with self.busy_customer():
            require_equal(done(self.conn, "undos", **request)["changed"], len(rows), "undo", "the reverted rows")
        self.record({place: {name: row[name] for name in row if name != field} for place, row in rows.items()})

    def erase(self, target, tenant):
        owners = {
            place: {row.get("tenant") for _, row in all_ if row} - {None} for place, all_ in self.versions.items()
        }
        selected = [place for place, had in owners.items() if had == {tenant}]
        moved = [place for place, had in owners.items() if had > {tenant}]
        if selected:
            self.repair("erasures", {"table": self.name, "where": f"tenant={tenant}"}, selected, moved)
            self.versions |= {place: [(0, None)] for place in selected}
            self.check_copy(target)
