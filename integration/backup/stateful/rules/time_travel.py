"""Reading the past: the run option `at`, `history` and `diff`."""

from itertools import groupby

from rethinkdb.errors import ReqlOpFailedError, ReqlPermissionError

from integration.backup.stateful.machine import Machine, by_key, reql_table, step
from integration.backup.stateful.operations import KEYS
from integration.backup.stateful.oracle import ADMIN, USERS, count_changes, require, require_equal
from integration.backup.stateful.server import SYSTEM
from integration.kit.aging import PADDING_NAME


class TimeTravelRules(Machine):
    @step(weight=3)
    def read_at(self):
        snapshot = self.choose_snapshot()
        self.check_read(self.choose(snapshot.tables), self.choose_target(snapshot), snapshot)

    @step(weight=2, when=lambda self: self.model.before_drop)
    def read_before_drop(self):
        name, snapshot = self.choose(self.model.before_drop.items())
        self.check_read(name, f"before-drop:{name}", snapshot)

    def check_read(self, name, target, snapshot):
        """The permissions of the present apply: nobody reads the past of a table that they may not read now."""
        user, state = self.choose([ADMIN, *USERS]), snapshot.tables[name]
        self.log(f"{user}: read {name} at {target}")
        may_read = "read" in self.model.permissions(user, state.table)
        try:
            rows = by_key(self.server.run(reql_table(name).coerce_to("array"), user, at=target))
        except ReqlPermissionError:
            is_plain = self.model.table_named(name) is state.table and not state.table.was_restored
            require(not (may_read and is_plain), "permission-lost", f"{user} could not read the past of {name}")
        except ReqlOpFailedError as error:
            require(False, "at-wrong-rows", error.message)  # noqa: FBT003
        else:
            require(may_read, "permission-gained", f"{user} read the past of {state.table}")
            require_equal(rows, state.rows, "at-wrong-rows", f"{name} at {target}")

    @step()
    def history(self):
        """The versions of a document include, in order, every state that it had under that table name."""
        table, key = self.choose_table(), self.choose(KEYS)
        self.log(f"history of key {key} in {table}")
        versions = self.server.run(SYSTEM.table("history").get([table.database, table.name, key]))["versions"]
        actual = _distinct(version["row"] for version in versions)
        bearers = [one for one in self.model.all_tables if table.full_name in (one.full_name, *one.former_names)]
        written = [write.after for one in bearers for write in one.writes_to(key)]
        require(all(row in (None, *written) for row in actual), "history", f"{actual} has rows that were never written")
        if bearers == [table] and not table.was_restored:
            require_equal(actual, _distinct(written), "history", "versions")
        else:
            named = [one.tables[table.full_name] for one in self.model.snapshots if table.full_name in one.tables]
            remaining = iter(actual)
            states = _distinct(state.rows[key] for state in named if key in state.rows and state.table is table)
            is_renamed = any(one.former_names for one in bearers)
            require(
                is_renamed or all(row in remaining for row in states), "history", f"{actual} lacks some of {states}"
            )

    @step()
    def diff(self):
        """Applying the differences to the first state yields the second."""
        first, second = sorted((self.choose_snapshot(), self.choose_snapshot()), key=lambda one: one.time_ms)
        targets = [self.choose_target(first), self.choose_target(second)]
        if first is second:
            targets[1] = targets[0]
        self.log(f"diff from {targets[0]} to {targets[1]}")
        found = self.server.run(SYSTEM.table("differences").get([*targets, {"rows": True}]))["tables"]
        found = [one for one in found if one["after"] != PADDING_NAME]
        tables = {name: rows for name, rows in first.rows.items() if name not in [one["before"] for one in found]}
        for one in found:
            rows = dict(first.rows.get(one["before"], {}))
            if None in (one["before"], one["after"]):  # of a table that came or went, rows are counted but not listed
                new_rows = second.rows.get(one["after"], {})
                counts = {"inserted": len(new_rows), "changed": 0, "deleted": len(rows)}
                require_equal({name: one[name] for name in counts}, counts, "diff", f"{one}")
                tables |= {} if one["after"] is None else {one["after"]: new_rows}
                continue
            pairs = [(change.get("old_val"), change.get("new_val")) for change in one["keys"]]
            require_equal({name: one[name] for name in count_changes([])}, count_changes(pairs), "diff", f"{one}")
            for change, (old, new) in zip(one["keys"], pairs, strict=True):
                require(old != new and old == rows.pop(change["key"], None), "diff", f"wrong old value in {one}")
                rows |= {} if new is None else {change["key"]: new}
            tables[one["after"]] = rows
        require_equal(tables, second.rows, "diff", f"the first state with the differences {found}")


def _distinct(values):
    return [value for value, _ in groupby(values)]
