"""Reads the archived log entries that a restore plan needs.

Entries that pass their checksums but are invalid, as in a crafted vault, raise UnfitArchive.
"""

from __future__ import annotations

import struct
from collections import deque
from collections.abc import Callable, Generator, Iterable, Iterator
from concurrent.futures import Executor, ThreadPoolExecutor
from contextlib import contextmanager, suppress
from itertools import islice
from typing import Final, TypeVar

from rewinddb.backup.vaults.format.entries import LogEntry
from rewinddb.backup.vaults.format.key_filters import decode_filter, filter_name
from rewinddb.backup.vaults.format.manifest import ArchivedSegment, SliceName
from rewinddb.backup.vaults.format.plan import ReplayPlan, ReplayStep
from rewinddb.backup.vaults.format.prefetch import prefetching
from rewinddb.backup.vaults.format.row_filter import EntryRun, skip_runs
from rewinddb.backup.vaults.format.segment_reader import SegmentReader
from rewinddb.backup.vaults.format.vault import Vault, VaultUnavailable, reading
from rewinddb.consensus.messages import EntryKind
from rewinddb.model.effect import time_of
from rewinddb.model.errors import UnfitArchive

READ_AHEAD: Final = 4  # segments fetched and decompressed while one is being applied

T = TypeVar("T")
R = TypeVar("R")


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
    with prefetching(vault, (step.segment for step in plan.replays if plan.only is None)) as ahead:
        yield from _decode_entries(ahead, plan)


def _decode_entries(vault: Vault, plan: ReplayPlan) -> Generator[LogEntry, None, None]:
    pool, reader = ThreadPoolExecutor(READ_AHEAD, thread_name_prefix="vault"), SegmentReader(vault)

    def fetch(run: EntryRun[SliceName] | list[LogEntry]) -> Iterable[LogEntry]:
        return run if isinstance(run, list) else _entries_of(run, reader.read(run.location), plan.image.cluster_id)

    try:
        for entries in _prefetch(pool, fetch, _runs(pool, vault, plan)):
            for entry in entries:
                if plan.until_ms is not None and entry.time_ms > plan.until_ms:
                    return
                yield entry
    finally:
        # Do not wait: the garbage collector may close this generator on one of the pool's own threads.
        pool.shutdown(wait=False, cancel_futures=True)


def _runs(pool: Executor, vault: Vault, plan: ReplayPlan) -> Iterable[EntryRun[SliceName] | list[LogEntry]]:
    """Returns the segments to read, and the outlines of those that the plan's row filter rules out."""
    if plan.only is None:
        return (EntryRun(step.first_index, step.last_index, None, step.segment) for step in plan.replays)

    def with_filter(step: ReplayStep) -> EntryRun[SliceName]:
        found = None
        with suppress(UnfitArchive, VaultUnavailable):  # the segment is read instead
            found = decode_filter(vault.get(filter_name(step.segment)), step.segment, plan.image.cluster_id)
        return EntryRun(step.first_index, step.last_index, found, step.segment)

    return skip_runs(_prefetch(pool, with_filter, plan.replays), plan.only, plan.until_ms)


def _entries_of(run: EntryRun[SliceName], part: ArchivedSegment, cluster_id: str) -> Iterator[LogEntry]:
    if part.cluster_id != cluster_id:
        with reading(run.location.name):
            raise UnfitArchive(f"{run.location.name} belongs to another cluster ({part.cluster_id}).")
    for index, term, kind, data in part.entries:
        if run.first_index <= index <= run.last_index:
            payload = data if kind == EntryKind.NORMAL else b""
            yield LogEntry(index, term, time_of(payload) if payload else 0, payload)


def _prefetch(pool: Executor, fetch: Callable[[T], R], items: Iterable[T]) -> Iterator[R]:
    """Yields `fetch(item)` in order, with READ_AHEAD calls in flight."""
    remaining = iter(items)
    in_flight = deque(pool.submit(fetch, item) for item in islice(remaining, READ_AHEAD))
    while in_flight:
        result = in_flight.popleft().result()
        in_flight.extend(pool.submit(fetch, item) for item in islice(remaining, 1))
        yield result
