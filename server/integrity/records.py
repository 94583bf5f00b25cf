"""Keeps what a server knows about its damage in files beside the rows, where a restart or a repair can read it.

damage.json    the latest finding, and the vaults that a repair can use if the catalog is unreadable
scrub.json     the position of the scrub, and the end of its last complete pass
damaged/       the latest generation of replaced `rows`, `checkpoints` and `log`, until a purge or a lack of space
"""

import logging
import shlex
import shutil
from contextlib import suppress
from pathlib import Path
from typing import Final

import msgspec
from msgspec.structs import replace

from rewinddb.model.documents import Row
from rewinddb.model.storage_findings import Finding
from rewinddb.model.undecodable import UNDECODABLE
from rewinddb.operating_system.os_calls import sync_path, write_atomically
from rewinddb.operating_system.paths import exists
from rewinddb.server.host.data_directory import DataDirectory
from rewinddb.server.host.leftovers import DAMAGED_DIR
from rewinddb.server.integrity.check import Position

log = logging.getLogger("rewinddb.storage")

DAMAGE_FILE: Final = "damage.json"
SCRUB_FILE: Final = "scrub.json"
PLACEHOLDER_DIR: Final = "placeholder"  # empty storage, on which a member with unreadable rows runs until its refill


class _Stored(msgspec.Struct, frozen=True, kw_only=True):
    """The contents of damage.json. `is_open` says that the rows of `finding` are not set aside yet."""

    cluster_id: str = ""
    finding: Finding | None = None
    is_open: bool = False
    vaults: list[Row] = []


class DamageRecord:
    """Remembers a server's latest finding across restarts, in damage.json, which nothing else writes.

    A change applies at once, even on a full disk, and `save` makes it durable.

    A finding about the rows is opened by `open`, and closed once they are replaced or prove sound.
    """

    def __init__(self, directory: DataDirectory) -> None:
        """Raises OSError."""
        self._directory = directory
        self._state = self._saved = self._read()

    @property
    def finding(self) -> Finding | None:
        """The latest finding, which may be repaired."""
        return self._state.finding

    @property
    def damage(self) -> Finding | None:
        """The open finding about the current rows."""
        return self.damage_of(self._directory.rows)

    @property
    def vaults(self) -> list[Row]:
        """The settings of the vaults, which hold no secrets."""
        return self._state.vaults

    def damage_of(self, rows: Path) -> Finding | None:
        finding = self.finding
        return finding if self._state.is_open and finding and finding.directory == rows.name else None

    def open(self, finding: Finding) -> None:
        """Records damage of the current rows."""
        self._state = replace(self._state, finding=finding, is_open=True)

    def note(self, finding: Finding) -> None:
        """Records damage of the history, unless that would hide an open finding."""
        if not self._state.is_open:
            self._state = replace(self._state, finding=finding)

    def close(self, finding: Finding) -> None:
        """Records that a finding no longer applies, unless a later one has taken its place."""
        if self.finding == finding:
            self._state = replace(self._state, is_open=False)

    def carry_over(self, rows: Path) -> None:
        """Moves the open finding about `rows` to the current directory, which links the same files."""
        if (finding := self.damage_of(rows)) is not None:
            self.open(replace(finding, file=self._directory.rows.name + finding.file.removeprefix(rows.name)))

    def remember_vaults(self, vaults: list[Row]) -> None:
        self._state = replace(self._state, vaults=vaults)

    def finish_replacement(self) -> None:
        """Sets the damaged rows aside if others have replaced them, and closes the finding. Raises OSError."""
        if self._state.is_open and self.finding is not None and self.damage is None:
            set_rows_aside(self._directory.path, self._directory.path / self.finding.directory)
            self.close(self.finding)
            self.save()

    def save(self) -> None:
        """Writes the changes, if there are any. Raises OSError."""
        if self._state != self._saved:
            self._write()

    def try_save(self) -> None:
        """Like `save`. After a failure, as on a full disk, the next call tries again."""
        try:
            self.save()
        except OSError as error:
            log.debug("could not record the state of the storage: %s", error)

    def restore(self) -> bool:
        """Rewrites the file if it is damaged or lost, and returns whether it was. Raises OSError."""
        with suppress(OSError):
            if self._read() == self._saved:
                return False
        self._write()
        return True

    def _read(self) -> _Stored:
        """Reads the file, but ignores that of a cluster from which this one was separated."""
        stored, cluster_id = _read(self._directory.path / DAMAGE_FILE, _Stored), self._directory.identity.cluster_id
        return stored if stored.cluster_id == cluster_id else _Stored(cluster_id=cluster_id)

    def _write(self) -> None:
        self._directory.replace_file(DAMAGE_FILE, msgspec.json.encode(self._state).decode())
        self._saved = self._state


class ScrubRecord(msgspec.Struct, kw_only=True):
    """Remembers the scrub's progress across restarts, in scrub.json."""

    position: Position = Position()
    completed_ms: int = 0

    @classmethod
    def read(cls, directory: Path) -> ScrubRecord:
        return _read(directory / SCRUB_FILE, cls)

    def write(self, directory: Path) -> None:
        """Writes the file. It only logs a failure, after which a restart repeats some work."""
        try:
            write_atomically(directory / SCRUB_FILE, msgspec.json.encode(self), mode=0o600, sync=False)
        except OSError as error:
            log.info("could not save the position of the scrub: %s", error)


def _read[T](path: Path, kind: type[T]) -> T:
    try:
        return msgspec.json.decode(path.read_bytes(), type=kind)
    except FileNotFoundError:
        return kind()
    except UNDECODABLE as error:
        log.warning("%s cannot be read, and is ignored: %s", path, error)
        return kind()


def new_generation(data_dir: Path, kind: str) -> Path:
    """Prepares an empty directory for damaged files of one kind, by deleting those of the previous finding.

    Call it only while the current rows are sound.
    """
    path = data_dir / DAMAGED_DIR / kind
    with suppress(FileNotFoundError):
        shutil.rmtree(path)
    for directory in (path.parent, path):
        directory.mkdir(exist_ok=True, mode=0o700)
        sync_path(directory.parent)
    return path


def set_rows_aside(data_dir: Path, rows: Path) -> None:
    """Moves replaced rows to `damaged/`, where the operator can still examine them."""
    if exists(rows):
        sync_path(rows.replace(new_generation(data_dir, "rows")).parent)


def delete_damaged_files(data_dir: Path) -> None:
    with suppress(FileNotFoundError):
        shutil.rmtree(data_dir / DAMAGED_DIR)


def repair_command(data_dir: Path) -> str:
    return f"`rewinddb repair --data-dir {shlex.quote(str(data_dir))}`"
