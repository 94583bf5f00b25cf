"""The model of a server: everything that was ever written, kept in plain Python values."""

from dataclasses import dataclass, field
from enum import Enum, auto

ADMIN = "admin"
USERS = ("anna", "bob")
PERMISSIONS = ("read", "write", "config")


class Violation(AssertionError):
    """The server broke a promise. `kind` names the promise, so that failures can be grouped."""

    def __init__(self, kind, message):
        super().__init__(f"{kind}: {message}")
        self.kind = kind


def require(condition, kind, message):
    if not condition:
        raise Violation(kind, message)


def require_equal(actual, expected, kind, subject):
    require(actual == expected, kind, f"{subject}\n    actual:   {actual}\n    expected: {expected}")


class Origin(Enum):
    CLIENT = auto()
    UNDO = auto()
    RESTORE = auto()


@dataclass(eq=False)
class Query:
    """A command that wrote rows, after `start_ms` and not after `end_ms` of the server's clock.

    is_single: `writes` must list it as exactly one query. targets: the queries that an undo was asked to revert.
    """

    user: str
    origin: Origin = Origin.CLIENT
    is_single: bool = True
    targets: frozenset[Query] = frozenset()
    writes: list[Write] = field(default_factory=list)
    tags: dict[str, str] = field(default_factory=dict)
    start_ms: int = 0
    end_ms: int = 0
    step: int = 0

    @property
    def tables(self):
        return {write.table for write in self.writes}

    def __repr__(self):
        return f"#{self.step}"


@dataclass(frozen=True, eq=False)
class Write:
    """One change of one row. None stands for a row that does not exist."""

    query: Query
    table: Table
    key: int
    before: dict | None
    after: dict | None

    def __repr__(self):
        return f"{self.query}: {self.before} -> {self.after}"


@dataclass(eq=False)
class Table:
    """A table as users think of it: it stays the same through a rename, a restore in place, a drop and an undrop."""

    database: str
    name: str
    rows: dict[int, dict] = field(default_factory=dict)
    writes: list[Write] = field(default_factory=list)
    grants: dict[str, dict[str, bool]] = field(default_factory=dict)
    is_append_only: bool = False  # by a write hook
    is_dropped: bool = False
    drops: int = 0  # how often it was dropped or replaced
    was_restored: bool = False
    former_names: set[str] = field(default_factory=set)
    source: Table | None = None  # the table of which a restore or an undo made it a copy
    has_mixed_rows: bool = False  # an undo wrote into it after it had a past of its own

    @property
    def full_name(self):
        return f"{self.database}.{self.name}"

    def write(self, query, key, row):
        """Sets or deletes a row. Rows are never modified in place."""
        if row == self.rows.get(key):
            return
        write = Write(query, self, key, self.rows.get(key), row)
        self.writes.append(write)
        query.writes.append(write)
        self.rows = {other: value for other, value in {**self.rows, key: row}.items() if value is not None}

    def replace_rows(self, query, rows):
        for key in sorted({*self.rows, *rows}):
            self.write(query, key, rows.get(key))

    def writes_to(self, key):
        return [write for write in self.writes if write.key == key]

    def __repr__(self):
        return self.full_name


@dataclass(frozen=True)
class TableState:
    table: Table
    rows: dict[int, dict]
    is_append_only: bool


@dataclass(frozen=True)
class Snapshot:
    """All tables, by name, at one time and log index of the server."""

    time_ms: int
    log_index: int
    tables: dict[str, TableState]

    @property
    def rows(self):
        return {name: state.rows for name, state in self.tables.items()}


@dataclass
class Model:
    databases: tuple[str, ...]
    all_tables: list[Table] = field(default_factory=list)
    database_grants: dict[tuple[str, str], dict[str, bool]] = field(default_factory=dict)  # by (user, database)
    queries: list[Query] = field(default_factory=list)
    snapshots: list[Snapshot] = field(default_factory=list)
    before_drop: dict[str, Snapshot] = field(default_factory=dict)  # by table name, for the newest drop of that name

    @property
    def tables(self):
        return [table for table in self.all_tables if not table.is_dropped]

    @property
    def rows(self):
        return {table.full_name: table.rows for table in self.tables}

    def table_named(self, full_name):
        return next((table for table in self.tables if table.full_name == full_name), None)

    def take_snapshot(self, time_ms, log_index):
        states = {table.full_name: TableState(table, table.rows, table.is_append_only) for table in self.tables}
        self.snapshots.append(Snapshot(time_ms, log_index, states))

    def note_drop(self, table):
        """Call before the snapshot of a drop. Replacing a table drops the old one, too."""
        table.drops += 1
        self.before_drop[table.full_name] = self.snapshots[-1]

    def permissions(self, user, table):
        """The permissions that a user has on a table. A grant on the table overrides one on its database."""
        if user == ADMIN:
            return set(PERMISSIONS)
        grants = {**self.database_grants.get((user, table.database), {}), **table.grants.get(user, {})}
        return {permission for permission, is_granted in grants.items() if is_granted}


def count_changes(pairs):
    """How many (before, after) pairs of rows are insertions, changes and deletions."""
    counts = {"inserted": 0, "changed": 0, "deleted": 0}
    for before, after in pairs:
        if before != after:
            counts["inserted" if before is None else "deleted" if after is None else "changed"] += 1
    return counts


def row_pairs(before, after):
    return [(before.get(key), after.get(key)) for key in sorted({*before, *after})]
