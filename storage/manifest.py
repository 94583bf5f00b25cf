"""Lets checks and repairs work with a MANIFEST, the file in which RocksDB lists the files of a database.

They need to find damage in it, to open only some of the files, and to remove files. rocksdict has no calls for that.

It has LevelDB's log format: blocks of 32 KiB, with records of a masked CRC-32C, a length, a type and a payload.
"""

import os
import struct
from collections.abc import Iterable
from pathlib import Path
from typing import Final

import google_crc32c

from rewinddb.operating_system.paths import entries
from rewinddb.storage.engine import StoredFile

CURRENT: Final = "CURRENT"  # the file that names the MANIFEST
_BLOCK_BYTES: Final = 32 << 10
_HEADER: Final = struct.Struct("<IHB")
_WHOLE_RECORD, _FIRST_PART, _LAST_PART = 1, 2, 4
_LOG_NUMBER, _NEXT_FILE, _LAST_SEQUENCE, _DELETED_FILE, _NEW_FILE = 2, 3, 4, 6, 100  # the tags of a version edit
_SEQUENCE: Final = 1 << 55  # above that of any key


def _checksum(data: bytes) -> int:
    crc: int = google_crc32c.value(data)
    return ((crc >> 15 | crc << 17) + 0xA282EAD8) & 0xFFFFFFFF


def is_complete(manifest: bytes) -> bool:
    """Whether all records are intact. RocksDB takes a damaged length for a torn end, and opens an earlier state."""
    return intact_bytes(manifest) == len(manifest)


def intact_bytes(manifest: bytes) -> int:
    """Returns where the first damaged or incomplete record begins, or else the length."""
    at = 0
    while at + _HEADER.size <= len(manifest):
        if (room := _BLOCK_BYTES - at % _BLOCK_BYTES) < _HEADER.size:
            at += room
            continue
        checksum, length, _ = _HEADER.unpack_from(manifest, at)
        end = at + _HEADER.size + length
        if end > len(manifest) or checksum != _checksum(manifest[end - length - 1 : end]):
            break
        at = end
    return at


def link_intact_state(manifest: Path, directory: Path) -> None:
    """Turns an empty directory into the database that a crash before a MANIFEST's first damaged record would leave."""
    records = manifest.read_bytes()
    (directory / manifest.name).write_bytes(records[: intact_bytes(records)])
    (directory / CURRENT).write_text(f"{manifest.name}\n", encoding="utf-8")
    for file in entries(manifest.parent, "*.sst"):
        (directory / file.name).symlink_to(file.absolute())


def wrap_file(file: Path, directory: Path) -> None:
    """Turns an empty directory into a database of one storage file, so that a scan reads that file and no other."""
    number, suffix = int(file.stem), (_SEQUENCE << 8 | 1).to_bytes(8, "little")
    edit = _varints(_LOG_NUMBER, 0, _NEXT_FILE, number + 1, _LAST_SEQUENCE, _SEQUENCE)
    edit += _varints(_NEW_FILE, 0, number, file.stat().st_size)
    for bound in (b"\0" + suffix, b"\xff" + suffix):
        edit += _varints(len(bound)) + bound
    edit += _varints(0, _SEQUENCE)
    (directory / "MANIFEST-000001").write_bytes(_record(_WHOLE_RECORD, edit))
    (directory / CURRENT).write_bytes(b"MANIFEST-000001\n")
    (directory / file.name).symlink_to(file.absolute())


def remove_files(directory: Path, files: Iterable[StoredFile]) -> None:
    """Durably removes files from a closed database, which deletes them when it opens. Raises OSError."""
    with (directory / (directory / CURRENT).read_text(encoding="utf-8").strip()).open("ab") as manifest:
        for file in files:
            edit = _varints(_DELETED_FILE, file.level, int(Path(file.name).stem))
            room = _BLOCK_BYTES - manifest.tell() % _BLOCK_BYTES - _HEADER.size
            if 0 <= room < len(edit):
                manifest.write(_record(_FIRST_PART, edit[:room]) + _record(_LAST_PART, edit[room:]))
            else:
                manifest.write(bytes(_HEADER.size + room if room < 0 else 0) + _record(_WHOLE_RECORD, edit))
        manifest.flush()
        os.fsync(manifest.fileno())


def _record(kind: int, payload: bytes) -> bytes:
    return _HEADER.pack(_checksum(bytes([kind]) + payload), len(payload), kind) + payload


def _varints(*numbers: int) -> bytes:
    encoded = bytearray()
    for number in numbers:
        while number >= 0x80:
            encoded.append(number & 0x7F | 0x80)
            number >>= 7
        encoded.append(number)
    return bytes(encoded)
