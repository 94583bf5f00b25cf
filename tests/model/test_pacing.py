"""Loops that yield."""

from operator import itemgetter
from unittest.mock import Mock

import pytest

from rewinddb.model.pacing import RUN_ITEMS, STEP_ITEMS, paced, paced_sort


@pytest.mark.parametrize(("count", "yields"), [(STEP_ITEMS - 1, 0), (3 * STEP_ITEMS + 1, 3)])
def test_only_long_loops_yield(count, yields):
    maybe_yield = Mock()
    assert list(paced(range(count), maybe_yield)) == list(range(count))
    assert maybe_yield.call_count == yields


@pytest.mark.parametrize("count", [0, STEP_ITEMS, RUN_ITEMS, 2 * RUN_ITEMS + 1])
def test_sort_is_stable(count):
    items, maybe_yield = [(number * 37 % 101, number) for number in range(count)], Mock()
    assert paced_sort(items, itemgetter(0), maybe_yield) == sorted(items)
    assert maybe_yield.called == (count > STEP_ITEMS)
