"""The error for a missing field, with a lazily formatted message.

The message prints the whole row. A filter over a million rows without the field raises the error a million times and
never reads it.
"""

from collections.abc import Sequence
from typing import Any

from rewinddb.model.errors import Frame, Path, ReqlNonExistenceError
from rewinddb.model.pacing import MaybeYield, never_yield
from rewinddb.model.values.datum import loads, print_datum


class MissingFieldError(ReqlNonExistenceError):
    """The `No attribute ... in object` error."""

    def __init__(self, key: str, row: dict[str, Any]) -> None:
        super().__init__("")
        self._key = key
        self._row = row
        self._message = ""

    def format_message(self, pace: MaybeYield) -> str:
        self._message = self._message or f"No attribute `{self._key}` in object:\n{print_datum(self._row, pace)}"
        return self._message

    @property
    def message(self) -> str:
        return self.format_message(never_yield)

    @message.setter
    def message(self, text: str) -> None:
        """Ignores the assignment made by ReqlError."""

    def restore_full_row(self, rows: Sequence[Any], texts: Sequence[bytes]) -> None:
        """Replaces a partially decoded row with the complete one, given the rows and their JSON texts."""
        for row, text in zip(rows, texts, strict=True):
            if row is self._row:
                self._row, self._message = loads(text), ""

    def reworded(self, message: str, path: Path | None = None, at: Frame | None = None) -> ReqlNonExistenceError:
        """Returns a plain error, which no longer refers to the row."""
        return ReqlNonExistenceError(message, path, at)

    def __str__(self) -> str:
        return self.message
