"""Distinguishes damaged storage files from other failures of RocksDB, and reports them to one listener per process.

Every error of the engine passes through here, whichever query, job or compaction met it. A report is only a suspicion,
which `server/integrity` confirms by reading the file again.
"""

import re
from collections.abc import Callable
from typing import Final

ENGINE_FAILED: Final = "the storage engine failed: "
_TABLE_FILE: Final = re.compile(r"\b\d{6,}\.sst\b")
_METADATA_FILE: Final = re.compile(r"\b(MANIFEST-\d+|CURRENT)\b")
# RocksDB calls any failure to open a listed file "Corruption".
_NOT_DAMAGE: Final = re.compile(
    "Too many open files|Cannot allocate memory|Permission denied|Operation not permitted|No space left|"
    "Disk quota exceeded|Read-only file system|Resource temporarily unavailable|Interrupted system call|timed out"
)
_READ_FAILED: Final = re.compile(
    r"IO error: .*(pread|random read|reading|while link|while stat).*"
    "(No such file or directory|Input/output error|Bad message|Structure needs cleaning)"
)


def damaged_file(error_text: str) -> str | None:
    """Returns the name of the file that an error shows to be damaged, "" if it names none, or None for no damage."""
    if _NOT_DAMAGE.search(error_text):
        return None
    file = named_file(error_text)
    return file if "Corruption: " in error_text or (file and _READ_FAILED.search(error_text)) else None


def is_io_error(error_text: str) -> bool:
    """Whether the device has failed a read. Unlike a wrong checksum, that may pass, as when a volume reconnects."""
    return "Input/output error" in error_text


def named_file(text: str) -> str:
    """Returns the name of the storage file that an error message mentions, or ""."""
    named = _TABLE_FILE.search(text) or _METADATA_FILE.search(text)
    return named[0] if named else ""


class Suspicions:
    """Passes signs of damage from the code that meets them to the service that checks them.

    `listener` receives the name of a suspected file, or "", on the thread that has met the error.
    """

    def __init__(self) -> None:
        self.listener: Callable[[str], object] = lambda file: None

    def report(self, file: str) -> None:
        self.listener(file)

    def report_error(self, error_text: str) -> None:
        """Reports the damage, if any, that caused an error in another process."""
        if (file := damaged_file(error_text)) is not None:
            self.report(file)


SUSPICIONS: Final = Suspicions()
