"""Erasures and purges among copies of copies, renames and reused names, against a model of where each row went.

A purge ends the history on which other rules rely, so this group runs alone, with a database and a model of its own.
"""

from dataclasses import dataclass, field

from rethinkdb import r

from integration.backup.stateful.machine import Machine, by_key, read_tables, step
from integration.backup.stateful.oracle import require, require_equal
from integration.backup.stateful.server import SYSTEM

NAMES = ("a", "b", "c", "d")
KEYS = tuple(range(6))


@dataclass(eq=False)
class Holder:
    """A table as users think of it.

    upstream: by key, every table from which it may ever have received that key. An erasure there may reach it.
    """

    name: str
    rows: dict[int, Row] = field(default_factory=dict)
    upstream: dict[int, set[Holder]] = field(default_factory=lambda: {key: set() for key in KEYS})
    is_dropped: bool = False

    def __repr__(self):
        return f"{self.name}{' (dropped)' * self.is_dropped}"


@dataclass(frozen=True)
class Row:
    """trail: the tables through which it went, in order. An erasure in any of them must reach it."""

    value: str
    trail: tuple[Holder, ...]


@dataclass
class Past:
    """The tables and their rows at a log index, by name."""

    log_index: int
    tables: dict[str, tuple[Holder, dict[int, Row]]]


def values(rows):
    return {key: {"id": key, "value": row.value} for key, row in rows.items()}


def has_free_name(machine):
    return len(machine.live) < len(NAMES)


class LineageRules(Machine):
    live = ()

    def set_up(self):
        self.database = f"{self.prefix}_lineage"
        self.live, self.pasts = {}, []
        self.server.run(r.db_create(self.database))
        self.create()
        self.create()

    def clean_up(self):
        self.server.run(r.db_drop(self.database))

    def check_state(self):
        expected = {f"{self.database}.{name}": values(table.rows) for name, table in self.live.items()}
        require_equal(read_tables(self.server.run, [self.database]), expected, "unexpected-change", "tables differ")

    def remember(self):
        log_index = self.server.run(SYSTEM.table("recovery_targets").get("latest")["log_index"])
        self.pasts.append(Past(log_index, {name: (table, dict(table.rows)) for name, table in self.live.items()}))

    def free_name(self):
        return self.choose(name for name in NAMES if name not in self.live)

    @step(when=has_free_name)
    def create(self):
        table = Holder(self.free_name())
        self.log(f"create {table}")
        table.rows = {key: Row(self.new_name("value"), (table,)) for key in KEYS}
        self.server.run(r.db(self.database).table_create(table.name))
        self.server.run(r.db(self.database).table(table.name).insert(list(values(table.rows).values())))
        self.live[table.name] = table
        self.remember()

    @step(when=has_free_name)
    def rename(self):
        table, name = self.choose(self.live.values()), self.free_name()
        self.log(f"rename {table} to {name}")
        self.server.run(r.db(self.database).table(table.name).config().update({"name": name}))
        self.live[name] = self.live.pop(table.name)
        table.name = name
        self.remember()

    @step(when=lambda self: len(self.live) > 1)
    def drop(self):
        table = self.live.pop(self.choose(self.live))
        self.log(f"drop {table}")
        self.server.run(r.db(self.database).table_drop(table.name))
        table.is_dropped = True
        self.remember()

    @step(weight=4)
    def copy_table(self):
        """To a free name, or in place of any table. Under its own name, a dropped table is undropped."""
        past, name, source, rows = self.choose_past()
        target = self.choose([*(one for one in NAMES if one not in self.live), *NAMES])
        if name == target and name not in self.live and source.is_dropped:
            table, source.name, source.is_dropped = source, name, False
        else:
            table = self.live.get(target) or Holder(target)
        self.restore(past, name, table, replace=True)
        self.live[target], table.rows = table, {}
        self.receive(table, source, rows, KEYS)

    @step(weight=2)
    def copy_rows(self):
        past, name, source, rows = self.choose_past()
        table, keys = self.choose(self.live.values()), sorted({self.choose(KEYS), self.choose(KEYS)})
        self.restore(past, name, table, keys=keys)
        self.receive(table, source, rows, rows.keys() & keys)

    def choose_past(self):
        past = self.choose([self.pasts[-1]] * len(self.pasts) + self.pasts)
        name, (table, rows) = self.choose(reversed(past.tables.items()))
        return past, name, table, rows

    def restore(self, past, name, table, **fields):
        self.log(f"restore {name} at {past.log_index} as {table.name}: {fields}")
        source, target = (f"{self.database}.{one}" for one in (name, table.name))
        renamed = {} if source == target else {"as": {source: target}}
        self.server.repair("restores", {"to": f"index:{past.log_index}", "table": source, **renamed, **fields})

    def receive(self, table, source, rows, keys):
        for key in keys:
            table.upstream[key] |= {source, *source.upstream[key]}
            if key in rows:
                table.rows[key] = Row(rows[key].value, (*rows[key].trail, table))
        self.remember()

    @step(weight=4)
    def erase_with_lineage(self):
        table, keys = self.choose(self.live.values()), sorted({self.choose(KEYS), self.choose(KEYS)})
        has_copies, is_purge = self.choose([True, True, True, False]), self.choose([False] * 5 + [True])
        self.log(f"erase {keys} in {table}: copies={has_copies}, purge={is_purge}")
        request = {"table": f"{self.database}.{table.name}", "keys": keys, "copies": has_copies, "purge": is_purge}
        done = self.server.repair("erasures", request)
        for key, count in zip(keys, done["versions"], strict=True):
            self.check_report(done, table, key, count)

        def compare(holder, rows, actual, where):
            """Checks a table's rows, and removes from the model those that the erasure took."""
            for key, row in list(rows.items()):
                is_reached = key in keys and (holder is table or (has_copies and table in holder.upstream[key]))
                must_go = is_reached and (holder is table or table in row.trail)
                may_go = is_reached or (key in keys and holder.is_dropped)
                if key in actual:
                    require(not must_go, "erasure-missed", f"{holder} {where} has {key}, which went {row.trail}")
                else:
                    require(may_go, "erasure-excess", f"{holder} {where} lost {key}, which went {row.trail}")
                    del rows[key]
            require_equal(actual, values(rows), "erasure-rows", f"{holder} {where}")

        for name, holder in self.live.items():
            compare(holder, holder.rows, self.read(name), "now")
        self.pasts = [] if is_purge else self.pasts[-3:]  # each costs a rebuild per table
        for past in self.pasts:
            for name, (holder, rows) in past.tables.items():
                compare(holder, rows, self.read(name, at=f"index:{past.log_index}"), f"at {past.log_index}")
        self.remember()

    def check_report(self, done, table, key, count):
        """A live table from which the row came directly is either erased too, or named."""
        if (row := table.rows.get(key)) is None:
            return
        require(count > 0, "erasure-count", f"no version of {key} was counted")
        source = next((one for one in reversed(row.trail) if one is not table), None)
        if source is not None and not source.is_dropped:
            told = [*(one["table"] for one in done["tables"]), *(text.split()[0] for text in done["warnings"])]
            require(f"{self.database}.{source.name}" in told, "erasure-silent", f"{source} is not in {told}")

    def read(self, name, **options):
        return by_key(self.server.run(r.db(self.database).table(name).coerce_to("array"), **options))
