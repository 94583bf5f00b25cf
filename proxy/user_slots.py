"""Fair allocation of a fixed number of slots, such as connections or script processes, among users.

No user can take so many slots that others get none, and some are reserved for `admin`.
"""

from collections import Counter, OrderedDict
from collections.abc import Mapping
from functools import partial
from typing import Final

from twisted.internet.defer import Deferred

from rewinddb.reql.context.permissions import ADMIN

NO_USERS: Final[Mapping[str, int]] = {}


class UserSlots:
    """A pool of slots, with counts by user.

    A user may take a slot while holding fewer than `share` times the free ones. With 4 that is up to four fifths of all
    slots, and fewer if others hold many too. The last `reserved_for_admin` slots are reserved for `admin`.
    """

    def __init__(self, count: int, reserved_for_admin: int, share: int = 4) -> None:
        self.count = count
        self.held: Counter[str] = Counter()
        self.taken = 0
        self._reserved_for_admin = reserved_for_admin
        self._share = share

    def can_acquire(
        self, user: str, other_processes: Mapping[str, int] = NO_USERS, max_free: int | None = None
    ) -> bool:
        """Whether a user may take another slot.

        Args:
            other_processes: Slots held in other processes, by user.
            max_free: An additional upper bound on the free slots.
        """
        free = self.count - self.taken - sum(other_processes.values())
        if max_free is not None:
            free = min(free, max_free)
        common = free - self._reserved_for_admin
        if common <= 0:
            return user == ADMIN and free > 0
        return self.held[user] + other_processes.get(user, 0) < self._share * common

    def acquire(self, user: str) -> None:
        self.held[user] += 1
        self.taken += 1

    def release(self, user: str) -> None:
        self.taken -= 1
        self.held[user] -= 1
        if not self.held[user]:
            del self.held[user]


class SlotQueue:
    """Makes requests wait for a slot. Those of one user keep their order, and users take turns."""

    def __init__(self, slots: UserSlots) -> None:
        self._slots = slots
        self._waiting: dict[str, OrderedDict[Deferred[None], None]] = {}  # the user served last is at the end
        self._is_granting = False

    def acquire(self, user: str) -> Deferred[None]:
        """Fires once the user has a slot, which must then be released. Cancelling it before that leaves the queue."""
        granted: Deferred[None] = Deferred(partial(self._leave, user))
        self._waiting.setdefault(user, OrderedDict())[granted] = None
        self._grant()
        return granted

    def release(self, user: str) -> None:
        self._slots.release(user)
        self._grant()

    def fail_waiting(self, error: Exception) -> None:
        waiting, self._waiting = self._waiting, {}
        for granted in [granted for queue in waiting.values() for granted in queue]:
            granted.errback(error)

    def _leave(self, user: str, granted: Deferred[None]) -> None:
        del self._waiting[user][granted]
        if not self._waiting[user]:
            del self._waiting[user]

    def _grant(self) -> None:
        if self._is_granting:  # a request has ended at once; thousands in a row must not recurse
            return
        self._is_granting = True
        try:
            while (user := next(filter(self._slots.can_acquire, self._waiting), None)) is not None:
                queue = self._waiting.pop(user)
                granted, _ = queue.popitem(last=False)
                if queue:
                    self._waiting[user] = queue
                self._slots.acquire(user)
                granted.callback(None)
        finally:
            self._is_granting = False
