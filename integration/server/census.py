"""A server that reports its memory and the resources that queries hold, when it receives SIGUSR2. Needs glibc.

It counts the objects themselves, so a resource is found even if the server's own bookkeeping has lost it.
"""

import ctypes
import gc
import json
import os
import signal
import sys
from collections import Counter
from pathlib import Path
from typing import NamedTuple

from integration import ROOT
from integration.kit.waiting import wait_until

COMMAND = (
    sys.executable,
    "-c",
    f"import sys; sys.path.append({str(ROOT)!r}); import integration.server.census as c; c.serve()",
)
REPORT = "census: "
PYTHON_BLOCK_BYTES = 64  # on average; Python's pools report only the number of blocks


class Census(NamedTuple):
    """`allocated_bytes` excludes the free parts of pages, which `resident_bytes` includes."""

    allocated_bytes: int
    resident_bytes: int
    resources: dict[str, int]


def take_census(server):
    """Asks a server that was started with `COMMAND`."""
    seen = len(server.lines)
    os.kill(server.pid, signal.SIGUSR2)
    line = wait_until(lambda: next((one for one in server.lines[seen:] if one.startswith(REPORT)), None), "a census")
    return Census(*json.loads(line.removeprefix(REPORT)))


class _MallocInfo(ctypes.Structure):
    """glibc's `struct mallinfo2`."""

    _names = ("arena", "ordblks", "smblks", "hblks", "hblkhd", "usmblks", "fsmblks", "uordblks", "fordblks", "keepcost")
    _fields_ = tuple((name, ctypes.c_size_t) for name in _names)


def _resources():
    from rewinddb.proxy.session import Query
    from rewinddb.reql.context.row_reservations import RowReservations
    from rewinddb.reql.feeds.hub import FeedHub
    from rewinddb.server.data.live.query import LiveMemory, LiveQuery
    from rewinddb.server.data.transactions import Transactions
    from rewinddb.server.data.write_order import WriteOrder
    from rewinddb.storage.rocks_views import RocksView
    from rewinddb.storage.rows import LiveStore

    counters = {
        FeedHub: ("subscriptions", lambda hub: hub.open_count),
        LiveQuery: ("live queries", lambda query: 1),
        LiveMemory: ("bytes of live queries", lambda memory: memory.used_bytes),
        LiveStore: ("snapshots", lambda store: store.open_views),
        RocksView: ("engine views", lambda view: view.is_open),
        Query: ("running queries", lambda query: query.is_running),
        Transactions: ("attempts and reservations", lambda all: len(all.running) + len(all.reserved_tables)),
        RowReservations: ("reserved rows", lambda reservations: len(reservations.rows)),
        WriteOrder: ("rows held for the disk", lambda order: len(order.waiting)),
    }
    counts = Counter({name: 0 for name, _ in counters.values()})
    gc.unfreeze()  # the objects from the server's start are not listed otherwise
    gc.collect()
    for found in gc.get_referrers(*counters):  # a list of all objects would hold other threads' unfinished tuples
        if type(found) in counters:
            name, count = counters[type(found)]
            counts[name] += count(found)
    return counts


def _report(number, frame):
    from rewinddb.server.host.heap import release_free_memory

    resources = _resources()
    release_free_memory()
    mallinfo = ctypes.CDLL(None).mallinfo2
    mallinfo.restype = _MallocInfo
    heap = mallinfo()
    allocated_bytes = heap.uordblks + heap.hblkhd + sys.getallocatedblocks() * PYTHON_BLOCK_BYTES
    resident_kb = Path("/proc/self/status").read_text().partition("RssAnon:")[2].split()[0]
    os.write(1, f"{REPORT}{json.dumps(Census(allocated_bytes, int(resident_kb) << 10, resources))}\n".encode())


def serve():
    """Runs the command line. The disk always counts as slow, so that reads take the paths for data beyond the cache."""
    from rewinddb.cli.main import main
    from rewinddb.storage.disk_latency import DiskLatency

    tick = DiskLatency.tick
    DiskLatency.tick = lambda latency: (latency.assume_slow(hold_s=60), tick(latency))
    signal.signal(signal.SIGUSR2, _report)
    main()
