"""The migrations of a data directory. Each must be safe to interrupt and to repeat, and must accept today's forms.

Add one at the end of `MIGRATIONS`, and list it in docs/development/formats.md. While a member may still go
back to the previous release, its result must be readable by that release.
"""

from collections.abc import Callable
from contextlib import closing
from dataclasses import replace
from typing import Final
from uuid import uuid4

from msgspec import structs

from rewinddb.app.standby.files import StandbyFiles
from rewinddb.backup.recovery.reading.checkpoints import CHECKPOINTS_DIR, list_checkpoints
from rewinddb.server.host.data_directory import DataDirectory
from rewinddb.storage.checking import SETTINGS, stored_index
from rewinddb.storage.engine import WriteSet, scan
from rewinddb.storage.layout import OMITTED_HIGH, OMITTED_LOW
from rewinddb.storage.rocks import APPLIED_KEY, RocksEngine, RocksReader, has_database

APPLIED_BYTES_UP_TO_0_3: Final = 8


def forget_outdated_lists_of_omitted_rows(directory: DataDirectory) -> None:
    """Releases up to 0.3.0 change rows without updating these lists, which a later release may have made before.

    They reveal themselves by the length of the applied index. A list without its marker is built again.
    """
    checkpoints = directory.path / CHECKPOINTS_DIR
    copies = [checkpoints / one.name for one in list_checkpoints(checkpoints)]
    for rows in filter(has_database, [directory.rows, *copies]):
        changes = WriteSet()
        with closing(RocksReader(rows, SETTINGS)) as reader:
            if len(reader.get(APPLIED_KEY) or b"") == APPLIED_BYTES_UP_TO_0_3:
                changes.rows = {key: None for key, _ in scan(reader, OMITTED_LOW, OMITTED_HIGH)}
        if changes.rows:
            applied_index = stored_index(rows)  # checks the files first, since a writer deletes those it does not know
            with closing(RocksEngine(rows, replace(SETTINGS, compacts=False))) as engine:
                engine.write(changes, applied_index)
                engine.flush()


def name_successor_of_promotion(directory: DataDirectory) -> None:
    """A promotion that 0.4.0 accepted has no ID for the new cluster, and has to complete without a claim."""
    record = StandbyFiles(directory.path).promotion
    if (promotion := record.read()) is not None and not promotion.successor:
        record.write(structs.replace(promotion, successor=str(uuid4()), without_vault=True))


MIGRATIONS: Final[tuple[Callable[[DataDirectory], None], ...]] = (
    forget_outdated_lists_of_omitted_rows,
    name_successor_of_promotion,
)
