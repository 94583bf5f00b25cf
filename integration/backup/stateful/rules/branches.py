"""Branches: a writable copy of a point in time, optionally masked, that never affects its server."""

from dataclasses import dataclass

from rethinkdb import r

from integration import DEADLINE_S
from integration.backup.stateful.machine import Machine, read_tables, reql_table, step
from integration.backup.stateful.operations import DELETE, FLAG, KEYS, TOGGLE, to_reql
from integration.backup.stateful.oracle import Snapshot, count_changes, require, require_equal, row_pairs
from integration.backup.stateful.server import SYSTEM, JobFailed
from integration.kit.aging import PADDING_NAME

BRANCHES = SYSTEM.table("branches")
MASK_FORMS = ("{}", "[{}]", "{},", "[{} for _ in range(1)]", "r.expr([{}])")
"""Ways to write a query in a masking file."""


@dataclass
class Branch:
    """snapshot: its point in time, or None for the present. masked: the table whose flags are overwritten.

    first_rows: its rows at creation.
    """

    name: str
    snapshot: Snapshot | None
    masked: str | None
    rows: dict | None = None
    origins: dict | None = None  # the table of the server for each name
    first_rows: dict | None = None


class BranchRules(Machine):
    share = 0.06
    branch = None

    @step(weight=12, when=lambda self: self.branch is None)
    def create_branch(self):
        snapshot = self.choose([None, self.choose_snapshot()])
        source = snapshot or self.model.snapshots[-1]
        branch = Branch(self.new_name(f"{self.prefix}_branch"), snapshot, self.choose([None, *source.tables]))
        at = [] if snapshot is None else [f"index:{snapshot.log_index}"]
        self.log(f"create branch at {at or 'now'}")
        if branch.masked is None:
            result = self.server.run(BRANCHES.insert({"name": branch.name, **({"at": at[0]} if at else {})}))
            require(not result["errors"], "branch-failed", result.get("first_error"))
        elif not self.create_masked(branch, source.rows[branch.masked], ["--at", *at] if at else []):
            return
        self.branch = branch
        self.expect_fresh_branch()

    def create_masked(self, branch, rows, flags):
        """Returns whether there is a branch. A mask that fails for a row must prevent it."""
        must_fail = bool(rows) and self.choose([False, False, True])
        value = 'r.row["missing"]' if must_fail else '"masked"'
        table = 'r.db("{}").table("{}")'.format(*branch.masked.split("."))
        script = self.server.directory / "mask.py"
        script.write_text(self.choose(MASK_FORMS).format(f'{table}.update({{"{FLAG}": {value}}})') + "\n")
        self.log(f"  with the mask {script.read_text().strip()}")
        try:
            self.server.cli("branch", "create", branch.name, "--prepare", str(script), *flags)
        except JobFailed as error:
            require(must_fail, "branch-failed", str(error))
            require(self.server.run(BRANCHES.is_empty()), "branch-unmasked", "a failed mask left a branch")
            return False
        require(not must_fail, "branch-unmasked", "the branch was created although its mask failed")
        return True

    @step(weight=4, when=lambda self: self.branch is not None and self.branch.rows)
    def write_in_branch(self):
        """The write bypasses the hooks, which run in a branch too."""
        name, operation = self.choose(self.branch.rows), self.choose([DELETE, TOGGLE])
        self.log(f"in the branch: {operation.text} in {name}")
        write = to_reql(operation, reql_table(name), KEYS)
        write.optargs["ignore_write_hook"] = r.expr(True)
        self.run_in_branch(write)
        rows = {key: operation.apply(key, row) for key, row in self.branch.rows[name].items()}
        self.branch.rows[name] = {key: row for key, row in rows.items() if row is not None}
        self.check_branch()

    @step(weight=4, when=lambda self: self.branch is not None)
    def reset_branch(self):
        """If the masked table is gone, the reset must fail and leave the branch as it is."""
        self.log("reset the branch")
        branch = self.branch
        result = self.server.run(BRANCHES.get(branch.name).update({"reset": True}))
        if branch.masked in (None, *(branch.snapshot or self.model.snapshots[-1]).tables):
            require(not result["errors"], "branch-failed", result.get("first_error"))
            self.expect_fresh_branch()
        else:
            require(result["errors"], "branch-unmasked", "the reset succeeded although its mask failed")
            self.check_branch()

    def expect_fresh_branch(self):
        branch = self.branch
        branch.rows = (branch.snapshot or self.model.snapshots[-1]).rows
        if branch.masked is not None:
            branch.rows[branch.masked] = {
                key: row | {FLAG: "masked"} for key, row in branch.rows[branch.masked].items()
            }
        branch.first_rows = dict(branch.rows)
        branch.origins = {
            name: state.table for name, state in (branch.snapshot or self.model.snapshots[-1]).tables.items()
        }
        self.check_branch()

    @step(weight=6, when=lambda self: self.branch is not None)
    def diff_branch(self):
        """Its diff and its history both start with the masked rows."""
        branch = self.branch
        self.log("diff the branch")
        self.check_diff(None, branch.first_rows, branch.rows)
        made = self.server.run(BRANCHES.get(branch.name)["made"].to_iso8601())
        first_rows = read_tables(lambda query: self.run_in_branch(query, at=made), self.model.databases)
        require_equal(first_rows, branch.first_rows, "branch-wrong-rows", "tables at the creation of the branch")

    @step(weight=6, when=lambda self: self.branch is not None)
    def diff_two_branches(self):
        name = f"{self.branch.name}_other"
        self.log("diff the branch and a new one")
        result = self.server.run(BRANCHES.insert({"name": name}))
        require(not result["errors"], "branch-failed", result.get("first_error"))
        try:
            self.check_diff(name, self.branch.rows, self.model.rows)
        finally:
            self.server.run(BRANCHES.get(name).delete())

    def check_diff(self, other, first, second):
        """Each listed table has the right counts and rows, and the others are equal."""
        report = self.server.run(SYSTEM.table("branch_diffs").get([self.branch.name, other, {"samples": 100}]))
        is_withheld = other is not None and self.branch.masked is not None
        first, second = dict(first), dict(second)
        for table in (one for one in report["tables"] if one["after"] != PADDING_NAME):
            pairs = row_pairs(first.pop(table["before"], {}), second.pop(table["after"], {}))
            counts = count_changes(pairs)
            require_equal({name: table[name] for name in counts}, counts, "branch-diff", f"{table}")
            samples = [(sample["old_val"], sample["new_val"]) for sample in table["samples"]]
            expected = [] if is_withheld else [(old, new) for old, new in pairs if old != new]
            require_equal(samples, expected, "branch-diff", f"samples of {table}")
        require_equal(first, second, "branch-diff", f"the tables that are not in {report}")

    def run_in_branch(self, query, **options):
        port = self.server.run(BRANCHES.get(self.branch.name)["port"])
        with r.connect("127.0.0.1", port, timeout=DEADLINE_S) as connection:
            return query.run(connection, **options)

    def check_branch(self):
        actual = read_tables(self.run_in_branch, self.model.databases)
        require_equal(actual, self.branch.rows, "branch-wrong-rows", "tables in the branch")

    def forget_row(self, tables, key):
        super().forget_row(tables, key)
        if (branch := self.branch) is not None:
            for name in (name for name, origin in branch.origins.items() if origin in tables):
                branch.rows[name].pop(key, None)
                branch.first_rows[name].pop(key, None)
            self.check_branch()

    def clean_up(self):
        if self.branch is not None:
            self.server.run(BRANCHES.get(self.branch.name).delete())
        super().clean_up()
