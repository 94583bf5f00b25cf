"""Estimates the JSON size of a datum before encoding it, to reject oversized values early.

Datums can share substructures: thirty steps of `[x, x]` take a few hundred bytes of memory but a billion bytes of text,
and an encoder cannot be interrupted. Callers that may produce such values enable the check with `CHECK_JSON_SIZE`.

The check takes time proportional to the datum's memory, not to its text.
"""

from contextvars import ContextVar
from typing import Final

from rewinddb.model.errors import ReqlResourceLimitError
from rewinddb.model.pacing import MIN_STEPWISE_ITEMS, MaybeYield, never_yield, stepwise
from rewinddb.model.values.datum_types import Datum

MAX_TEXT_BYTES: Final = 128 << 20
"""The limit for one datum, equal to that for a query."""

MAX_SHOWN_BYTES: Final = 1 << 20
"""The limit for a datum in an error message."""

MAX_COMPARED_FIELDS: Final = 256  # without yielding

CHECK_JSON_SIZE: Final[ContextVar[bool]] = ContextVar("careful", default=False)
"""Whether the running query has functions, and so may produce shared substructures."""


def check_json_size(datum: Datum, pace: MaybeYield = never_yield, edited: Datum = None) -> None:
    """Raises ReqlResourceLimitError for a datum whose text would be too long.

    `edited` is an object of which the datum is a new version, and whose text is far below the limit. The fields that
    both share need not be visited.
    """
    unknown = datum
    if edited is not None and len(datum) <= MAX_COMPARED_FIELDS:
        unknown = {name: one for name, one in datum.items() if edited.get(name) is not one}
    if (datum.__class__ is list or datum.__class__ is dict) and not _is_small(unknown, MAX_TEXT_BYTES, pace):
        check_size(_size(datum, {}, pace))


def can_be_shown(datum: Datum, pace: MaybeYield = never_yield) -> bool:
    """Whether the text is short enough for a message."""
    if datum.__class__ is str:
        return len(datum) <= MAX_SHOWN_BYTES
    if datum.__class__ is not list and datum.__class__ is not dict:
        return True
    return _is_flat(datum, MAX_SHOWN_BYTES, pace) and (
        _is_small(datum, MAX_SHOWN_BYTES, pace) or _size(datum, {}, pace) <= MAX_SHOWN_BYTES
    )


def _is_flat(datum: Datum, max_bytes: int, pace: MaybeYield) -> bool:
    """Whether the total indentation of the pretty-printed text is at most `max_bytes`."""
    size = depth = 0
    level = [datum]
    while level:
        depth += 1
        size += depth * sum(map(len, level))
        if size > max_bytes:
            return False
        level = [
            item
            for container in stepwise(level, pace)
            for item in stepwise(container.values() if container.__class__ is dict else container, pace)
            if item.__class__ is dict or item.__class__ is list
        ]
    return True


def min_json_size(datum: list[Datum] | dict[str, Datum], pace: MaybeYield = never_yield) -> int:
    """A lower bound on the JSON size; at least half of it if the contents are mostly strings."""
    return _size(datum, {}, pace)


def check_size(size: int) -> None:
    """Like `check_json_size`, for a known size."""
    if size > MAX_TEXT_BYTES:
        raise ReqlResourceLimitError(f"A value over size limit `{MAX_TEXT_BYTES}` bytes.")


MAX_QUICK_CONTAINERS: Final = 2000
"""Up to this many arrays and objects, visiting shared ones repeatedly is faster than memoizing them."""


def _is_small(datum: Datum, max_bytes: int, pace: MaybeYield) -> bool:
    """Whether the text is certainly shorter than `max_bytes`. False if that cannot be decided quickly."""
    waiting = [datum]
    size = 0
    for container in waiting:
        if container.__class__ is dict:
            size += len("".join(container))
            container = container.values()
        for item in container if len(container) < MIN_STEPWISE_ITEMS else stepwise(container, pace):
            kind = item.__class__
            if kind is str:
                size += len(item)
            elif kind is dict or kind is list:
                waiting.append(item)
        if len(waiting) > MAX_QUICK_CONTAINERS:
            return False
    return size < max_bytes // 2


def _size(container: Datum, known: dict[int, int], pace: MaybeYield) -> int:
    """A lower bound on the JSON size of an array or object. `known` memoizes sizes by object ID."""
    size = known.get(id(container))
    if size is None:
        size = 2 * len(container)
        if container.__class__ is dict:
            size += sum(map(len, container))
            items = container.values()
        else:
            items = container
        for item in stepwise(items, pace):
            if item.__class__ is str:
                size += len(item)
            elif item.__class__ is list or item.__class__ is dict:
                size += _size(item, known, pace)
        known[id(container)] = size
    return size
