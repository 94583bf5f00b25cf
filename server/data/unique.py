"""Checks writes against unique indexes, on the leader, in the state at the end of the log.

Invariant: no write that is proposed while an index is enforced gives a row a key that another row has. Only keys that a
row gains are checked. Followers apply what the leader decided, and check nothing.

The applied index lacks the pending writes. It and `_PendingKeys` therefore only name candidates, and a candidate's
newest version decides.
"""

from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from functools import partial
from typing import Final

from rewinddb.model.catalog import Table
from rewinddb.model.constraints import UNIQUE, constraints_of, indexes_by_id
from rewinddb.model.errors import ReqlOpFailedError
from rewinddb.model.log.effect import Effect, row_changes, written_tables
from rewinddb.model.scan_pause import keep_going, with_pause
from rewinddb.model.values.keys import after_prefix
from rewinddb.reql.compilation.index_functions import index_function
from rewinddb.reql.context.row_check import ConstraintViolation, Refusals, shown_key
from rewinddb.reql.context.waiting import pause
from rewinddb.server.data.attempt import Attempt, Conflict
from rewinddb.server.data.leadership import Leader
from rewinddb.server.data.overlay import Span
from rewinddb.server.data.ports import FiberWaiter, LiveRows
from rewinddb.storage.pending_writes import PendingWrites

BUILD_WAIT_S: Final = 60  # how long a write waits for a new leader to build a unique index
POLL_S: Final = 0.05
ITEM_BYTES: Final = 250  # the memory of a key in a check, excluding its bytes
MAX_CACHED_KEYS: Final = 1 << 17  # of the stored rows that a check has decoded, besides the newest
SPARE_HINTS: Final = 256  # outdated hints that `_PendingKeys` may have beyond the number of current ones

IndexKey = tuple[int, bytes]
"""(index ID, encoded key)"""


class EnforcedIndexes:
    """The unique indexes of one table that writes are checked against, as of its `options`."""

    def __init__(self, table: Table) -> None:
        self.table = table
        self.options = table.options
        indexes = indexes_by_id(table)
        self.indexes = {
            index_id: indexes[index_id]
            for index_id, unique in constraints_of(table).unique.items()
            if unique.state != "building"
        }
        functions = {index_id: index_function(table, index) for index_id, index in self.indexes.items()}
        self._functions = [(index_id, one.decoder(one.fields), one.keys_of) for index_id, one in functions.items()]

    def keys_of(self, row: bytes | None) -> set[IndexKey]:
        if row is None:
            return set()
        return {(index_id, key) for index_id, decode, keys_of in self._functions for key in keys_of(decode([row]))[0]}

    def duplicate(self, index_key: IndexKey, holder: bytes, refused: bytes) -> ConstraintViolation:
        """The message shows no field of the other row, which the user may not read."""
        name = self.indexes[index_key[0]].name
        return ConstraintViolation(
            f"Duplicate key in unique index `{name}`: {shown_key(index_key[1])} belongs to the row with primary key "
            f"{shown_key(holder)}.",
            key=refused,
            constraint=f"unique index {name}",
            reason=f"{shown_key(holder)} has the same key in the unique index `{name}`",
            remedy="Change or delete that one first, or restore both.",
            holder=holder,
        )


class _PendingKeys:
    """Finds the rows of a table that a pending write may have given an index key.

    It reads the pending writes on demand, so the write path does not know of it. Hints are only added, and are derived
    again once most of them are outdated. They hold hashes, since keys can be long.
    """

    def __init__(self, enforced: EnforcedIndexes, pending: PendingWrites) -> None:
        self.enforced = enforced
        self._pending = pending
        self._clear()

    def _clear(self) -> None:
        self._holders: dict[int, set[bytes]] = {}
        self._batched: dict[bytes, bytes | None] = {}  # the rows of the open batch that were added
        self._log_index = 0  # the entries up to this one were added
        self._room = SPARE_HINTS

    def holders(self, index_key: IndexKey) -> Iterable[bytes]:
        if self._room < 0:
            self._clear()
            self._catch_up()
            self._room = 2 * SPARE_HINTS - self._room
        else:
            self._catch_up()
        return self._holders.get(hash(index_key), ())

    def _catch_up(self) -> None:
        pending, table_id = self._pending, self.enforced.table.table_id
        log_index, rows = pending.staged_since(table_id, self._log_index)
        if log_index != self._log_index:
            self._log_index, self._batched = log_index, {}
        for key, row in rows:
            self._add(key, row)
        for (written, key), row in pending.batched.items():
            if written == table_id and self._batched.get(key) is not row:
                self._batched[key] = row
                self._add(key, row)

    def _add(self, key: bytes, row: bytes | None) -> None:
        for index_key in self.enforced.keys_of(row):
            self._holders.setdefault(hash(index_key), set()).add(key)
            self._room -= 1


class UniqueCheck:
    """Implements `reql.context.row_check.RowCheck`."""

    def __init__(self, pending_keys: _PendingKeys, rows: LiveRows, pending: PendingWrites) -> None:
        self._pending_keys = pending_keys
        self._enforced = pending_keys.enforced
        self._scan = partial(with_pause, keep_going, rows.scan_index_chunk)  # within a batch, and for one key
        self._get = partial(pending.get, self._enforced.table.table_id)
        self._keys: dict[bytes, set[IndexKey]] = {}  # of the rows whose keys the accepted writes change
        self._holders: dict[IndexKey, bytes] = {}
        self._stored: dict[bytes, set[IndexKey]] = {}  # a row with many keys is a candidate for each of them
        self._stored_count = 0
        self.size = 0

    def forget_rows(self) -> None:
        self._stored, self._stored_count = {}, 0

    def _stored_keys(self, key: bytes) -> set[IndexKey]:
        index_keys = self._stored.get(key)
        if index_keys is None:
            if self._stored_count > MAX_CACHED_KEYS:
                self.forget_rows()
            index_keys = self._stored[key] = self._enforced.keys_of(self._get(key))
            self._stored_count += 1 + len(index_keys)
        return index_keys

    def claim(self, key: bytes, old: bytes | None, new: bytes | None) -> ConstraintViolation | None:
        before, after = self._enforced.keys_of(old), self._enforced.keys_of(new)
        if before == after:
            return None
        duplicate = self._first_duplicate(after - before, key)
        if duplicate is None:
            self._set(key, after)
        return duplicate

    def claim_together(self, rows: Mapping[bytes, bytes | None], maybe_yield: Callable[[], object]) -> Refusals:
        changes: dict[bytes, tuple[set[IndexKey], set[IndexKey]]] = {}
        for key, new in rows.items():
            before, after = self._enforced.keys_of(self._get(key)), self._enforced.keys_of(new)
            if before != after:
                changes[key] = before, after
                self._set(key, before & after)
            maybe_yield()
        refused: Refusals = {}
        for key, (before, after) in changes.items():
            duplicate = self._first_duplicate(after - before, key)
            if duplicate is None:
                self._set(key, after)
            stack = [] if duplicate is None else [(key, duplicate)]
            while stack:  # a refused row keeps its old keys, so the rows that took them are refused as well
                kept, duplicate = stack.pop()
                if kept in refused:
                    continue
                refused[kept] = duplicate
                for index_key in changes[kept][0] - changes[kept][1]:
                    taker = self._holders.get(index_key, kept)
                    if taker != kept and taker not in refused and index_key not in changes[taker][0]:
                        stack.append((taker, self._enforced.duplicate(index_key, kept, taker)))
                self._set(kept, changes[kept][0])
                maybe_yield()
            maybe_yield()
        return refused

    def _set(self, key: bytes, index_keys: set[IndexKey]) -> None:
        for index_key in self._keys.get(key, ()):
            if self._holders.get(index_key) == key:
                del self._holders[index_key]
        self._keys[key] = index_keys
        self._holders.update(dict.fromkeys(index_keys, key))
        self.size += ITEM_BYTES + len(key) + sum(ITEM_BYTES + len(encoded) for _, encoded in index_keys)

    def _first_duplicate(self, index_keys: set[IndexKey], key: bytes) -> ConstraintViolation | None:
        return next(filter(None, (self._duplicate(index_key, key) for index_key in sorted(index_keys))), None)

    def _duplicate(self, index_key: IndexKey, key: bytes) -> ConstraintViolation | None:
        holder = self._holders.get(index_key)
        if holder is None:
            index_id, encoded = index_key
            applied = _holders(lambda low, high: self._scan(index_id, low, high, 1)[1], encoded)
            for candidate in (*self._pending_keys.holders(index_key), *applied):
                is_decided = candidate == key or candidate in self._keys
                if not is_decided and index_key in self._stored_keys(candidate):
                    holder = candidate
                    break
        return None if holder is None else self._enforced.duplicate(index_key, holder, key)


def _holders(first_in: Callable[[bytes, bytes], Sequence[bytes]], encoded: bytes) -> Iterator[bytes]:
    """Yields each row with this index key once, although a multi index may have many entries for it."""
    low, high = encoded, after_prefix(encoded)
    while found := first_in(low, high):
        yield found[0]
        low = after_prefix(encoded + found[0])


class UniqueIndexes:
    """A `ConstraintKind`. After a restore or a failover, the server may have to build its indexes first."""

    option = UNIQUE

    def __init__(self, leader: Leader, rows: LiveRows, pending: PendingWrites, fibers: FiberWaiter) -> None:
        self._leader = leader
        self._rows = rows
        self._pending = pending
        self._fibers = fibers

    def _of(self, table_id: int) -> _PendingKeys | None:
        tables = self._rows.catalog.tables
        table = tables.get(table_id)
        if table is None or not table.options.get(UNIQUE):
            return None
        known: _PendingKeys | None = self._leader.leadership.unique_keys.get(table_id)
        if known is None or known.enforced.options is not table.options:
            leadership = self._leader.leadership
            leadership.unique_keys = {one: kept for one, kept in leadership.unique_keys.items() if one in tables}
            known = leadership.unique_keys[table_id] = _PendingKeys(EnforcedIndexes(table), self._pending)
        return known if known.enforced.indexes else None

    def _is_ready(self, table_id: int) -> bool:
        known = self._of(table_id)
        return known is None or all(map(self._rows.index_ready, known.enforced.indexes))

    def wait_until_ready(self, table_id: int) -> None:
        """Waits for a limited time."""
        for _ in range(round(BUILD_WAIT_S / POLL_S)):
            if self._is_ready(table_id):
                return
            pause(self._fibers, POLL_S)

    def row_check(self, table_id: int) -> UniqueCheck | None:
        """None if there is nothing to check. Raises ReqlOpFailedError if an index is not built yet."""
        known = self._of(table_id)
        if known is None:
            return None
        if not all(map(self._rows.index_ready, known.enforced.indexes)):
            raise ReqlOpFailedError(
                f"Table `{known.enforced.table.name}` cannot be written until this server has built its unique "
                "indexes.  `index_wait` waits for that."
            )
        return UniqueCheck(known, self._rows, self._pending)

    def check_attempt(self, attempt: Attempt, effects: list[Effect]) -> None:
        """A `CommitCheck`. It sees only the final rows of an atomic query, which may therefore swap their keys."""
        for table_id in written_tables(effects):
            if (known := self._of(table_id)) is None:
                continue
            if not all(map(attempt.index_ready, known.enforced.indexes)):
                self.wait_until_ready(table_id)
                self.row_check(table_id)  # raises if the wait was in vain
                raise Conflict  # the attempt's snapshot lacks the index
            for _, key, row in row_changes(effects, (table_id,)):
                if row is not None:
                    _check_row(attempt, known.enforced, key, row)
                    attempt.maybe_yield()


def _check_row(attempt: Attempt, enforced: EnforcedIndexes, key: bytes, row: bytes) -> None:
    table_id = enforced.table.table_id

    def first_in(index_id: int, low: bytes, high: bytes) -> list[bytes]:
        return [holder for _, holder in attempt.scan(table_id, Span(index_id, low, high, 1, reverse=False))]

    for index_id, encoded in sorted(enforced.keys_of(row) - enforced.keys_of(attempt.snapshot.get(table_id, key))):
        for holder in _holders(partial(first_in, index_id), encoded):
            if holder != key:
                raise enforced.duplicate((index_id, encoded), holder, key)
        attempt.maybe_yield()
