"""Fair allocation of a fixed number of slots, such as connections or script processes, among users.

No user can take so many slots that others get none, and some are reserved for `admin`.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping
from typing import Final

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
        """Releases one of the user's slots."""
        self.taken -= 1
        self.held[user] -= 1
        if not self.held[user]:
            del self.held[user]
