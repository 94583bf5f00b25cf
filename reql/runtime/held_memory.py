"""Measures the memory that an open cursor keeps between its batches: pending rows, arrays, sets of keys and variables.

Any stream may keep state, so this follows references instead of asking each kind. It visits every object, since rows
are rarely uniform enough for a sample, but does not enter what queries share, such as the catalog and compiled terms.
"""

import gc
from collections import deque
from itertools import compress
from operator import or_
from sys import getsizeof
from types import CellType, FunctionType, GeneratorType
from typing import Any, Final

from rewinddb.model.pacing import MaybeYield

STEP_OBJECTS: Final = 1000  # between two yields
SHARED_BYTES: Final = 256  # a smaller string counts once for each reference, since remembering it costs as much

_CONTAINERS: Final = frozenset({list, tuple, dict, set, frozenset, deque, CellType, GeneratorType, FunctionType})
_REQL: Final = __name__.rsplit(".", 2)[0]
_OWN_MODULES: Final = tuple(f"{_REQL}.{package}." for package in ("streams", "terms", "tables", "runtime"))


class _IsEntered(dict[type, bool]):
    """Caches, by type, whether the references of an object are followed."""

    def __missing__(self, kind: type) -> bool:
        self[kind] = is_entered = kind in _CONTAINERS or kind.__module__.startswith(_OWN_MODULES)
        return is_entered


_IS_ENTERED: Final = _IsEntered()


def measure_bytes(roots: list[Any], maybe_yield: MaybeYield) -> int:
    """Returns how many bytes are reachable from the roots."""
    total, waiting = 0, roots.copy()
    seen: set[int] = set()
    while waiting:
        values = waiting[-STEP_OBJECTS:]
        del waiting[-STEP_OBJECTS:]
        sizes = list(map(getsizeof, values))
        total += sum(sizes)
        # Most values are small strings and numbers, which need nothing more. `map` skips them without any bytecode.
        is_entered = map(_IS_ENTERED.__getitem__, map(type, values))
        is_large = map(SHARED_BYTES.__le__, sizes)
        is_entered_or_large = map(or_, is_entered, is_large, strict=True)
        for value in compress(values, is_entered_or_large):
            if id(value) in seen:
                total -= getsizeof(value)  # it was counted at its first reference
            else:
                seen.add(id(value))
                if value.__class__ is FunctionType:
                    waiting += value.__closure__ or ()
                elif _IS_ENTERED[value.__class__]:
                    waiting += gc.get_referents(value)
        maybe_yield()
    return total
