"""Frees what waits for slow clients when a process reaches its memory limit: the largest holder first.

A holder is the unread changes of feeds, the unsent responses of a connection, or all idle cursors together. Without
this, the guard would blame whichever query happens to allocate the last bytes, such as the insert whose change a
stalled feed keeps.

Among the cursors, those that have been idle longest go first, since their clients have probably abandoned them.
"""

import logging
from collections.abc import Callable, Iterable
from functools import partial
from typing import Any, Final, Protocol

from rewinddb.model.errors import ReqlResourceLimitError
from rewinddb.model.pacing import MaybeYield
from rewinddb.model.text.formatting import format_size
from rewinddb.reql.context.idle_cursors import IDLE_CURSORS, IdleCursor, Pause
from rewinddb.reql.context.responses import ClientQueue

log = logging.getLogger("rewinddb.proxy")

GUARANTEED_SHARE: Final = 16  # holders may always take 1/N of the limit, even if something else exceeds it
HEADROOM_SHARE: Final = 16  # 1/N of the limit is freed beyond the excess, so that queues overflow rarely
SMALL_CURSOR_SHARE: Final = 4  # a cursor with less than 1/N of the average size goes after all others

_CURSOR_CLOSED: Final = partial(
    ReqlResourceLimitError,
    "The cursor was closed because the server reached its memory limit (setting `limits.memory_bytes`).  "
    "Run the query again, and keep fewer cursors open.",
)


class PinnedStates(Protocol):
    """The states that the queries of a process read (`storage.read_states.ReadStates`)."""

    def pinned_memory(self) -> int: ...
    def is_outdated(self, holder: Any) -> bool: ...


_Step = Callable[[], int]
"""Frees one queue or cursor, and returns the bytes."""


def overflow_largest(
    queues: Iterable[ClientQueue],
    states: PinnedStates,
    used_bytes: Callable[[], int],
    limit: int,
    largest_query: Callable[[], int],
    maybe_yield: MaybeYield,
) -> int:
    """Frees holders until the process is below its limit, unless a running query is larger than all of them together.

    `used_bytes` returns free pages to the system first. Returns the size of the holders that were freed.
    """
    holders = [_cursor_steps(states, maybe_yield)]
    for queue in queues:
        if size := queue.queued_bytes():
            holders.append((size, [partial(_overflow, queue, size)]))
        maybe_yield()
    total = sum(size for size, _ in holders)
    if total < largest_query():
        return 0
    target = freed = count = 0
    for step in (step for _, steps in sorted(holders, key=lambda pair: -pair[0]) for step in steps):
        if freed >= total - limit // GUARANTEED_SHARE:
            break
        if freed >= target:  # holders may share memory, so only a new measurement shows whether that was enough
            excess = max(0, used_bytes() - limit)
            if freed and not excess:  # without any headroom, the next query would be aborted in place of a holder
                break
            target = freed + excess + limit // HEADROOM_SHARE
        if size := step():
            freed, count = freed + size, count + 1
            maybe_yield()
    if count:
        log.warning(
            "the memory limit of %s is reached: dropped %d queues of changefeeds, cursors or responses with %s",
            format_size(limit), count, format_size(freed),
        )  # fmt: skip
    return freed


def _overflow(queue: ClientQueue, size: int) -> int:
    if 2 * queue.queued_bytes() < size:  # its client has caught up meanwhile
        return 0
    queue.overflow()
    return size


def _cursor_steps(states: PinnedStates, maybe_yield: MaybeYield) -> tuple[int, list[_Step]]:
    """Returns the memory of all idle cursors, and the steps that free it."""
    cursors: list[tuple[IdleCursor, Pause, int, bool]] = []
    for cursor, pause in list(IDLE_CURSORS.items()):
        if pause.held_bytes is None:
            pause.held_bytes = cursor.held_bytes(maybe_yield)
        cursors.append((cursor, pause, pause.held_bytes, any(map(states.is_outdated, cursor.states))))
        maybe_yield()
    pinning = sum(pins for *_, pins in cursors)
    pinned = states.pinned_memory() if pinning else 0
    total = pinned + sum(size for _, _, size, _ in cursors)
    small = total // max(1, SMALL_CURSOR_SHARE * len(cursors))
    cursors.sort(key=lambda one: one[2] + (pinned // pinning if one[3] else 0) < small)
    return total, [partial(_close, states, cursor, pause, size) for cursor, pause, size, _ in cursors]


def _close(states: PinnedStates, cursor: IdleCursor, pause: Pause, size: int) -> int:
    if IDLE_CURSORS.get(cursor) is not pause:  # it has been read or closed meanwhile
        return 0
    pinned = states.pinned_memory()
    cursor.fail(_CURSOR_CLOSED)
    return max(1, size + pinned - states.pinned_memory())
