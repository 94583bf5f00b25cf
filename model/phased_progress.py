"""Turns the progress of a job's phases into one percentage that never goes back."""

from collections.abc import Callable, Mapping
from typing import Final

STEPS: Final = 1000


class PhasedProgress:
    """Call it with (phase, done, total). It passes on (phase, done, STEPS) for the whole job.

    `weights` has the phases in order, each with its usual share of the time.
    """

    def __init__(self, report: Callable[[str, int, int], None], weights: Mapping[str, float]) -> None:
        self._report = report
        self._spans: dict[str, tuple[float, float]] = {}  # (start, length) in steps
        self._reached = 0
        start, scale = 0.0, STEPS / sum(weights.values())
        for phase, weight in weights.items():
            self._spans[phase] = start, weight * scale
            start += weight * scale

    def __call__(self, phase: str, done: float, total: float) -> None:
        start, length = self._spans[phase]
        self._reached = max(self._reached, int(start + length * min(done / total if total else 0, 1)))
        self._report(phase, self._reached, STEPS)
