"""Selections that are empty, mistyped or ambiguous, and repairs during a purge. None changes what it did not name."""

from uuid import uuid4

from rethinkdb import r

from integration.backup.stateful.machine import reql_table, step
from integration.backup.stateful.operations import INSERT, KEYS
from integration.backup.stateful.oracle import ADMIN, Query, Table, Violation, require, require_equal
from integration.backup.stateful.rules.undo import UndoRules, undoable
from integration.backup.stateful.server import SYSTEM, JobFailed

EMPTY = [{"tables": []}, {"table": None}, {"table": ""}, {"keys": []}, {"key": None}]


class SelectionRules(UndoRules):
    share = 0.3

    def refused(self, run, *arguments):
        """`check_state` then finds any change."""
        self.log(f"{arguments} is refused")
        try:
            row = run(*arguments)
        except JobFailed as error:
            return str(error)
        raise Violation("selection", f"{arguments} succeeded: {row}")

    @step(weight=2, when=undoable)
    def repair_with_an_empty_selector(self):
        name, past = self.choose_table().full_name, self.choose_target(self.choose_snapshot())
        kind, request = self.choose(
            [
                ("restores", {"to": past, "replace": True, "table": name}),
                ("undos", self.select_queries().request),
                ("erasures", {"table": name, "key": KEYS[0]}),
            ]
        )
        selector = self.choose(EMPTY[kind == "erasures" :])
        require("is empty" in self.refused(self.server.job, kind, request | selector), "selection", "no reason")

    @step(weight=2, when=undoable)
    def repair_with_a_mistyped_name(self):
        name, past = self.choose_table().full_name, self.choose_target(self.model.snapshots[-1])
        undo, key = self.select_queries().request, str(KEYS[0])
        self.refused(
            self.server.job,
            *self.choose(
                [
                    ("restores", {"to": past, "replace": True, "table": f"{name}x"}),
                    ("restores", {"to": past, "table": name, "key": key}),
                    ("undos", undo | {"table": f"{name}x"}),
                    ("undos", undo | {"table": name, "key": key}),
                    ("undos", undo | {"only_fields": ["flagg"]}),
                    ("erasures", {"table": f"{name}x", "key": KEYS[0]}),
                    ("erasures", {"table": name, "key": key}),
                ]
            ),
        )
        self.commit(Query(ADMIN, is_single=False))

    @step()
    def repair_with_an_ambiguous_key(self):
        """The table exists only during this step, so that the other rules know only the usual keys."""
        database = self.model.databases[0]
        table = Table(database, self.new_name("typed"))
        name, rows = table.full_name, [{"id": 7}, {"id": "7"}, {"id": "8"}]
        self.server.run(r.db(database).table_create(table.name))
        self.server.run(reql_table(name).insert(rows))
        [line] = self.server.run(SYSTEM.table("writes").get(["-1h", "latest", {"table": name}]))["writes"][:1]
        command = self.choose(
            [
                ("erase", name),
                ("undo", line["query"], "--key"),
                ("restore", "--to", "latest", "--table", name, "--key"),
                ("writes", name, "--key"),
            ]
        )
        require("ambiguous" in self.refused(self.server.cli, *command, 7), "selection", "no reason")
        reason = "none of the given" if command[0] == "undo" else "no version"
        require(reason in self.refused(self.server.cli, *command, 9), "selection", "no reason")
        self.server.cli(*command, 8)
        expected = rows[: 2 if command[0] in ("erase", "undo") else 3]
        require_equal(self.server.run(reql_table(name).order_by("id")), expected, "selection", f"rows after {command}")
        self.server.run(r.db(database).table_drop(table.name))
        self.commit(Query(ADMIN, is_single=False))


class PurgeRules(UndoRules):
    """A purge deletes the history that the other groups rely on, so it is the last step of its history."""

    is_purged = False

    def finish(self):
        super().finish()
        table, past = self.choose_table(), self.choose_snapshot()
        name, is_dropped = table.full_name, self.choose([True, False])
        self.run_write(ADMIN, table, KEYS, INSERT)
        deletion = self.server.run(SYSTEM.table("members")[0]["log"]["applied"])
        database = r.db(table.database)
        self.server.run(database.table_drop(table.name) if is_dropped else reql_table(name).get(KEYS[0]).delete())
        job_id, selection = str(uuid4()), {"dropped": True} if is_dropped else {"key": KEYS[0], "purge": True}
        self.log(f"purge {name} with {selection}, and repair it meanwhile")
        self.server.run(SYSTEM.table("erasures").insert({"id": job_id, "table": name, **selection}))
        purge = SYSTEM.table("erasures").get(job_id)
        self.server.wait_for(purge["log_index"].ne(None) | purge["finished"].ne(None))
        repairs = [
            ("restores", {"undrop": name}),
            ("restores", {"to": f"index:{deletion}", "table": name, "replace": True}),
            ("restores", {"to": self.choose_target(past), "database": table.database, "replace": True}),
            ("undos", {"query": str(deletion + 1)}),
        ]
        for _ in repairs:
            try:
                self.server.job(*self.choose(repairs))
            except JobFailed as error:
                self.log(f"it fails: {error}")
        self.server.wait_for(purge["finished"].ne(None))
        require_equal(self.server.run(purge["error"]), None, "purge", "its error")
        rows = self.read_tables().get(name, {})
        is_same_table = name not in past.tables or past.tables[name].table is table
        require(not is_same_table or not (rows if is_dropped else KEYS[0] in rows), "purge", f"{name} has {rows}")
        self.is_purged = True

    def check_state(self):
        if not self.is_purged:
            super().check_state()

    @step()
    def insert_rows(self):
        self.run_write(ADMIN, self.choose_table(), KEYS, INSERT)
