"""Lets concurrent single-row writes share a log entry."""

from typing import Any, Final

from rewinddb.model.log.effect import Effect
from rewinddb.model.log.effect_types import RawEffect
from rewinddb.model.log.origin import WritingQuery
from rewinddb.reql.context.commit import Subscribe
from rewinddb.reql.context.responses import DoneCallback

MAX_BATCH_ROWS: Final = 64  # limited because an entry is applied without yielding
MAX_BATCH_BYTES: Final = 256 << 10
EFFECT_BYTES: Final = 64  # the size of an effect, excluding its row


class WriteBatch:
    """The single-row writes of one reactor iteration, which share a log entry, and the callbacks that wait for it.

    A batched write has no log index yet. Either all writes of a batch are proposed, or all fail with the same error.
    The fixed cost of an entry (Raft core, WAL record, apply) is as large as a single-row write's share of the disk
    time, and a few more rows add nothing to it.
    """

    __slots__ = ("_size", "_subscribe", "_waiting", "claims", "continuing_queries", "effects", "writers")

    def __init__(self) -> None:
        self.effects: list[Effect] = []
        self.continuing_queries: list[
            tuple[WritingQuery, int]
        ] = []  # queries that may write more, with their effect's position
        self.writers: list[Any] = []  # fibers whose first write this is
        self.claims: list[tuple[Any, int]] = []  # of idempotency keys, likewise with their effect's position
        self._size = 0
        self._waiting: list[DoneCallback] = []
        self._subscribe: Subscribe | None = None  # set when the batch is closed

    def add(self, effect: RawEffect, row: bytes | None) -> bool:
        """Adds a write that leaves its row as `row`. Returns whether the batch is now full."""
        effects = self.effects
        effects.append(effect)
        self._size += EFFECT_BYTES if row is None else EFFECT_BYTES + len(row)
        return self._size >= MAX_BATCH_BYTES or len(effects) >= MAX_BATCH_ROWS

    def wait(self, done: DoneCallback) -> None:
        """Calls `done()` once the writes are applied, or with their error."""
        if self._subscribe is None:
            self._waiting.append(done)
        else:
            self._subscribe(done)

    def close(self, subscribe: Subscribe) -> None:
        """Closes the batch after it was proposed or rejected, and passes all waiters to `subscribe`."""
        self._subscribe = subscribe
        for done in self._waiting:
            subscribe(done)
