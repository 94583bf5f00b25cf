"""The operations of a scan that the planner knows: its leading filters, and the rows on which they may fail.

Invariant: a row that some plan of the query would skip raises no error, whichever plan runs. Such rows are those that
the filters rule out by their keys (`planner/row_tests`), and those after the last row of a limit.
"""

from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from typing import Any

from rewinddb.model.errors import Path, ReqlError
from rewinddb.model.index_function import Decode, Fields
from rewinddb.reql.context.env import Env
from rewinddb.reql.planner.dependencies import recorder
from rewinddb.reql.planner.error_free import RequiredKeys
from rewinddb.reql.planner.key_sets import scalar_fields
from rewinddb.reql.planner.plan import RowFilter, ScannedTable
from rewinddb.reql.planner.row_tests import passing_or_failing
from rewinddb.reql.planner.scans import ScanRequest
from rewinddb.reql.runtime.partial_decoding import MIN_LAZY_SCAN_BYTES
from rewinddb.reql.streams.operations import Operation, Rows
from rewinddb.reql.streams.parallel_scan import NotParallelizable, PartScan
from rewinddb.reql.streams.stream_base import Stream
from rewinddb.reql.tables.text_search import MIN_SEARCHED_ROWS, required_texts, rows_with


class PlannerFilter(Operation):
    """Applies a filter that the planner has copied or derived from a later one."""

    __slots__ = ("_filter",)
    keeps_rows = is_deterministic_filter = True

    def __init__(self, row_filter: RowFilter, path: Path = ()) -> None:
        super().__init__("filter", path)
        self._filter = row_filter

    def apply(self, env: Env, rows: Rows) -> Rows:
        return self._filter.keep(rows)

    def reads(self) -> Fields | None:
        return self._filter.reads()


class FilteredScan(Stream):
    """Its first `_filter_count` operations are the filters of its `_request`."""

    __slots__ = (
        "_failure", "_filter_count", "_has_failing_rows", "_is_limited", "_may_plan", "_own_count", "_request",
        "_required_texts", "_tests_keys", "source",
    )  # fmt: skip

    def __init__(self, source: ScannedTable) -> None:
        super().__init__()
        self.source = source
        self._request: ScanRequest | None = None
        self._filter_count = 0
        self._failure: ReqlError | None = None  # of the row after those that were returned

    def _open_request(self) -> ScanRequest:
        if self._request is None:
            self._request = ScanRequest()
            self._may_plan = True  # until it is known that the scan reads all the rest
            self._is_limited = self._tests_keys = self._has_failing_rows = False
            self._required_texts: list[bytes] | None = None  # until a chunk is long enough to be searched
            self._own_count: int | None = None  # the filters before the sort, if that gets the rows on which they fail
        return self._request

    @property
    def steps(self) -> list[Operation]:
        """The operations after the leading filters."""
        return self.operations[self._filter_count :]

    def is_plannable(self, env: Env) -> bool:
        """Whether the planner is on, and the scan has no operations but filters."""
        return env.world.plans_filters and len(self.operations) == self._filter_count

    def add_filter(self, operation: Operation, row_filter: RowFilter) -> None:
        """Adds a filter after the leading ones, and so before any `steps`."""
        self._open_request().filters.append(row_filter)
        self.operations.insert(self._filter_count, operation)
        self._filter_count += 1

    def take_steps(self) -> list[Operation]:
        steps = self.steps
        del self.operations[self._filter_count :]
        return steps

    def expect_output(self, rows: int) -> None:
        super().expect_output(rows)
        self._is_limited = True

    def _keep_failing_rows(self, later: Sequence[RowFilter]) -> None:
        """Applies the request's `later` filters too, and from now on returns the rows on which a filter fails."""
        self._own_count = at = self._filter_count
        self.operations[at:at] = map(PlannerFilter, later)
        self._filter_count += len(later)

    @property
    def has_failing_rows(self) -> bool:
        """Whether it has passed a row to a sort although a filter failed on it."""
        return self._has_failing_rows

    def raise_failure(self, env: Env, rows: Rows) -> None:
        """Raises the error of a filter before the sort, if one of the needed rows causes any."""
        super()._operate(env, rows, 0, self._own_count)

    @contextmanager
    def _depending_on_matches(self, env: Env) -> Iterator[None]:
        """Tells a live query which of the rows that are read meanwhile can matter."""
        assert self._request is not None
        if self._may_skip_rows(env):
            recorder(env).require(self._request.required(self.source).equalities())
        try:
            yield
        finally:
            recorder(env).require({})

    def _may_skip_rows(self, env: Env) -> bool:
        return self._request is not None and env.world.plans_filters and self._request.may_skip_rows(self.source)

    def _required_keys(self, env: Env) -> RequiredKeys:
        """Returns what the first filter requires of a row."""
        found = self.operations[0].required_keys(env) if self._filter_count and env.world.plans_filters else None
        return found or RequiredKeys({})

    def _searched(self, env: Env, rows: list[bytes]) -> list[bytes]:
        """Drops those rows of a chunk that the first filter is certain to reject."""
        if len(rows) < MIN_SEARCHED_ROWS or len(rows[0]) >= MIN_LAZY_SCAN_BYTES:
            return rows
        if self._required_texts is None:
            keys, shape = self._required_keys(env)
            self._required_texts = required_texts(scalar_fields(keys)) if shape.fits_all_objects else []
        found = rows_with(self._required_texts, rows)
        if 4 * len(found) > 3 * len(rows):
            self._required_texts = []  # the search costs more than it saves
        return found

    def _plan_prefilter(self) -> tuple[int, Decode] | None:
        found = super()._plan_prefilter()
        return None if found is None or found[0] < self._filter_count else found  # a key test reads all their fields

    def _operate(self, env: Env, rows: Any, begin: int, end: int | None = None) -> Any:
        if not self._filter_count:
            return super()._operate(env, rows, begin, end)
        try:
            return self._operate_on_matches(env, rows, begin, end)
        except ReqlError:
            if not self._is_limited or not self._may_skip_rows(env) or not self._is_repeatable(env):
                raise
        kept: Rows = []
        for row in rows:  # the query may end before it needs the row that fails
            try:
                kept += self._operate_on_matches(env, [row], begin, end)
            except ReqlError as error:
                self.restore_full_row(error)
                self._failure = error
                break
        return kept

    def _is_repeatable(self, env: Env) -> bool:
        return all(one.kind == "filter" or one.step(env) is not None for one in self.steps)

    def _operate_on_matches(self, env: Env, rows: Any, begin: int, end: int | None) -> Any:
        count = self._filter_count
        if begin:
            return super()._operate(env, rows, begin, end)
        if self._tests_keys:
            rows = self._matches(env, rows)
        else:
            try:
                rows = super()._operate(env, rows, 0, count)
            except ReqlError:
                if not self._may_skip_rows(env):
                    raise
                self._tests_keys = True  # more rows will fail
                rows = self._matches(env, rows)
        return rows if len(self.operations) == count else super()._operate(env, rows, count, end)

    def _matches(self, env: Env, rows: Rows) -> Rows:
        """Applies the filters to the rows that no plan would skip."""
        assert self._request is not None
        rows = self._request.required(self.source).test.admitted(rows)
        if self._own_count is None:
            matches: Rows = super()._operate(env, rows, 0, self._filter_count)
            return matches
        rows, has_failed = passing_or_failing(self._request.filters, rows)
        if has_failed and isinstance(env.parts, PartScan):
            raise NotParallelizable("the error depends on the rows of the other parts")
        self._has_failing_rows |= has_failed
        return rows
