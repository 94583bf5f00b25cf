"""Frees what waits for slow clients when a process reaches its memory limit: the largest queue first.

A queue is the unread changes of feeds, an open cursor, or the unsent responses of a connection. Without this, the guard
would blame whichever query happens to allocate the last bytes, such as the insert whose change a stalled feed keeps.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Iterable
from typing import Final

from rewinddb.model.formatting import format_size
from rewinddb.model.pacing import MaybeYield
from rewinddb.reql.context.responses import ClientQueue

log = logging.getLogger("rewinddb.proxy")

GUARANTEED_SHARE: Final = 16  # queues may always take 1/N of the limit, even if something else exceeds it
HEADROOM_SHARE: Final = 16  # 1/N of the limit is freed beyond the excess, so that queues overflow rarely


def overflow_largest(
    queues: Iterable[ClientQueue], excess: int, limit: int, largest_query: Callable[[], int], maybe_yield: MaybeYield
) -> int:
    """Overflows queues until `excess` bytes are freed, unless a running query is larger than all of them together.

    Returns the bytes freed, as far as they can be estimated.
    """
    sizes = []
    for queue in queues:
        if size := queue.queued_bytes():
            sizes.append((size, queue))
        maybe_yield()
    total = sum(size for size, _ in sizes)
    if total < largest_query():
        return 0
    target, freed, count = min(excess + limit // HEADROOM_SHARE, total - limit // GUARANTEED_SHARE), 0, 0
    for size, queue in sorted(sizes, key=lambda pair: -pair[0]):
        if freed >= target:
            break
        if 2 * queue.queued_bytes() >= size:  # or else its client has caught up meanwhile
            queue.overflow()
            freed, count = freed + size, count + 1
            maybe_yield()
    if count:
        log.warning(
            "the memory limit of %s is reached: dropped %d queues of changefeeds, cursors or responses with %s",
            format_size(limit), count, format_size(freed),
        )  # fmt: skip
    return freed
