"""Tests whether an array has a value, through a set if a query searches the same array repeatedly."""

from itertools import repeat
from typing import Any, Final

from rewinddb.model.pacing import stepwise
from rewinddb.model.values.order import equal, has_native_equality, hashable_key, hashable_keys
from rewinddb.reql.context.env import Env

MIN_ITEMS: Final = 8  # a shorter array is searched
MAX_ARRAYS: Final = 8  # that a query remembers


def has_value(env: Env, items: list[Any], value: Any) -> bool:
    if len(items) >= MIN_ITEMS:
        if env.value_sets is None:
            env.value_sets = {}
        recent = env.value_sets  # an entry keeps its array alive, so no other array can have its `id`
        known = recent.pop(id(items), None)
        if known is not None:
            keys = known[1] or frozenset(hashable_keys(items, env.pace))
            recent[id(items)] = items, keys
            return hashable_key(value, env.pace) in keys
        if len(recent) >= MAX_ARRAYS:
            del recent[next(iter(recent))]
        recent[id(items)] = items, None
    return search(env, items, value)


def search(env: Env, items: list[Any], value: Any) -> bool:
    """Like `has_value`, for an array that is searched once."""
    if value.__class__ is str or has_native_equality(value):
        return value in items
    pace = env.pace
    return any(map(equal, repeat(value), stepwise(items, pace), repeat(pace)))
