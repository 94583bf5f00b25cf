"""Recognizes compressed and unsupported files by their first bytes.

Users compress files twice, save workbooks as .csv and download error pages. Every reader of user files checks here
first, so that the error names the file type and a remedy.
"""

from typing import Final

from rewinddb.model.errors import UnfitArchive

SNIFF_BYTES: Final = 512  # bytes that `reject_unsupported_type` needs
_EXPORT_HINT: Final = "Save or export it as CSV or JSON first."
# (magic bytes, description, hint for restore, hint for import)
_UNSUPPORTED_TYPES: Final = (
    (
        b"PK\x03\x04",
        "a zip archive",
        "Unpack it, and load its directory with `rewinddb import -d DIRECTORY`.",
        "Unpack it first. If it is an Excel workbook (.xlsx), which is also a zip archive, save it as CSV UTF-8.",
    ),
    (b"PK\x05\x06", "an empty zip archive", "", ""),
    (b"7z\xbc\xaf\x27\x1c", "a 7z archive", "Unpack it first.", "Unpack it first."),
    (b"Rar!\x1a\x07", "a rar archive", "Unpack it first.", "Unpack it first."),
    (b"\x04\x22\x4d\x18", "compressed with lz4", "Unpack it first.", "Unpack it first."),
    (b"\x1f\x9d", "compressed with compress (.Z)", "Unpack it first.", "Unpack it first."),
    (b"\xd0\xcf\x11\xe0\xa1\xb1\x1a\xe1", "a Microsoft Office workbook or document", "", "Save it as CSV UTF-8."),
    (b"SQLite format 3\0", "an SQLite database", "", _EXPORT_HINT),
    (b"PAR1\x15", "a Parquet file", "", _EXPORT_HINT),
    (b"%PDF-", "a PDF", "", _EXPORT_HINT),
)
_MARKUP_PREFIXES: Final = (b"<!doctype", b"<html", b"<head", b"<?xml")
_DOWNLOAD_HINT: Final = "If it was downloaded, the server sent an error or a login page instead of the file."
_COMPRESSION_MAGIC: Final = (
    (b"\x1f\x8b", "gz"),
    (b"\x28\xb5\x2f\xfd", "zst"),
    *((bytes([first]) + b"\x2a\x4d\x18", "zst") for first in range(0x50, 0x60)),  # a skippable frame, as from pzstd
    (b"BZh", "bz2"),
    (b"\xfd7zXZ\0", "xz"),
)


def detect_compression(start: bytes) -> str | None:
    """Returns "gz", "zst", "bz2" or "xz", or None if the file has no supported compression."""
    name = next((name for magic, name in _COMPRESSION_MAGIC if start.startswith(magic)), None)
    return None if name == "bz2" and not start[3:4].isdigit() else name


def reject_unsupported_type(start: bytes, name: str, is_archive: bool) -> None:
    """Raises UnfitArchive if `start` identifies an unsupported file type.

    `name` is used in the message. `is_archive` says whether a dump archive is expected, rather than a text file of
    rows.
    """
    for magic, description, for_restore, for_import in _UNSUPPORTED_TYPES:
        if start.startswith(magic):
            expected = "restore takes the archives of `rewinddb dump` and `rethinkdb dump` (tar.gz)"
            message = f"{name} is {description}; {expected}." if is_archive else f"{name} is {description}."
            raise UnfitArchive(message, for_restore if is_archive else for_import)
    text = start.removeprefix(b"\xef\xbb\xbf").lstrip()
    if text[:9].lower().startswith(_MARKUP_PREFIXES):
        raise UnfitArchive(
            f"{name} is a web page or XML, not {'an archive' if is_archive else 'CSV or JSON'}.", _DOWNLOAD_HINT
        )
    if is_archive and text[:1] in (b"{", b"["):
        raise UnfitArchive(
            f"{name} is JSON, not an archive.", "Load it with `rewinddb import -f FILE --table DB.TABLE`."
        )
