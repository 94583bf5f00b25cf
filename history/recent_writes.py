"""Follows the end of the leader's log, for a job that must know what was written after its worker has read."""

from collections.abc import Callable, Iterator
from typing import Final

from rewinddb.history.restore.writing import PipelinedData
from rewinddb.model.errors import RewindError

READ_BYTES: Final = 128 << 10  # bytes of log read between two yields


class LogReleased(RewindError):
    """The server deleted log entries before a job had read them."""


class RecentEntries:
    """The entries after `log_index`, each of which is read once."""

    def __init__(self, log: PipelinedData, log_index: int) -> None:
        self._log = log
        self._log_index = log_index

    def read(self, maybe_yield: Callable[[], object]) -> Iterator[list[tuple[int, bytes]]]:
        """Yields in parts the (log index, payload) of all that was proposed so far. Raises LogReleased.

        The result is complete until the fiber next yields.
        """
        log = self._log
        while self._log_index < log.applied_index:
            if log.retained.log_first_index() > self._log_index + 1:
                raise LogReleased("The log was written faster than the job could read it.")
            yield self._taken(log.retained.read_log(self._log_index + 1, log.applied_index, READ_BYTES))
            if self._log_index < log.applied_index:
                maybe_yield()
        yield self._taken([entry for entry in log.unapplied_entries() if entry[0] > self._log_index])

    def skip(self, log_index: int) -> None:
        """Passes over an entry whose contents the job knows, unless earlier ones are still unread."""
        if log_index == self._log_index + 1:
            self._log_index = log_index

    def _taken(self, entries: list[tuple[int, bytes]]) -> list[tuple[int, bytes]]:
        self._log_index = entries[-1][0] if entries else self._log_index
        return entries
