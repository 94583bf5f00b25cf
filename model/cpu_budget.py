"""Limits work that cannot yield, such as a batch of writes, by the CPU time that it takes.

On a busy machine, the elapsed time would end each batch after a few rows. That makes nothing else run sooner, and the
fixed cost of a batch then multiplies the cost of a row.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

MAX_ELAPSED_S: Final = 0.25  # also covers waits for the disk, and stays well below an election timeout


class CpuBudget:
    """`limit_s` seconds of CPU time from now on. `cpu_seconds` returns that of the thread."""

    __slots__ = ("_cpu_seconds", "_limit_s", "_until_s")

    def __init__(self, limit_s: float, cpu_seconds: Callable[[], float]) -> None:
        self._cpu_seconds = cpu_seconds
        self._limit_s = limit_s
        self._until_s = cpu_seconds() + limit_s

    def is_spent(self, elapsed_s: float) -> bool:
        """`elapsed_s` is the time since the last yield, which is cheaper to read than the CPU time."""
        return elapsed_s >= self._limit_s and (elapsed_s >= MAX_ELAPSED_S or self._cpu_seconds() >= self._until_s)
