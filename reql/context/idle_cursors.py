"""The cursors of this process that wait for their client, and may be ended to free what they hold.

No timer ends a cursor. Only a shortage of memory (`proxy/memory_relief`) or of disk space, or a purge, does.
"""

from typing import Final, Protocol

from rewinddb.model.pacing import MaybeYield
from rewinddb.reql.context.data import NewError
from rewinddb.reql.context.read_state import ReadState


class IdleCursor(Protocol):
    """A cursor, or a changefeed that has yet to send initial values."""

    @property
    def states(self) -> list[ReadState]:
        """The states that it still reads."""

    def held_bytes(self, maybe_yield: MaybeYield) -> int:
        """Measures its memory, without that of its states."""

    def fail(self, error: NewError) -> None:
        """Frees both. Its client gets the error for a later batch."""


class Pause:
    """The time between two batches of a cursor. `held_bytes` is measured at most once in it."""

    held_bytes: int | None = None


IDLE_CURSORS: Final[dict[IdleCursor, Pause]] = {}
"""Those that have been idle longest come first."""
