"""Schedules the *scrub*, which reads all of a server's files in order to find damage before a query does.

It runs at a limited rate: soon after each start, and then daily.
"""

import time
from pathlib import Path
from typing import Final

from rewinddb.model.clocks import MonotonicClock
from rewinddb.server.integrity.check import CheckResult, Position
from rewinddb.server.integrity.records import ScrubRecord

FIRST_DELAY_S: Final = 6.0
INTERVAL_S: Final = 86_400.0
RETRY_S: Final = 60.0


class ScrubSchedule:
    """Decides when the scrub's next pass is due, and where it starts.

    Servers and standbys share it. A rate of 0 disables it.
    """

    def __init__(self, directory: Path, bytes_per_s: int, seconds: MonotonicClock) -> None:
        self.bytes_per_s = bytes_per_s
        self._directory = directory
        self._seconds = seconds
        self._record = ScrubRecord.read(directory)
        self._due_s = seconds() + FIRST_DELAY_S

    @property
    def completed_ms(self) -> int:
        """The end of the last pass that has read everything, or 0."""
        return self._record.completed_ms

    @property
    def is_due(self) -> bool:
        return self.bytes_per_s > 0 and self._seconds() >= self._due_s

    def begin(self) -> Position:
        """Notes the start of a pass, and returns its position. A pass that fails is retried after RETRY_S."""
        self._due_s = self._seconds() + RETRY_S
        return self._record.position

    def reached(self, position: Position) -> None:
        if position != self._record.position:
            self._record.position = position
            self._record.write(self._directory)

    def ended(self, result: CheckResult) -> None:
        self._due_s = self._seconds() + INTERVAL_S
        self._record.position = Position()
        if result.rows is None:  # no damage was found in the rows
            self._record.completed_ms = time.time_ns() // 1_000_000
        self._record.write(self._directory)

    def restart(self) -> None:
        """Schedules a new pass, for new files. Also forgets the position, which may be the key of an erased row."""
        self._due_s = self._seconds() + FIRST_DELAY_S
        self.reached(Position())
