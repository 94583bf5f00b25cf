"""The query, read and write rates of the last hour, kept in memory for the console's chart."""

from collections import deque
from collections.abc import Iterable, Sequence
from itertools import zip_longest
from typing import Final

INTERVAL_S: Final = 10
MAX_INTERVALS: Final = 3600 // INTERVAL_S
RATES: Final = ("queries_per_sec", "read_docs_per_sec", "written_docs_per_sec")


class RateHistory:
    """The average of each of RATES in consecutive intervals. Times are monotonic."""

    def __init__(self, now_s: float) -> None:
        self._averages = {name: deque[float](maxlen=MAX_INTERVALS) for name in RATES}
        self._counts = dict.fromkeys(RATES, 0.0)
        self._counted_s = 0.0
        self._interval_start_s = self._recorded_s = now_s

    def record(self, now_s: float, rates: Sequence[float]) -> None:
        """Adds the values of RATES since the previous call. After a stall, all missed intervals get their average."""
        elapsed_s, self._recorded_s = now_s - self._recorded_s, now_s
        self._counted_s += elapsed_s
        for name, rate in zip(RATES, rates, strict=True):
            self._counts[name] += rate * elapsed_s
        if ended := int((now_s - self._interval_start_s) // INTERVAL_S):
            for name, averages in self._averages.items():
                averages.extend([self._counts[name] / self._counted_s] * min(ended, MAX_INTERVALS))
            self._counts, self._counted_s = dict.fromkeys(RATES, 0.0), 0.0
            self._interval_start_s += ended * INTERVAL_S

    def averages(self) -> dict[str, list[float]]:
        """The finished intervals, oldest first."""
        return {name: list(averages) for name, averages in self._averages.items()}


def sum_histories(histories: Iterable[Sequence[float]]) -> list[float]:
    """Adds up the histories of several servers. They are aligned at the present, so their clocks do not matter."""
    return [round(sum(rates), 1) for rates in zip_longest(*map(reversed, histories), fillvalue=0.0)][::-1]
