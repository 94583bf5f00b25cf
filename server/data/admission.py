"""Decides whether this server accepts a write now. The commit gate (`commit`) decides whether its rows are valid.

The first restriction that applies gives the error:

    restriction    set by                                              stops
    refusal        a read-only server, the fence, a deleted log        all writes
    (leadership)   Raft                                                all writes
    read-only      replication from RethinkDB                          changes of some tables and databases
    damage         the integrity service                               all writes
    shortage       the disk space monitor                              writes that need space
    hold           a leadership transfer, a demotion, a startup        new writers, which run again afterwards

Invariant: lifting one restriction never lifts another. If a demoted server's disk fills up and is then enlarged, the
shortage ends, and the fence's refusal remains.
"""

from collections.abc import AsyncIterator, Callable, Collection, Container, Iterable, Mapping, Sequence
from contextlib import asynccontextmanager
from enum import Enum
from typing import Any, Final, NamedTuple

from msgspec import Struct
from twisted.internet.task import deferLater

from rewinddb.model.errors import ReqlOpFailedError
from rewinddb.model.log.effect import DELETE_ROW, PUT_ROW, PUT_ROWS, Effect, Kind
from rewinddb.model.log.effect_types import RawEffect, SystemEffect
from rewinddb.server.data.leadership import not_leader_error
from rewinddb.server.data.ports import FiberWaiter, ReplicatedLog

DRAIN_POLL_S: Final = 0.01
GROWING_EFFECTS: Final = (PUT_ROW, PUT_ROWS, Kind.CREATE_INDEX)


class Shortage(Enum):
    """How little disk space is left. The value says what remains possible."""

    REFUSES_GROWTH = "rows can be read and deleted, but not written"
    REFUSES_ROWS = "tables can be dropped, but rows neither written nor deleted"
    REFUSES_ALL = "rows can be read, but neither written nor deleted"

    def refuses(self, effects: Iterable[Effect]) -> bool:
        refused = GROWING_EFFECTS if self is Shortage.REFUSES_GROWTH else (*GROWING_EFFECTS, DELETE_ROW)
        return self is Shortage.REFUSES_ALL or any(effect[0] in refused for effect in effects)


class _Refusal(NamedTuple):
    reason: str
    writable_collections: Collection[str]


class WriteHold(Struct, frozen=True, eq=False):
    """Pauses writes without failing them. System documents in `writable_collections` are exempt.

    It stops a query at its first write, when it has had no effect. The query runs again once all holds have ended.
    During a leadership transfer, for example, an update that is halfway through its table continues, because it could
    not be repeated. An insert that has just arrived waits, and then goes to the new leader.
    """

    writable_collections: Collection[str] = ()
    lets_writers_finish: bool = True

    def admits(self, effects: Iterable[Effect], has_written: bool) -> bool:
        return (has_written and self.lets_writers_finish) or _changes_only(self.writable_collections, effects)


class WriteAdmission:
    """The restrictions on one server's writes, whether these come from a query, a job or a system table.

    Args:
        writers: The fibers whose current query has written.
        propose_batch: Proposes the writes that were admitted, but are not in the log yet.

    Attributes:
        is_open: No restriction covers the whole server. It is stored, since every write reads it.
        read_only: The error message for each read-only table ID or database UUID.
        exempt_fiber: The fiber that may change those.
    """

    def __init__(
        self, log: ReplicatedLog, fibers: FiberWaiter, writers: Container[Any], propose_batch: Callable[[], object]
    ) -> None:
        self._log = log
        self._fibers = fibers
        self._writers = writers
        self._propose_batch = propose_batch
        self.is_open = True
        self.read_only: Mapping[int | str, str] = {}
        self.exempt_fiber: Any = None
        self._refusals: dict[object, _Refusal] = {}  # by owner, the newest first
        self._damage = self._shortage = ""
        self._shortage_level = Shortage.REFUSES_GROWTH
        self._holds: list[WriteHold] = []

    def check(self, effects: Sequence[Effect], ignores_refusals: bool = False) -> None:
        """Raises unless the current fiber may propose these effects. After NotLeader, its query is retried."""
        if self.is_open and self._log.can_serve and not self.read_only:
            return
        for reason, writable_collections in self._refusals.values():
            if not ignores_refusals and not _changes_only(writable_collections, effects):
                raise ReqlOpFailedError(reason)
        # The rest concerns only the leader: a follower with a full disk forwards the write instead of failing it.
        if not self._log.can_serve:
            raise not_leader_error()
        self.check_read_only(effects)
        if self._damage:
            raise ReqlOpFailedError(self._damage)
        if self._shortage and self._shortage_level.refuses(effects):
            raise ReqlOpFailedError(self._shortage)
        for hold in self._holds:
            if not hold.admits(effects, has_written=self._fibers.current in self._writers):
                raise not_leader_error()

    def check_read_only(self, effects: Iterable[RawEffect]) -> None:
        """Raises ReqlOpFailedError if an effect changes a read-only table or database."""
        if self.exempt_fiber is None or self._fibers.current is not self.exempt_fiber:
            for effect in effects:
                if effect[1] in self.read_only:  # the item after the kind names the object that the effect changes
                    raise ReqlOpFailedError(self.read_only[effect[1]])

    @property
    def refusal(self) -> str:
        """The reason of the newest refusal, or an empty string."""
        return next(iter(self._refusals.values())).reason if self._refusals else ""

    @property
    def is_held(self) -> bool:
        return bool(self._holds)

    # -- setting restrictions. A `reason` is the error message, and an empty one lifts the restriction.

    def set_refusal(self, owner: object, reason: str, writable_collections: Collection[str] = ()) -> None:
        """Refuses all writes, except those of system documents in these collections."""
        self._propose_batch()  # its writes must precede any entry that follows
        self._refusals.pop(owner, None)
        if reason:
            self._refusals = {owner: _Refusal(reason, writable_collections), **self._refusals}
        self._update()

    def set_damage(self, reason: str) -> None:
        self._damage = reason
        self._update()

    def set_shortage(self, reason: str, shortage: Shortage = Shortage.REFUSES_GROWTH) -> None:
        self._shortage, self._shortage_level = reason, shortage
        self._update()

    def add_hold(self, hold: WriteHold) -> None:
        self._holds.append(hold)
        self._update()

    def remove_hold(self, hold: WriteHold) -> None:
        self._holds.remove(hold)
        self._update()

    @asynccontextmanager
    async def draining(
        self, hold: WriteHold, reactor: Any, until_s: float, has_writers: Callable[[], bool]
    ) -> AsyncIterator[None]:
        """Adds a hold until the block ends. That begins when no writer remains, or at the reactor's time `until_s`."""
        self.add_hold(hold)
        try:
            while has_writers() and reactor.seconds() < until_s:
                await deferLater(reactor, DRAIN_POLL_S)
            yield
        finally:
            self.remove_hold(hold)

    def _update(self) -> None:
        self.is_open = not (self._refusals or self._damage or self._shortage or self._holds)


def _changes_only(collections: Collection[str], effects: Iterable[Effect]) -> bool:
    """Whether all effects concern system documents in these collections."""
    return all(one is not None and one.collection in collections for one in map(SystemEffect.of, effects))
