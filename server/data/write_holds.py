"""Delays the first write of each query: before a leadership transfer or a demotion, and at startup.

A query that meets a hold has had no effect. It runs again when all holds have ended.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable, Collection, Iterable
from contextlib import asynccontextmanager
from dataclasses import dataclass
from typing import Any, Final

from twisted.internet.task import deferLater

from rewinddb.model.effect import Effect
from rewinddb.model.effect_types import SystemEffect

DRAIN_POLL_S: Final = 0.01


def changes_only(collections: Collection[str], effects: Iterable[Effect]) -> bool:
    """Whether all effects concern system documents in these collections."""
    return all(one is not None and one.collection in collections for one in map(SystemEffect.of, effects))


@dataclass(frozen=True, slots=True, eq=False)
class WriteHold:
    """An item of `Replica.holds`. System documents in `writable_collections` may still be changed."""

    writable_collections: Collection[str] = ()
    lets_writers_finish: bool = True

    def admits(self, effects: Iterable[Effect], has_written: bool) -> bool:
        return (has_written and self.lets_writers_finish) or changes_only(self.writable_collections, effects)


@asynccontextmanager
async def draining_writers(
    holds: list[WriteHold], hold: WriteHold, reactor: Any, until_s: float, has_writers: Callable[[], bool]
) -> AsyncIterator[None]:
    """Adds a hold until the block ends. The block begins when no writer remains, or at the reactor's time `until_s`."""
    holds.append(hold)
    try:
        while has_writers() and reactor.seconds() < until_s:
            await deferLater(reactor, DRAIN_POLL_S)
        yield
    finally:
        holds.remove(hold)
