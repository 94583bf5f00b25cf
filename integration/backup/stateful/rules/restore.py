"""Restores into the running server: in place, as a copy, of one document, and of a dropped table."""

from integration.backup.stateful.machine import Machine, step
from integration.backup.stateful.operations import KEYS
from integration.backup.stateful.oracle import (
    ADMIN,
    USERS,
    Origin,
    Query,
    Table,
    count_changes,
    require,
    require_equal,
    row_pairs,
)

MAX_TABLES = 6


def undroppable(machine):
    """The names whose newest drop removed a table that is still gone, and that no other table has taken."""
    model = machine.model
    return [
        name
        for name, snapshot in model.before_drop.items()
        if model.table_named(name) is None and (table := snapshot.tables[name].table).is_dropped
        if table.full_name == name
    ]


class RestoreRules(Machine):
    @step(weight=2)
    def restore_in_place(self):
        """Returns whether the table was replaced."""
        table = self.choose_table()
        state, request = self.choose_past_of(table)
        self.log(f"restore {table} in place to {request['to']}: {state.rows}")
        request |= {"replace": True}
        self.check_preview(request, row_pairs(table.rows, state.rows))
        row = self.server.job("restores", request)
        if "unchanged" in row:
            require_equal(table.rows, state.rows, "restore", "the rows of a table that was left in place")
            self.commit()
            return False
        if "rewritten" in row:
            self.record_restore(table, state.rows)
            return False
        self.model.note_drop(table)
        table.is_append_only, table.was_restored = state.is_append_only, True
        self.record_restore(table, state.rows)
        return True

    @step(when=lambda self: len(self.model.tables) < MAX_TABLES)
    def restore_as_copy(self):
        snapshot = self.choose_snapshot()
        name, state = self.choose(snapshot.tables.items())
        copy = Table(
            state.table.database, self.new_name("copy"), is_append_only=state.is_append_only, source=state.table
        )
        request = {"to": self.choose_target(snapshot), "table": name, "as": {name: copy.full_name}}
        self.log(f"restore {name} at {request['to']} as {copy}")
        self.check_preview(request, row_pairs({}, state.rows))
        self.server.job("restores", request)
        self.model.all_tables.append(copy)
        self.adopt_grants(copy, {user: self.model.permissions(user, state.table) for user in USERS})
        self.record_restore(copy, state.rows)

    @step()
    def restore_document(self):
        table, key = self.choose_table(), self.choose(KEYS)
        state, request = self.choose_past_of(table)
        self.log(f"restore key {key} of {table} to {request['to']}")
        request |= {"key": key}
        rows = table.rows | ({key: state.rows[key]} if key in state.rows else {})
        self.check_preview(request, row_pairs(table.rows, rows))
        self.server.repair("restores", request, is_complete=key in state.rows)
        self.record_restore(table, rows)

    @step(weight=4, when=undroppable)
    def undrop(self):
        name = self.choose(undroppable(self))
        table = self.model.before_drop[name].tables[name].table
        self.log(f"undrop {name}")
        self.check_preview({"undrop": name}, row_pairs({}, table.rows))
        self.server.job("restores", {"undrop": name})
        table.is_dropped, table.was_restored = False, True
        self.adopt_grants(table, {user: self.model.permissions(user, table) for user in USERS})
        self.record_restore(table, table.rows)

    def choose_past_of(self, table):
        """A state of the table under its present name, and the request that restores it."""
        name = table.full_name
        snapshots = [one for one in self.model.snapshots if name in one.tables and one.tables[name].table is table]
        snapshot = self.choose_snapshot(snapshots)
        return snapshot.tables[name], {"to": self.choose_target(snapshot), "table": name}

    def check_preview(self, request, *acceptable_pairs):
        [effect] = self.server.job("restores", request | {"dry_run": True})["effects"]
        acceptable = [count_changes(pairs) for pairs in acceptable_pairs]
        actual = {name: effect[name] for name in acceptable[0]}
        require(actual in acceptable, "restore-preview", f"the dry run counts {actual}, not {acceptable[0]}")
        require_equal(self.read_tables(), self.model.rows, "restore-preview", "the dry run changed rows")

    def record_restore(self, table, rows):
        query = Query(ADMIN, Origin.RESTORE, is_single=False)
        table.replace_rows(query, rows)
        self.commit(query)
