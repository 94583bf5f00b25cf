"""Reads the log that a vault has archived.

Entries that pass their checksums but are invalid, as in a crafted vault, raise UnfitArchive.
"""

import struct
from collections.abc import Iterable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from functools import partial
from typing import Final

from rewinddb.backup.vaults.format.entries import LogEntry, as_log_entry
from rewinddb.backup.vaults.format.key_filters import KeyFilter, decode_filter, filter_name, summary_name
from rewinddb.backup.vaults.format.log import Entries, Log
from rewinddb.backup.vaults.format.manifest import BaseState, SliceName
from rewinddb.backup.vaults.format.prefetch import MAX_REQUESTS, map_ahead, prefetching
from rewinddb.backup.vaults.format.row_filter import EntryRun, RowFilter, skip_runs
from rewinddb.backup.vaults.format.segment_ranges import IndexRanges
from rewinddb.backup.vaults.format.segment_reader import SegmentReader
from rewinddb.backup.vaults.format.vault import NotInVault, Vault, VaultUnavailable, reading
from rewinddb.backup.vaults.format.vault_contents import InheritedLog, VaultContents
from rewinddb.consensus.messages import EntryKind
from rewinddb.model.errors import UnfitArchive
from rewinddb.model.log.effect import time_of

READ_AHEAD: Final = 4  # segments fetched and decompressed while one is being applied
LARGE_BYTES: Final = 1 << 20  # as stored; such a segment can take 32 MiB in memory, so only one is read ahead


@contextmanager
def rejecting_malformed_effects() -> Iterator[None]:
    """Converts the errors that malformed effects cause into UnfitArchive."""
    try:
        yield
    except (LookupError, TypeError, ValueError, AttributeError, OverflowError, RecursionError, struct.error) as error:
        raise UnfitArchive(f"The vault contains malformed log effects: {error!r}.") from error


class VaultLog(Log):
    """The archived segments of one cluster. Reading raises UnfitArchive or VaultUnavailable."""

    def __init__(
        self, vault: Vault, cluster_id: str, segments: Iterable[SliceName], images: Iterable[BaseState] = ()
    ) -> None:
        super().__init__(segments, {image.log_index: image.raft_term for image in images})
        self._vault = vault
        self._cluster_id = cluster_id

    def scan(self, requested: IndexRanges, only: RowFilter | None, until_ms: int | None) -> Entries:
        steps = (step for first, last in requested for step in self.steps(first, last))
        runs = [EntryRun(step.first_index, step.last_index, None, step.segment) for step in steps]
        ahead = 1 if not only and any(run.location.stored_bytes > LARGE_BYTES for run in runs) else READ_AHEAD
        pool = ThreadPoolExecutor(READ_AHEAD if only else ahead, thread_name_prefix="vault")
        with (
            rejecting_malformed_effects(),
            prefetching(self._vault, (run.location for run in runs if not only)) as vault,
        ):
            needed = (
                runs
                if only is None
                else skip_runs(map_ahead(pool, self._with_filter, runs, READ_AHEAD), only, until_ms)
            )
            try:
                for entries in map_ahead(pool, partial(self._fetch, SegmentReader(vault)), needed, ahead):
                    yield from entries
            finally:
                # Do not wait: the garbage collector may close this generator on one of the pool's own threads.
                pool.shutdown(wait=False, cancel_futures=True)

    def summaries(self, first: int, last: int) -> Iterator[list[KeyFilter]]:
        def fetch(segment: SliceName) -> KeyFilter | None:
            with suppress(UnfitArchive, NotInVault):  # the segment is read instead
                return decode_filter(self._vault.get(summary_name(segment)), segment, self._cluster_id)
            return None

        segments = (step.segment for part in self.ranges.between(first, last) for step in self.steps(*part))
        pool = ThreadPoolExecutor(MAX_REQUESTS, thread_name_prefix="vault")
        try:
            with suppress(VaultUnavailable):  # reading the segments reports it
                yield from ([one] for one in map_ahead(pool, fetch, segments, MAX_REQUESTS) if one and one.queries)
        finally:
            pool.shutdown(wait=False, cancel_futures=True)

    def _with_filter(self, run: EntryRun[SliceName]) -> EntryRun[SliceName]:
        with suppress(UnfitArchive, VaultUnavailable):  # the segment is read instead
            run.filter = decode_filter(self._vault.get(filter_name(run.location)), run.location, self._cluster_id)
        return run

    def _fetch(self, reader: SegmentReader, run: EntryRun[SliceName] | list[LogEntry]) -> Iterable[LogEntry]:
        if isinstance(run, list):  # the outline of a skipped segment
            return run
        part, first = reader.read(run.location), run.location.first_index
        if part.cluster_id != self._cluster_id:
            with reading(run.location.name):
                raise UnfitArchive(f"{run.location.name} belongs to another cluster ({part.cluster_id}).")
        normal = EntryKind.NORMAL  # looking up a member of an enum is slow
        return (
            as_log_entry((index, term, time_of(data), data) if data and kind == normal else (index, term, 0, b""))
            for index, term, kind, data in part.entries[run.first_index - first : run.last_index + 1 - first]
        )


class ForkedLog(Log):
    """A successor's log, after those of its predecessors up to each fork. `contents` is from `with_predecessors`."""

    def __init__(self, vault: Vault, contents: VaultContents) -> None:
        super().__init__(contents.segments, {image.log_index: image.raft_term for image in contents.images})
        own = tuple(one for one in contents.segments if one.last_index > contents.inherited[-1].last_index)
        self._parts = (*contents.inherited, InheritedLog(vault, contents.cluster_id, own, self.ranges.last))

    def scan(self, requested: IndexRanges, only: RowFilter | None, until_ms: int | None) -> Entries:
        first = 0
        for vault, cluster_id, segments, last, _ in self._parts:
            yield from VaultLog(vault, cluster_id, segments).scan(requested.between(first, last), only, until_ms)
            first = last + 1

    def summaries(self, first: int, last: int) -> Iterator[list[KeyFilter]]:
        for vault, cluster_id, segments, fork, _ in self._parts:
            shared = [one for one in segments if one.last_index <= fork]
            yield from VaultLog(vault, cluster_id, shared).summaries(first, last)
            first = max(first, fork + 1)
