"""Pauses new writes without failing them, while the queries that have begun to write finish.

A leadership transfer and a demotion use a hold so that they interrupt no query halfway. A starting server uses one
until it knows that its cluster was not replaced. A hold stops a query at its first write, when it has had no effect,
and the query runs again once all holds have ended.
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
    """One reason to pause writes, in `Replica.holds`. System documents in `writable_collections` are exempt."""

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
