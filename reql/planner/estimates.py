"""The cost of plans. There are no statistics: a plan's entries are counted, up to a budget that grows with the work."""

from typing import Final

from rewinddb.model.errors import ReqlOpFailedError
from rewinddb.reql.context.env import Env
from rewinddb.reql.planner.index_state import IndexState, estimation_data
from rewinddb.reql.planner.plan import Plan, ScannedTable

SCANNED_PER_LOOKUP: Final = 16  # an index is given up once it names more than one row in this many
MIN_LOOKUPS: Final = 256  # but not before this many
SCANNED_PER_SORTED_LOOKUP: Final = 12  # the same for a sort, whose scan costs more
MIN_SORTED_LOOKUPS: Final = 64
MAX_CANDIDATES: Final = 50_000  # primary keys that one read sorts and keeps; each has at most about 130 bytes


def row_count(env: Env, source: ScannedTable) -> int:
    rows: int = estimation_data(env).count(source.table.table_id)
    return rows


def max_lookups(env: Env, source: ScannedTable) -> int:
    """The number of candidates from which the scan is preferred."""
    return max(MIN_LOOKUPS, row_count(env, source) // SCANNED_PER_LOOKUP)


def max_sorted_lookups(env: Env, source: ScannedTable) -> int:
    """The number of rows that a sort reads through indexes before it scans."""
    return min(max(MIN_SORTED_LOOKUPS, row_count(env, source) // SCANNED_PER_SORTED_LOOKUP), env.array_limit)


def seeks(plan: Plan) -> int:
    return sum([max(len(path.ranges), len(path.omitted)) for path in plan.paths])


def is_one_key(plan: Plan) -> bool:
    return len(plan.paths) == 1 and plan.paths[0].is_one_key


class Estimates:
    """Compares plans. `sparsest` is the plan of one key whose entries were furthest apart, if none had few."""

    __slots__ = ("_source", "plans", "sparsest")

    def __init__(self, source: ScannedTable, plans: list[Plan]) -> None:
        self._source = source
        self.plans = plans
        self.sparsest: Plan | None = None

    def cheapest(self, env: Env, budget: int) -> Plan | None:
        """Returns the plan with the fewest entries, if they are fewer than `budget`. Forgets unreadable plans."""
        state = IndexState(env, self._source, is_estimate=True)
        best, furthest = None, b""
        for plan in self.plans:
            if seeks(plan) >= budget or (plan.is_broad and best is not None):
                continue
            try:
                keys = state.candidates(plan, budget)
            except ReqlOpFailedError:  # its index was dropped, or its omitted rows are unknown
                self.plans = [other for other in self.plans if other is not plan]
                continue
            if len(keys) < budget:
                best, budget = plan, len(keys)
            elif is_one_key(plan) and keys[-1] > furthest:
                self.sparsest, furthest = plan, keys[-1]
        if best is None:  # the others may lower the next budget for a key that has proved frequent
            self.plans = sorted(self.plans, key=is_one_key)
        return best
