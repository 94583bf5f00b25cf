"""The budgets under which the planner is tested."""

import pytest

from rewinddb.reql.planner import estimates, index_state, join_lookup, reads, sorted_reads

SMALL_BUDGETS = {
    index_state: {"CHUNK_ENTRIES": 4},
    estimates: {"MIN_LOOKUPS": 4, "SCANNED_PER_LOOKUP": 3, "MIN_SORTED_LOOKUPS": 40},
    reads: {"FIRST_PROBE": 2, "FIRST_BUDGET": 4, "BUDGET_GROWTH": 2},
    sorted_reads: {"FIRST_PROBE": 2},
    join_lookup: {"CHUNK_ROWS": 2, "COMPARED_PER_LOOKUP": 8},
}


def use_small_budgets(monkeypatch):
    """Plans then take snapshots, alternate with the scan and are abandoned."""
    for module, values in SMALL_BUDGETS.items():
        for name, value in values.items():
            monkeypatch.setattr(module, name, value)


@pytest.fixture(params=["small budgets", "default budgets"])
def budgets(request, monkeypatch):
    if request.param == "small budgets":
        use_small_budgets(monkeypatch)
