"""How a batch checks its rows against a table's constraints, and the one error with which they refuse a row."""

from collections.abc import Callable, Mapping
from typing import Final, Protocol

from rewinddb.model.errors import ReqlOpFailedError
from rewinddb.model.values import datum as d
from rewinddb.model.values.keys import key_from_bytes

MAX_SHOWN_CHARS: Final = 200


class ConstraintViolation(ReqlOpFailedError):
    """A constraint refuses a row. Handlers use these attributes, and need not know the kinds of constraints.

    Attributes:
        key: The row's primary key.
        constraint: Its name, such as "unique index email".
        reason: Completes the sentence "The row cannot be restored: ".
        remedy: What would let the row be restored.
        holder: The primary key of another row that is in its way, if any.
    """

    def __init__(
        self, message: str, *, key: bytes, constraint: str, reason: str, remedy: str, holder: bytes | None = None
    ) -> None:
        super().__init__(message)
        self.key = key
        self.constraint = constraint
        self.reason = reason
        self.remedy = remedy
        self.holder = holder


Refusals = dict[bytes, ConstraintViolation]
"""By the primary key of the refused row."""


def shown_key(key: bytes) -> str:
    """Formats an encoded key for a message."""
    text = d.dumps(key_from_bytes(key)).decode()
    return text if len(text) <= MAX_SHOWN_CHARS else f"{text[:MAX_SHOWN_CHARS]}..."


class RowCheck(Protocol):
    """Checks a series of writes to one table against the end of the log and against each other.

    The results hold only until the fiber yields, so the accepted writes must be proposed before.
    """

    @property
    def size(self) -> int:
        """Its memory in bytes."""

    def claim(self, key: bytes, old: bytes | None, new: bytes | None) -> ConstraintViolation | None:
        """Accepts the write, or returns why not."""

    def claim_together(self, rows: Mapping[bytes, bytes | None], maybe_yield: Callable[[], object]) -> Refusals:
        """Checks the new rows of one log entry, which may swap keys. Returns those that must be left out.

        Must be the only call on this check.
        """

    def forget_rows(self) -> None:
        """Must be called before the check is used again after the fiber has yielded."""
