"""A reader's data access for queries: ensures that reads are as recent as the server's, or forwards the query.

Invariant: NotLeader is raised before any side effect, so the whole query can be forwarded to the server.
"""

import logging
from collections.abc import Callable
from typing import Any, Final

from rewinddb.model.catalog import Catalog
from rewinddb.model.errors import NotLeader
from rewinddb.operating_system.os_calls import boot_ns
from rewinddb.proxy.fibers import FiberPool
from rewinddb.server.data.ports import LiveRows
from rewinddb.server.data.read_only_data import ReadOnlyData
from rewinddb.server.data.refused_writes import RefusedWrites
from rewinddb.server.readers.log_follower import LogFollower
from rewinddb.server.readers.shared_page import APPLIED, LEASE, SOFT, TERMS_VERSION
from rewinddb.wal.log_tail import EntriesGone

log = logging.getLogger("rewinddb.readers")

MAX_CATCH_UP_S: Final = 0.25  # a read that would wait longer is forwarded to the server
MAX_UNREADABLE_S: Final = 30  # for which an entry is retried after a read error, before the feeds fail
POLL_INTERVAL_S: Final = 0.001
INLINE_BYTES: Final = 16 << 10  # log bytes applied inline for a point read, blocking other queries


def forward_to_server(reason: str = "a reader does not answer this") -> NotLeader:
    """The exception that forwards a query to the server."""
    return NotLeader(reason)


class ReaderData(ReadOnlyData):
    """Implements the evaluator's `Data` interface in a reader.

    Args:
        slots: The slots of the shared page.
        on_log_gap: Called when the next log entry is no longer available.
    """

    writer = RefusedWrites(forward_to_server)

    def __init__(
        self,
        rows: LiveRows,
        slots: memoryview,
        follower: LogFollower,
        fibers: FiberPool,
        on_log_gap: Callable[[], None],
    ) -> None:
        super().__init__(rows)
        self._slots = slots
        self._follower = follower
        self._fibers = fibers
        self._on_log_gap = on_log_gap
        self.catalog: Catalog = rows.catalog
        self.states = rows.states
        self.cached_table = rows.cached_table
        self.is_behind = False  # waiting for a new checkpoint; all queries are forwarded
        self._unreadable_after, self._unreadable_since_s = -1, 0.0

    @property
    def applied_index(self) -> int:
        return self._follower.applied_index

    def can_read(self, log_index: int = 0) -> bool:
        """Whether reads are allowed now: every write acknowledged before this call is applied here."""
        slots = self._slots
        if boot_ns() >= slots[LEASE] or self.is_behind:
            return False
        soft, applied = slots[SOFT], slots[APPLIED]
        return soft <= applied and (applied <= self._follower.applied_index or self.follow(applied, INLINE_BYTES))

    def prepare_read(self, read_mode: str) -> None:
        """Waits until the local state is recent enough to read. Raises NotLeader if the server must answer.

        An outdated read sees at least what the server has applied and, while the server is the leader, also the soft
        writes that it has acknowledged.
        """
        if read_mode == "majority":
            raise forward_to_server()
        is_outdated = read_mode == "outdated"
        slots, fibers = self._slots, self._fibers
        if self.can_read() or (is_outdated and boot_ns() >= slots[LEASE] and self._is_caught_up()):
            return
        if fibers.current is None:
            raise forward_to_server()
        applied = slots[APPLIED]
        until_s = fibers.seconds() + MAX_CATCH_UP_S
        while not self.is_behind:
            if boot_ns() < slots[LEASE]:
                target_index = max(slots[SOFT], applied)
            elif is_outdated:
                target_index = applied
            else:
                break
            if self.follow(min(target_index, slots[APPLIED])) and self._follower.applied_index >= target_index:
                return
            if fibers.seconds() >= until_s:
                break
            fibers.sleep(POLL_INTERVAL_S)
        raise forward_to_server("this reader is behind")

    def wait_for_entry(self, log_index: int) -> None:
        """Applies the log up to an entry and no further, unless that takes too long."""
        fibers = self._fibers
        until_s = fibers.seconds() + MAX_CATCH_UP_S
        while (before := self.applied_index) < log_index and not self.is_behind and fibers.seconds() < until_s:
            self.follow(log_index)
            if self.applied_index == before:
                fibers.sleep(POLL_INTERVAL_S)
            else:
                fibers.maybe_yield()

    def _is_caught_up(self) -> bool:
        applied = self._slots[APPLIED]
        return not self.is_behind and (applied <= self._follower.applied_index or self.follow(applied))

    def catch_up(self) -> None:
        """Applies everything that the server has applied, without a time limit, for work that cannot be forwarded."""
        applied, before = self._slots[APPLIED], -1
        while before < self._follower.applied_index < applied:
            before = self._follower.applied_index
            self.follow(applied)

    def follow(self, up_to: int, max_bytes: int = INLINE_BYTES) -> bool:
        """Applies up to `max_bytes` of the log towards entry `up_to`. Returns whether it was reached.

        Applies nothing beyond the server's applied index, nor while a TERMS message is in transit to this reader.
        """
        if up_to > self._slots[APPLIED] or self._slots[TERMS_VERSION] != self._follower.terms_version:
            return False
        try:
            return self._follower.follow(up_to, max_bytes)
        except EntriesGone as error:
            self._skip_log(error.message)
        except OSError as error:
            if self._unreadable_after != self.applied_index:
                log.warning("reader cannot read the log: %s", error)
                self._unreadable_after, self._unreadable_since_s = self.applied_index, self._fibers.seconds()
            elif self._fibers.seconds() > self._unreadable_since_s + MAX_UNREADABLE_S:
                self._skip_log(str(error))
        return False

    def _skip_log(self, reason: str) -> None:
        if not self.is_behind:
            log.warning("reader needs a new checkpoint: %s", reason)
            self.is_behind = True
            self._on_log_gap()


class ServerOnlyComponent:
    """A placeholder for a server component that readers lack. Using it forwards the query to the server."""

    def __init__(self, **attributes: Any) -> None:
        vars(self).update(attributes)

    def __getattr__(self, name: str) -> Any:
        raise forward_to_server()
