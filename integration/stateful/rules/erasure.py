"""Erasure: a row vanishes from the model's whole past, so that every other rule checks that it never returns."""

from integration.stateful.machine import Machine, step
from integration.stateful.operations import KEYS
from integration.stateful.oracle import ADMIN, Query, count_changes, require_equal


class ErasureRules(Machine):
    share = 0.3

    @step(weight=6)
    def erase(self):
        model, key = self.model, self.choose(KEYS)
        name = self.choose([self.choose_table().full_name, *(table.full_name for table in model.all_tables)])
        tables = {table for table in model.all_tables if table.full_name == name}
        has_copies = not any(table.has_mixed_rows for table in model.all_tables) and self.choose([True, False])
        while has_copies and (copies := {one for one in model.all_tables if one.source in tables} - tables):
            tables |= copies
        self.log(f"erase key {key} in {name}{'' if has_copies else ', but not in its copies'}")
        done = self.server.job("erasures", {"table": name, "key": key, "copies": has_copies})
        live = {table.full_name: int(key in table.rows) for table in tables if not table.is_dropped}
        reported = {one["table"]: one["rows"] for one in done["tables"] if not one["is_dropped"]}
        require_equal(reported, live, "erasure-tables", "the tables and their rows")
        self.forget_row(tables, key)
        self.commit(Query(ADMIN, is_single=False))

    def forget_row(self, tables, key):
        super().forget_row(tables, key)
        for table in tables:
            table.rows.pop(key, None)
            table.writes = [write for write in table.writes if write.key != key]
        for snapshot in self.model.snapshots:
            for state in snapshot.tables.values():
                if state.table in tables:
                    state.rows.pop(key, None)
        for query in self.model.queries:
            kept = [write for write in query.writes if write.table not in tables or write.key != key]
            counts = count_changes((write.before, write.after) for write in query.writes)
            if kept != query.writes and counts["inserted"] and counts["inserted"] < len(query.writes):
                query.is_single = False  # the log says how many rows were new, but not which
            query.writes = kept
