"""Notes when a client last made a large write that is not routine, so that `activity` need not be polled for one.

It only saves work: the log decides what is listed. Only the leader keeps this state.
"""

from collections.abc import Callable, Hashable
from dataclasses import dataclass
from typing import Final

from rewinddb.server.data.write_runs import MAX_PAUSE_MS

LOOP_QUERIES: Final = 100  # that make single-row writes large
MAX_OCCASIONS: Final = 2  # of a statement in a day; later ones are routine
FOLLOWED_MS: Final = 60_000  # after which an occasion is no news any more, since it may be steady traffic
COMMIT_MS: Final = 500  # a write is counted before the log has it
MAX_STATEMENTS: Final = 10_000
DAY_MS: Final = 86_400_000


@dataclass(slots=True)
class _Occasions:
    first_ms: int
    last_ms: int = 0
    count: int = 0


class WriteNews[StatementT: Hashable]:
    """`written_ms` returns the time of a statement's latest write, however small."""

    def __init__(self, written_ms: Callable[[StatementT], int]) -> None:
        self._written_ms = written_ms
        self._occasions: dict[StatementT, _Occasions] = {}
        self._followed: dict[StatementT, int] = {}  # with the start of its occasion
        self._latest_ms = 0

    def note(self, statement: StatementT, now_ms: int) -> None:
        """Records a large write."""
        known = self._occasions.pop(statement, None)
        if known is None or now_ms - known.first_ms >= DAY_MS:
            known = _Occasions(now_ms, known.last_ms if known else 0)
        if now_ms - known.last_ms >= MAX_PAUSE_MS:
            known.count += 1
            if known.count <= MAX_OCCASIONS:
                self._followed[statement] = now_ms
        known.last_ms = now_ms
        if len(self._occasions) >= MAX_STATEMENTS:
            self._followed.pop(oldest := next(iter(self._occasions)), None)
            del self._occasions[oldest]
        self._occasions[statement] = known

    def latest_ms(self, now_ms: int) -> int:
        """Returns the time of the latest write that is news, or 0."""
        for statement, began_ms in list(self._followed.items()):
            written_ms = min(max(self._written_ms(statement), began_ms), began_ms + FOLLOWED_MS, now_ms - COMMIT_MS)
            self._latest_ms = max(self._latest_ms, written_ms)
            if now_ms - COMMIT_MS >= began_ms + FOLLOWED_MS:
                del self._followed[statement]
        return self._latest_ms
