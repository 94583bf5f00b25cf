"""Defers the responses of changefeeds, so that those of one round are written back to back.

That costs less CPU time than alternating between Python and the kernel, and the feeds of a connection share one write.
"""

from typing import Protocol


class BufferingConnection(Protocol):
    def flush(self) -> None: ...
    def abort_after_error(self) -> None: ...


class WriteBatch:
    """A context whose end flushes the connections in `pending`. Outside it, `pending` is None."""

    def __init__(self) -> None:
        self.pending: list[BufferingConnection] | None = None

    def __enter__(self) -> None:
        self.pending = []

    def __exit__(self, *exception: object) -> None:
        pending, self.pending = self.pending, None
        for connection in pending or ():
            try:
                connection.flush()
            except Exception:
                connection.abort_after_error()
