"""Lets checks and repairs work with a MANIFEST, the file in which RocksDB lists the files of a database.

They need to find damage in it, and to open only some of the files. rocksdict has no calls for that.

It has LevelDB's log format: blocks of 32 KiB, with records of a masked CRC-32C, a length, a type and a payload.
"""

from __future__ import annotations

import struct
from pathlib import Path
from typing import Final

import google_crc32c

CURRENT: Final = "CURRENT"  # the file that names the MANIFEST
_BLOCK_BYTES: Final = 32 << 10
_HEADER: Final = struct.Struct("<IHB")
_WHOLE_RECORD: Final = 1
_LOG_NUMBER, _NEXT_FILE, _LAST_SEQUENCE, _NEW_FILE = 2, 3, 4, 100  # the tags of a version edit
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
    for file in manifest.parent.glob("*.sst"):
        (directory / file.name).symlink_to(file.absolute())


def wrap_file(file: Path, directory: Path) -> None:
    """Turns an empty directory into a database of one storage file, so that a scan reads that file and no other."""
    number, suffix = int(file.stem), (_SEQUENCE << 8 | 1).to_bytes(8, "little")
    edit = _varints(_LOG_NUMBER, 0, _NEXT_FILE, number + 1, _LAST_SEQUENCE, _SEQUENCE)
    edit += _varints(_NEW_FILE, 0, number, file.stat().st_size)
    for bound in (b"\0" + suffix, b"\xff" + suffix):
        edit += _varints(len(bound)) + bound
    edit += _varints(0, _SEQUENCE)
    header = _HEADER.pack(_checksum(bytes([_WHOLE_RECORD]) + edit), len(edit), _WHOLE_RECORD)
    (directory / "MANIFEST-000001").write_bytes(header + edit)
    (directory / CURRENT).write_bytes(b"MANIFEST-000001\n")
    (directory / file.name).symlink_to(file.absolute())


def _varints(*numbers: int) -> bytes:
    encoded = bytearray()
    for number in numbers:
        while number >= 0x80:
            encoded.append(number & 0x7F | 0x80)
            number >>= 7
        encoded.append(number)
    return bytes(encoded)
