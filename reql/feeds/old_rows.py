"""Finds the rows that log entries replaced, since the log has only the new ones.

Invariant: a row that cannot be found is UNKNOWN, never absent.
"""

from collections.abc import Sequence
from enum import Enum
from typing import Final

from rewinddb.model.errors import ReqlOpFailedError, ReqlResourceLimitError
from rewinddb.reql.context.env import Env
from rewinddb.reql.feeds.table_log import RowWrite, row_writes

MAX_BYTES: Final = 32 << 20  # of remembered rows; beyond it, a later state of the table is read
OVERHEAD_BYTES: Final = 150  # memory per row, in addition to its data
SEARCH_ENTRIES: Final = 512  # the log is searched backwards in ranges that end at multiples of this
RETRY_S: Final = 0.5
MAX_RETRIES: Final = 60


class Unknown(Enum):
    UNKNOWN = "unknown"


UNKNOWN: Final = Unknown.UNKNOWN
OldRow = bytes | None | Unknown


class OldRows:
    """Follows the writes to one table, in log order from the entry `first` on.

    The storage engine has the rows that recent entries replaced. For older entries, a row comes from its previous write
    in the log, or from the table's past state, as for a time-travel query.
    """

    def __init__(self, env: Env, table_id: int, first: int) -> None:
        self._env = env
        self._table_id = table_id
        self._replaced_from, self._replaced = env.freshness.retained.replaced(table_id, first)
        self._unreadable: set[int] = set()  # log indexes whose state is not in the history
        self._restart(first - 1)

    def _restart(self, base: int) -> None:
        self._base = base  # a row that is not in `_rows` is still as it was after this entry
        self._rows: dict[bytes, bytes | None] = {}
        self._bytes = 0

    def load(self, entries: Sequence[tuple[int, Sequence[RowWrite]]]) -> None:
        """Looks up together the old rows of the next writes, which are given by log index. May take long."""
        if self._bytes > MAX_BYTES:
            self._restart(entries[0][0] - 1)
        is_insert: dict[bytes, bool] = {}
        for log_index, writes in entries:
            for write in writes if log_index < self._replaced_from else ():
                is_insert.setdefault(write.key, write.is_insert)
        self._find({key for key in is_insert if not is_insert[key] and key not in self._rows})

    def replaced_by(self, log_index: int, writes: Sequence[RowWrite]) -> list[OldRow]:
        """Returns the old row for each write of the next entry. `writes` has all writes of a key, or none."""
        if log_index >= self._replaced_from:
            return self._recently_replaced(log_index, writes)
        found: list[OldRow] = []
        for key, new, is_insert in writes:
            found.append(self._rows.get(key, None if is_insert else UNKNOWN))
            self._remember(key, new)
        return found

    def _recently_replaced(self, log_index: int, writes: Sequence[RowWrite]) -> list[OldRow]:
        """The engine has one row for each write that found one, so a row existed if there is one to spare."""
        unexplained = {write.key: len(self._replaced.get((log_index, write.key), ())) for write in writes}
        latest: dict[bytes, bytes | None] = {}
        for key, new, _ in writes:
            unexplained[key] -= latest.get(key) is not None
            latest[key] = new
        latest = {key: self._replaced[log_index, key][0] for key, count in unexplained.items() if count > 0}
        found: list[OldRow] = []
        for key, new, _ in writes:
            found.append(latest.get(key))
            latest[key] = new
        return found

    def _remember(self, key: bytes, row: bytes | None) -> None:
        previous_bytes = len(self._rows[key] or b"") if key in self._rows else -OVERHEAD_BYTES
        self._bytes += len(row or b"") - previous_bytes
        self._rows[key] = row

    def _find(self, missing: set[bytes]) -> None:
        """Prefers a state at a round log index, which subscribers with nearby positions share."""
        high = self._search_log(missing, self._base)
        self._read_state(missing, high)
        self._read_state(missing, self._base)
        while missing and high >= self._env.freshness.retained.replay_first_index():
            high = self._search_log(missing, high)
        if not high:
            self._read_state(missing, high)

    def _search_log(self, missing: set[bytes], high: int) -> int:
        """Takes rows from the range of the log that ends at `high`. Returns the index before that range."""
        low = max(self._env.freshness.retained.replay_first_index(), high - (high - 1) % SEARCH_ENTRIES)
        if not missing or low > high:
            return high
        entries = row_writes(self._env, self._table_id, low, high)
        for key, row in {key: row for _, writes in entries for key, row, _ in writes if key in missing}.items():
            self._remember(key, row)
            missing.remove(key)
        return low - 1

    def _read_state(self, missing: set[bytes], log_index: int) -> None:
        """Takes all missing rows from the state after an entry, if the history has it."""
        env = self._env
        for retries_left in reversed(range(MAX_RETRIES)):
            if not missing or log_index in self._unreadable:
                return
            try:
                past = env.world.past_data(env, f"index:{log_index}").data if log_index else None
                if past is not None and self._table_id not in past.catalog.tables:  # a restore was still writing it
                    self._unreadable.add(log_index)
                    return
                for key in sorted(missing):
                    self._remember(key, None if past is None else past.get(self._table_id, key))
                    missing.remove(key)
                    env.maybe_yield()
            except ReqlOpFailedError:  # the rows stay unknown, which the feed reports
                self._unreadable.add(log_index)
            except ReqlResourceLimitError:  # after a crash, many subscribers resume at once
                if not retries_left:
                    raise
                env.world.pause(env, RETRY_S)
