"""Collects the rows whose stored index entries a restore must not reuse."""

from collections import Counter, defaultdict
from collections.abc import Collection, Iterable
from typing import Final

from rewinddb.model.log.effect import Effect, row_changes

MAX_BYTES: Final = 192 << 20
KEY_OVERHEAD_BYTES: Final = 80  # of a key in a set


class ChangedKeys:
    """Primary keys by table ID. Beyond MAX_BYTES, the table with the most is removed from `tables`."""

    def __init__(self, table_ids: Iterable[int]) -> None:
        self.tables: dict[int, set[bytes]] = {table_id: set() for table_id in table_ids}
        self._bytes: Counter[int] = Counter()

    def add(self, table_id: int, keys: Collection[bytes]) -> None:
        if (known := self.tables.get(table_id)) is None:
            return
        new = [key for key in keys if key not in known]
        known.update(new)
        self._bytes[table_id] += sum(map(len, new)) + KEY_OVERHEAD_BYTES * len(new)
        while self._bytes.total() > MAX_BYTES:
            [(largest, _)] = self._bytes.most_common(1)
            del self.tables[largest], self._bytes[largest]

    def add_effects(self, effects: Iterable[Effect]) -> None:
        found: defaultdict[int, list[bytes]] = defaultdict(list)
        for table_id, key, _ in row_changes(effects if self.tables else (), self.tables):
            found[table_id].append(key)
        for table_id, keys in found.items():
            self.add(table_id, keys)
