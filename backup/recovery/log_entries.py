"""Reads the archived log entries that a restore plan needs.

Entries that pass their checksums but are invalid, as in a crafted vault, raise UnfitArchive.
"""

from __future__ import annotations

import struct
from collections import deque
from collections.abc import Generator, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from typing import Final

from rewinddb.backup.vaults.manifest import ArchivedSegment
from rewinddb.backup.vaults.plan import ReplayPlan, ReplayStep
from rewinddb.backup.vaults.segment_reader import SegmentReader
from rewinddb.backup.vaults.vault import Vault
from rewinddb.consensus.messages import EntryKind
from rewinddb.model.effect import time_of
from rewinddb.model.errors import UnfitArchive

READ_AHEAD: Final = 4  # segments fetched and decompressed while one is being applied

LogEntry = tuple[int, int, int, bytes]
"""(log_index, raft_term, time_ms or 0, payload)"""


@contextmanager
def rejecting_malformed_effects() -> Iterator[None]:
    """Converts the errors that malformed effects cause into UnfitArchive."""
    try:
        yield
    except (LookupError, TypeError, ValueError, AttributeError, OverflowError, RecursionError, struct.error) as error:
        raise UnfitArchive(f"The vault contains malformed log effects: {error!r}.") from error


def read_entries(vault: Vault, plan: ReplayPlan) -> Iterator[LogEntry]:
    """Like `iter_entries`, with malformed entries reported as UnfitArchive."""
    with rejecting_malformed_effects():
        yield from iter_entries(vault, plan)


def iter_entries(vault: Vault, plan: ReplayPlan) -> Generator[LogEntry, None, None]:
    """Yields the entries of a plan's replays. Raft configuration changes have an empty payload."""
    for replay, part in _prefetch_segments(vault, plan):
        if part.cluster_id != plan.image.cluster_id:
            raise UnfitArchive(f"{replay.segment.name} belongs to another cluster ({part.cluster_id}).")
        for index, term, kind, data in part.entries:
            if not replay.first_index <= index <= replay.last_index:
                continue
            payload = data if kind == EntryKind.NORMAL else b""
            time_ms = time_of(payload) if payload else 0
            if plan.until_ms is not None and time_ms > plan.until_ms:
                return
            yield index, term, time_ms, payload


def _prefetch_segments(vault: Vault, plan: ReplayPlan) -> Iterator[tuple[ReplayStep, ArchivedSegment]]:
    """Yields the segments of a plan in order, with prefetching."""
    pool, read = ThreadPoolExecutor(READ_AHEAD, thread_name_prefix="vault"), SegmentReader(vault).read
    try:
        in_flight = deque(pool.submit(read, replay.segment) for replay in plan.replays[:READ_AHEAD])
        for at, replay in enumerate(plan.replays):
            part = in_flight.popleft().result()
            for following in plan.replays[at + READ_AHEAD : at + READ_AHEAD + 1]:
                in_flight.append(pool.submit(read, following.segment))
            yield replay, part
    finally:
        # Do not wait: the garbage collector may close this generator on one of the pool's own threads.
        pool.shutdown(wait=False, cancel_futures=True)
