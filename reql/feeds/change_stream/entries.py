"""Reads and decodes log entries for change streams.

Invariant: a stream that is not being read holds about READ_BYTES of the log at most, however large its entry is.
"""

from collections.abc import Callable, Collection, Iterable, Iterator
from dataclasses import dataclass
from typing import Final
from weakref import WeakValueDictionary

from rewinddb.model.log.effect import decode_stored, time_of
from rewinddb.model.log.effect_types import RawEffect
from rewinddb.reql.context.env import Env
from rewinddb.reql.feeds.table_log import check_retained

READ_ENTRIES: Final = 256
READ_BYTES: Final = 1 << 20

Entry = tuple[int, int, Iterable[RawEffect]]
"""(log index, time in milliseconds, effects). Raft's own entries have the time 0."""


@dataclass(slots=True, weakref_slot=True)
class DecodedEntry:
    effects: list[RawEffect]


class EntryReader:
    """One stream's access to the log. `shared` has the large entries that any stream is reading, by log index.

    `check` is called after each read, which may have blocked.
    """

    def __init__(self, env: Env, shared: WeakValueDictionary[int, DecodedEntry], check: Callable[[], None]) -> None:
        self._check = check
        self._env = env
        self._shared = shared
        self._held: DecodedEntry | None = None

    def read(self, low: int, high: int, table_ids: Collection[int]) -> list[Entry]:
        """Returns the first entries from `low` to `high`, with at least these tables. Raises ReqlOpFailedError."""
        self.release()
        entries: list[Entry] = []
        for log_index, payload in self._payloads(low, high, table_ids):
            if len(payload) > READ_BYTES:
                return entries or [(log_index, time_of(payload), self._large_effects(log_index))]
            entries.append((log_index, *decode_stored(payload)) if payload else (log_index, 0, ()))
        return entries

    def effects_of(self, log_index: int) -> list[RawEffect]:
        return decode_stored(self._payloads(log_index, log_index)[0][1]).effects

    def time_ms_at(self, log_index: int, applied_index: int) -> int:
        """Returns the time of an entry, or else of the nearest retained one that has a time, or else the present."""
        first = self._env.freshness.retained.replay_first_index()
        for indexes in range(log_index, first - 1, -1), range(log_index + 1, applied_index + 1):
            for index in indexes:
                if payload := self._payloads(index, index)[0][1]:
                    return time_of(payload)
        return int(self._env.world.now_s() * 1000)

    def release(self) -> None:
        """Frees the large entry that is being read. It is read again if its stream continues."""
        self._held = None

    def _payloads(self, low: int, high: int, table_ids: Collection[int] | None = None) -> list[tuple[int, bytes]]:
        check_retained(self._env, low)
        entries = self._env.freshness.retained.replay_log(low, high, READ_ENTRIES, READ_BYTES, table_ids)
        self._check()
        return entries

    def _large_effects(self, log_index: int) -> Iterator[RawEffect]:
        for at in range(len(self._hold(log_index).effects)):
            yield (self._held or self._hold(log_index)).effects[at]

    def _hold(self, log_index: int) -> DecodedEntry:
        self._held = self._shared[log_index] = self._shared.get(log_index) or DecodedEntry(self.effects_of(log_index))
        return self._held
