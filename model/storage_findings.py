"""What a server knows about the soundness of its storage. It stores this, and reports it to the other members."""

from typing import Final

from msgspec import Struct

UNREADABLE: Final = "unreadable"  # a storage file is missing, or does not match its checksums
MISCOUNTED: Final = "miscounted"  # a table's rows do not match its stored count
DIVERGENT: Final = "divergent"  # the rows differ from those of a majority
CHECKPOINT: Final = "checkpoint"  # this kind and the next affect only the history
LOG: Final = "log"


class Finding(Struct, frozen=True, kw_only=True):
    """Damage that a second read has confirmed. `file` is a file or directory, relative to the data directory."""

    kind: str
    file: str
    message: str
    time_ms: int

    @property
    def directory(self) -> str:
        return self.file.partition("/")[0]

    def __str__(self) -> str:
        return f"{self.file}: {self.message}"


class StorageStatus(Struct, frozen=True, kw_only=True):
    """`finding` is the latest one, which is repaired unless `is_damaged`. A time of 0 means never."""

    is_damaged: bool = False
    finding: Finding | None = None
    scrubbed_ms: int = 0
    compared_ms: int = 0
