"""Shared memory through which readers see the server's applied log index, leader lease, clock offset and memory use.

Invariant: the server updates the page before it acknowledges a write, and a reader checks the page when a read
begins. Each value has its own 64-bit slot and is written atomically.
"""

import mmap
import os
import tempfile
from typing import Final

PAGE_BYTES: Final = 8192
APPLIED, TERM, SOFT, LEASE, TERMS_VERSION, TIME, MEMORY_LIMIT = range(7)
"""The fixed slots.

APPLIED, TERM: The last entry visible to the server's own reads, and its raft_term.
SOFT: The last acknowledged soft write.
LEASE: The lease expiry (`os_calls.boot_ns`), before which no other server can have acknowledged a write.
TERMS_VERSION: The number of term updates sent. A reader must have received all before it reads further in the log.
TIME: The offset from `os_calls.boot_ns` to the log clock.
MEMORY_LIMIT: That of all processes together, which follows their container's. 0 until the server has set it.
"""

SHARED: Final = 8
"""The start of a ring, indexed by log index, of the entries that hold writes of several queries.
Changefeeds deliver such writes individually. On a collision, the newer entry wins.
"""

MEMORY: Final = 512
"""The start of the slots with each process's last measured memory use. The server is first."""

SHARED_RING_SLOTS: Final = MEMORY - SHARED
MAX_SLOT_VALUE: Final = (1 << 63) - 1


def new_page() -> int:
    """Creates an anonymous page and returns its descriptor. It is freed when the last process closes it."""
    if hasattr(os, "memfd_create"):
        fd = os.memfd_create("rewinddb-readers")
    else:
        with tempfile.TemporaryFile() as file:
            fd = os.dup(file.fileno())
    os.ftruncate(fd, PAGE_BYTES)
    return fd


class SharedPage:
    """One process's mapping of the page. `fd` is its descriptor, and `slots` its slots."""

    def __init__(self, fd: int) -> None:
        self.fd = fd
        self._memory = mmap.mmap(fd, PAGE_BYTES)
        self.slots: memoryview = memoryview(self._memory).cast("q")

    def mark_shared(self, log_index: int) -> None:
        """Records that an entry holds writes of several queries. Must be called before any reader applies it."""
        self.slots[SHARED + log_index % SHARED_RING_SLOTS] = log_index

    def is_shared(self, log_index: int) -> bool:
        """Whether an entry holds writes of several queries."""
        return bool(self.slots[SHARED + log_index % SHARED_RING_SLOTS] == log_index)

    def close(self) -> None:
        self.slots.release()
        self._memory.close()
