"""Looks up single rows of a point in time by primary key, so that reading one row does not rebuild its table.

Each lookup is a worker job, which is too slow for a join. A table is therefore rebuilt once its lookups have cost a
quarter of what the rebuild would, so that many lookups cost about a quarter more than an immediate rebuild.
"""

from collections import Counter
from collections.abc import Callable, Mapping, Sequence
from typing import Final

from twisted.internet.defer import Deferred, DeferredLock

JOB_COST: Final = 2000  # the number of rows that are rebuilt in the time that a job takes to start and plan
KEY_COST: Final = 500  # likewise, for reading the block or the part of the log that has a key
LOOKUP_SHARE: Final = 4  # lookups end when they have cost 1/N of the rebuild,
MIN_BUDGET: Final = 25_000  # or at least this much (ten lookups), since a rebuild also takes disk space
CACHE_BYTES: Final = 4 << 20
ENTRY_BYTES: Final = 200  # Python's overhead per cached row

Find = Callable[[int, list[bytes]], Deferred[list[bytes | None]]]
"""Takes a table ID and keys, and fires with the rows of at least the first key, or None for each missing row."""


class RowLookups:
    """The lookups of one point in time. `rebuild_costs` has by table ID the number of rows that a rebuild handles."""

    def __init__(self, find: Find, rebuild_costs: Mapping[int, int]) -> None:
        self._find = find
        self._rebuild_costs = rebuild_costs
        self._spent: Counter[int] = Counter()
        self._lock = DeferredLock()  # one job at a time, however many queries there are
        self._cache: dict[tuple[int, bytes], bytes | None] = {}
        self._cached_bytes = 0

    def cached(self, table_id: int, keys: Sequence[bytes]) -> dict[bytes, bytes | None]:
        return {key: self._cache[table_id, key] for key in keys if (table_id, key) in self._cache}

    def try_charge(self, table_id: int, key_count: int) -> bool:
        """Counts the cost of a lookup, unless rebuilding the table has become the better choice."""
        cost, spent = JOB_COST + KEY_COST * key_count, self._spent[table_id]
        rebuild_cost = self._rebuild_costs.get(table_id, 0)
        if is_cheaper := spent + cost <= rebuild_cost and spent < max(MIN_BUDGET, rebuild_cost // LOOKUP_SHARE):
            self._spent[table_id] += cost
        return is_cheaper

    def postpone_rebuild(self, table_id: int) -> None:
        """Grants as many lookups again, after the table did not fit on the disk."""
        del self._spent[table_id]

    async def find(self, table_id: int, keys: Sequence[bytes]) -> dict[bytes, bytes | None]:
        """Returns the row of each key, or None. Raises RewindError."""
        async with self._lock:
            found = self.cached(table_id, keys)
            while missing := [key for key in dict.fromkeys(keys) if key not in found]:
                for key, row in zip(missing, await self._find(table_id, missing), strict=False):
                    found[key] = row
                    self._remember(table_id, key, row)
        return found

    def clear(self) -> None:
        self._cache, self._cached_bytes = {}, 0

    def _remember(self, table_id: int, key: bytes, row: bytes | None) -> None:
        size = ENTRY_BYTES + len(key) + len(row or b"")
        if size <= CACHE_BYTES:
            if self._cached_bytes + size > CACHE_BYTES:
                self.clear()
            self._cache[table_id, key] = row
            self._cached_bytes += size
