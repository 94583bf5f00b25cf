"""Which rows differ between two sides, by their digests."""

from itertools import product

import pytest

from rewinddb.model.row_digests import differing

SIDES = ({}, {b"key": None}, {b"key": b"one"}, {b"key": b"two"})


@pytest.mark.parametrize(("there", "here"), list(product(SIDES, SIDES)))
def test_a_row_differs_once_if_its_digests_do_and_one_that_is_not_told_of_is_not_there(there, here):
    both = there.get(b"key"), here.get(b"key")
    assert list(differing(there, here)) == ([] if both[0] == both[1] else [(b"key", *both)])
