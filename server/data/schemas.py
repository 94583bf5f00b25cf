"""Checks writes against the schemas of their tables, and a table's rows against a schema that it is to get.

Invariant: a schema is proposed only if all rows at the end of the log match it, and every later write is checked
against it. Until then it is a candidate, which refuses nothing, but notes the writes that do not match.
"""

from collections.abc import Callable, Iterator, Sequence
from contextlib import closing, contextmanager
from functools import partial
from itertools import islice
from typing import Final

from rewinddb.model.constraints import SCHEMA, schema_effects
from rewinddb.model.errors import ReqlOpFailedError
from rewinddb.model.log.effect import Effect
from rewinddb.model.log.effect_types import AlterTable
from rewinddb.model.schemas.row_schema import RowSchema, compile_schema
from rewinddb.model.values import datum as d
from rewinddb.model.values.keys import primary_key_bytes
from rewinddb.reql.context.data import RowReader
from rewinddb.reql.context.row_check import ConstraintViolation, shown_key
from rewinddb.reql.context.table_scan import scan_table
from rewinddb.server.data.attempt import Attempt
from rewinddb.server.data.constraints import IndependentRowCheck, check_each_row
from rewinddb.server.data.leadership import Leader, SchemaCandidate
from rewinddb.server.data.ports import FiberWaiter, LiveRows
from rewinddb.server.data.transactions import Transactions
from rewinddb.storage.pending_writes import PendingWrites

MAX_EXAMPLES: Final = 5
MAX_NOTED: Final = 1000  # rows that did not match a candidate when they were written; with more, it fails

Mismatches = dict[bytes, str]
"""`RowSchema.problem` by primary key."""


class _SchemaCheck(IndependentRowCheck):
    def __init__(self, schema: RowSchema | None, candidates: Sequence[SchemaCandidate] = ()) -> None:
        self.schema = schema
        self._candidates = candidates

    def claim(self, key: bytes, old: bytes | None, new: bytes | None) -> ConstraintViolation | None:
        if new is None:
            return None
        if self.schema is not None and (problem := self.schema.problem(new)) is not None:
            return ConstraintViolation(
                f"Schema violation in the row with primary key {shown_key(key)}, {problem}.",
                key=key,
                constraint="schema",
                reason=f"it violates the table's schema {problem}",
                remedy="Widen the schema first, or restore the table under another name.",
            )
        for candidate in self._candidates:
            if len(candidate.noted) <= MAX_NOTED and (problem := candidate.schema.problem(new)) is not None:
                candidate.noted[key] = problem
        return None


class Schemas:
    """A `ConstraintKind`."""

    option = SCHEMA

    def __init__(
        self, leader: Leader, rows: LiveRows, pending: PendingWrites, fibers: FiberWaiter, transactions: Transactions
    ) -> None:
        self._leader = leader
        self._rows = rows
        self._pending = pending
        self._fibers = fibers
        self._transactions = transactions
        self._checks: dict[int, tuple[object, _SchemaCheck]] = {}  # with the option that each was compiled from

    def wait_until_ready(self, table_id: int) -> None:
        """A schema needs nothing that has to be built."""

    def row_check(self, table_id: int) -> _SchemaCheck | None:
        table = self._rows.catalog.tables.get(table_id)
        if table_id not in self._leader.leadership.schema_candidates:
            return self._compiled(table_id, table and table.options.get(SCHEMA))
        newest = self._pending.catalog.tables.get(table_id)
        check = self._compiled(table_id, newest and newest.options.get(SCHEMA))
        candidates = self._leader.leadership.schema_candidates[table_id]
        if not candidates and newest is table:
            del self._leader.leadership.schema_candidates[table_id]
        return _SchemaCheck(None if check is None else check.schema, candidates)

    def _compiled(self, table_id: int, text: object) -> _SchemaCheck | None:
        if not text:
            return None
        known = self._checks.get(table_id)
        if known is None or known[0] is not text:
            tables = self._rows.catalog.tables
            self._checks = {one: kept for one, kept in self._checks.items() if one in tables}
            known = self._checks[table_id] = text, _SchemaCheck(compile_schema(str(text)))
        return known[1]

    def check_attempt(self, attempt: Attempt, effects: list[Effect]) -> None:
        check_each_row(self.row_check, attempt, effects)

    @contextmanager
    def verifying(self, table_id: int, text: str) -> Iterator[Callable[[], list[Effect]]]:
        """See `Administration.verifying_schema`."""
        candidate = SchemaCandidate(compile_schema(text))
        candidates = self._leader.leadership.schema_candidates.setdefault(table_id, [])
        candidates.append(candidate)
        try:
            # An atomic query may be past its checks already. This makes it start again.
            self._transactions.before_write([AlterTable(table_id, {})])
            self._leader.confirm()
            with closing(self._rows.view()) as view:
                _refuse(find_mismatches(view, table_id, candidate.schema, self._fibers.maybe_yield))
            yield partial(self._effects, table_id, candidate)
        finally:
            candidates.remove(candidate)

    def _effects(self, table_id: int, candidate: SchemaCandidate) -> list[Effect]:
        if candidate not in self._leader.leadership.schema_candidates.get(table_id, ()):
            raise ReqlOpFailedError(
                "The schema was not set: the leader changed while its rows were checked.  Try again."
            )
        if len(candidate.noted) > MAX_NOTED:
            _refuse(candidate.noted)
        newest = ((key, self._pending.get(table_id, key)) for key in candidate.noted)  # a write may have been abandoned
        _refuse({key: problem for key, row in newest if row and (problem := candidate.schema.problem(row))})
        return schema_effects(self._rows.catalog.tables[table_id], candidate.schema.text)


def find_mismatches(rows: RowReader, table_id: int, schema: RowSchema, maybe_yield: Callable[[], object]) -> Mismatches:
    """Returns the first few rows of a table that do not match."""
    found: Mismatches = {}
    for row in scan_table(rows, table_id):
        if (problem := schema.problem(row)) is not None:
            found[primary_key_bytes(d.loads(row)[rows.catalog.tables[table_id].primary_key])] = problem
        maybe_yield()
        if len(found) >= MAX_EXAMPLES:
            break
    return found


def mismatches_text(found: Mismatches) -> str:
    return "".join(f"\n{shown_key(key)}, {problem}." for key, problem in islice(found.items(), MAX_EXAMPLES))


def _refuse(found: Mismatches) -> None:
    if found:
        raise ReqlOpFailedError(
            "Schema violation in existing rows, so the schema was not set.  Change or delete them first.  Some of "
            f"their primary keys:{mismatches_text(found)}"
        )
