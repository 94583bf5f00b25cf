"""What all rules share: the server, the model, the transcript and the invariants."""

import time
from collections.abc import Callable
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from itertools import count

from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine
from rethinkdb import r

from integration.backup.stateful.operations import KEYS, new_row
from integration.backup.stateful.oracle import ADMIN, USERS, Model, Query, Table, require, require_equal
from integration.backup.stateful.server import SYSTEM

EPOCH = datetime(1970, 1, 1, tzinfo=UTC)
ACCESS_LEVELS = {
    "writer": {"read": True, "write": True, "config": False},
    "owner": {"read": True, "write": True, "config": True},
    "reader": {"read": True, "write": False, "config": False},
    "denied": {"read": False, "write": False, "config": False},
}


@dataclass(frozen=True)
class Step:
    weight: int
    when: Callable


def step(weight=1, when=lambda machine: True):
    """Marks a method as a rule. weight: its relative frequency. when: whether it applies in the present state."""

    def mark(method):
        method.step = Step(weight, when)
        return method

    return mark


def time_text(time_ms):
    return (EPOCH + timedelta(milliseconds=time_ms)).isoformat(timespec="milliseconds")


def time_ms(text):
    return (datetime.fromisoformat(text) - EPOCH) // timedelta(milliseconds=1)


def reql_table(full_name):
    database, name = full_name.split(".")
    return r.db(database).table(name)


def by_key(rows):
    return {row["id"]: row for row in rows}


def read_tables(run, databases):
    """The rows of all tables of these databases, by name and key. `run` executes a query."""
    tables = r.expr(databases).concat_map(
        lambda database: (
            r.db(database)
            .table_list()
            .map(lambda name: [database + "." + name, r.db(database).table(name).coerce_to("array")])
        )
    )
    return {name: by_key(rows) for name, rows in run(tables)}


class Machine(RuleBasedStateMachine):
    """One history. Subclasses add rules.

    share: the fraction of histories in which a subclass's rules are enabled, for rules that are expensive.
    """

    share = 1.0

    def __init__(self, server):
        super().__init__()
        self.server = server
        self.prefix = server.begin_history()
        self.model = Model((f"{self.prefix}_a", f"{self.prefix}_b"))
        self.transcript = []
        self.data = None  # the source of random choices for the running rule
        self._names = count(1)

    def set_up(self):
        """Creates two tenants with a table of the same name, which both users may write."""
        self.log("create a.t and b.t; anna and bob are writers of both databases")
        for user in USERS:  # the model does not record since when a user could read
            self.server.run(r.grant(user, {"history": True}))
        for database in self.model.databases:
            self.server.run(r.db_create(database))
            for user in USERS:
                self.server.run(r.db(database).grant(user, ACCESS_LEVELS["writer"]))
                self.model.database_grants[user, database] = ACCESS_LEVELS["writer"]
            self.server.run(r.db(database).table_create("t"))
            self.model.all_tables.append(Table(database, "t"))
        self.commit()
        for table in self.model.tables:
            self.log(f"insert rows {KEYS} into {table}")
            query, rows = Query(ADMIN), [new_row(key) for key in KEYS]
            self.server.run(reql_table(table.full_name).insert(rows))
            table.replace_rows(query, by_key(rows))
            self.commit(query)

    def finish(self):
        """The last step of a history. Subclasses extend this."""

    def clean_up(self):
        """Leaves the server as the next history expects it. Subclasses extend this."""
        for database in self.model.databases:
            self.server.run(r.db_drop(database))

    def forget_row(self, tables, key):
        """Removes an erased row from the model. Subclasses extend this for the rows that they keep."""

    # -- for rules

    def log(self, text):
        self.transcript.append(f"#{len(self.transcript)} {text}".replace(f"{self.prefix}_", ""))

    def draw(self, strategy):
        return self.data.draw(strategy)

    def choose(self, options):
        """One of the options. Failing histories shrink towards the first."""
        options = list(options)
        return options[self.draw(st.sampled_from(range(len(options))))]

    def choose_table(self):
        """A table that exists, usually the oldest, so that commands meet."""
        return self.choose([self.model.tables[0]] * 2 * len(self.model.tables) + self.model.tables)

    def choose_target(self, snapshot):
        """A recovery target that denotes the snapshot."""
        targets = [time_text(snapshot.time_ms), f"index:{snapshot.log_index}"]
        return self.choose(["latest"] * 2 * (snapshot is self.model.snapshots[-1]) + targets)

    def choose_snapshot(self, snapshots=None):
        snapshots = self.model.snapshots if snapshots is None else snapshots
        return self.choose([snapshots[-1]] * (len(snapshots) // 3) + snapshots[::-1])

    def new_name(self, stem):
        return f"{stem}{next(self._names)}"

    def commit(self, query=None):
        """Takes a snapshot of the model, and records the query. Returns once the server's clock has moved on."""
        view = SYSTEM.table("views").get("model")
        log_index = self.server.run(SYSTEM.table("views").insert({"id": "model"}).do(lambda _: view["log_index"]))
        now_ms = self.server.run(view.delete().do(lambda _: (r.now().to_epoch_time() * 1000).round()))
        time.sleep(0.002)  # usually enough for the check below
        # Two milliseconds, since `r.now()` is rounded while the times of log entries are truncated.
        self.server.wait_for((r.now().to_epoch_time() * 1000).round() > now_ms + 1)
        if query is not None:
            query.start_ms, query.end_ms = self.model.snapshots[-1].time_ms, now_ms
            query.step = len(self.transcript) - 1
            self.model.queries.append(query)
        self.model.take_snapshot(now_ms, log_index)

    def read_tables(self, **options):
        return read_tables(lambda query: self.server.run(query, **options), self.model.databases)

    def read_grants(self):
        """The grants on the server, by (user, database or table name)."""
        rows = self.server.run(
            SYSTEM.table("permissions")
            .filter(r.row.has_fields("database") & (r.row["user"] != ADMIN))
            .coerce_to("array")
        )
        return {
            (row["user"], ".".join(row[part] for part in ("database", "table") if part in row)): row["permissions"]
            for row in rows
        }

    def adopt_grants(self, table, limits):
        """Copies the grants that the server gave a new or undropped table. limits: the most that each user may get."""
        grants = self.read_grants()
        table.grants = {user: grants[user, table.full_name] for user in USERS if (user, table.full_name) in grants}
        for user in USERS:
            gained = self.model.permissions(user, table) - limits[user]
            require(not gained, "permission-gained", f"{user} has {gained} on {table}, but not on its source")

    # -- invariants

    def check_state(self):
        self.server.check_log()
        model = self.model
        require_equal(self.read_tables(), model.rows, "unexpected-change", "tables differ from the model")
        on_tables = {(user, table.full_name): grant for table in model.tables for user, grant in table.grants.items()}
        require_equal(self.read_grants(), model.database_grants | on_tables, "grants-changed", "grants differ")
        hooks = self.server.run(
            r.expr([reql_table(table.full_name).get_write_hook().ne(None) for table in model.tables])
        )
        require_equal(
            hooks, [table.is_append_only for table in model.tables], "hooks-changed", f"hooks of {model.tables}"
        )
