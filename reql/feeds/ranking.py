"""Tracks which rows enter and leave the first n of an order, for the feeds of `limit`.

As in RethinkDB, changes are reported step by step: an entering row pushes one out, and a leaving row lets the next one
in. A step concerns one index entry; with a multi index a row may have several (limit_manager_t and limit_sub_t in
changefeed.cc). With `squash`, only the net result is reported. In primary key order, the steps describe the net effect
of each batch of a write (rdb_batched_replace).

Invariant: each element's offsets refer to the list that results from the elements before it.
"""

from bisect import bisect_left
from collections.abc import Callable, Iterable
from itertools import chain, groupby, zip_longest
from typing import Any, Final, NamedTuple

from rewinddb.model.values import order
from rewinddb.model.values.keys import key_range, primary_key_bytes
from rewinddb.reql.compilation.index_functions import shared_index_function
from rewinddb.reql.context.env import Env
from rewinddb.reql.feeds.row_feeds import squashed
from rewinddb.reql.feeds.shared_change import SharedChange
from rewinddb.reql.feeds.streams import FeedOptions, apply_to_row
from rewinddb.reql.runtime.stored_values import TableSlice
from rewinddb.reql.streams.operations import Operation, Rows
from rewinddb.reql.tables.stored_tables import IndexScan, TableScan

MARGIN: Final = 16  # minimum spare entries beyond the limit, so that leaving rows need no reread

EntryId = tuple[bytes, int]
"""Identifies an index entry: (encoded primary key, position among the row's keys in a multi index)."""

VisibleRow = tuple[int, Any]
"""A row within the limit: (offset, row)."""

EntryKey = tuple[bytes, EntryId]
"""An index entry without its row: (key, identity)."""

Move = tuple[list["IndexEntry"], list["IndexEntry"]]
"""A row's entries before and after a change."""


class IndexEntry(NamedTuple):
    """An index entry with its row. `key` is unique and sorts in index order."""

    key: bytes
    identity: EntryId
    row: Any


class OrderPrefix(NamedTuple):
    """A prefix of the order: all entries up to the key `bound`, or all entries if `bound` is None."""

    entries: list[IndexEntry]
    bound: bytes | None


class SliceOrder:
    """The sort order of a slice: computes a row's entries and reads the first ones."""

    def __init__(self, scan: TableScan | IndexScan, operations: list[Operation], count: int) -> None:
        part: TableSlice = scan.part
        self.count = count
        self.is_reversed = part.sorting < 0
        self._scan = scan
        self._operations = operations
        self._primary_key = scan.source.primary_key
        self.index_id = 0  # no index: the order of the primary keys
        self._keys_of: Callable[[Any], list[bytes]] | None = None
        is_primary = isinstance(scan, TableScan)
        self._low, self._high = key_range(part.low, part.high, part.low_open, part.high_open, is_primary)
        if isinstance(scan, IndexScan):
            function = shared_index_function(scan.index)
            self._keys_of = lambda row: function.keys_of([row])[0]
            self.index_id = scan.index.index_id

    def read_prefix(self, env: Env, more: int = 0) -> OrderPrefix:
        """Reads the entries within the limit, plus a margin, plus `more`."""
        if not self.count:
            return OrderPrefix([], b"")
        needed = self.count + max(MARGIN, self.count // 4) + more
        entries = self._first(env, needed)
        return OrderPrefix(entries, entries[-1].key if len(entries) == needed else None)

    def _new_scan(self) -> TableScan | IndexScan:
        """A scan of the feed's own index, whatever its name is now."""
        scan, bounds = self._scan, (self._low, self._high)
        if isinstance(scan, IndexScan):
            return IndexScan(scan.source, scan.index, bounds, scan.part)
        return TableScan(scan.source, bounds, scan.part)

    def _first(self, env: Env, needed: int) -> list[IndexEntry]:
        found: list[IndexEntry] = []
        unvisited: dict[bytes, list[tuple[bytes, EntryId]]] = {}  # each row's entries that the scan has yet to reach
        env.end_state()  # it may lack changes that were taken
        scan = self._new_scan()
        scan.may_wait = False  # the prefix should not get ahead of the changes that were taken
        for rows in scan.chunks(env):
            for row in rows:
                primary_key = primary_key_bytes(row[self._primary_key])
                entries = unvisited.get(primary_key)
                if entries is None:
                    keys = [primary_key] if self._keys_of is None else self._keys_of(row)
                    entries = unvisited[primary_key] = self._within(primary_key, keys)
                key, identity = entries.pop(0)
                transformed = apply_to_row(env, self._operations, row)
                if transformed:
                    found.append(IndexEntry(key, identity, transformed[0]))
                    if len(found) == needed:
                        return found
        return found

    def entry_keys(self, change: SharedChange) -> tuple[list[EntryKey], list[EntryKey]]:
        """Returns the entries of a change's old and new row, before transformations."""
        if self._keys_of is None:
            locations = self._within(change.key, [change.key])
            return locations if change.old_text is not None else [], locations if change.new_text is not None else []
        old, new = change.index_keys(self.index_id, self._keys_of)
        return self._within(change.key, old), self._within(change.key, new)

    def _within(self, primary_key: bytes, keys: list[bytes]) -> list[EntryKey]:
        if self._keys_of is None:
            return [(primary_key, (primary_key, 0))] if self._low <= primary_key < self._high else []
        found = [
            (key + primary_key + at.to_bytes(4, "big"), (primary_key, at))
            for at, key in enumerate(keys)
            if self._low <= key < self._high
        ]
        return sorted(found, reverse=self.is_reversed) if len(found) > 1 else found

    def batches(self, changes: list[SharedChange]) -> list[list[Any]]:
        """Groups the changes that are reported together, omitting rows inserted and deleted within a group."""
        if self._keys_of is not None:
            return [[change] for change in changes]
        batches = groupby(changes, key=lambda change: (change.log_index, change.write))
        return [squashed(list(batch)) for _, batch in batches]

    def is_within(self, key: bytes, bound: bytes | None) -> bool:
        """Whether a key is at or before the bound of a prefix."""
        return bound is None or (key >= bound if self.is_reversed else key <= bound)

    def entries(self, env: Env, locations: list[EntryKey], row: Any) -> list[IndexEntry]:
        """Returns a row's entries with the transformed row, or [] if it is filtered out."""
        transformed = apply_to_row(env, self._operations, row) if locations else []
        return [IndexEntry(key, identity, transformed[0]) for key, identity in locations] if transformed else []


class PrefixUpdate:
    """Applies changes to `prefix`, and describes their effect on the rows within the limit as feed elements."""

    def __init__(self, prefix: OrderPrefix, order: SliceOrder, options: FeedOptions) -> None:
        self.prefix = prefix
        self._order = order
        self._options = options

    @property
    def _first(self) -> list[IndexEntry]:
        return self.prefix.entries[: self._order.count]

    def replace(self, prefix: OrderPrefix) -> Rows:
        """Returns the net result of moving on to a later prefix."""
        before, self.prefix = self._first, prefix
        return self._net_difference(before, self._first)

    def apply(self, env: Env, changes: list[SharedChange]) -> Rows:
        batches = self._order.batches(changes)
        locations = [[self._order.entry_keys(change) for change in batch] for batch in batches]
        if not self._touches_prefix(chain.from_iterable(locations)):
            return []
        if self._options.squash_s is not None:
            return self.replace(self._order.read_prefix(env))
        moves = [
            [
                (self._order.entries(env, old, change.old()), self._order.entries(env, new, change.new()))
                for change, (old, new) in zip(*pairs, strict=True)
            ]
            for pairs in zip(batches, locations, strict=True)
        ]
        steps = self._steps_within(moves)
        return self._steps_after_reread(env, batches, moves) if steps is None else steps

    def _touches_prefix(self, locations: Iterable[tuple[list[EntryKey], list[EntryKey]]]) -> bool:
        """Whether any entry falls within the known prefix. In a large table, most changes do not."""
        bound = self.prefix.bound
        if not self._order.count:
            return False
        return any(self._order.is_within(key, bound) for old, new in locations for key, _ in (*old, *new))

    def _steps_within(self, moves: list[list[Move]]) -> Rows | None:
        """Computes the steps from the known prefix. Returns None if too many rows left it."""
        ranks, bound = self._order, self.prefix.bound
        ranking = Ranking(self.prefix.entries, ranks)
        steps: Rows = []
        for batch in moves:
            known = [(old, [entry for entry in new if ranks.is_within(entry.key, bound)]) for old, new in batch]
            steps += self._steps_of_batch(ranking, known)
            if bound is not None and ranking.has_underflowed:
                return None
        entries = ranking.all()
        max_entries = ranks.count + 2 * max(MARGIN, ranks.count // 4)
        if len(entries) > max_entries:
            del entries[max_entries:]
            bound = entries[-1].key
        self.prefix = OrderPrefix(entries, bound)
        return steps

    def _steps_after_reread(self, env: Env, batches: list[list[Any]], moves: list[list[Move]]) -> Rows:
        """Computes the steps after rereading the prefix from the table."""
        before: dict[bytes, list[IndexEntry]] = {}
        for change, (old, _) in zip(chain.from_iterable(batches), chain.from_iterable(moves), strict=True):
            before.setdefault(change.key, old)
        # An unchanged row that is within the limit at any step ends up at most this many entries beyond it.
        after = self._order.read_prefix(env, sum(len(new) for batch in moves for _, new in batch))
        ranking = self._ranking(before, after.entries)
        self.prefix = after
        steps = [step for batch in moves for step in self._steps_of_batch(ranking, batch)]
        return steps + self._net_difference(ranking.first(), self._first)  # covers later changes that the read saw

    def _ranking(self, before: dict[bytes, list[IndexEntry]], after: list[IndexEntry]) -> Ranking:
        """Reconstructs the entries before the changes, as far as they may come within the limit.

        `before` holds the old entries of the changed rows by primary key; `after` is the current prefix.
        """
        entries = list(self.prefix.entries)
        has = {entry.identity for entry in entries}
        changed = [entry for old in before.values() for entry in old]
        for entry in [*changed, *(entry for entry in after if entry.identity[0] not in before)]:
            if entry.identity not in has:  # otherwise it had already changed earlier
                has.add(entry.identity)
                entries.append(entry)
        return Ranking(entries, self._order)

    def _steps_of_batch(self, ranking: Ranking, batch: list[Move]) -> Rows:
        """Returns the steps for the net effect of a batch on the rows within the limit."""
        if len(batch) == 1:
            return self._steps(ranking, *batch[0])
        before = ranking.first()
        for old, new in sorted(batch, key=lambda move: not move[1]):  # insertions first, to keep enough entries
            ranking.move(old[0] if old else None, new[0] if new else None)
        return self._steps(Ranking(before, self._order), before, ranking.first())

    def _steps(self, ranking: Ranking, before: list[IndexEntry], after: list[IndexEntry]) -> Rows:
        """Returns the steps of one change: kept entries first, then removed ones paired with added ones.

        If a row has more entries than the limit, the excess ones produce no steps (limit_manager_t::commit).
        """
        count, is_reversed = self._order.count, self._order.is_reversed
        left, joined = (sorted(entries, reverse=is_reversed) for entries in (before, after))
        for entry in left[count:]:
            ranking.move(entry, None)
        old, new = ({entry.identity: entry for entry in entries[:count]} for entries in (left, joined))
        kept = sorted(old.keys() & new.keys())
        leaving = [old[identity] for identity in sorted(old.keys() - new.keys())]
        entering = sorted((new[identity] for identity in new.keys() - old.keys()), reverse=not is_reversed)
        pairs: list[tuple[IndexEntry | None, IndexEntry | None]] = [(old[identity], new[identity]) for identity in kept]
        pairs += [(leaving[at] if at < len(leaving) else None, entering[at] if at < len(entering) else None)
                  for at in range(max(len(leaving), len(entering)))]  # fmt: skip
        moves = [ranking.move(*pair) for pair in pairs]
        for entry in joined[count:]:
            ranking.move(None, entry)
        return [self._element(*move) for move in moves if self._is_visible_change(*move)]

    def _is_visible_change(self, removed: VisibleRow | None, added: VisibleRow | None) -> bool:
        if removed is None or added is None:
            return removed is not added
        return not order.equal(removed[1], added[1]) or (self._options.include_offsets and removed[0] != added[0])

    def _net_difference(self, before: list[IndexEntry], after: list[IndexEntry]) -> Rows:
        """Returns steps that turn one list into another: changed rows, then removed rows paired with added rows."""
        old, new = ({entry.identity: entry for entry in entries} for entries in (before, after))
        changed = [
            (old[identity], entry)
            for identity, entry in new.items()
            if identity in old and (old[identity].key != entry.key or not order.equal(old[identity].row, entry.row))
        ]
        leaving = [entry for identity, entry in old.items() if identity not in new]
        entering = [entry for identity, entry in new.items() if identity not in old]
        ranking = Ranking(before, self._order)  # never longer than the limit, so no step displaces another row
        moves = [ranking.move(*pair) for pair in chain(changed, zip_longest(leaving, entering))]
        return [self._element(*move) for move in moves if self._is_visible_change(*move)]

    def _element(self, old: VisibleRow | None, new: VisibleRow | None) -> dict[str, Any]:
        element = self._options.pair(None if old is None else old[1], None if new is None else new[1])
        if self._options.include_offsets:
            element["old_offset"] = None if old is None else old[0]
            element["new_offset"] = None if new is None else new[0]
        return element


class Ranking:
    """A sorted set of entries, of which the first `order.count` are visible."""

    def __init__(self, entries: list[IndexEntry], order: SliceOrder) -> None:
        self._entries = {entry.key: entry for entry in entries}
        self._identities = {entry.identity for entry in entries}
        self._keys = sorted(self._entries)
        self._count = order.count
        self._is_reversed = order.is_reversed
        self.has_underflowed = False  # at some point there were fewer entries than the limit

    def first(self) -> list[IndexEntry]:
        return [self._at(rank) for rank in range(min(self._count, len(self._keys)))]

    def all(self) -> list[IndexEntry]:
        return [self._entries[key] for key in (reversed(self._keys) if self._is_reversed else self._keys)]

    def _at(self, rank: int) -> IndexEntry:
        return self._entries[self._keys[-1 - rank if self._is_reversed else rank]]

    def _rank(self, position: int) -> int:
        return len(self._keys) - 1 - position if self._is_reversed else position

    def move(self, old: IndexEntry | None, new: IndexEntry | None) -> tuple[VisibleRow | None, VisibleRow | None]:
        """Removes `old` and inserts `new` (limit_sub_t::note_change_impl).

        Returns the (offset, row) that left the visible entries and the one that entered them.
        """
        count, keys = self._count, self._keys
        removed = added = None
        if old is not None and old.key in self._entries:
            position = bisect_left(keys, old.key)
            rank, row = self._rank(position), self._entries.pop(old.key).row
            self._identities.discard(old.identity)
            del keys[position]
            if rank < count:
                removed = rank, row
        if new is not None and new.identity not in self._identities:  # otherwise it has changed again since
            position = bisect_left(keys, new.key)
            keys.insert(position, new.key)
            self._entries[new.key] = new
            self._identities.add(new.identity)
            rank = self._rank(position)
            if rank < count:
                added = rank, new.row
        if added is not None and removed is None and len(keys) > count:
            removed = count - 1, self._at(count).row
        elif removed is not None and added is None and len(keys) >= count:
            added = count - 1, self._at(count - 1).row
        if len(keys) < count:
            self.has_underflowed = True
        return removed, added
