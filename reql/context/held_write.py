"""Keeps the last batch of a query with an idempotency key open until the result is known, so that one entry has both.

An open batch must not yield (`server/data/commit`). A `HeldWrite` therefore stands in for the query's scheduler. If the
rest of the query takes too long, it commits the batch by itself, and the result gets an entry of its own.
"""

from collections.abc import Callable
from typing import Any, Final, Protocol

from rewinddb.reql.context.commit import RowBatch, Subscribe
from rewinddb.reql.context.responses import DoneCallback, Fibers

MAX_HOLD_S: Final = 0.05


class _Query(Protocol):
    fibers: Fibers


class HeldWrite:
    """Implements `Fibers`, and takes the place of `env.fibers` until the batch is committed or abandoned."""

    def __init__(self, env: _Query, batch: RowBatch, durability: str, cpu_seconds: Callable[[], float]) -> None:
        self._env = env
        self._batch: RowBatch | None = batch
        self._durability = durability
        self._cpu_seconds = cpu_seconds
        self._until_s = 0.0  # set at the first yield point, which most queries never reach
        self._fibers, env.fibers = env.fibers, self

    def promise(self) -> Subscribe | None:
        """Proposes the batch as the query's last. See `RowBatch.promise`."""
        batch = self.abandon()
        assert batch is not None
        return batch.promise(self._durability)

    def abandon(self) -> RowBatch | None:
        batch, self._batch = self._batch, None
        self._env.fibers = self._fibers
        return batch

    def _commit(self) -> None:
        if self._batch is not None and (batch := self.abandon()) is not None:
            batch.commit(self._durability)

    @property
    def current(self) -> object:
        return self._fibers.current

    def wait(self, deferred: Any, timeout_s: float | None = None) -> Any:
        self._commit()
        return self._fibers.wait(deferred, timeout_s)

    def wait_for(self, begin: Callable[[DoneCallback], object], timeout_s: float | None = None) -> Any:
        self._commit()
        return self._fibers.wait_for(begin, timeout_s)

    def maybe_yield(self) -> bool | None:
        if self._batch is not None:
            self._until_s = self._until_s or self._cpu_seconds() + MAX_HOLD_S
            if self._cpu_seconds() <= self._until_s:
                return None
            self._commit()
        return self._fibers.maybe_yield()

    def run_s(self) -> float:
        return self._fibers.run_s()
