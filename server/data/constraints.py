"""The constraints that a leader enforces, behind one interface for the commit gate, dry runs and atomic queries."""

from abc import ABC, abstractmethod
from collections.abc import Callable, Mapping
from typing import Protocol

from rewinddb.model.log.effect import Effect, row_changes
from rewinddb.reql.context.row_check import ConstraintViolation, Refusals, RowCheck
from rewinddb.server.data.attempt import Attempt


class ConstraintKind(Protocol):
    """Enforces one kind of constraint on all tables. `option` is the table option that stores it.

    It keeps what it knows about unapplied writes in the `Leadership`.
    """

    option: str

    def wait_until_ready(self, table_id: int) -> None:
        """Waits, for a limited time, until `row_check` would not raise."""

    def row_check(self, table_id: int) -> RowCheck | None:
        """None if there is nothing to check. Raises ReqlOpFailedError if rows cannot be checked."""

    def check_attempt(self, attempt: Attempt, effects: list[Effect]) -> None:
        """A `CommitCheck` that raises ConstraintViolation. It sees only the final rows of an atomic query."""


class IndependentRowCheck(ABC):
    """A `RowCheck` that decides each row by itself, and so remembers nothing."""

    size = 0

    @abstractmethod
    def claim(self, key: bytes, old: bytes | None, new: bytes | None) -> ConstraintViolation | None: ...

    def claim_together(self, rows: Mapping[bytes, bytes | None], maybe_yield: Callable[[], object]) -> Refusals:
        refused = {}
        for key, row in rows.items():
            if (violation := self.claim(key, None, row)) is not None:
                refused[key] = violation
            maybe_yield()
        return refused

    def forget_rows(self) -> None:  # noqa: B027
        """It has none."""


def check_each_row(
    check_of: Callable[[int], IndependentRowCheck | None], attempt: Attempt, effects: list[Effect]
) -> None:
    """`ConstraintKind.check_attempt` for a kind with such checks."""
    for table_id in attempt.reads.tables:  # a row is read before it is written
        if (check := check_of(table_id)) is None:
            continue
        for _, key, row in row_changes(effects, (table_id,)):
            if (violation := check.claim(key, None, row)) is not None:
                raise violation
            attempt.maybe_yield()


class EnforcedConstraints:
    """All kinds of constraints, in the order of their checks. Only the last may remember the rows that it accepts.

    A table without any of the `options` needs no check, unless it is about to get a schema.
    """

    def __init__(self, *kinds: ConstraintKind) -> None:
        self._kinds = kinds
        self.options = frozenset(kind.option for kind in kinds)

    def wait_until_ready(self, table_id: int) -> None:
        for kind in self._kinds:
            kind.wait_until_ready(table_id)

    def row_check(self, table_id: int) -> RowCheck | None:
        found = None
        for kind in self._kinds:
            if (check := kind.row_check(table_id)) is not None:
                found = check if found is None else _Both(found, check)
        return found

    def check_attempt(self, attempt: Attempt, effects: list[Effect]) -> None:
        for kind in self._kinds:
            kind.check_attempt(attempt, effects)


class _Both:
    """A `RowCheck` of two others. The second sees only what the first accepts."""

    def __init__(self, first: RowCheck, second: RowCheck) -> None:
        self._first = first
        self._second = second

    @property
    def size(self) -> int:
        return self._first.size + self._second.size

    def claim(self, key: bytes, old: bytes | None, new: bytes | None) -> ConstraintViolation | None:
        return self._first.claim(key, old, new) or self._second.claim(key, old, new)

    def claim_together(self, rows: Mapping[bytes, bytes | None], maybe_yield: Callable[[], object]) -> Refusals:
        refused = self._first.claim_together(rows, maybe_yield)
        return refused | self._second.claim_together(
            {key: rows[key] for key in rows if key not in refused}, maybe_yield
        )

    def forget_rows(self) -> None:
        self._first.forget_rows()
        self._second.forget_rows()
