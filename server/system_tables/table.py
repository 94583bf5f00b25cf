"""Defines `SystemTable`, and the read path by which ReQL terms access one.

    SystemTable("backups", rows, write=write, is_listed=False)

A system table is a function from the server's state to rows, called on every read. It has the same interface as a
stored table, so every ReQL term works on it.
"""

from collections.abc import Callable, Collection, Hashable, Iterable, Mapping, Sequence
from contextlib import AbstractContextManager
from dataclasses import dataclass, field
from functools import lru_cache
from typing import Any, Final, cast
from uuid import UUID, uuid5

from msgspec import Struct

from rewinddb.model.catalog import Catalog
from rewinddb.model.documents import Row
from rewinddb.model.errors import ReqlOpFailedError
from rewinddb.model.log.effect import Effect
from rewinddb.model.pacing import paced, paced_sort
from rewinddb.model.users import SYSTEM_DB_UUID
from rewinddb.model.values import datum as d
from rewinddb.model.values import order
from rewinddb.reql.context.env import Env
from rewinddb.reql.context.permissions import ADMIN, SYSTEM_DB
from rewinddb.reql.tables.stored_tables import SystemTableRows

TABLE_UUID_NAMESPACE: Final = UUID("0eabef01-6deb-4069-9a2d-448db057ab1e")


@dataclass
class NeedsPreparation(Exception):
    """See `RowChange.prepare`."""

    key: Hashable
    context: Callable[[], AbstractContextManager[object]]


@dataclass(slots=True)
class RowChange:
    """A write to one row of a system table.

    Attributes:
        old, new: The current and the requested row; None for an absent row.
        is_key_generated: The insert generated the primary key.
        identifier_format: "name" or "uuid".
        catalog: The latest catalog, which cannot change during the write.
        allocate_id: Allocates a table or index ID.
        effects: The table's `write` appends its catalog effects here.
        after: Optionally set by `write`. Called once the effects are applied, and may wait. Returns the row to show; an
            exception becomes the write's error.
        warnings: For the result of the write.
        prepared: The values of `prepare`, by key.
    """

    env: Env
    key: Any
    old: Row | None
    new: Row | None
    is_key_generated: bool
    identifier_format: str
    catalog: Catalog
    allocate_id: Callable[[], int]
    effects: list[Effect] = field(default_factory=list)
    warnings: list[str] = field(default_factory=list)
    after: Callable[[], Row | None] | None = None
    prepared: Mapping[Hashable, Any] = field(default_factory=dict)

    def prepare[T](self, key: Hashable, context: Callable[[], AbstractContextManager[T]]) -> T:
        """Returns the value of a context that takes long to enter, and lasts until the effects are applied.

        At first it abandons the write, which starts again once the context was entered outside the catalog lock.
        """
        if key not in self.prepared:
            raise NeedsPreparation(key, context)
        return cast(T, self.prepared[key])

    def document(self, collection: str) -> Row | None:
        """The system document under the row's key, or None if there is none or the key is not a string."""
        return self.catalog.documents(collection).get(self.key) if self.key.__class__ is str else None


ListRows = Callable[[Any, str], Iterable[Row]]
"""(env, identifier_format) -> all rows, in any order. If they can be many, it reads a snapshot and yields."""

GetRow = Callable[[Any, Any, str], Row | None]
"""(env, key, identifier_format) -> one row, for tables where that is cheaper than building all rows."""

WriteRow = Callable[[RowChange], Row | None]
"""Performs a change, or raises ReqlRuntimeError. Returns the resulting row to show, or None if there is none."""


class PerMember(Struct, frozen=True, kw_only=True):
    """How the rows that each member holds for itself form one table (`gathering`).

    Attributes:
        names_server: The rows have the field `server`.
        is_visible: Whether the query's user may see a row.
        is_caller: Whether deleting a row would end the running query.
        merge: Combines two members' rows with the same key.
        without_duplicates: Drops the rows that show the same thing as another, under a different key.
        parent_key: The key of the row on whose member a new row must be created, or "".
    """

    names_server: bool = False
    is_visible: Callable[[Env, Row], bool] = lambda env, row: True
    is_caller: Callable[[Row], bool] = lambda row: False
    merge: Callable[[Row, Row], Row] = lambda first, second: first
    without_duplicates: Callable[[Collection[Row]], Iterable[Row]] = lambda rows: rows
    parent_key: Callable[[Row], str] = lambda row: ""


class SystemTable(Struct, frozen=True):
    """A table of the `rethinkdb` database.

    Attributes:
        is_listed: Shown by `table_list`. Only RethinkDB's own tables are, because tools compare the list.
        changes_catalog: `write` produces effects, so it runs under the catalog lock.
        admin_only: Other users cannot access it, even with a grant.
        is_open: Every user may access it; `rows` and `write` check the user themselves.
        is_append_only: Rows disappear only by expiring, which changefeeds do not report.
        is_audited: The log records who changes its rows, although they are not in the catalog.
        is_leader_only: Only the leader knows its rows, so its feeds end when their member stops leading.
        has_secrets: The result of a write may show a password or a token, which the log must not have.
        per_member: Set if `rows`, `row` and `write` concern only this member's rows.
    """

    name: str
    rows: ListRows = lambda env, identifier_format: ()
    row: GetRow | None = None
    write: WriteRow | None = None
    key: str = "id"
    is_listed: bool = False
    changes_catalog: bool = False
    admin_only: bool = False
    is_open: bool = False
    is_append_only: bool = False
    is_audited: bool = False
    is_leader_only: bool = False
    has_secrets: bool = False
    per_member: PerMember | None = None

    @property
    def uuid(self) -> str:
        return system_table_uuid(self.name)


@lru_cache(maxsize=256)
def system_table_uuid(name: str) -> str:
    """The UUID of a system table, the same on every server (artificial_table/backend.cc)."""
    return str(uuid5(TABLE_UUID_NAMESPACE, name))


def refuse_writes(name: str, what: str = "table") -> WriteRow:
    def refuse(change: RowChange) -> Row | None:
        raise ReqlOpFailedError(f"It's illegal to write to the `{SYSTEM_DB}.{name}` {what}.")

    return refuse


class SystemTableSource:
    """Implements `TableSource` for a system table. Permissions are rechecked on every read."""

    table: Final = None  # not stored

    def __init__(self, definition: SystemTable, identifier_format: str) -> None:
        self.definition = definition
        self.name = definition.name
        self.uuid = definition.uuid
        self.primary_key = definition.key
        self.is_append_only = definition.is_append_only
        self.reflects_catalog = definition.changes_catalog
        self.is_available: Callable[[], bool] = lambda: True  # whether a feed may go on
        self._identifier_format = identifier_format

    # -- reads

    def require(self, env: Env, permission: str) -> None:
        """Raises ReqlPermissionError unless the query's user may read or write this table."""
        if env.permissions is not None and not self.definition.is_open:
            if self.definition.admin_only:  # first, because no grant would help
                raise env.permissions.refusal(ADMIN)
            env.permissions.require(permission, SYSTEM_DB_UUID, self.uuid)

    def rows(self, env: Env) -> list[Row]:
        """All rows in the order of their keys."""
        self.require(env, "read")
        return self._all(env)

    def row(self, env: Env, key: Any) -> Row | None:
        """The row under a key, without a check of permissions."""
        env.prepare_read()
        find = self.definition.row
        if find is not None:
            return find(env, key, self._identifier_format)
        name = self.primary_key
        return next(
            (row for row in self.definition.rows(env, self._identifier_format) if order.equal(row[name], key)), None
        )

    def unordered_rows(self, env: Env) -> Iterable[Row]:
        return self.definition.rows(env, self._identifier_format)

    def _all(self, env: Env) -> list[Row]:
        env.prepare_read()
        rows = list(self.unordered_rows(env))
        return paced_sort(rows, lambda row: order.sort_key(row[self.primary_key]), env.maybe_yield)

    def get(self, env: Env, key: Any) -> bytes | None:
        self.require(env, "read")
        return self.text(env, key)

    def text(self, env: Env, key: Any) -> bytes | None:
        """The row's JSON text, without a check of permissions: for terms that have checks of their own."""
        row = self.row(env, key)
        return None if row is None else d.dumps(row)

    def get_many(self, env: Env, keys: Sequence[Any]) -> list[bytes | None]:
        return [self.get(env, key) for key in keys]

    def count(self, env: Env) -> int:
        return len(self.rows(env))

    def doc_counts(self, env: Env) -> list[int]:
        """The number of rows, which `info` shows to every user, as in RethinkDB."""
        return [len(self._all(env))]

    def stream(self, env: Env, table: Any, part: Any) -> SystemTableRows:
        """The rows between the bounds of a TableSlice, in its order."""
        self._check_index(part.index)

        def read(env: Env) -> list[Row]:
            rows = [row for row in paced(self.rows(env), env.maybe_yield) if _in_range(row[self.primary_key], part)]
            return rows[::-1] if part.sorting < 0 else rows

        stream = SystemTableRows(self, read, read(env))
        stream.ordered = part.sorting != 0
        return stream

    def get_all(self, env: Env, table: Any, keys: list[Any], index_name: str | None) -> SystemTableRows:
        self._check_index(index_name)

        def read(env: Env) -> list[Row]:
            rows = {order.sort_key(row[self.primary_key]): row for row in paced(self.rows(env), env.maybe_yield)}
            return [rows[key] for key in map(order.sort_key, keys) if key in rows]

        return SystemTableRows(self, read, read(env))

    def _check_index(self, name: str | None) -> None:
        if name is not None and name != self.primary_key:
            raise ReqlOpFailedError(f"Index `{name}` was not found on table `{SYSTEM_DB}.{self.name}`")


def _in_range(key: Any, part: Any) -> bool:
    low, high = order.compare(key, part.low), order.compare(key, part.high)
    return (low > 0 or (low == 0 and not part.low_open)) and (high < 0 or (high == 0 and not part.high_open))
