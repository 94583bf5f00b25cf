"""A table with a unique index, a schema and expiry, under writes, undos, restores, branches, vaults and erasures."""

import json
from copy import replace
from itertools import combinations
from typing import NamedTuple

from rethinkdb import r
from rethinkdb.errors import ReqlOpFailedError

from integration import DEADLINE_S
from integration.backup.stateful.machine import Machine, by_key, reql_table, step, time_text
from integration.backup.stateful.oracle import Table, require, require_equal
from integration.backup.stateful.server import SYSTEM, JobFailed

KEYS = VALUES = range(4)
PAST, FUTURE = 1, 1 << 33


def clashes(rows):
    return any(one["u"] == other["u"] for one, other in combinations(rows.values(), 2))


class Checks(NamedTuple):
    """Whether `u` is unique, and the value of it that the schema forbids, if there is a schema."""

    is_unique: bool = True
    banned: int | None = None

    @property
    def schema(self):
        return None if self.banned is None else json.dumps({"properties": {"u": {"not": {"const": self.banned}}}})

    def allow(self, rows):
        return not (self.is_unique and clashes(rows)) and all(row["u"] != self.banned for row in rows.values())


def has_constrained_rows(machine):
    return machine.table is not None and bool(machine.table.rows)


def is_in_branch(machine):
    branch = getattr(machine, "branch", None)
    return machine.table is not None and branch is not None and machine.table.full_name in branch.rows


def vaults_with_backups(machine):
    return [vault for vault in getattr(machine, "vaults", ()) if vault.kept and machine.table is not None]


def configuration(checks, is_paused):
    fields = {"unique_indexes": checks.is_unique and ["u"], "schema": checks.schema}
    return {"expiry": {"index": "at", "paused": is_paused}} | {name: value for name, value in fields.items() if value}


def read_configuration(name):
    return reql_table(name).config().pluck("unique_indexes", "expiry", "schema")


class ConstraintRules(Machine):
    """Combines only with the groups that write no rows of their own to the server; see `runner.BESIDE_CONSTRAINTS`.

    past_checks: by log index. copies: the `Checks` of each copy of the table.
    """

    share = 0.1
    table = None
    checks = Checks()
    is_paused = False
    has_branched = False

    def __init__(self, server):
        super().__init__(server)
        self.past_checks, self.copies = {}, {}

    def commit(self, query=None):
        super().commit(query)
        self.past_checks[self.model.snapshots[-1].log_index] = self.checks

    def begin_constraints(self):
        if self.table is None:
            self.log("create a.c, with a unique index on u and expiry by at")
            self.table, self.pasts = Table(self.model.databases[0], "c"), []
            self.model.all_tables.append(self.table)
            self.rows = reql_table(self.table.full_name)
            self.server.run(r.db(self.table.database).table_create("c"))
            self.server.run(self.rows.index_create("u", unique=True))
            self.server.run(self.rows.index_create("at", r.epoch_time(r.row["at"])))
            self.server.run(self.rows.config().update({"expiry": {"index": "at"}}))
            self.write_rows([{"id": key, "u": key, "at": FUTURE} for key in KEYS[:2]])
        return self.table.rows

    def settle(self, rows):
        """Sets the model's rows, once expiry has deleted those that are due."""
        if not self.is_paused:
            due = [key for key, row in rows.items() if row["at"] == PAST]
            self.server.wait_for(self.rows.get_all(r.args(due)).is_empty())
            rows = {key: row for key, row in rows.items() if key not in due}
        self.table.rows = rows
        self.commit()
        self.pasts.append((f"index:{self.model.snapshots[-1].log_index}", rows, self.checks))

    def allows(self, rows):
        return self.checks.allow(rows)

    def since_now(self):
        self.commit()  # so that the period has no earlier change to a vault, which an undo would have to list
        return time_text(self.model.snapshots[-1].time_ms + 1)

    def write_rows(self, new):
        rows, errors = self.table.rows, 0
        for row in new:
            if self.allows(rows | {row["id"]: row}):
                rows = rows | {row["id"]: row}
            else:
                errors += 1
        result = self.server.run(self.rows.insert(new, conflict="replace"))
        require_equal(result["errors"], errors, "unique", "rows refused")
        self.settle(rows)

    def choose_rows(self, times):
        count = self.choose([1, 2, 3])
        return [{"id": self.choose(KEYS), "u": self.choose(VALUES), "at": self.choose(times)} for _ in range(count)]

    @step(weight=3)
    def write_constrained(self):
        """With a row that is due, the outcome of later rows would depend on where the batch ends."""
        self.begin_constraints()
        new = self.choose_rows([FUTURE])
        new[-1]["at"] = self.choose([FUTURE, FUTURE, PAST])
        self.log(f"write {new} to a.c")
        self.write_rows(new)

    @step(weight=2)
    def write_constrained_atomically(self):
        before, new = self.begin_constraints(), self.choose_rows([FUTURE])
        self.log(f"atomically write {new} to a.c")
        try:
            self.server.run(self.rows.insert(new, conflict="replace"), atomic=True)
        except ReqlOpFailedError as error:
            require(not self.allows(before | by_key(new)), "unique", error.message)
        else:
            require(self.allows(before | by_key(new)), "unique", "an atomic query wrote a duplicate")
            self.settle(before | by_key(new))

    @step()
    def toggle_unique(self):
        rows = self.begin_constraints()
        self.log(f"set the uniqueness of a.c to {not self.checks.is_unique}")
        result = self.server.run(self.rows.config().update({"unique_indexes": [] if self.checks.is_unique else ["u"]}))
        require_equal(bool(result["errors"]), clashes(rows), "unique", f"the outcome {result}")
        if not result["errors"]:
            self.checks = self.checks._replace(is_unique=not self.checks.is_unique)
        self.settle(rows)

    @step(weight=3)
    def change_schema(self):
        """Requests two schemas and none, in any order, and tries to write each forbidden value."""
        self.begin_constraints()
        choices, first = [self.choose(VALUES[:2]), self.choose(VALUES[2:]), None], self.choose(range(3))
        for banned in choices[first:] + choices[:first]:
            checks, rows = self.checks._replace(banned=banned), self.table.rows
            self.log(f"set the schema of a.c to {checks.schema}")
            result = self.server.run(self.rows.config().update({"schema": checks.schema}))
            require_equal(not result["errors"], checks.allow(rows), "schema", f"the outcome {result}")
            if not result["errors"]:
                self.checks = checks
            self.settle(rows)
            self.write_rows([{"id": self.choose(KEYS), "u": banned or 0, "at": FUTURE}])

    @step(weight=2)
    def toggle_expiry(self):
        rows = self.begin_constraints()
        self.is_paused = not self.is_paused
        self.log(f"{'pause' if self.is_paused else 'resume'} the expiry of a.c")
        self.server.run(self.rows.config().update({"expiry": {"paused": self.is_paused}}))
        self.settle(rows)

    @step(weight=2, when=has_constrained_rows)
    def undo_deletion_after_reuse(self):
        old, since = self.choose(self.table.rows.values()), self.since_now()
        self.log(f"delete {old} from a.c, write another row, and undo the deletion")
        self.server.run(self.rows.get(old["id"]).delete())
        self.settle({key: row for key, row in self.table.rows.items() if row is not old})
        until = time_text(self.model.snapshots[-1].time_ms)
        other = self.choose([key for key in KEYS if key != old["id"]])
        self.write_rows([{"id": other, "u": self.choose([old["u"], *VALUES]), "at": FUTURE}])
        rows = self.table.rows | {old["id"]: old}
        request = {"user": "admin", "since": since, "until": until, "atomic": self.choose([None, False, True])}
        for dry_run in (True, False):
            done = self.server.job("undos", request | {"dry_run": dry_run})
            require_equal(done["inserted"], int(self.allows(rows)), "unique", "rows that the undo restores")
        self.settle(rows if self.allows(rows) else self.table.rows)

    @step(when=lambda self: self.table is not None and not self.is_paused and len(KEYS) not in self.table.rows)
    def undo_expiry(self):
        row, since = {"id": len(KEYS), "u": len(VALUES), "at": PAST}, self.since_now()
        self.log(f"let {row} expire in a.c, and undo that")
        self.write_rows([row])
        done = self.server.job("undos", {"user": "(expiry)", "since": since})
        require("pauses row expiry" in str(done["warnings"]), "expiry", "the undo does not say that it pauses expiry")
        self.is_paused = True
        self.settle(self.table.rows | {row["id"]: row})

    @step(when=lambda self: self.table is not None)
    def restore_constrained_table(self):
        target, rows, self.checks = self.choose(self.pasts)
        if not self.has_branched:  # once, since it starts a server
            self.has_branched = True
            self.check_constrained_branch(target, rows)
        self.log(f"restore a.c in place to {target}")
        row = self.server.job("restores", {"table": self.table.full_name, "to": target, "replace": True})
        is_copy = not ({"rewritten", "unchanged"} & row.keys())
        self.is_paused |= is_copy or any(one != self.table.rows.get(key) for key, one in rows.items())
        self.settle(rows)

    def check_constrained_branch(self, target, rows):
        self.log(f"write a.c in a branch at {target}")
        name, new = f"{self.prefix}_constrained", {"id": -1, "u": 0, "at": FUTURE}
        port = self.server.run(r.branch_create(name, at=target))["port"]
        with r.connect("127.0.0.1", port, timeout=DEADLINE_S) as branch:
            require_equal(by_key(self.rows.run(branch)), rows, "branch-wrong-rows", "a.c in the branch")
            require(self.rows.config()["expiry"]["paused"].run(branch), "expiry", "it runs in the branch")
            errors = self.rows.insert(new).run(branch)["errors"]
            require_equal(errors, int(not self.allows(rows | by_key([new]))), "unique", "rows refused in the branch")
        self.server.run(SYSTEM.table("branches").get(name).delete())

    @step(when=lambda self: self.table is not None)
    def restore_constrained_rows(self):
        target, past, _ = self.choose(self.pasts)
        keys = sorted({self.choose(KEYS), self.choose(KEYS)})
        self.log(f"restore the keys {keys} of a.c to {target}")
        rows = self.table.rows | {key: past[key] for key in keys if key in past}
        try:
            self.server.repair("restores", {"table": self.table.full_name, "to": target, "keys": keys})
        except JobFailed as error:
            require(not self.allows(rows), "restore-failed", str(error))
        else:
            require(self.allows(rows), "unique", "a restore wrote a duplicate")
            self.settle(rows)

    # -- with the other groups

    @step(weight=4, when=lambda self: hasattr(self, "erase") and has_constrained_rows(self))
    def erase_constrained_row(self):
        """Its unique key is free afterwards, also in any past state that is restored."""
        old = self.choose(self.table.rows.values())
        self.log(f"erase {old} in a.c, and give its key to another row")
        self.server.repair("erasures", {"table": self.table.full_name, "key": old["id"], "copies": False})
        self.forget_row({self.table}, old["id"])
        other = self.choose([key for key in KEYS if key != old["id"]])
        self.write_rows([{"id": other, "u": old["u"], "at": FUTURE}])

    @step(weight=4, when=vaults_with_backups)
    def restore_constrained_from_vault(self):
        vault, name = self.choose(vaults_with_backups(self)), self.table.full_name
        pasts = [one for one in self.model.snapshots if name in one.tables and one.time_ms > vault.since_ms]
        snapshot = self.choose_snapshot(pasts or self.model.snapshots[-1:])
        target = self.choose_target(snapshot) if pasts else "latest"
        self.restore_copy(vault, replace(snapshot, tables={name: snapshot.tables[name]}), target)

    def restore_copy(self, vault, snapshot, target):
        super().restore_copy(vault, snapshot, target)
        copy = self.model.all_tables[-1]
        if self.table is not None and copy.source in (self.table, *self.copies):
            self.copies[copy] = self.copies.get(copy.source, self.past_checks[snapshot.log_index])

    def expect_fresh_branch(self):
        super().expect_fresh_branch()
        self.checks_in_branch = self.past_checks[(self.branch.snapshot or self.model.snapshots[-1]).log_index]

    @step(weight=4, when=is_in_branch)
    def write_constrained_in_branch(self):
        name = self.table.full_name
        config = self.run_in_branch(read_configuration(name))
        require_equal(
            config, configuration(self.checks_in_branch, is_paused=True), "constraints-changed", "a.c in the branch"
        )
        rows = self.branch.rows[name]
        new = {"id": -1, "u": self.choose([*(row["u"] for row in rows.values()), *VALUES]), "at": PAST}
        self.log(f"in the branch: write {new} to a.c")
        is_refused = not self.checks_in_branch.allow(rows | by_key([new]))
        errors = self.run_in_branch(self.rows.insert(new, conflict="replace"))["errors"]
        require_equal(errors, int(is_refused), "unique", "rows refused in the branch")
        self.branch.rows[name] = rows if is_refused else rows | by_key([new])
        self.check_branch()

    def check_state(self):
        super().check_state()
        if self.table is None:
            return
        expected = {copy.full_name: configuration(checks, is_paused=True) for copy, checks in self.copies.items()}
        expected[self.table.full_name] = configuration(self.checks, self.is_paused)
        actual = self.server.run(r.expr({name: read_configuration(name) for name in expected}))
        require_equal(actual, expected, "constraints-changed", "the configurations of a.c and its copies")
        paused = sorted(name for name, config in expected.items() if config["expiry"]["paused"])
        issues = {issue["type"]: issue["info"] for issue in self.server.run(SYSTEM.table("current_issues"))}
        require_equal(issues.get("expiry_paused", {}).get("tables", []), paused, "expiry", "tables with paused expiry")
        require(
            not issues.keys() & {"constraint_lost", "unique_violated", "schema_violated"},
            "constraints-changed",
            f"issues: {issues}",
        )
