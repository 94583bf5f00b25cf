"""Turns staged index entries (`entry_staging`) into SST files.

    index at the target = stored entries of the unchanged rows + computed entries of the changed rows

An entry names its row, so the stale ones are found without the old rows. Stored blocks are sorted already, and each
becomes one file. Other processes convert them while the calling one computes the rest.
"""

from collections.abc import Iterable, Iterator, Sequence
from contextlib import ExitStack
from itertools import compress
from pathlib import Path
from typing import Final, NamedTuple

import msgspec

from rewinddb.backup.images.entry_merging import compile_index
from rewinddb.backup.images.image_loading import Progress
from rewinddb.backup.recovery.restore.entry_staging import StagedTable
from rewinddb.model.catalog import Catalog
from rewinddb.model.errors import NoSpace
from rewinddb.model.log.packed_rows import decode_rows
from rewinddb.server.host.heap import reuse_large_blocks
from rewinddb.server.jobs.process_pool import ProcessPool
from rewinddb.storage.bulk_load import write_entries
from rewinddb.storage.checkpoint_reader import CheckpointReader
from rewinddb.storage.entry_blocks import has_long_keys, unpack_entries
from rewinddb.storage.layout import sindex_prefix
from rewinddb.storage.sindex import joint_decoder
from rewinddb.storage.sindex_bulk import IndexFiles
from rewinddb.storage.sorted_runs import RUN_BYTES, Run, partitions, write_partition, write_run

MIN_PARALLEL_BYTES: Final = 96 << 20  # of blocks; with less, worker processes cost more than they save
MAX_WORKERS: Final = 4  # each holds the changed keys of a table
LOOKUP_BYTES: Final = 1 << 20
MAX_LOOKUP_KEYS: Final = 256


class _Block(NamedTuple):
    index_id: int
    path: Path
    changed_keys: Path
    output: Path


class _Converter:
    """Each process has one, which keeps the changed keys of the current table."""

    def __init__(self) -> None:
        self._loaded: Path | None = None
        self._changed: frozenset[bytes] = frozenset()

    def convert(self, block: _Block) -> bool | None:
        """Returns whether the file has long keys, or None if no entry is left to write."""
        if block.changed_keys != self._loaded:
            self._loaded, self._changed = block.changed_keys, frozenset(_read_keys(block.changed_keys))
        stored = decode_rows(block.path.read_bytes())
        block.path.unlink()
        keys, values = unpack_entries(stored, sindex_prefix(block.index_id), self._changed)
        if not keys:
            return None
        write_entries(block.output, keys, values)
        return has_long_keys(values)


def staged_ids(catalog: Catalog, staged: Iterable[StagedTable]) -> list[int]:
    return [catalog.tables[table.table_id].indexes[name].index_id for table in staged for name in table.indexes]


def write_reused_files(
    reader: CheckpointReader, staged: Sequence[StagedTable], scratch: Path, progress: Progress, workers: int
) -> IndexFiles:
    """Writes the staged indexes into the new directory `scratch`, and uses up their blocks. Raises RewindError."""
    blocks = [
        _Block(index.index_id, path, table.changed_keys, scratch / f"{path.stem}.sst")
        for table in staged
        for name, index in reader.catalog.tables[table.table_id].indexes.items()
        for path in table.indexes.get(name, ())
    ]
    paths, with_long_keys = list[Path](), set[int]()
    try:
        scratch.mkdir(mode=0o700)
        with ExitStack() as stack:
            results: Iterable[bool | None] = map(_Converter().convert, blocks)
            if workers and sum(block.path.stat().st_size for block in blocks) >= MIN_PARALLEL_BYTES:
                pool = stack.enter_context(ProcessPool(min(workers, MAX_WORKERS), "loaded indexes", _init_worker))
                results = (future.result() for future in [pool.submit(_convert_in_worker, one) for one in blocks])
            runs: list[Run] = []
            for entries in (part for table in staged for part in _computed_entries(reader, table, with_long_keys)):
                runs.append(write_run(scratch / f"{len(runs)}.run", entries))
                progress("indexes", 0, len(blocks))
            computed = {scratch / f"changed-{number}.sst": part for number, part in enumerate(partitions(runs))}
            for path, partition in computed.items():
                write_partition(partition, path)
            for done, (block, is_long) in enumerate(zip(blocks, results, strict=True), 1):
                paths += [] if is_long is None else [block.output]
                with_long_keys.update([block.index_id] if is_long else [])
                progress("indexes", done, len(blocks))
    except OSError as error:
        raise NoSpace(f"Index entries could not be written to {scratch}: {error}.") from error
    paths += computed  # last, since the first files enter the lowest level
    return IndexFiles(paths, sorted(with_long_keys), staged_ids(reader.catalog, staged))


def _computed_entries(
    reader: CheckpointReader, staged: StagedTable, with_long_keys: set[int]
) -> Iterator[dict[bytes, bytes]]:
    """Yields the entries of the changed rows, about RUN_BYTES at a time."""
    if not (changed := _read_keys(staged.changed_keys)):
        return
    table = reader.catalog.tables[staged.table_id]
    sindexes = [compile_index(table, table.indexes[name]) for name in staged.indexes]
    decode, entries = joint_decoder(sindexes), dict[bytes, bytes]()
    at, count, size = 0, 1, 0
    while keys := changed[at : at + count]:
        at += len(keys)
        found = reader.get_many(table.table_id, keys)
        keys, rows = list(compress(keys, found)), [row for row in found if row]
        count = max(1, min(2 * count, MAX_LOOKUP_KEYS, LOOKUP_BYTES // max(map(len, rows), default=1)))
        decoded = decode(rows)
        for sindex in sindexes:
            new = sindex.entries_of_rows(keys, decoded)
            size += sum(map(len, new)) + sum(map(len, new.values()))
            entries.update(new)
        if entries and (size >= RUN_BYTES or at == len(changed)):
            yield entries
            entries, size = {}, 0
    with_long_keys.update(sindex.index_id for sindex in sindexes if sindex.has_long_keys)


def _read_keys(path: Path) -> list[bytes]:
    return msgspec.msgpack.decode(path.read_bytes(), type=list[bytes])


_CONVERTER: _Converter | None = None  # set in worker processes


def _init_worker() -> None:
    global _CONVERTER
    _CONVERTER = _Converter()
    reuse_large_blocks()


def _convert_in_worker(block: _Block) -> bool | None:
    assert _CONVERTER is not None
    return _CONVERTER.convert(block)
