"""Copies the catalog and the rows out of a damaged storage directory, without indexes and released tables."""

import errno
import logging
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, contextmanager
from pathlib import Path

from rewinddb.model.errors import Corrupt, StorageDamaged
from rewinddb.model.log.receipts import ReceiptChange
from rewinddb.operating_system.paths import entries
from rewinddb.storage.bulk_load import BulkLoad
from rewinddb.storage.checking import stored_index
from rewinddb.storage.checkpoint_reader import CheckpointReader
from rewinddb.storage.frozen_copy import stand_in
from rewinddb.storage.manifest import link_intact_state
from rewinddb.storage.receipts import as_change

log = logging.getLogger("rewinddb.storage")


@contextmanager
def readable_state(
    rows: Path, checkpoints: Sequence[Path], first_index: int, scratch: Path
) -> Iterator[CheckpointReader]:
    """Opens the first state that has a readable catalog, and that a log from `first_index` on continues.

    It tries the rows, what the intact start of their MANIFEST lists, and the checkpoints. Raises Corrupt without one.
    """
    manifests = sorted(entries(rows, "MANIFEST-*"), reverse=True)
    for path in (rows, *manifests, *checkpoints):
        with ExitStack() as stack:
            directory = stack.enter_context(stand_in(rows, scratch)) if path in manifests else path
            try:
                if path in manifests:
                    link_intact_state(path, directory)
                    stored_index(directory)  # fails if a later compaction has deleted one of its files
                reader = stack.enter_context(CheckpointReader(directory))
            except StorageDamaged:
                continue
            except OSError as error:
                if error.errno != errno.EIO:
                    raise
                continue
            if reader.applied_index >= first_index - 1:
                yield reader
                return
    raise Corrupt("It has no readable list of files and tables from which the log continues.")


def incomplete_tables(reader: CheckpointReader) -> set[int]:
    """Returns the IDs of the tables whose rows are unreadable, or do not match their stored count."""
    return {one for one in reader.catalog.stored_tables if _count(reader, one) != reader.count(one)}


def _count(reader: CheckpointReader, table_id: int) -> int | None:
    try:
        return sum(len(block.keys) for block in reader.blocks(table_id))
    except StorageDamaged:
        return None


def _readable_receipts(reader: CheckpointReader) -> Iterator[ReceiptChange]:
    """Yields the receipts up to any damage, which must not cost the tables."""
    try:
        for ids, values in reader.receipts():
            yield from map(as_change, ids, values, strict=True)
    except StorageDamaged as error:
        log.warning("some idempotency keys are unreadable, so a repeat of their writes would run again: %s", error)


def copy_rows(reader: CheckpointReader, target: Path, without: set[int], on_rows: Callable[[int, int], None]) -> None:
    """Creates the storage directory `target`, in which the tables `without` are empty. Raises RewindError.

    `on_rows` receives the number of copied rows, and their total.
    """
    table_ids, load = sorted(reader.catalog.stored_tables.keys() - without), BulkLoad(target)
    copied, total = 0, sum(map(reader.count, table_ids))
    try:
        for block in (block for table_id in table_ids for block in reader.blocks(table_id)):
            load.add(*block)
            on_rows(copied := copied + len(block.keys), total)
        load.finish(reader.catalog, reader.applied_index, _readable_receipts(reader))
    except BaseException:
        load.cancel()
        raise
