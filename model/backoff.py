"""Exponential backoff for retry loops."""


class Backoff:
    """Yields delays that start at `initial_s` and double up to `max_s`."""

    def __init__(self, initial_s: float, max_s: float) -> None:
        self._initial_s = initial_s
        self._max_s = max_s
        self._delay_s = initial_s

    def next_delay_s(self) -> float:
        delay_s, self._delay_s = self._delay_s, min(2 * self._delay_s, self._max_s)
        return delay_s

    def reset(self) -> None:
        """Called after a success."""
        self._delay_s = self._initial_s
