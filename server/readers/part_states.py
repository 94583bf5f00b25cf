"""Lets a process run the parts of another one's scan at exactly the state that its query reads.

The log index names that state. A process that is behind applies its log up to there, and one that is ahead declines. It
keeps the state between the parts of a scan, since it applies further entries meanwhile.
"""

from collections.abc import Callable
from typing import Any, Final

from rewinddb.model.errors import NotLeader, ReqlError
from rewinddb.proxy.fibers import Timers
from rewinddb.reql.context.data import Data

KEEP_S: Final = 1.0  # after the start of a scan's last part


class PartStates:
    def __init__(self, data: Data) -> None:
        self._data = data
        self._kept: dict[int, _KeptState] = {}

    def keep(self, log_index: int, timers: Timers, catch_up: Callable[[], object]) -> None:
        """Makes a state available to the part that begins now. Raises NotLeader, which declines it, if that fails."""
        if (kept := self._kept.get(log_index)) is None:
            kept = _KeptState(lambda: self._release(log_index))
            try:
                self._data.states.hold(kept, log_index)
            except LookupError as error:
                raise NotLeader(str(error)) from None
            self._kept[log_index] = kept
        else:
            kept.timer.cancel()
        kept.timer = timers.callLater(KEEP_S, self._release, log_index)
        catch_up()
        if self._kept.get(log_index) is not kept or (kept.rows or self._data).applied_index != log_index:
            raise NotLeader(f"the state after log entry {log_index} is not available")

    def _release(self, log_index: int) -> None:
        kept = self._kept.pop(log_index)
        self._data.states.release(kept)
        if kept.timer.active():
            kept.timer.cancel()


class _KeptState:
    """A holder that reads nothing."""

    timer: Any
    rows: Any = None

    def __init__(self, release: Callable[[], None]) -> None:
        self._release = release

    def read_from(self, rows: Any) -> None:
        self.rows = rows

    def fail(self, error: Callable[[], ReqlError]) -> None:
        self._release()
