"""Atomic queries: several writes take effect together or not at all, and so does their undo."""

from rethinkdb import r
from rethinkdb.errors import ReqlRuntimeError

from integration.backup.stateful.machine import reql_table, step
from integration.backup.stateful.operations import DELETE, INSERT, KEYS, REPEATABLE, bursts, to_reql
from integration.backup.stateful.oracle import ADMIN, USERS, Origin, Query, require, require_equal
from integration.backup.stateful.rules.undo import UndoRules


class AtomicRules(UndoRules):
    """The queries are not `is_single`, so the rules of ordinary undos, which work field by field, leave them alone."""

    @step(weight=3)
    def write_atomically(self):
        user = self.choose([ADMIN, *USERS])
        operations = [*REPEATABLE * 2, INSERT, DELETE]
        writes = [(self.choose(self.model.tables), self.choose(KEYS), self.choose(operations)) for _ in range(3)]
        self.run_atomically(user, writes, fails=self.choose([False, False, False, True]))

    @step(weight=2)
    def undo_atomic_query(self):
        """Without later writes it is reverted. With them, its counters are all reverted or all kept."""
        tables = [table for table in self.model.tables if not table.is_append_only]
        rows = [(table, key) for table in tables for key in table.rows][:3]
        if not rows:
            return
        query = self.run_atomically(ADMIN, [(table, key, REPEATABLE[0]) for table, key in rows])
        [query_id] = [
            line["query"] for line in self.list_writes({"each": True}) if self.query_at(line["time"]) is query
        ]
        table, key = self.choose(rows)
        known = len(table.writes)
        for operation in self.choose([(), self.draw(bursts)]):
            self.run_write(ADMIN, table, (key,), operation)
        has_conflict = any(_counter(write.before) != _counter(write.after) for write in table.writes[known:])
        expected = {name: dict(rows) for name, rows in self.model.rows.items()}
        for write in () if has_conflict else query.writes:
            row = write.table.rows[write.key]
            expected[write.table.full_name][write.key] = {**row, "n": write.before["n"]}
        self.log(f"undo {query}")
        done = self.server.job("undos", {"queries": [query_id]})
        require_equal(done["kept"], [query_id] * has_conflict, "undo-unit", "the queries that were kept")
        require_equal(self.read_tables(), expected, "undo-unit", "rows after the undo")
        self.record(Query(ADMIN, Origin.UNDO, is_single=False, targets=frozenset([query])), expected)

    def run_atomically(self, user, writes, fails=False):
        """Runs (table, key, operation) triples as one query. Returns it, or None if it was aborted."""
        self.log(f"{user}: atomically {[(table, key, one.text) for table, key, one in writes]}{', fail' * fails}")
        rows, must_abort, may_abort = {}, fails, False
        for table, key, operation in writes:
            row = rows.get((table, key), table.rows.get(key))
            permissions = self.model.permissions(user, table)
            must_abort |= "write" not in permissions or (
                row is not None and (operation is INSERT or table.is_append_only)
            )
            may_abort |= "read" not in permissions
            rows[table, key] = operation.apply(key, row)
        terms = [to_reql(operation, reql_table(table.full_name), (key,)) for table, key, operation in writes]
        try:
            self.server.run(r.expr([*terms, r.error("abort") if fails else None]), user, atomic=True)
        except ReqlRuntimeError as error:
            require(must_abort or may_abort, "atomic-abort", error.message)
            return None
        require(not must_abort, "atomic-error", "the query committed despite an error")
        query = Query(user, is_single=False)
        for (table, key), row in rows.items():
            table.write(query, key, row)
        if query.writes:
            self.commit(query)
        return query


def _counter(row):
    return None if row is None else row["n"]
