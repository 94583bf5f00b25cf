"""Adds a filter to a stream, as close to the table as its result allows."""

from rewinddb.reql.context.env import Env
from rewinddb.reql.planner.plan import Plan, RowFilter
from rewinddb.reql.planner.pushdown import ImpliedFilter, Origin, kept_origin, left_origin
from rewinddb.reql.planner.rewrites import Rule
from rewinddb.reql.streams.operations import Operation
from rewinddb.reql.streams.stream_base import Stream
from rewinddb.reql.tables.filtered_scans import PlannerFilter
from rewinddb.reql.tables.stored_tables import IndexLookup, PrimaryKeyLookup, RangeScan


def add_filter(env: Env, stream: Stream, operation: Operation, row_filter: RowFilter) -> Stream:
    """`operation` applies `row_filter`."""
    if isinstance(stream, RangeScan) and (
        not stream.operations or not stream.steps or _may_move(env, stream, row_filter)
    ):
        stream.add_filter(operation, row_filter)
        stream.path = operation.path
        return stream
    if env.world.plans_filters and (stream.operations or stream.left_input is not None):
        _add_implied(env, stream, row_filter)
    return stream.add(operation)


def _may_move(env: Env, scan: RangeScan, row_filter: RowFilter) -> bool:
    """Without an index, a filter stays where it is, since a step may fail on the rows that it rejects."""
    if not env.world.plans_filters or not row_filter.is_repeatable or not row_filter.mentions(scan.source.indexes()):
        return False
    fields = row_filter.reads()
    if not all((step := one.step(env)) is not None and step.keeps_all(fields) for one in scan.steps):
        return False
    Plan((Rule.FILTER_BEFORE_STEP,)).report(env, scan.source)
    return True


def _add_implied(env: Env, stream: Stream, row_filter: RowFilter) -> None:
    """Tests the comparisons that a filter requires of the stored rows, before the steps and joins."""
    origins: list[Origin] = []
    while True:
        for operation in reversed(stream.steps if isinstance(stream, RangeScan) else stream.operations):
            if operation.nests_rows:
                origins.append(left_origin)
            elif (step := operation.step(env)) is not None:
                origins.append(kept_origin(step.keeps))
            elif operation.kind != "filter":
                return
        if stream.left_input is None:
            break
        stream = stream.left_input
        origins.append(left_origin)
    is_joined = left_origin in origins
    if not isinstance(stream, (RangeScan, IndexLookup, PrimaryKeyLookup)):
        return
    if not is_joined and not isinstance(stream, RangeScan):
        return
    known = stream.source.indexes()
    implied = ImpliedFilter.of(row_filter, origins, known)
    if implied is None or not (is_joined or implied.mentions(known)):
        return
    Plan((Rule.FILTER_BEFORE_JOIN if is_joined else Rule.FILTER_BEFORE_STEP,)).report(env, stream.source)
    if isinstance(stream, RangeScan):
        stream.add_filter(PlannerFilter(implied), implied)
    else:
        stream.operations.insert(0, PlannerFilter(implied))
