"""Converts the errors of RocksDB into those of RewindDB."""

from collections.abc import Sequence
from pathlib import Path
from typing import Final

from rewinddb.model.errors import Corrupt, DiskFull, FolderInUse, NoSpace, Overloaded, RewindError, StorageDamaged
from rewinddb.storage.damage import ENGINE_FAILED, SUSPICIONS, damaged_file

DAMAGE_HINT: Final = "`rewinddb status` shows how a server with damaged storage is repaired."


class TooManySkips(RewindError):
    """An iterator reached its limit of skipped tombstones. `rows` are those that it had read."""

    rows: Sequence[tuple[bytes, bytes]] = ()


def convert_error(error: Exception) -> RewindError:
    """Converts a RocksDB error. rocksdict raises plain `Exception`s whose text starts with the status."""
    text = str(error)
    if "Too many internal keys skipped" in text:
        return TooManySkips(text)
    if (file := damaged_file(text)) is not None:
        SUSPICIONS.report(file)
        return StorageDamaged(f"{ENGINE_FAILED}{text.rstrip('.')}.", DAMAGE_HINT, file)
    if "Write stall" in text:
        return Overloaded("the storage engine is behind with its compactions")
    if "No space left" in text:  # RocksDB keeps its memtables, polls for space every few seconds, and resumes
        return NoSpace(f"the storage engine cannot write: {text}", "Free disk space, then start the server again.")
    if "Read-only file system" in text or "quota" in text:
        return DiskFull(f"the storage engine cannot write: {text}", "Free disk space, then start the server again.")
    if "lock" in text.lower() and ("Resource temporarily unavailable" in text or "No locks available" in text):
        return FolderInUse(f"the storage directory is in use by another process: {text}")
    return Corrupt(f"{ENGINE_FAILED}{text}", "Check the disk and the limits of the server's process.")


def damage_error(file: Path, problem: str) -> RewindError:
    """The error for damage that RocksDB itself overlooks."""
    return convert_error(Exception(f"Corruption: {file} {problem}"))
