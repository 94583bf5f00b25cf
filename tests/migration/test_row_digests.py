"""Which rows differ between two sides, by their digests."""

from itertools import product

import pytest

from rewinddb.migration.row_digests import differing

SIDES = ({}, {b"key": None}, {b"key": b"one"}, {b"key": b"two"})


@pytest.mark.parametrize(("remote", "local"), list(product(SIDES, SIDES)))
def test_row_with_different_digests_is_reported_once_and_unlisted_means_absent(remote, local):
    both = remote.get(b"key"), local.get(b"key")
    assert list(differing(remote, local)) == ([] if both[0] == both[1] else [(b"key", *both)])
