"""Fair allocation of slots among users."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from rewinddb.proxy.user_slots import UserSlots


def fill(places, user, other_processes=None):
    while places.can_acquire(user, other_processes or {}):
        places.acquire(user)
    return places.held[user]


@pytest.mark.parametrize(
    ("count", "reserved_for_admin", "share", "most"),
    [(6, 1, 4, 4), (12, 2, 4, 8), (22, 2, 4, 16), (1000, 20, 4, 784), (10_000, 20, 9, 8982), (1, 0, 9, 1)],
)
def test_maximum_per_user(count, reserved_for_admin, share, most):
    assert fill(UserSlots(count, reserved_for_admin, share), "greedy") == most


@given(st.integers(10, 300), st.sampled_from([2, 4, 9]), st.lists(st.sampled_from("abcd"), max_size=600))
def test_one_user_cannot_exclude_others(count, share, asked):
    places = UserSlots(count, reserved_for_admin=2, share=share)
    for user in asked:
        if places.can_acquire(user):
            places.acquire(user)
    assert places.taken == sum(places.held.values()) <= count - 2
    if len(places.held) <= 1:
        assert count < share + 4 or places.can_acquire("new")
    assert places.can_acquire("admin")
    places.acquire("admin")
    assert places.can_acquire("admin")


def test_max_free_caps_the_slots():
    places = UserSlots(10_000, 20, 9)
    while places.can_acquire("greedy", max_free=200 - places.taken):
        places.acquire("greedy")
    assert 150 <= places.held["greedy"] <= 165
    assert places.can_acquire("other", max_free=200 - places.taken)


def test_slots_of_other_processes_count():
    places = UserSlots(100, 0, 9)
    assert fill(places, "greedy", {"greedy": 80}) == 10
    assert places.can_acquire("other", {"greedy": 80})
    places.release("greedy")
    assert places.can_acquire("greedy", {"greedy": 80})
