"""Limits work that cannot yield, such as a batch of writes, by the CPU time that it takes.

On a busy machine, the elapsed time would end each batch after a few rows. That makes nothing else run sooner, and the
fixed cost of a batch then multiplies the cost of a row.
"""

from collections.abc import Callable
from typing import Final

MAX_ELAPSED_S: Final = 0.25  # also covers waits for the disk, and stays well below an election timeout


class CpuBudget:
    """Allows between half of `limit_s` and all of it. `cpu_seconds` returns the CPU time of the thread.

    Reading that is a system call in which a busy kernel often switches to another process. A batch that ends within the
    first half therefore never does it.
    """

    __slots__ = ("_cpu_seconds", "_half_s", "_until_s")

    def __init__(self, limit_s: float, cpu_seconds: Callable[[], float]) -> None:
        self._cpu_seconds = cpu_seconds
        self._half_s = limit_s / 2
        self._until_s: float | None = None

    def is_spent(self, elapsed_s: float) -> bool:
        """`elapsed_s` is the time since the last yield."""
        if elapsed_s < self._half_s:
            return False
        if self._until_s is None:
            self._until_s = self._cpu_seconds() + self._half_s
            return elapsed_s >= MAX_ELAPSED_S
        return elapsed_s >= 2 * self._half_s and (elapsed_s >= MAX_ELAPSED_S or self._cpu_seconds() >= self._until_s)
