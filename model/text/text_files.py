"""Reads user-provided text files as UTF-8, or in the encoding given by a byte order mark (BOM).

Notepad, PowerShell and spreadsheets write a BOM, which is not part of the text. The encoding is never guessed: a file
without a BOM that is not UTF-8 is rejected, with the line number.
"""

import codecs
from pathlib import Path
from typing import Final

from rewinddb.model.errors import BadSetting

MAX_BOM_BYTES: Final = 4
_BOMS: Final = (  # UTF-32 before UTF-16, whose BOM is a prefix
    (codecs.BOM_UTF8, "utf-8"),
    (codecs.BOM_UTF32_LE, "utf-32-le"),
    (codecs.BOM_UTF32_BE, "utf-32-be"),
    (codecs.BOM_UTF16_LE, "utf-16-le"),
    (codecs.BOM_UTF16_BE, "utf-16-be"),
)


def detect_bom(start: bytes) -> tuple[str | None, int]:
    """Returns (encoding, BOM length) for a file that starts with `start`, or (None, 0) without a BOM."""
    return next(((encoding, len(mark)) for mark, encoding in _BOMS if start.startswith(mark)), (None, 0))


def read_text(path: Path | str) -> str:
    """The text of a small file, such as settings or a password. Raises OSError, and BadSetting naming file and line."""
    data = Path(path).read_bytes()
    encoding, mark = detect_bom(data)
    try:
        return data[mark:].decode(encoding or "utf-8")
    except UnicodeDecodeError as error:
        line = data.count(b"\n", 0, mark + error.start) + 1
        raise BadSetting(f"{path}: line {line} is not UTF-8 text.", "Save the file as UTF-8.") from error
