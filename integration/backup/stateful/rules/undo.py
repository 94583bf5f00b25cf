"""`writes` and `undo`: an operator finds queries in the list, previews their undo, and runs it."""

from collections import Counter
from dataclasses import dataclass, field

from integration.backup.stateful.machine import step, time_ms, time_text
from integration.backup.stateful.operations import COUNTER, FLAG, KEYS, bursts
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
from integration.backup.stateful.rules.clients import ClientRules
from integration.backup.stateful.server import SYSTEM, JobFailed
from integration.backup.stateful.undo_oracle import RowUndo
from integration.kit.aging import PADDING_NAME

COUNTS = ("inserted", "changed", "deleted")


@dataclass
class Undo:
    """A request, and the writes that it should revert: those of `targets`, in `table` and to `key` if these are set."""

    request: dict
    targets: list[Query]
    table: Table | None = None
    key: int | None = None
    user: str = ADMIN
    conflicts: list[dict] = field(default_factory=list)

    def covers(self, table, key):
        return self.table in (None, table) and self.key in (None, key)

    @property
    def is_complete(self):
        """None if that depends on whether a field's name matches, or on writes that cancel each other."""
        writes = [write for query in self.targets for write in query.writes if self.covers(write.table, write.key)]
        if dropped := [write for write in writes if write.table.is_dropped]:
            return False if len(dropped) == 1 else None
        return None if self.request.keys() & {"only_fields", "ignore_fields", "overwrite", "delta"} else True

    @property
    def tables(self):
        writes = [write for query in self.targets for write in query.writes if self.covers(write.table, write.key)]
        return {write.table for write in writes if not write.table.is_dropped}


def undoable(machine):
    return [query for query in machine.model.queries if query.is_single and query.writes]


class UndoRules(ClientRules):
    @step(weight=5)
    def undo_accident(self):
        """A user's write, more writes to the same rows, perhaps a new write hook, and then the undo of the first."""
        (user, keys), table, known = self.choose_writer(), self.choose_table(), len(self.model.queries)
        for operation in self.draw(bursts):
            self.run_write(user, table, keys, operation)
        if len(self.model.queries) > known:
            targets = self.model.queries[known : known + 1]
            if self.choose([False] * 7 + [True]):
                self.toggle_hook_of(table)
            request = {"queries": [self.list_each()[targets[0]]["query"]]}
            self.run_undo(Undo(request, targets, user=self.choose_user(targets)))

    @step()
    def undo_line_of_one_tenant(self):
        self.write_for_several_tenants()
        self.undo_line()

    @step(weight=3, when=undoable)
    def undo_queries(self):
        undo = self.select_queries()
        undo.request |= self.choose([{}] * 6 + [{"overwrite": [FLAG]}])
        self.run_undo(undo)

    @step(weight=2, when=lambda self: any(query.origin == Origin.UNDO for query in undoable(self)))
    def undo_an_undo(self):
        query = self.choose(query for query in reversed(undoable(self)) if query.origin == Origin.UNDO)
        self.run_undo(Undo({"queries": [self.list_each()[query]["query"]]}, [query], user=self.choose_user([query])))

    @step(weight=2)
    def undo_line(self):
        """The ID on a line of `writes` denotes exactly the writes that the line counts."""
        table = self.choose([None, self.choose_table(), self.choose_table()])
        key = None if table is None else self.choose([None, *KEYS])
        filters = {} if table is None else {"tables": [table.full_name]} | ({} if key is None else {"key": key})
        each = self.list_each(filters, table, key)
        self.log(f"list writes with {filters}")
        lines = [line for line in self.list_writes(filters) if self.query_at(line["time"]) in each]
        if not lines:
            return
        line = self.choose([max(lines, key=lambda line: line["queries"])] * len(lines) + lines)
        members = [query for query, single in each.items() if _belongs_to(single, line)]
        totals = {name: sum(each[query][name] for query in members) for name in ("queries", *COUNTS)}
        require_equal({name: line[name] for name in totals}, totals, "writes-line", f"totals of {line}")
        if table is None or all(len(query.tables) == 1 for query in members):
            undo = Undo({"queries": [line["query"]]}, members, key=key, user=self.choose_user(members))
            self.run_undo(undo, is_line=True)

    @step(when=lambda self: any(query.user != ADMIN for query in undoable(self)))
    def undo_all_of_user(self):
        first = self.choose(query for query in undoable(self) if query.user != ADMIN)
        targets = [query for query in self.model.queries if query.user == first.user and query.end_ms >= first.end_ms]
        if all(query.is_single for query in targets):
            request = {"user": first.user, "since": time_text(first.start_ms + 1)}
            request["until"] = time_text(self.model.snapshots[-1].time_ms)
            self.run_undo(Undo(request, [query for query in targets if query.writes], user=self.choose_user(targets)))

    @step(weight=2, when=lambda self: any(query.tags for query in undoable(self)))
    def undo_by_tag(self):
        """`writes` lists exactly the queries that have the tags, and an undo reverts those of a period."""
        first = self.choose(query for query in undoable(self) if query.tags)
        tags = self.choose([first.tags, *({name: value} for name, value in first.tags.items())])
        tagged = [query for query in undoable(self) if tags.items() <= query.tags.items()]
        self.log(f"list writes with the tags {tags}")
        listed = [(self.query_at(line["time"]), line["tags"]) for line in self.list_writes({"tags": tags})]
        require_equal(listed[::-1], [(query, query.tags) for query in tagged], "writes-listing", f"tags {tags}")
        request = {"tags": tags, "since": time_text(first.start_ms + 1)}
        request["until"] = time_text(self.model.snapshots[-1].time_ms)
        self.run_undo(Undo(request, [query for query in tagged if query.end_ms >= first.end_ms]))

    @step(when=undoable)
    def cancel_undo(self):
        """A cancelled undo may have written any part of its rows. Running it again completes it."""
        undo = self.select_queries()
        undo.user = ADMIN
        expected = self.preview(undo)
        self.log(f"start undo of {undo.targets}, cancel it, run it again")
        undos = SYSTEM.table("undos")
        [job_id] = self.server.run(undos.insert(undo.request))["generated_keys"]
        if self.choose([False, True]):
            self.server.wait_for(undos.get(job_id).do(lambda row: row["finished"].ne(None) | row["phase"].ne(None)))
        self.server.run(undos.get(job_id).delete())
        self.server.job("undos", undo.request, may_be_incomplete=True)
        self.record(Query(ADMIN, Origin.UNDO, is_single=False, targets=frozenset(undo.targets)), expected)

    @step(weight=2, when=undoable)
    def undo_into(self):
        """The rows as they would be go to a new or empty table. Nothing else changes."""
        undo = self.select_queries()
        if len({table for query in undo.targets for table in query.tables}) != 1 or not undo.tables:
            return
        [source] = undo.tables
        expected = self.preview(Undo(undo.request, undo.targets))[source.full_name]
        empty = [table for table in self.model.tables if not table.rows and table is not source]
        into = self.choose([*empty * 3, Table(source.database, self.new_name("into"))])
        is_new = into not in empty
        self.log(f"{undo.user}: undo {undo.targets} into {into}")
        needed = {"read", "write", "config"} if is_new or into.is_append_only else {"read", "write"}
        is_allowed = self.is_allowed(undo) and needed <= self.model.permissions(undo.user, into)
        try:
            self.server.job("undos", undo.request | {"into": into.full_name}, undo.user, may_be_incomplete=True)
        except JobFailed as error:
            require(not (is_allowed and is_new), "undo-refused", str(error))
            return
        require(is_allowed or self.is_allowed(undo, ignore_hooks=True), "undo-permission", "the undo was not refused")
        require(needed <= self.model.permissions(undo.user, into), "undo-permission", f"wrote to {into}")
        rows = self.read_tables()[into.full_name]
        require(all(expected.get(key) == row for key, row in rows.items()), "undo-into", f"{rows}, not of {expected}")
        changed = {key for key, row in expected.items() if row != source.rows.get(key)}
        require(changed <= set(rows), "undo-into", f"{rows} lacks rows of {expected}")
        if is_new:
            self.model.all_tables.append(into)
            self.adopt_grants(into, {user: self.model.permissions(user, source) for user in USERS})
        into.source, into.has_mixed_rows = source, not is_new
        query = Query(undo.user, Origin.RESTORE, is_single=False)
        into.replace_rows(query, rows)
        self.commit(query)

    # -- finding queries

    def list_writes(self, filters):
        """The lines of this history that count rows."""
        span = [time_text(self.model.snapshots[0].time_ms + 1), "latest", {**filters, "limit": 1000}]
        lines = self.server.run(SYSTEM.table("writes").get(span))["writes"]
        return [line for line in lines if any(line[name] for name in COUNTS) and PADDING_NAME not in line["tables"]]

    def query_at(self, time):
        found = [query for query in self.model.queries if query.start_ms < time_ms(time) <= query.end_ms]
        require(found, "writes-listing", f"a write is listed at {time}, when nothing was written")
        return found[0]

    def list_each(self, filters=None, table=None, key=None):
        """Checks `writes --each` against the model, and returns the line of each query."""
        lines = {}
        for line in self.list_writes({**(filters or {}), "each": True}):
            query = self.query_at(line["time"])
            if query.is_single:
                require(query not in lines, "writes-listing", f"{query} is listed as {lines.get(query)} and {line}")
                lines[query] = line
        for query in undoable(self):
            writes = [write for write in query.writes if table in (None, write.table) and key in (None, write.key)]
            require(query in lines or not writes, "writes-listing", f"{query} is not listed with {filters}")
            if table is None:
                require_equal(lines[query].get("tags", {}), query.tags, "writes-listing", f"the tags of {query}")
                expected = {"user": query.user, **count_changes((write.before, write.after) for write in writes)}
                require_equal({name: lines[query][name] for name in expected}, expected, "writes-listing", f"{query}")
            elif query in lines and not writes:
                names = {name for other in query.tables for name in (other.full_name, *other.former_names)}
                require(table.full_name in names, "writes-listing", f"{query} is listed with {filters}")
        return lines

    def select_queries(self):
        """One or a few queries, usually recent ones that other writes have followed."""
        lines, queries = self.list_each(), undoable(self)[::-1]
        weighted = [*queries[1:5] * 3, *queries]
        chosen = {self.choose(weighted) for _ in range(self.choose([1, 1, 1, 2, 3]))}
        targets = [query for query in queries if query in chosen]
        return Undo({"queries": [lines[query]["query"] for query in targets]}, targets, user=self.choose_user(targets))

    def choose_user(self, targets):
        return self.choose([ADMIN, ADMIN, *[targets[0].user] * 4, USERS[1]])

    # -- undoing them

    def is_allowed(self, undo, ignore_hooks=False):
        """Users may undo their own queries where they may read and write. Bypassing a write hook requires `config`."""
        if undo.user != ADMIN and any(query.user != undo.user for query in undo.targets):
            return False
        return all(
            {"read", "write", *(["config"] if table.is_append_only and not ignore_hooks else [])}
            <= self.model.permissions(undo.user, table)
            for table in undo.tables
        )

    def run_undo(self, undo, is_line=False):
        options = {name: value for name, value in undo.request.items() if name not in ("since", "until")}
        self.log(f"{undo.user}: undo {undo.targets} with {options}")
        if not self.is_allowed(undo):
            try:
                self.server.job("undos", undo.request, undo.user)
            except JobFailed:
                return
            require_equal(self.read_tables(), self.model.rows, "undo-permission", "an undo without permission wrote")
            return
        expected = self.preview(undo, is_line)
        done = self.server.repair("undos", undo.request, undo.user, undo.is_complete)
        require_equal(self.read_tables(), expected, "undo-preview", "the undo differs from its preview")
        require_equal(done["conflicts"], undo.conflicts, "undo-preview", "the conflicts differ from the preview")
        query = Query(undo.user, Origin.UNDO, targets=frozenset(undo.targets))
        self.record(query, expected)
        counts = count_changes((write.before, write.after) for write in query.writes)
        require_equal({name: done[name] for name in COUNTS}, counts, "undo-counts", "reported rows")
        by_table = Counter(write.table.full_name for write in query.writes)
        require_equal(done["changed_tables"], by_table, "undo-counts", "reported tables")
        if self.choose([False, True]):
            self.log("repeat that undo")
            self.server.job("undos", undo.request, undo.user, may_be_incomplete=True)
            require_equal(self.read_tables(), expected, "undo-repeated", "the second run changed rows")

    def preview(self, undo, is_line=False):
        """Runs the dry run and checks it against the model. Returns all tables as they should be after the undo."""
        plan = self.server.job("undos", undo.request | {"dry_run": True}, undo.user)
        if is_line:
            counted = sum(line["queries"] for line in plan["taken_back"])
            require_equal(counted, len(undo.targets), "undo-id", "queries that the ID of a line denotes")
        undo.conflicts = plan["conflicts"]
        tables = {name: dict(rows) for name, rows in self.model.rows.items()}
        for change in plan["returned"]:
            require(change["table"] in tables, "undo-preview", f"no table has the name in {change}")
            _apply(tables[change["table"]], change)
        for table in self.model.tables:
            for key in KEYS:
                listed = [
                    one["field"] for one in undo.conflicts if (one["table"], one["key"]) == (table.full_name, key)
                ]
                RowUndo(
                    table.writes_to(key),
                    frozenset(undo.targets if undo.covers(table, key) else ()),
                    tables[table.full_name].get(key),
                    frozenset(listed),
                    tuple(undo.request.get("overwrite", ())),
                    tuple(undo.request.get("delta", ())),
                    tuple(undo.request.get("only_fields", ())),
                    tuple(undo.request.get("ignore_fields", ())),
                ).check()
        counts = count_changes(pair for name in tables for pair in row_pairs(self.model.rows[name], tables[name]))
        require_equal({name: plan[name] for name in COUNTS}, counts, "undo-counts", "rows in the preview")
        return tables

    def record(self, query, tables):
        for table in self.model.tables:
            table.replace_rows(query, tables[table.full_name])
        self.commit(query)


class UndoOptionRules(UndoRules):
    """A group of its own, so that it can be left out for releases without these options."""

    @step(when=undoable)
    def undo_counter_by_difference(self):
        undo = self.select_queries()
        undo.request |= {"delta": [COUNTER]}
        self.run_undo(undo)

    @step(when=undoable)
    def undo_in_one_table(self):
        undo = self.select_queries()
        if undo.tables:
            undo.table = self.choose(table for table in self.model.tables if table in undo.tables)
            keys = {write.key for query in undo.targets for write in query.writes if write.table is undo.table}
            undo.key = self.choose([None, *sorted(keys)])
            undo.request |= {"table": undo.table.full_name} | ({} if undo.key is None else {"key": undo.key})
            self.run_undo(undo)


def _belongs_to(single, line):
    """Whether a line of `writes --each` is one of the queries that a grouped line summarizes."""
    is_alike = all(single[name] == line[name] for name in ("user", "address", "text")) and set(single["tables"]) <= set(
        line["tables"]
    )
    return is_alike and line["time"] <= single["time"] <= line["until"]


def _apply(rows, change):
    """Applies one entry of a dry run's `returned` list. A value that is left out does not exist."""
    key, name = change["key"], change["field"]
    if not name:
        rows.pop(key, None)
        rows |= {key: change["then"]} if "then" in change else {}
    else:
        row = {other: value for other, value in rows[key].items() if other != name}
        rows[key] = row | ({name: change["then"]} if "then" in change else {})
