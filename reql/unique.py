"""The query engine's side of unique indexes: what a batch calls, and the error of a violation.

`server/data/unique` does the checks, and docs/unique-indexes.md describes them.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Final, NamedTuple, Protocol

from rewinddb.model import datum as d
from rewinddb.model.errors import ReqlOpFailedError
from rewinddb.model.keys import key_from_bytes

MAX_SHOWN_CHARS: Final = 200


class Duplicate(NamedTuple):
    """The row with the primary key `refused` cannot have `index_key`, because the row `holder` has it."""

    index_name: str
    index_key: bytes
    holder: bytes
    refused: bytes


class DuplicateKey(ReqlOpFailedError):
    """A write violates a unique index. The message shows no field of the other row, which the user may not read."""

    duplicate: Duplicate

    @classmethod
    def of(cls, duplicate: Duplicate) -> DuplicateKey:
        error = cls(
            f"Duplicate key in unique index `{duplicate.index_name}`: {shown_key(duplicate.index_key)} belongs to the "
            f"row with primary key {shown_key(duplicate.holder)}."
        )
        error.duplicate = duplicate
        return error


def shown_key(key: bytes) -> str:
    """Formats an encoded key for a message."""
    text = d.dumps(key_from_bytes(key)).decode()
    return text if len(text) <= MAX_SHOWN_CHARS else f"{text[:MAX_SHOWN_CHARS]}..."


class UniqueGuard(Protocol):
    """Checks a series of writes to one table against the end of the log and against each other.

    The results hold only until the fiber yields, so the accepted writes must be proposed before. `size` is its
    memory in bytes.
    """

    size: int

    def claim(self, key: bytes, old: bytes | None, new: bytes | None) -> Duplicate | None:
        """Accepts the write, or returns why not."""

    def claim_together(
        self, rows: Mapping[bytes, bytes | None], maybe_yield: Callable[[], object]
    ) -> dict[bytes, Duplicate]:
        """Checks the new rows of one log entry, which may swap keys. Returns those that must be left out.

        Must be the only call on this guard.
        """

    def forget_rows(self) -> None:
        """Must be called before the guard is used again after the fiber has yielded."""
