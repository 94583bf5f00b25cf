"""The state of one live query, which all subscribers of one user share, and the accounting of its memory."""

from collections import Counter
from math import inf
from typing import Final

from msgspec import Struct

from rewinddb.model.errors import ReqlResourceLimitError
from rewinddb.reql.context.env import Env
from rewinddb.reql.context.responses import Fibers
from rewinddb.reql.feeds.channel import FeedChannel
from rewinddb.reql.feeds.live import LiveResult
from rewinddb.reql.terms.live import LiveRead
from rewinddb.server.data.live.dependencies import Dependency

USER_SHARE: Final = 0.9  # of the memory limit, so that one user cannot lock out the others

QueryKey = tuple[str, bytes, bytes]
"""The user, `LiveRead.source`, and the parameters as JSON."""


class LiveLimits(Struct, frozen=True):
    """The rows that a run may read, the size of a result, and the memory of all live queries."""

    rows: int
    result_bytes: int
    memory_bytes: int


class LiveMemory:
    """The estimated memory of all live queries."""

    def __init__(self, max_bytes: int) -> None:
        self.used_bytes = 0
        self._max_bytes = max_bytes
        self._by_user: Counter[str] = Counter()

    def add(self, user: str, size: int) -> None:
        self.used_bytes += size
        self._by_user[user] += size
        if not self._by_user[user]:
            del self._by_user[user]

    def excess(self, user: str) -> ReqlResourceLimitError | None:
        """The error for a query of this user that has grown, if the limit is now exceeded."""
        if self.used_bytes <= self._max_bytes and self._by_user[user] <= USER_SHARE * self._max_bytes:
            return None
        return ReqlResourceLimitError(
            f"Live queries may use {self._max_bytes:,} bytes of memory, and those of one user {USER_SHARE:.0%} of that "
            "(setting `limits.live_memory_bytes`).  Close some, or make their results smaller."
        )


class LiveQuery:
    """A read with its parameters. It keeps nothing of the subscriber that `env` belongs to, which may leave first.

    Attributes:
        dependencies: What its last run has read, by table ID.
        stale_since_s: When the oldest write that its result may lack was applied; None if there is none.
        began_s, cost_s: When its last run began, and the CPU time of that run.
    """

    def __init__(self, key: QueryKey, read: LiveRead, env: Env, memory: LiveMemory) -> None:
        self.key = key
        self.read = read
        self.user = env.user
        self.permissions = env.permissions
        self.parameters = env.params
        self.channel = FeedChannel()
        self.result: LiveResult | None = None
        self.dependencies: dict[int, set[Dependency]] = {}
        self.stale_since_s: float | None = None
        self.began_s = -inf
        self.cost_s = 0.0
        self._world = env.world
        self._slot_count = len(env.slots)
        self._settings = env.array_limit, env.checks_text_size, env.may_be_slow_per_row
        self._memory = memory
        self._size = 0

    def new_env(self, fibers: Fibers) -> Env:
        env = Env(self._world, fibers, self.user, self._slot_count)
        env.params, env.is_live = self.parameters, True
        env.array_limit, env.checks_text_size, env.may_be_slow_per_row = self._settings
        return env

    def set_result(self, result: LiveResult | None) -> None:
        self.hold(result, self.result)
        self.result = result

    def hold(self, result: LiveResult | None, instead_of: LiveResult | None) -> None:
        """See `SharedQuery`."""
        if result is not None:
            result.holders += 1
            if result.holders == 1:
                self._memory.add(self.user, len(result.text))
        if instead_of is not None:
            instead_of.holders -= 1
            if not instead_of.holders:
                self._memory.add(self.user, -len(instead_of.text))

    def set_size(self, size: int) -> None:
        """Sets the memory that it uses besides its results."""
        if size != self._size:
            self._memory.add(self.user, size - self._size)
            self._size = size
