"""Erasure: a row vanishes from the model's whole past, so that every other rule checks that it never returns."""

from integration.backup.stateful.machine import Machine, step
from integration.backup.stateful.operations import KEYS
from integration.backup.stateful.oracle import ADMIN, Query, count_changes, require_equal


class ErasureRules(Machine):
    share = 0.3

    @step(weight=6)
    def erase(self):
        model, key = self.model, self.choose(KEYS)
        names = [self.choose_table().full_name, *(table.full_name for table in model.all_tables)]
        is_mixed = any(table.has_mixed_rows for table in model.all_tables)  # `rules/lineage` models such tables
        copy_names = {table.full_name for table in model.all_tables if table.source is not None}
        if not (names := [name for name in names if not (is_mixed and name in copy_names)]):
            return
        name, has_copies = self.choose(names), not is_mixed and self.choose([True, False])
        tables = {table for table in model.all_tables if table.full_name == name}
        if (table := model.table_named(name)) or len(tables) == 1:
            tables |= self.relatives(table or next(iter(tables)), has_copies)
        self.log(f"erase key {key} in {name}{'' if has_copies else ', but not in its copies'}")
        is_known = any(table.writes_to(key) for table in tables) or None  # it may have been erased before
        done = self.server.repair("erasures", {"table": name, "key": key, "copies": has_copies}, is_complete=is_known)
        live = {table.full_name: int(key in table.rows) for table in tables if not table.is_dropped}
        reported = {one["table"]: one["rows"] for one in done["tables"] if not one["is_dropped"]}
        require_equal(reported, live, "erasure-tables", "the tables and their rows")
        self.forget_row(tables, key)
        self.commit(Query(ADMIN, is_single=False))

    def relatives(self, table, has_copies):
        """The table with its copies, and the dropped tables that it came from."""
        found = {table}
        while has_copies and (copies := {one for one in self.model.all_tables if one.source in found} - found):
            found |= copies
        while (table := table.source) is not None and table.is_dropped:
            found.add(table)
        return found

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
