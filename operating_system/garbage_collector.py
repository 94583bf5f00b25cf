"""Decides when a serving process runs Python's garbage collector, so that no pause grows with its number of clients.

A collection stops all threads, and a long one costs a leader its office. So the survivors of collections are frozen,
which exempts them from later ones. Reference counting still frees them, and connections and feeds leave no cycles.

A frozen cycle that dies is a leak. The whole heap is therefore collected while it is small, or once it has doubled
without more clients. Queued changes double it too, so the leader of a cluster postpones the latter until it is a
follower. Only near its memory limit does it transfer its leadership for that.
"""

import gc
import sys
from collections.abc import Callable
from typing import Final

THRESHOLDS: Final = (50_000, 5, 200)  # a generation 1 collection scans 250,000 objects of a large query in 10 ms
MAX_UNFROZEN: Final = 10_000  # objects; fewer are scanned again, so that a quiet process freezes nothing
CLIENTS_PER_STEP: Final = 256
FEW_CLIENTS: Final = 500
SMALL_HEAP: Final = 400_000  # objects, including those from startup
DOUBLED_TICKS: Final = 60  # for which the heap must stay doubled, since a large query doubles it too
MAX_TRANSFER_TICKS: Final = 30
URGENT_MEMORY_SHARE: Final = 0.9  # of the memory limit
LARGE_MESSAGE_BYTES: Final = 256 << 10


def _count_unfrozen() -> int:
    """Returns the number of objects that a collection would scan.

    The list of objects is created and freed within one call of C code, during which no other thread runs. It includes
    the tuples that other threads are building, and `tuple()` raises SystemError if its result has a second reference.
    """
    return sum(map(len, map(gc.get_objects, [None])))


def _count_collections() -> int:
    """`gc.get_count` would not do: in Python 3.14.0 to 3.14.4, whose collector is incremental, it shows none."""
    return sum(generation["collections"] for generation in gc.get_stats())


class GarbageCollector:
    """The policy of one process. A client is a connection or a feed. Each table and index counts as one too."""

    def __init__(self) -> None:
        self._is_started = False
        self._has_frozen = False  # since the last collection of the whole heap
        self._new_clients = 0  # since the last step
        self._clients = 0
        self._collections = 0  # the count when the unfrozen objects were last all scanned, or frozen
        self._usual_clients = self._usual_blocks = 0  # when the heap was last collected, or had more clients than ever
        self._doubled_ticks = self._urgent_ticks = 0

    def start(self) -> None:
        """Call when the process begins to serve. The objects from its startup live as long as it does."""
        self._freeze()
        gc.set_threshold(*THRESHOLDS)
        gc.enable()
        self._is_started, self._usual_blocks = True, sys.getallocatedblocks()

    def note_client(self) -> None:
        """Counts a new client. Python's thresholds count net allocations, and miss clients that replace others."""
        self._new_clients += 1
        if self._new_clients >= CLIENTS_PER_STEP:
            self.step()

    def step(self) -> None:
        """Collects the newest objects, and freezes the survivors if they are many."""
        self._new_clients = 0
        if not self._is_started:
            return
        if _count_collections() - self._collections > 1:  # too many to count, and Python has scanned most of them
            gc.collect(0)
        elif _count_unfrozen() < MAX_UNFROZEN:
            return
        else:
            self._collect_unfrozen()
            if _count_unfrozen() < MAX_UNFROZEN // 2:
                return
        self._freeze()
        self._has_frozen = True

    def _collect_unfrozen(self) -> None:
        gc.collect()
        self._collections = _count_collections()

    def _freeze(self) -> None:
        gc.freeze()
        self._collections = _count_collections()

    def decode_acyclic[T](self, decode: Callable[[bytes], T], encoded: bytes) -> T:
        """Returns `decode(encoded)`, which must have no cycles. The objects of a large result are frozen unscanned.

        For the definitions of 3,000 tables, the scans would take three times as long as decoding their JSON.
        """
        if len(encoded) < LARGE_MESSAGE_BYTES or not self._is_started:
            return decode(encoded)
        self.step()
        gc.collect()  # the few objects that `step` has left, so that no garbage is frozen
        gc.disable()
        try:
            return decode(encoded)
        finally:
            self._freeze()
            gc.enable()
            self._has_frozen = True

    def tick(self, clients: int, memory_share: float, prepare_pause: Callable[[bool], bool]) -> None:
        """Collects what is due. Call every second.

        Args:
            memory_share: The part of its memory limit that the process uses.
            prepare_pause: Returns whether a long pause does no harm. If called with True, it works towards that.
        """
        self._clients = clients
        self.step()
        if not self._has_frozen:
            return
        blocks = sys.getallocatedblocks()
        if clients > max(self._usual_clients, FEW_CLIENTS) * 1.1:
            self._usual_clients, self._usual_blocks = clients, max(blocks, self._usual_blocks)
        self._doubled_ticks = self._doubled_ticks + 1 if blocks >= 2 * self._usual_blocks else 0
        if self._doubled_ticks < DOUBLED_TICKS:
            self._urgent_ticks = 0
            return
        is_urgent = memory_share >= URGENT_MEMORY_SHARE
        self._urgent_ticks = self._urgent_ticks + 1 if is_urgent else 0
        is_brief = self._doubled_ticks == DOUBLED_TICKS and self._is_small()
        if is_brief or self._urgent_ticks > MAX_TRANSFER_TICKS or prepare_pause(is_urgent):
            self._collect_all()

    def on_idle(self) -> None:
        """Frees the garbage of a period of load, as far as a short pause allows."""
        self.step()
        if self._has_frozen and self._is_small():
            self._collect_all()
        else:
            self._collect_unfrozen()

    def _is_small(self) -> bool:
        return self._clients < FEW_CLIENTS and gc.get_freeze_count() < SMALL_HEAP  # counting visits each object

    def _collect_all(self) -> None:
        gc.unfreeze()
        gc.collect()
        self._freeze()
        self._has_frozen, self._doubled_ticks = False, 0
        self._usual_clients, self._usual_blocks = self._clients, sys.getallocatedblocks()


COLLECTOR: Final = GarbageCollector()
