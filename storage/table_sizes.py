"""Estimates how the bytes of the storage engine's files are divided among tables.

All tables share one set of files. A file whose keys belong to one table counts for it exactly. Tables without
such a file get their estimated compressed size, which comes from a sample of their rows and index entries.
"""

import zlib
from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from math import inf
from typing import Final

from msgspec import Struct

from rewinddb.model.catalog import Catalog
from rewinddb.model.clocks import MonotonicClock
from rewinddb.model.errors import StorageDamaged
from rewinddb.model.scan_pause import LongScan, give_up, with_pause
from rewinddb.operating_system.os_calls import monotonic_seconds
from rewinddb.storage.engine import Reader, StoredFile
from rewinddb.storage.layout import PREFIX_BYTES, prefix_end, sindex_prefix, table_prefix

FULL_READ_ROWS: Final = 4096  # a range with no more rows than this is read whole, up to FULL_READ_BYTES
FULL_READ_BYTES: Final = 1 << 20
PROBES: Final = 8  # samples taken from a larger range, spread over its keys
PROBE_ROWS: Final = 32
PROBE_BYTES: Final = 64 << 10
CHUNK_ROWS: Final = 32
COMPRESSED_BYTES: Final = 16 << 10  # of a sample, to estimate its compression ratio
CALL_BUDGET_BYTES: Final = 8 << 20  # one call samples about this much; the next one continues
ROW_COST_BYTES: Final = 256  # budget charged per row, in addition to its size
ESTIMATE_FACTOR: Final = 1.25  # `estimate_live_bytes` compresses rows better than the engine does
MAX_ESTIMATED_RANGES: Final = 32
MANY_TABLES: Final = 200  # an estimate visits all tables, so from this many on it is reused
MAX_AGE_S: Final = 5.0  # for this long


class _Sample(Struct, frozen=True):
    """`row_bytes` is the mean compressed entry size; `files` is the hash of the file set when it was sampled."""

    row_bytes: float
    files: int
    serial: int


class TableSizes:
    """Estimates table sizes, caching the samples until the files change."""

    def __init__(self, seconds: MonotonicClock = monotonic_seconds) -> None:
        self._seconds = seconds
        self._shares: dict[int, float] = {}
        self._estimated_s = -inf
        self._samples: dict[bytes, _Sample] = {}
        self._serial = 0

    def shares(
        self, reader: Reader, files: Sequence[StoredFile], catalog: Catalog, count: Callable[[int], int]
    ) -> dict[int, float]:
        """Table ID -> its share of the files, indexes included. Without files, its share of the data in memory."""
        if len(catalog.tables) < MANY_TABLES or self._seconds() - self._estimated_s >= MAX_AGE_S:
            self._shares, self._estimated_s = self._estimate(reader, files, catalog, count), self._seconds()
        return self._shares

    def _estimate(
        self, reader: Reader, files: Sequence[StoredFile], catalog: Catalog, count: Callable[[int], int]
    ) -> dict[int, float]:
        owners = {
            prefix: table_id
            for table_id, table in catalog.stored_tables.items()
            if count(table_id)
            for prefix in (table_prefix(table_id), *(sindex_prefix(one.index_id) for one in table.indexes.values()))
        }
        rows = {prefix: count(table_id) for prefix, table_id in owners.items()}
        self._refresh(reader, rows, hash(frozenset(files)))
        known = [sample.row_bytes for sample in self._samples.values()]
        usual = sum(known) / len(known) if known else 1.0
        estimates = {
            prefix: number * (self._samples[prefix].row_bytes if prefix in self._samples else usual)
            for prefix, number in rows.items()
        }
        sizes = dict.fromkeys(owners.values(), 0.0)
        for prefix, size in _apportion(files, estimates).items():
            sizes[owners[prefix]] += size
        total = sum(sizes.values())
        return {table_id: size / total for table_id, size in sizes.items() if size}

    def _refresh(self, reader: Reader, rows: dict[bytes, int], files: int) -> None:
        """Samples the ranges with the oldest samples, within the budget."""
        samples = self._samples = {prefix: sample for prefix, sample in self._samples.items() if prefix in rows}
        stale = [prefix for prefix in rows if prefix not in samples or samples[prefix].files != files]
        budget = CALL_BUDGET_BYTES
        for prefix in sorted(stale, key=lambda prefix: samples[prefix].serial if prefix in samples else 0):
            if budget <= 0:
                return
            parts = [part for part in _sample(reader, prefix, rows[prefix]) if part]
            if not parts and rows[prefix]:  # hidden behind deleted rows; it counts as one with rows of the usual size
                budget -= PROBE_BYTES
                continue
            budget -= PROBE_BYTES + sum(len(entry) + ROW_COST_BYTES for part in parts for entry in part)
            self._serial += 1
            samples[prefix] = _Sample(sum(map(_mean_stored_bytes, parts)) / max(len(parts), 1), files, self._serial)


def estimate_row_bytes(reader: Reader, table_id: int, rows: int) -> int:
    """Estimates the bytes of a table's rows, uncompressed. For most small tables, it reads only two rows."""
    low = table_prefix(table_id)
    ends = [row for reverse in (False, True) for row in reader.scan_chunk(low, prefix_end(low), 1, reverse)[1]]
    if (rough := max(map(len, ends), default=0) * rows) < FULL_READ_BYTES:
        return rough
    sizes = [len(entry) for part in _sample(reader, low, rows) for entry in part]
    return sum(sizes) * rows // len(sizes) if sizes else rough


def _apportion(files: Sequence[StoredFile], estimates: dict[bytes, float]) -> dict[bytes, float]:
    """The weight of each range: its bytes if some ranges have files of their own, else its estimate."""
    own: Counter[bytes] = Counter()
    mixed_bytes = 0
    for file in files:
        prefix = file.first_key[:PREFIX_BYTES]
        if not file.last_key.startswith(prefix):
            mixed_bytes += file.size_bytes
        elif prefix in estimates:
            own[prefix] += file.size_bytes
    if not own:
        return estimates
    small = {prefix: size for prefix, size in estimates.items() if prefix not in own}
    small_bytes = sum(small.values())
    scale = min(mixed_bytes / small_bytes, 1.0) if small_bytes else 0.0
    growth = 1 + (mixed_bytes - scale * small_bytes) / own.total()
    return {prefix: size * scale for prefix, size in small.items()} | {
        prefix: size * growth for prefix, size in own.items()
    }


def _sample(reader: Reader, prefix: bytes, rows: int) -> Iterator[list[bytes]]:
    """Yields runs of consecutive entries sampled from a range."""
    high = prefix_end(prefix)
    if rows <= FULL_READ_ROWS:
        yield _read(reader, prefix, high, FULL_READ_ROWS, FULL_READ_BYTES)
        return
    ends = [key for reverse in (False, True) for key in _quick_chunk(reader, prefix, high, 1, reverse)[0]]
    if len(ends) == 2:  # an end may be hidden behind deleted rows, as the head of a queue is
        width = max(map(len, ends))
        first, last = (int.from_bytes(key.ljust(width, b"\0"), "big") for key in ends)
        for probe in range(PROBES):
            low = (first + (last - first) * probe // PROBES).to_bytes(width, "big")
            yield _read(reader, low, high, PROBE_ROWS, PROBE_BYTES)


def estimate_live_bytes(reader: Reader, rows: dict[bytes, int]) -> float:
    """The compressed size of some ranges, given their numbers of keys. Infinite if that cannot be found quickly."""
    rows = {prefix: number for prefix, number in rows.items() if number}
    if len(rows) > MAX_ESTIMATED_RANGES:
        return inf
    samples = ((number, list(filter(None, _sample(reader, prefix, number)))) for prefix, number in rows.items())
    return sum(number * max(map(_mean_stored_bytes, parts), default=inf) for number, parts in samples)


def _read(reader: Reader, low: bytes, high: bytes, max_rows: int, max_bytes: int) -> list[bytes]:
    """Keys with their values. The chunks start small, since a single row may be large."""
    entries: list[bytes] = []
    size, limit = 0, 1
    while len(entries) < max_rows and size < max_bytes:
        keys, values = _quick_chunk(reader, low, high, limit)
        entries += [key + value for key, value in zip(keys, values, strict=True)]
        size += sum(map(len, values))
        if len(keys) < limit:
            break
        low, limit = keys[-1] + b"\0", min(2 * limit, CHUNK_ROWS)
    return entries


def _quick_chunk(
    reader: Reader, low: bytes, high: bytes, limit: int, reverse: bool = False
) -> tuple[list[bytes], list[bytes]]:
    """Returns nothing where many rows have been deleted, or for a damaged block, which the engine has then reported."""
    try:
        return with_pause(give_up, reader.scan_chunk, low, high, limit, reverse)
    except LongScan, StorageDamaged:
        return [], []


def _mean_stored_bytes(entries: list[bytes]) -> float:
    """The mean compressed entry size. The ratio comes from the largest entries, which hold most bytes."""
    largest = sorted(entries, key=len, reverse=True)[:256]
    text = b"".join(entry[:COMPRESSED_BYTES] for entry in largest)[:COMPRESSED_BYTES]
    return sum(map(len, entries)) / len(entries) * min(len(zlib.compress(text, 1)) / len(text), 1.0)
