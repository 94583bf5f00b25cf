"""The files in which a data directory records damage.

damage.json    the latest finding, and the vaults that a repair can use if the catalog is unreadable
scrub.json     the position of the scrub, and the end of its last complete pass
damaged/       the latest generation of replaced `rows`, `checkpoints` and `log`, which only a purge deletes
"""

from __future__ import annotations

import logging
import shlex
import shutil
from contextlib import suppress
from pathlib import Path
from typing import Final, TypeVar

import msgspec

from rewinddb.model.documents import Row
from rewinddb.model.storage_findings import Finding
from rewinddb.model.undecodable import UNDECODABLE
from rewinddb.os_calls import sync_path, write_atomically
from rewinddb.server.host.data_directory import DataDirectory
from rewinddb.server.integrity.check import Position

log = logging.getLogger("rewinddb.storage")

DAMAGED_DIR: Final = "damaged"
DAMAGE_FILE: Final = "damage.json"
SCRUB_FILE: Final = "scrub.json"
PLACEHOLDER_DIR: Final = "placeholder"  # empty storage, on which a member with unreadable rows runs until its refill

T = TypeVar("T")


class DamageRecord(msgspec.Struct, kw_only=True):
    """`is_open` says that the rows of `finding` are not set aside yet. `vaults` holds no secrets."""

    cluster_id: str = ""
    finding: Finding | None = None
    is_open: bool = False
    vaults: list[Row] = []

    @classmethod
    def read(cls, directory: DataDirectory) -> DamageRecord:
        """Ignores the record of a cluster from which this one was separated."""
        record, cluster_id = _read(directory.path / DAMAGE_FILE, cls), directory.identity.cluster_id
        return record if record.cluster_id == cluster_id else cls(cluster_id=cluster_id)

    def write(self, directory: DataDirectory) -> None:
        """Raises OSError."""
        write_atomically(directory.path / DAMAGE_FILE, msgspec.json.encode(self), mode=0o600)
        sync_path(directory.path)

    def restore(self, directory: DataDirectory) -> bool:
        """Rewrites the file if it is damaged or lost, and returns whether it was. Raises OSError."""
        with suppress(OSError):
            if self.read(directory) == self:
                return False
        self.write(directory)
        return True

    def damage_of(self, directory: DataDirectory) -> Finding | None:
        """Returns the finding if it concerns the current rows."""
        finding = self.finding
        return finding if self.is_open and finding and finding.directory == directory.rows.name else None

    def finish_replacement(self, directory: DataDirectory) -> None:
        """Sets the damaged rows aside if others have replaced them, and closes the finding. Raises OSError."""
        if self.is_open and self.finding is not None and self.damage_of(directory) is None:
            set_rows_aside(directory.path, directory.path / self.finding.directory)
            self.is_open = False
            self.write(directory)


class ScrubRecord(msgspec.Struct, kw_only=True):
    position: Position = Position()
    completed_ms: int = 0

    @classmethod
    def read(cls, directory: Path) -> ScrubRecord:
        return _read(directory / SCRUB_FILE, cls)

    def write(self, directory: Path) -> None:
        """Only logs a failure, after which a restart repeats some work."""
        try:
            write_atomically(directory / SCRUB_FILE, msgspec.json.encode(self), mode=0o600, sync=False)
        except OSError as error:
            log.info("could not save the position of the scrub: %s", error)


def _read(path: Path, kind: type[T]) -> T:
    try:
        return msgspec.json.decode(path.read_bytes(), type=kind)
    except FileNotFoundError:
        return kind()
    except UNDECODABLE as error:
        log.warning("%s cannot be read, and is ignored: %s", path, error)
        return kind()


def new_generation(data_dir: Path, kind: str) -> Path:
    """Returns the empty directory for damaged files of one kind. Call it only while the current rows are sound."""
    path = data_dir / DAMAGED_DIR / kind
    with suppress(FileNotFoundError):
        shutil.rmtree(path)
    for directory in (path.parent, path):
        directory.mkdir(exist_ok=True, mode=0o700)
        sync_path(directory.parent)
    return path


def set_rows_aside(data_dir: Path, rows: Path) -> None:
    if rows.exists():
        sync_path(rows.replace(new_generation(data_dir, "rows")).parent)


def delete_damaged_files(data_dir: Path) -> None:
    with suppress(FileNotFoundError):
        shutil.rmtree(data_dir / DAMAGED_DIR)


def repair_command(data_dir: Path) -> str:
    return f"`rewinddb repair --data-dir {shlex.quote(str(data_dir))}`"
