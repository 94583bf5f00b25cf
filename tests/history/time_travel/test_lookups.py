"""The number of lookups after which their table is rebuilt."""

import pytest

from rewinddb.history.time_travel.lookups import RowLookups


@pytest.mark.parametrize(("rows", "allowed"), [(1000, 0), (3000, 1), (40_000, 10), (1_000_000, 100)])
def test_lookups_end_at_a_quarter_of_the_rebuild(rows, allowed):
    lookups = RowLookups(None, {1: rows})
    assert sum(lookups.try_charge(1, 1) for _ in range(1000)) == allowed
