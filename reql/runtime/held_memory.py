"""Estimates the memory that an open cursor keeps between its batches: pending rows, arrays, sets of keys and variables.

Any stream may keep state, so this follows references instead of asking each kind. It samples large containers, and does
not enter what queries share, such as the catalog and compiled terms.
"""

from __future__ import annotations

import gc
import sys
from collections import deque
from itertools import islice
from types import CellType, FunctionType, GeneratorType
from typing import Any, Final

SAMPLE_ITEMS: Final = 3
MAX_OBJECTS: Final = 2000  # visited for one estimate

_CONTAINERS: Final = frozenset({list, tuple, dict, set, frozenset, deque})
_REQL: Final = __name__.rsplit(".", 2)[0]
_OWN_MODULES: Final = tuple(f"{_REQL}.{package}." for package in ("streams", "terms", "tables", "runtime"))


def estimate_bytes(*roots: object) -> int:
    """Returns about how many bytes are reachable from the roots."""
    total = 0.0
    seen: set[int] = set()
    waiting: deque[tuple[Any, float]] = deque((root, 1.0) for root in roots)  # with the number that each stands for
    while waiting and len(seen) < MAX_OBJECTS:
        value, weight = waiting.popleft()
        if id(value) in seen:
            continue
        seen.add(id(value))
        total += weight * sys.getsizeof(value)
        kind = value.__class__
        if kind in _CONTAINERS:
            items = value.values() if kind is dict else value
            # The fields of a row differ in size, and the elements of an array rarely do.
            sample = list(islice(items, SAMPLE_ITEMS)) if len(value) > SAMPLE_ITEMS**3 else items
            waiting += [(item, weight * len(value) / len(sample)) for item in sample]
        elif kind is FunctionType:
            waiting += [(cell, weight) for cell in value.__closure__ or ()]
        elif kind is CellType or kind is GeneratorType or kind.__module__.startswith(_OWN_MODULES):
            waiting += [(part, weight) for part in gc.get_referents(value)]
    return int(total)
