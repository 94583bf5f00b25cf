"""The leader's overlay of unapplied writes: new writes see the applied state plus the effects already in the log.

Only the leader fills it, in log order. It is discarded when leadership is lost, since those effects may never be
applied. Removing applied effects takes one step per effect.

An unapplied row is referenced from four places, each with its own purpose:

    `batched`               The row after the next entry. That entry has no log index yet and may be rejected as a
                            whole, in which case the version in `_rows` applies again.
    `_rows`                 The row after all entries in the log, and the last entry that changes it.
    `WriteBatch.effects`    The next entry's effects in write order, in which a row may occur twice.
    `Machine._proposed`     The effects of an entry in the log, so that it can be applied without decoding. Dropped
                            if another leader's entry takes that index.

Packed rows are unpacked only if their table is accessed before they are applied.
"""

from collections import deque
from collections.abc import Sequence
from typing import Any, Final

from rewinddb.model.catalog import Catalog
from rewinddb.model.errors import ReqlOpFailedError
from rewinddb.model.log.effect import DELETE_ROW, PUT_ROW, PUT_ROWS, Effect, Kind
from rewinddb.model.log.effect_types import CreateTable, DropTable, RawEffect
from rewinddb.model.log.packed_rows import unpack_rows
from rewinddb.storage.catalog_documents import is_obsolete
from rewinddb.storage.key_prefixes import describe_table, dropped_error
from rewinddb.storage.rows import Store

RowId = tuple[int, bytes]
"""(table_id, key)"""

_NOT_STAGED: Final = (0, None)
_NOT_BATCHED: Final[Any] = object()


class PendingWrites:
    """The state that new writes see. Not thread-safe.

    `batched` holds the rows of the entry being assembled. The replica adds them, and removes them before that entry is
    staged or when it is rejected.
    """

    def __init__(self, store: Store) -> None:
        self._store = store
        self.drop()

    def drop(self) -> None:
        """Starts afresh after a loss of leadership. All other state is defined here, so none of it can survive."""
        self.batched: dict[RowId, bytes | None] = {}
        self._rows: dict[RowId, tuple[int, bytes | None]] = {}  # (the last log index that changed it, the row)
        self._packed: dict[int, list[tuple[int, list[RowId], bytes]]] = {}  # table_id -> (log_index, names, rows)
        self.dropped: dict[int, int] = {}  # table_id -> log_index
        self._catalog_effects: deque[tuple[int, RawEffect]] = deque()
        self._catalog: Catalog | None = None
        self._catalog_of: tuple[int, int, int] = (0, 0, 0)  # cache key of `_catalog`
        self._batches: deque[tuple[int, list[RowId], list[int]]] = deque()

    def get(self, table_id: int, key: bytes) -> bytes | None:
        """A row as it will be when the whole log and the next entry are applied. Raises if its table is dropped."""
        if self.batched:
            row: bytes | None = self.batched.get((table_id, key), _NOT_BATCHED)
            if row is not _NOT_BATCHED:
                return row
        if self._batches:
            if table_id in self.dropped:
                raise self._dropped_error(table_id)
            if table_id in self._packed:
                self._unpack(table_id)
            staged = self._rows.get((table_id, key))
            if staged is not None:
                return staged[1]
        return self._store.get(table_id, key)

    def get_many(self, table_id: int, keys: Sequence[bytes]) -> list[bytes | None]:
        """As `get`, for many keys."""
        if not self._batches and not self.batched:
            return self._store.get_many(table_id, keys)
        if table_id in self._packed:
            self._unpack(table_id)
        if table_id in self.dropped:
            raise self._dropped_error(table_id)
        staged, batched = self._rows, self.batched
        found = self._store.get_many(table_id, keys)
        for at, key in enumerate(keys):
            name = (table_id, key)
            if name in batched:
                found[at] = batched[name]
            elif name in staged:
                found[at] = staged[name][1]
        return found

    def _dropped_error(self, table_id: int) -> ReqlOpFailedError:
        self._store.require_table(table_id)
        return dropped_error(f"Table {describe_table(self._store.catalog, table_id)}")

    def staged_at(self, table_id: int, key: bytes) -> int:
        """The newest log index that changes this row and is not applied; 0 if there is none."""
        if table_id in self._packed:
            self._unpack(table_id)
        return max(self._rows.get((table_id, key), _NOT_STAGED)[0], self.dropped.get(table_id, 0))

    def copy_staged(self) -> dict[RowId, tuple[int, bytes | None]]:
        """A copy of the unapplied rows in the log, without `batched`: (log index, row or None if deleted)."""
        for table_id in list(self._packed):
            self._unpack(table_id)
        return self._rows.copy()

    def staged_since(self, table_id: int, log_index: int) -> tuple[int, list[tuple[bytes, bytes | None]]]:
        """The index of the last entry, and (key, newest row) of a table's rows in the entries after `log_index`."""
        if table_id in self._packed:
            self._unpack(table_id)
        rows: list[tuple[bytes, bytes | None]] = []
        last = log_index
        for staged_at, names, _ in reversed(self._batches):
            if staged_at <= log_index:
                break
            last = max(last, staged_at)
            rows += [(name[1], self._rows[name][1]) for name in names if name[0] == table_id]
        return last, rows

    def catalog_effects(self) -> list[Effect]:
        """The unapplied effects that do not write rows."""
        return [effect for _, effect in self._catalog_effects]

    def stage(self, log_index: int, effects: Sequence[RawEffect]) -> None:
        """Adds the effects of an entry that the leader has appended. Log indexes must increase."""
        names: list[RowId] = []
        dropped: list[int] = []
        for effect in effects:
            kind = effect[0]
            if kind in (PUT_ROW, DELETE_ROW):
                if effect[1] in self._packed:
                    self._unpack(effect[1])
                name = (effect[1], effect[2])
                self._rows[name] = (log_index, effect[3] if kind == PUT_ROW else None)
                names.append(name)
                continue
            if kind == PUT_ROWS:
                self._packed.setdefault(effect[1], []).append((log_index, names, effect[2]))
                continue
            if kind in DropTable.kinds:
                dropped.append(effect[1])
            elif kind == Kind.DROP_DATABASE:
                dropped += self._tables_of(effect[1])
            self._catalog_effects.append((log_index, effect))
        if dropped:
            self.dropped.update(gone := dict.fromkeys(dropped, log_index))
            for table_id in self._packed.keys() & gone:
                del self._packed[table_id]
            for name in self._rows:
                if name[0] in gone:
                    self._rows[name] = (log_index, None)
                    names.append(name)
        self._batches.append((log_index, names, dropped))

    def _unpack(self, table_id: int) -> None:
        """Stages a table's packed rows individually. They are newer than its rows already staged."""
        for log_index, names, packed in self._packed.pop(table_id):
            for key, row in zip(*unpack_rows(packed), strict=True):
                name = (table_id, key)
                self._rows[name] = (log_index, row)
                names.append(name)

    def settle(self, applied_index: int) -> None:
        """Removes the effects of the entries up to `applied_index`."""
        batches = self._batches
        while batches and batches[0][0] <= applied_index:
            log_index, names, dropped = batches.popleft()
            rows = self._rows
            for name in names:
                if rows.get(name, _NOT_STAGED)[0] == log_index:
                    del rows[name]
            for table_id in dropped:
                if self.dropped.get(table_id) == log_index:
                    del self.dropped[table_id]
        if self._packed:
            self._forget_packed(applied_index)
        while self._catalog_effects and self._catalog_effects[0][0] <= applied_index:
            self._catalog_effects.popleft()

    def _forget_packed(self, applied_index: int) -> None:
        for table_id, packed in list(self._packed.items()):
            left = [item for item in packed if item[0] > applied_index]
            if left:
                self._packed[table_id] = left
            else:
                del self._packed[table_id]

    @property
    def catalog(self) -> Catalog:
        """The catalog as it will be once the whole log is applied. Must not be modified."""
        if not self._catalog_effects:
            return self._store.catalog
        made_of = (self._store.catalog.revision, self._catalog_effects[-1][0], len(self._catalog_effects))
        if self._catalog is None or self._catalog_of != made_of:
            self._catalog = self._store.catalog.fork()
            self._catalog_of = made_of
            for _, effect in self._catalog_effects:
                if not is_obsolete(self._catalog, effect):
                    self._catalog.apply(effect)
        return self._catalog

    def _tables_of(self, database_uuid: str) -> set[int]:
        """The IDs of the tables that the log leaves in a database, or has just dropped from it."""
        database = self._store.catalog.databases_by_uuid.get(database_uuid)
        places = {table.table_id: database_uuid for table in database.tables.values()} if database else {}
        for _, effect in self._catalog_effects:
            if effect[0] in CreateTable.kinds:
                places[effect[1]] = effect[3]
            elif effect[0] == Kind.ALTER_TABLE and "database" in effect[2]:
                places[effect[1]] = effect[2]["database"]
        return {table_id for table_id, place in places.items() if place == database_uuid}
