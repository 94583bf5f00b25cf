"""Refuses rows that can never expire: those with a value in the expiry index that is not a time.

A number from `Date.now()` or an ISO string would otherwise be accepted, and its row kept for ever. Null and a missing
field mean "never" on purpose, and so does an `r.error` in the index function.
"""

from rewinddb.model.catalog import Catalog, Index, Table
from rewinddb.model.constraints import EXPIRY, constraints_of, indexes_by_id
from rewinddb.model.errors import ReqlError, ReqlNonExistenceError, ReqlUserError
from rewinddb.model.log.effect import Effect
from rewinddb.model.values.datum_types import TIME, is_ptype, type_name
from rewinddb.reql.compilation.index_functions import compile_function, index_function
from rewinddb.reql.context.row_check import ConstraintViolation, shown_key
from rewinddb.reql.runtime.values import begin_row
from rewinddb.server.data.attempt import Attempt
from rewinddb.server.data.constraints import IndependentRowCheck, check_each_row
from rewinddb.server.data.ports import LiveRows


class ExpiryCheck(IndependentRowCheck):
    """The check of one table."""

    def __init__(self, table: Table, index: Index) -> None:
        self._name = index.name
        self._function = compile_function(index.definition["function"])
        self._is_multi = bool(index.definition.get("multi"))
        indexed = index_function(table, index)
        self._decode = indexed.decoder(indexed.fields)

    def problem(self, row: bytes) -> str | None:
        """Returns why the row can never expire, or None if it can or is not meant to."""
        begin_row(self._function)
        try:
            value = self._function.datum(self._decode([row])[0])
        except ReqlNonExistenceError, ReqlUserError:
            return None
        except ReqlError as error:
            return f"the function of the expiry index `{self._name}` fails for it ({error.message.rstrip('.')})"
        values = [one for one in (value if self._is_multi and isinstance(value, list) else [value]) if one is not None]
        if not values or any(is_ptype(one, TIME) for one in values):
            return None
        return f"it has a value of type {type_name(values[0])} in the expiry index `{self._name}`, not a time"

    def claim(self, key: bytes, old: bytes | None, new: bytes | None) -> ConstraintViolation | None:
        if new is None or (problem := self.problem(new)) is None:
            return None
        return ConstraintViolation(
            f"The row with primary key {shown_key(key)} can never expire: {problem}.  Store a time, or null for "
            "never, or index a function with r.epoch_time or r.iso8601.",
            key=key,
            constraint="row expiry",
            reason=problem,
            remedy="End the table's row expiry first, or restore the table under another name.",
        )


class ExpiryTimes:
    """A `ConstraintKind`. It also applies while expiry is paused."""

    option = EXPIRY

    def __init__(self, rows: LiveRows) -> None:
        self._rows = rows

    def wait_until_ready(self, table_id: int) -> None:
        """It evaluates the index function itself, so the index need not be built."""

    def row_check(self, table_id: int) -> ExpiryCheck | None:
        return expiry_check(self._rows.catalog, table_id)

    def check_attempt(self, attempt: Attempt, effects: list[Effect]) -> None:
        check_each_row(self.row_check, attempt, effects)


def expiry_check(catalog: Catalog, table_id: int) -> ExpiryCheck | None:
    """None for a table without expiry."""
    table = catalog.tables.get(table_id)
    if table is None or not table.options.get(EXPIRY):
        return None
    checks = catalog.derived(_no_checks)
    if table_id not in checks:
        expiry = constraints_of(table).expiry
        checks[table_id] = None if expiry is None else ExpiryCheck(table, indexes_by_id(table)[expiry.index_id])
    return checks[table_id]


def _no_checks(catalog: Catalog) -> dict[int, ExpiryCheck | None]:
    """Returns a cache by table ID, which the catalog drops when it changes."""
    return {}
