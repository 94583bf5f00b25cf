"""Random histories of repairs of one customer or one request, on three servers, while another customer writes.

The model is the list of each row's versions. Rows move between tenants, are shared in arrays and lose their tenant. The
leader is killed in the middle of jobs, a user gets its grants at different times, and a purge may end the history.
"""

import random
import threading
import time
from collections import Counter
from contextlib import closing, contextmanager
from uuid import uuid4

from rethinkdb import errors, r

from integration.backup.stateful.oracle import count_changes, require, require_equal
from integration.kit.cli import run_cli
from integration.kit.vaults import SYSTEM, done, ended, job, moment, shipped
from integration.kit.waiting import wait_until

TABLES, KEYS = ("a", "b"), range(9)
BUSY = "busy"  # the tenant, and the key in each table, of the concurrent writer
REPAIRS = 4  # per history
KILLED_SHARE = 0.35  # of the jobs


def tenants_of(row):
    tenant = (row or {}).get("tenant", [])
    return set(tenant) if isinstance(tenant, list) else {tenant}


class History:
    """`cluster` has the vault `main`, and the patch `held_jobs` with the file `hold`.

    Each history has a database and a user of its own. `ways` counts what has happened.
    """

    def __init__(self, cluster, seed, hold):
        self.hold, self.tenants = hold, [f"tenant-{seed}-{letter}" for letter in "xyz"]
        self.copied = 0  # the number of the first target after the last restore that has copied a table
        self.granted = {}  # by table, the number of the target at which the user got it
        self.cluster, self.rng, self.name = cluster, random.Random(seed), f"shop{seed}"
        self.db, self.conn = r.db(self.name), cluster.followers()[0].connect()
        self.versions = {(table, key): [(0, None)] for table in TABLES for key in KEYS}  # (number of a target, row)
        self.targets, self.times = [], []  # each target as a log index, and as a time
        self.ways, self.steps = Counter(), []

    def run(self, query, **options):
        return query.run(self.conn, **options)

    def play(self):
        self.run(r.db_create(self.name))
        for table in TABLES:
            self.run(self.db.table_create(table))
            self.run(self.db.table(table).insert({"id": BUSY, "tenant": BUSY, "n": 0}))
            for key in KEYS[:6]:
                self.put(table, key, self.new_row(key, self.tenants[key % 3]))
        self.run(SYSTEM.table("users").insert({"id": self.name, "password": False}))
        changes = [self.write] * 5 + [self.write_all, self.write_all, self.move, self.grant, self.grant]
        repairs = [self.restore, self.restore, self.restore_table, self.undo, self.undo, self.undo_request]
        repairs += [self.erase, self.erase_keys]
        for _ in range(REPAIRS):
            for _ in range(self.rng.randrange(2, 8)):
                self.mark()
                self.rng.choice(changes)(self.rng.choice(TABLES), self.rng.choice(KEYS))
            if self.rng.random() < 0.15:
                self.fail_over()
            repair, target = self.rng.choice(repairs), self.rng.randrange(len(self.targets))
            self.mark()
            self.steps.append((len(self.targets), repair.__name__, target, tenant := self.rng.choice(self.tenants)))
            repair(target, tenant)
            require_equal(
                self.read(self.db), self.at(len(self.targets)), repair.__name__, f"the rows after {self.steps}"
            )
            self.ways[repair.__name__] += 1
            self.check_grants()
        if self.rng.random() < 0.3:
            self.purge(self.rng.choice(self.tenants))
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
        """The row at the target, and its later versions. The target -1 gives all."""
        first = max((n for n, (number, _) in enumerate(self.versions[place]) if number <= target), default=0)
        return [row for _, row in self.versions[place][first:]]

    def at(self, target):
        return {place: row for place in self.versions if (row := self.since(target, place)[0])}

    def select(self, target, tenant):
        """The rows that have had only this tenant from the target on, and those that have had another one too."""
        owners = {place: set().union(*map(tenants_of, self.since(target, place))) for place in self.versions}
        found = {place: had for place, had in owners.items() if tenant in had}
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

    def new_pin(self):
        """A value that no other version has."""
        return f"pin-{self.rng.getrandbits(64):x}"

    def new_row(self, key, tenant):
        return {"id": key, "tenant": self.rng.choice([tenant, tenant, [tenant]]), "n": 0, "pin": self.new_pin()}

    def write(self, table, key):
        row = self.now(table, key) or self.new_row(key, self.tenants[key % 3])
        row = row | {"n": self.rng.randrange(1000), "pin": self.new_pin()}
        self.put(table, key, self.rng.choice([row, row, row, None, {"id": key, "n": row["n"]}]))

    def write_all(self, table, key, field="n", **options):
        fields = {field: self.rng.randrange(1000)}
        self.run(self.db.table(table).between(key // 2, KEYS.stop).update(fields), **options)
        self.record({(table, one): row | fields for one in KEYS[key // 2 :] if (row := self.now(table, one))})

    def move(self, table, key):
        row = self.new_row(key, self.rng.choice(self.tenants))
        self.put(table, key, self.rng.choice([row, row | {"tenant": self.rng.sample(self.tenants, 2)}]))

    def grant(self, table, key):
        if table not in self.granted:
            self.run(self.db.table(table).grant(self.name, {"read": True}))
            self.granted[table] = len(self.targets) - 1

    def fail_over(self):
        self.conn.close()
        (leader := self.cluster.leader()).kill()
        self.hold.unlink(missing_ok=True)
        leader.start()
        self.cluster.wait_for_voters(3)
        self.conn = self.cluster.followers()[0].connect()
        self.ways["fail_over"] += 1

    # -- repairs

    @contextmanager
    def busy_customer(self, tables=TABLES):
        """Every write that it makes meanwhile must remain. Only a failover may leave an outcome open."""
        rows = r.expr([self.db.table(table).get(BUSY) for table in tables])
        before, is_over, results = self.run(rows["n"]), threading.Event(), []
        member, failovers = self.cluster.followers()[0], self.ways["fail_over"]

        def write():
            with closing(member.connect()) as conn:
                query = r.expr([self.db.table(one).get(BUSY).update({"n": r.row["n"] + 1}) for one in tables])
                while not results or not is_over.wait(0.02):
                    try:
                        results.append(query["replaced"].run(conn, tags={"request": str(uuid4())}))
                    except errors.ReqlAvailabilityError:
                        results.append(None)

        (writer := threading.Thread(target=write)).start()
        try:
            wait_until(lambda: results, "the first write", pause_s=0.01)
            yield
        finally:
            is_over.set()
            writer.join()
        acknowledged = results.count([1] * len(tables))
        require(acknowledged == len(results) or self.ways["fail_over"] > failovers, "writer", f"it got {results}")
        for old, new in zip(before, self.run(rows["n"]), strict=True):
            require(acknowledged <= new - old <= len(results), "writer", f"{new - old} of {results} remain")

    def run_job(self, kind, request, meanwhile=lambda: None, point=""):
        """Returns the job's last row. Sometimes it calls `meanwhile` in the job's middle, and kills the leader."""
        if self.rng.random() >= KILLED_SHARE:
            return ended(self.conn, kind, **request)
        reached = self.hold.with_suffix(".reached")
        reached.unlink(missing_ok=True)
        self.hold.write_text(point)
        row = SYSTEM.table(kind).get(self.run(SYSTEM.table(kind).insert(request))["generated_keys"][0])
        wait_until(lambda: reached.exists() or self.run(row["finished"]), "the middle of the job")
        if reached.exists():
            meanwhile()
            self.fail_over()
            self.ways[f"killed {kind}"] += 1
        self.hold.unlink(missing_ok=True)
        wait_until(lambda: self.run(row["finished"]), "the end of the job")
        return self.run(row)

    def check_outcome(self, kind, row, moved):
        listed = sorted((each["table"].partition(".")[2], each["key"]) for each in row.get("moved", ()))
        require_equal(listed, sorted(moved), kind, "the rows that have moved")
        require_equal(
            row["state"], "failed" if moved and not row["dry_run"] else "successful", kind, f"outcome of {row}"
        )
        self.ways["moved"] += len(moved)

    def revert(self, kind, request, target, tenant, is_listed):
        """Runs a restore or an undo with `where`. Returns its row, or None if no row has had the value."""
        (selected, moved), then = self.select(target, tenant), self.at(target)
        if not selected and not moved:
            with self.busy_customer():
                require("has had that value" in (job(self.conn, kind, **request)[1] or ""), kind, "an unknown value")
            return None
        moved, reverted = list(filter(is_listed, moved)), {place: then.get(place) for place in selected}

        def write_as_the_customer():
            """The job is done with the first table, and its selection has ended before the new row."""
            self.record(reverted)
            reverted.clear()
            if done_with := [key for table, key in selected if table == "a" and self.now(table, key)]:
                self.put("a", done_with[0], self.now("a", done_with[0]) | {"pin": self.new_pin()})
            self.versions["b", key := 100 + len(self.targets)] = [(0, None)]
            self.put("b", key, self.new_row(key, tenant))

        with self.busy_customer():
            self.check_outcome(kind, done(self.conn, kind, **request, dry_run=True), moved)
            self.check_outcome(kind, row := self.run_job(kind, request, write_as_the_customer), moved)
        self.record(reverted)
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
        then, now = self.at(target), self.at(len(self.targets))
        expected = count_changes((now.get(place), then.get(place)) for place in self.select(target, tenant)[0])
        request = {"to": f"index:{self.targets[target]}", "database": self.name, "where": f"tenant={tenant}"}
        request |= {"replace": True} | self.source()
        if row := self.revert("restores", request, target, tenant, lambda place: now.get(place) != then.get(place)):
            counts = {name: sum(one[name] for one in row["effects"]) for name in expected}
            require_equal(counts, expected, "restore", "the reported changes")

    def restore_table(self, target, tenant):
        """It does not resume, so a kill leaves the table as it was."""
        self.check_copy(target)
        request = {"to": f"index:{self.targets[target]}", "table": f"{self.name}.a", "replace": True}
        with self.busy_customer(["b"]):
            row = self.run_job("restores", request | self.source())
        if row["state"] == "successful":
            self.ways["rewritten"] += "rewritten" in row
            self.copied = self.copied if "rewritten" in row else len(self.targets)
            self.record({("a", key): self.at(target).get(("a", key)) for key in KEYS})
        else:
            require("interrupted" in row["error"], "restore", row["error"])

    def undo(self, target, tenant):
        """An undo does not revert a restore that has copied a table, and may conflict with it. So it begins later."""
        target = max(target, self.copied)
        request = {"since": self.times[target], "table": self.name, "where": {"tenant": tenant}, "atomic": False}
        self.revert("undos", request, target, tenant, lambda place: len(self.since(target, place)) > 1)

    def undo_request(self, target, tenant):
        """One request sets a field in both tables. Others write the same rows in between."""
        target, tags, field = len(self.targets) - 1, {"request": str(uuid4())}, f"bad{len(self.targets)}"
        for table in TABLES:
            self.write_all(table, self.rng.choice(KEYS[:3]), field, tags=tags | {"user": "ann"})
            self.write_all(table, self.rng.choice(KEYS), tags={"request": str(uuid4()), "user": "ann"})
        request = {"since": self.times[0], "tags": tags}
        rows = {place: row for place, row in self.at(len(self.targets)).items() if field in row}
        if self.rng.random() < 0.5 and (own := {one: row for one, row in rows.items() if tenants_of(row) == {tenant}}):
            request, rows = request | {"since": self.times[target], "where": {"tenant": tenant}}, own
        with self.busy_customer():
            require_equal(self.run_job("undos", request)["changed"], len(rows), "undo", "the reverted rows")
        self.record({place: {name: row[name] for name in row if name != field} for place, row in rows.items()})

    def erase(self, target, tenant):
        """It does not resume. A kill leaves all rows or none, and the same request completes it."""
        selected, moved = self.select(-1, tenant)
        if not selected:
            return
        request, point = {"table": self.name, "where": f"tenant={tenant}"}, self.rng.choice(["early", "late"])
        with self.busy_customer():
            self.check_outcome("erasures", done(self.conn, "erasures", **request, dry_run=True), moved)
            row = self.run_job("erasures", request, point=point)
            if "interrupted" in (row["error"] or ""):
                left = {
                    one: now
                    for one, now in self.at(len(self.targets)).items()
                    if point == "early" or one not in selected
                }
                require_equal(self.read(self.db), left, "erase", f"the rows after {row['error']}")
                row = ended(self.conn, "erasures", **request)
        self.check_outcome("erasures", row, moved)
        self.forget(selected)
        self.check_copy(target)

    def erase_keys(self, target, tenant):
        """A mistyped key makes it incomplete, and does not spare the others."""
        if places := [place for place in self.select(-1, tenant)[0] if place[0] == "b"]:
            mistyped = 1000 + len(self.targets)  # a new one, since a key that was erased before is known
            keys = [mistyped, *(key for _, key in places)]
            self.rng.shuffle(keys)
            server = f"127.0.0.1:{self.cluster.any().driver_port}"
            report = run_cli("erase", f"{self.name}.b", *map(str, keys), "-c", server, expect=1)
            require(f"Key {mistyped}: no versions" in report.stdout, "erase", report.stdout)
            self.forget(places)

    def forget(self, places):
        self.versions |= {place: [(0, None)] for place in places}

    # -- what must stay hidden

    def pins(self, places, target=-1):
        return {row["pin"] for place in places for row in self.since(target, place) if row and "pin" in row}

    def check_grants(self):
        """The user finds a value exactly if its table has had it since the grant on that table."""
        if not self.granted or not (pins := sorted(self.pins(self.versions))):
            return
        visible = set().union(
            *(self.pins([one], self.granted[one[0]]) for one in self.versions if one[0] in self.granted)
        )
        with closing(self.cluster.any().connect(user=self.name)) as conn:
            for pin in self.rng.sample(pins, min(2, len(pins))):
                try:
                    SYSTEM.table("writes").get([self.times[0], "latest", {"where": f"pin={pin}"}]).run(conn)
                except errors.ReqlOpFailedError as error:
                    require(pin not in visible and "No row" in error.message, "grants", f"{pin}: {error.message}")
                    self.ways["hidden value"] += 1
                else:
                    require(pin in visible, "grants", f"{pin} is confirmed")
                    self.ways["visible value"] += 1

    def purge(self, tenant):
        """Afterwards, no system table has a value of the erased rows, even one by which a job has selected them."""
        selected, moved = self.select(-1, tenant)
        if not (values := self.pins(selected)):
            return
        request = {"to": f"index:{self.targets[0]}", "database": self.name, "replace": True, "dry_run": True}
        job(self.conn, "restores", **request, where=f"pin={min(values)}")
        job(self.conn, "undos", since=self.times[0], where=f"pin={max(values)}", dry_run=True)
        done(self.conn, "undos", since=self.times[0], table=self.name, user="admin", dry_run=True)
        row = ended(self.conn, "erasures", table=self.name, where=f"tenant={tenant}", purge=True)
        self.check_outcome("erasures", row, moved)
        values |= set() if moved else {tenant}
        for name in self.run(SYSTEM.table_list()):
            text = str(self.run(SYSTEM.table(name).coerce_to("array")))
            require_equal([value for value in values if value in text], [], "purge", f"the values in {name}")
        self.ways["purge"] += 1
