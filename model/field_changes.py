"""Compares versions of a row field by field, and merges arrays and counters, for `undo_rules`.

Objects with `$reql_type$` (times, binaries, geometry) are single values.
"""

import math
import re
from collections.abc import Callable, Collection, Iterable, Iterator
from decimal import Decimal
from enum import IntEnum
from itertools import pairwise
from typing import Any, Final, NamedTuple

from rewinddb.model.values import datum as d

Item = dict[str, Any]
Path = tuple[str, ...]
"""The names that lead to a field, with positions for array items; () is the whole row"""

MISSING: Final[Any] = type("Missing", (), {"__repr__": lambda self: "MISSING"})()
"""Stands for a row or field that does not exist."""

MAX_PATHS: Final = 10_000  # changed fields that are tracked per run of writes; beyond that, their parents are
MAX_ITEMS: Final = 1000  # changed items that are tracked per array; beyond that, the array counts as replaced
MAX_ARRAY: Final = 100_000  # items of a stored array
MAX_EXACT: Final = 1 << 53  # integers up to here are exact in ReQL

IDENTIFIERS: Final = ("id", "_id", "uuid", "sku", "key")  # the first of these that an array item has identifies it
_REFERENCE: Final = re.compile(r".*(_id|Id|ID)")  # such as `product_id`
# Fields whose names show that they say what an item is, and fields that only say how much of it or in which state.
_NAME: Final = re.compile(r"name|username|email|slug|(product|item)(_?id)?", re.IGNORECASE)
_ATTRIBUTE: Final = re.compile(
    r"(.*_|.*(?=[A-Z]))?(?i:qty|quantity|count|amount|price|cost|(sub)?total|tax|discount|stock|score|votes|likes"
    r"|status|state|notes?)|(updated|modified)(_at|At)?"
)


class FieldChangeKind(IntEnum):
    """How a field was changed. Of several changes, the highest counts."""

    COUNTED = 0  # from one number to another
    EDITED = 1  # an array of objects that kept their positions
    RESHAPED = 2  # any other change from one array to another
    REPLACED = 3  # anything else, including creation and removal


class FieldChange(NamedTuple):
    """A change of one field.

    items: the JSON of the array items that were added, removed, changed or moved.
    replaced: the positions of an edited array that another item may have taken.
    """

    kind: FieldChangeKind
    items: frozenset[bytes] = frozenset()
    replaced: frozenset[int] = frozenset()


REPLACED: Final = FieldChange(FieldChangeKind.REPLACED)
COUNTED: Final = FieldChange(FieldChangeKind.COUNTED)


def changes_between(old: Any, new: Any, path: Path) -> Iterator[tuple[Path, FieldChange]]:
    """The fields in which two versions differ."""
    if is_plain_object(old) and is_plain_object(new):
        for name in {**old, **new}:
            one, other = old.get(name, MISSING), new.get(name, MISSING)
            if not is_same(one, other):
                yield from changes_between(one, other, (*path, name))
    elif is_same(old, new):
        return
    elif old.__class__ is new.__class__ is list:
        begin, old_end, new_end = _changed_part(old, new)
        items = frozenset(map(d.dumps, (*old[begin:old_end], *new[begin:new_end])))
        edited = range(begin, old_end) if have_same_positions(old, new) else ()
        doubtful = unidentified_items(old, new) if edited else ()
        replaced = frozenset(at for at in doubtful if is_replacement(old[at], new[at]))
        yield path, FieldChange(FieldChangeKind.EDITED if edited else FieldChangeKind.RESHAPED, items, replaced)
        for at in edited:
            yield from changes_between(old[at], new[at], (*path, str(at)))
    else:
        yield path, COUNTED if _is_number(old) and _is_number(new) else REPLACED


def add_changes(changed: dict[Path, FieldChange], more: Iterable[tuple[Path, FieldChange]]) -> None:
    for path, change in more:
        changed[path] = combine_changes(changed.get(path), change)
    while len(changed) > MAX_PATHS:
        depth = max(map(len, changed))
        for path in [path for path in changed if len(path) == depth]:
            del changed[path]
            changed[path[:-1]] = REPLACED


def combine_changes(one: FieldChange | None, other: FieldChange) -> FieldChange:
    both = other
    if one is not None:
        both = FieldChange(max(one.kind, other.kind), one.items | other.items, one.replaced | other.replaced)
    return REPLACED if both.kind == FieldChangeKind.REPLACED or len(both.items) > MAX_ITEMS else both


def value_at(value: Any, path: Path) -> Any:
    """The field at a path of `changes_between`, or MISSING."""
    for name in path:
        if value.__class__ is list:
            value = value[int(name)] if name.isdecimal() and int(name) < len(value) else MISSING
        else:
            value = value.get(name, MISSING) if is_plain_object(value) else MISSING
    return value


def with_value(base: Any, path: Path, value: Any) -> Any:
    """A copy of `base` with a field set, or removed by MISSING. Parents are created as needed, and stay when empty."""
    if not path:
        return value
    name, old = path[0], value_at(base, path[:1])
    new = with_value(old, path[1:], value)
    if new is old:
        return base
    if base.__class__ is list and is_plain_object(old) and is_plain_object(new):
        return [new if str(at) == name else item for at, item in enumerate(base)]
    fields = {**(base if is_plain_object(base) else {}), name: new}
    return {key: field for key, field in fields.items() if field is not MISSING}


def holds_old_value(before: Any, after: Any, now: Any) -> bool:
    """Whether everything that the write changed is as it was before."""
    if is_same(before, after) or is_same(before, now):
        return True
    if is_plain_object(before) and is_plain_object(after) and is_plain_object(now):
        return all(
            holds_old_value(before.get(name, MISSING), after.get(name, MISSING), now.get(name, MISSING))
            for name in {**before, **after}
        )
    sides = _distinct_items(before, after, now)
    if sides is None:
        return False
    removed, added = sides[0] - sides[1], sides[1] - sides[0]
    old_order = [item for item in map(d.dumps, before) if item in sides[2]]
    order = [item for item in map(d.dumps, now) if item in sides[0]]
    # If the write put other items in their place, only the exact old array proves that the change is gone.
    return bool(removed) != bool(added) and removed <= sides[2] and not added & sides[2] and old_order == order


def merge_array(before: Any, after: Any, now: Any, touched: Collection[bytes]) -> list[Any] | None:
    """The array without the write's change and with the later ones; None unless there is exactly one such array.

    touched: the items that later writes changed. Items that both sides put at the end keep their order in time.
    """
    if _distinct_items(before, after, now) is None:
        return None
    begin, end, old_end = _changed_part(after, before)
    later, later_end, new_end = _changed_part(after, now)
    old, new = before[begin:old_end], now[later:new_end]
    if any(d.dumps(item) in touched for item in (*old, *after[begin:end])):
        return None
    is_same_gap = begin == end == later == later_end
    if not new and later == later_end:
        merged: list[Any] = before
    elif end <= later and (not is_same_gap or end == len(after)):
        merged = [*after[:begin], *old, *after[end:later], *new, *after[later_end:]]
    elif later_end <= begin and not is_same_gap:
        merged = [*after[:later], *new, *after[later_end:begin], *old, *after[end:]]
    else:
        return None
    return merged if len(merged) <= MAX_ARRAY and _distinct_items(merged) is not None else None


def _distinct_items(*arrays: Any) -> list[set[bytes]] | None:
    """The items of each array as JSON; None if one is no array, or has an item twice."""
    if any(array.__class__ is not list for array in arrays):
        return None
    sets = [set(map(d.dumps, array)) for array in arrays]
    return sets if all(len(items) == len(array) for items, array in zip(sets, arrays, strict=True)) else None


def _changed_part(one: list[Any], other: list[Any]) -> tuple[int, int, int]:
    """(begin, end in `one`, end in `other`) of the part between the common prefix and suffix of two arrays."""
    limit = min(len(one), len(other))
    front = 0
    while front < limit and is_same(one[front], other[front]):
        front += 1
    behind = 0
    while behind < limit - front and is_same(one[-1 - behind], other[-1 - behind]):
        behind += 1
    return front, len(one) - behind, len(other) - behind


def have_same_positions(*arrays: Any, is_edit: Callable[[int, str], bool] = lambda at, name: False) -> bool:
    """Whether these are arrays of objects in the same order: some field distinguishes them, and no identifier differs.

    That field can be equal by chance; see `unidentified_items`. `is_edit` exempts the identifier of a position.
    """
    if not all(one.__class__ is list and 0 < len(one) == len(arrays[0]) for one in arrays):
        return False
    if not all(is_plain_object(item) for one in arrays for item in one) or not any(_distinct_fields(*arrays).values()):
        return False
    pairs = ((at, old[at], new[at]) for old, new in pairwise(arrays) for at in range(len(old)))
    others = ((at, key) for at, old, new in pairs if (key := _identifier(old, new)) and not is_same(old[key], new[key]))
    return all(is_edit(at, key) for at, key in others)


def _distinct_fields(*arrays: list[Item]) -> dict[str, bool]:
    """Maps the fields that have a distinct value in each item, in every version, to whether they are unchanged."""
    found = {}
    for name in arrays[0][0]:
        columns = [[item.get(name) for item in array] for array in arrays]
        if all(len({one for one in column if one.__class__ in (str, int, float)}) == len(column) for column in columns):
            found[name] = all(column == columns[0] for column in columns)
    return found


def unidentified_items(old: list[Item], new: list[Item]) -> Iterator[int]:
    """Yields the changed positions of arrays that `have_same_positions`, unless the data shows that the item stayed.

    It does by an identifier, or among several items by a distinct, unchanged field that no distinct name contradicts.
    A distinct value that has moved contradicts it too, since the items may have been reordered and renumbered.
    """
    distinct = _distinct_fields(old, new) if len(old) > 1 else {}
    keys = [name for name, is_unchanged in distinct.items() if is_unchanged and not _ATTRIBUTE.fullmatch(name)]
    values = {name: {item[name] for item in old} for name in distinct}
    for at, (one, other) in enumerate(zip(old, new, strict=True)):
        if not is_same(one, other) and _identifier(one, other) is None:
            rivals = _changed_names(one, other) & distinct.keys()
            moved = (name for name in rivals if other[name] in values[name] and not _ATTRIBUTE.fullmatch(name))
            if not keys or any(map(_is_naming, rivals)) or any(moved):
                yield at


def is_replacement(old: Item, new: Item) -> bool:
    """Whether another item has evidently taken the position of an unidentified one."""
    if _keeps_identity(old, new):
        return False
    changed = _changed_names(old, new)
    if any(map(_REFERENCE.fullmatch, changed)):
        return True
    equal = (old.keys() & new.keys()) - changed
    is_named = any(_can_name(name, old[name]) for name in equal)
    has_other_label = any(_can_name(name, old[name]) and _can_name(name, new[name]) for name in changed)
    return len(changed) > 1 and (has_other_label or not is_named)


def is_still_the_item(before: Item, after: Item, now: Item) -> bool:
    """Whether an unidentified item that a write changed is the one that later writes left at its position."""
    reverted = _changed_names(before, after) | (before.keys() ^ after.keys())
    if _keeps_identity(after, now, ignored=reverted):
        return True
    changed = _changed_names(after, now) - reverted
    if not changed and after.keys() - reverted <= now.keys():
        return True
    equal = (after.keys() & now.keys()) - changed - reverted
    if "name" in equal and _can_name("name", now["name"]):
        return True
    is_named = any(_can_name(name, now[name]) for name in equal)
    has_other_label = any(_can_name(name, after[name]) for name in after.keys() - equal - reverted)
    return is_named and not has_other_label and len(changed) <= 1 and len(equal) > 1


def _keeps_identity(old: Item, new: Item, ignored: Collection[str] = ()) -> bool:
    """Whether an item without an identifier has changed only in attributes, or has kept its names and references."""
    telling = {
        name
        for name, value in old.items()
        if name not in ignored and value is not None and value.__class__ is not bool and not _ATTRIBUTE.fullmatch(name)
    }
    changed = {name for name in telling if not is_same(old[name], new.get(name))}
    return any(map(_NAME.fullmatch, telling)) and not any(map(_is_naming, changed)) if changed else bool(telling)


def _is_naming(field: str) -> bool:
    return bool(_NAME.fullmatch(field) or _REFERENCE.fullmatch(field)) or field in IDENTIFIERS


def _identifier(one: Item, other: Item) -> str | None:
    return next((name for name in IDENTIFIERS if one.get(name) is not None and other.get(name) is not None), None)


def _changed_names(one: Item, other: Item) -> set[str]:
    """The fields that both have, with different values."""
    return {name for name in one.keys() & other.keys() if not is_same(one[name], other[name])}


def _can_name(field: str, value: Any) -> bool:
    """Whether a field may say what an item is, as opposed to an amount or a flag."""
    is_label = value.__class__ is str or is_plain_object(value)
    return is_label or (value is not None and (field in IDENTIFIERS or bool(_REFERENCE.fullmatch(field))))


def subtract_delta(before: Any, after: Any, now: Any) -> int | float | None:
    """now - (after - before) in decimal arithmetic, so that cents stay exact; None unless all are finite numbers."""
    if not (_is_number(before) and _is_number(after) and _is_number(now)):
        return None
    number = float(Decimal(repr(now)) - Decimal(repr(after)) + Decimal(repr(before)))
    if not math.isfinite(number):
        return None
    return int(number) if number.is_integer() and abs(number) <= MAX_EXACT else number


def is_plain_object(value: Any) -> bool:
    return value.__class__ is dict and d.PTYPE_KEY not in value


def _is_number(value: Any) -> bool:
    return value.__class__ is int or value.__class__ is float


def is_same(one: Any, other: Any) -> bool:
    """Whether two values have the same JSON. Python alone would take 1 for True."""
    if one is other:
        return True
    return bool(one == other) and (
        one.__class__ is str or one.__class__ is other.__class__ is int or d.dumps(one) == d.dumps(other)
    )
