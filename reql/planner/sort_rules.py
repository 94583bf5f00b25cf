"""Lists the exact plans that read rows in an order. Reads no data.

The plans treat an index as one list of all rows, in which a missing or null value has its stand-in (`plan.Segment`).
Each entry ends with the primary key, and so does each order, since a sort is stable.

For `filter({"shop": "a"}).order_by("price").limit(10)`, an entry of the index [shop, price] divides like this, in the
encoding of `model/values/keys`:

    A  key("a")  key(price)  00  key(id)
    └─ prefix ─┘ └─ parts ─┘     primary key

The filter fixes the shop, so the entries with that prefix are already in the order of the price.
"""

from collections.abc import Sequence
from typing import Final

from rewinddb.model.catalog import Index
from rewinddb.model.index_function import COMPOUND_ABSENT, COMPOUND_OTHER, MISSING_KEY, NULL_KEY, OTHER_KEY
from rewinddb.model.values.key_splits import Range
from rewinddb.model.values.keys import after_prefix, prefix_range
from rewinddb.reql.planner.conditions import Subject, components
from rewinddb.reql.planner.key_sets import (
    ANY_VALUE,
    HIGHEST,
    LOWEST,
    MAX_CASES,
    PRESENT,
    KeySets,
    hull,
    merged,
    restrict,
)
from rewinddb.reql.planner.plan import IndexPath, Order, Plan, RowFilter, Segment, SortedPath
from rewinddb.reql.planner.rewrites import Rule
from rewinddb.reql.planner.rules import LISTS
from rewinddb.reql.planner.table_indexes import TableIndexes

Alternatives = Sequence[Sequence[KeySets]]
"""See `RowFilter.alternatives`."""

_ALL_KEYS: Final = Segment((LOWEST, HIGHEST))


def order_plans(
    known: TableIndexes, restricted: KeySets, alternatives: Alternatives, filters: Sequence[RowFilter], order: Order
) -> list[Plan]:
    """Returns the plans for an order, the narrowest first."""
    if order.skips_missing:
        restricted = restrict(dict(restricted), {order.subject: PRESENT})
    keys = order.keys if order.has_more_keys else (*order.keys, (known.primary, False))
    useful = {index_id: one for subject, _ in order.keys for index_id, one in known.by_part.get(subject, {}).items()}
    found = [
        (index, path)
        for index, subject in useful.values()
        if (path := _path(subject, known.primary, restricted, keys)) is not None
    ]
    if len(found) > 1:
        # Prefer the index of which the filters fix the most components. Among equals, take one that leaves no ties to
        # sort, and then the one that covers the most sort keys.
        found.sort(key=lambda one: (-len(one[1].fixed), not one[1].is_total, -one[1].runs[-1][0]))
    return [_plan(index, path, known.primary, restricted, alternatives, filters, order) for index, path in found]


def _path(
    subject: Subject, primary: Subject, restricted: KeySets, keys: Sequence[tuple[Subject, bool]]
) -> SortedPath | None:
    is_compound = bool(components(subject))
    parts = components(subject) or (subject,)
    prefix, at = b"A" if is_compound else b"", 0
    while is_compound and at < len(parts) and (key := restricted.get(parts[at], ANY_VALUE).single_key):
        prefix, at = prefix + key, at + 1
    fixed, parts = parts[:at], parts[at:]
    runs = _runs((*parts, primary), primary, restricted, keys)
    if not runs:
        return None
    is_total = (*parts, primary)[runs[-1][0] - 1] == primary
    stand_ins = [() if part == primary else restricted.get(part, ANY_VALUE).stand_ins() for part in parts]
    has_other = any(OTHER_KEY in allowed for allowed in stand_ins)
    if not is_compound:
        # Omitted rows are stored beyond all keys, but sort among them: missing < false < null < 0. Each list is
        # therefore read as if its entries began with the stand-in. Objects have no such single position.
        segments = [Segment(prefix_range(key), key, LISTS[key]) for key in stand_ins[0] if key != OTHER_KEY]
        unordered = prefix_range(LISTS[OTHER_KEY]) if has_other else None
        return SortedPath(prefix, fixed, parts, stand_ins, runs, is_total, [*segments, _ALL_KEYS], unordered)
    may_be_absent = [MISSING_KEY in allowed or NULL_KEY in allowed for allowed in stand_ins]
    segments = [Segment((prefix + LOWEST, prefix + HIGHEST) if parts else prefix_range(prefix))]
    # With the parts [price, stock], a row without a stock is omitted whatever its price, so the list of absent rows
    # must be merged into the whole range. The same holds if a fixed value is null. If only the price may be absent, the
    # list matters only from "missing" to null, and a page among the numbers never opens it.
    if any(may_be_absent[1:]) or not all(restricted[part].only_key for part in fixed):
        segments.insert(0, Segment(prefix_range(prefix), b"", COMPOUND_ABSENT))
    elif any(may_be_absent):
        segments.insert(0, Segment((prefix + MISSING_KEY, prefix + after_prefix(NULL_KEY)), b"", COMPOUND_ABSENT))
    unordered = prefix_range(COMPOUND_OTHER + prefix) if has_other else None
    return SortedPath(prefix, fixed, parts, stand_ins, runs, is_total, segments, unordered)


def _runs(
    parts: Sequence[Subject], primary: Subject, restricted: KeySets, keys: Sequence[tuple[Subject, bool]]
) -> list[tuple[int, bool]]:
    """Matches the parts of an entry with the sort keys, of which those that have only one value may be left out."""
    # For entries (a, b, c, id), `order_by("a", "b", r.desc("c"))` gives [(2, False), (3, True), (4, False)]: ascending
    # up to the second part, descending by the third, and ties in the order of the primary key.
    runs: list[tuple[int, bool]] = []
    count = 0
    for subject, is_descending in keys:
        if subject == parts[count]:
            count += 1
            if runs and runs[-1][1] == is_descending:
                runs.pop()
            runs.append((count, is_descending))
            if subject == primary:
                break
        elif subject not in restricted or not restricted[subject].single_key:
            break
    return runs


def _plan(
    index: Index,
    path: SortedPath,
    primary: Subject,
    restricted: KeySets,
    alternatives: Alternatives,
    filters: Sequence[RowFilter],
    order: Order,
) -> Plan:
    rules = [rule for part in (*path.fixed, *path.parts) if part in restricted for rule in restricted[part].rules]
    rules.append(Rule.COMPOUND_ORDER if path.prefix else Rule.INDEX_ORDER)
    if len(order.keys) > 1 and path.runs[-1][0] > 1:
        rules.append(Rule.SORT_KEYS)
    ranges = [_bounds(path, primary, restricted)]
    # The cursor `price > 5 or (price == 5 and id > 7)` as a whole only says price >= 5, so each page would read all
    # rows with that price again. The ranges of its two cases join into one that begins after the entry (5, 7).
    for cases in alternatives:
        allowed = merged([_bounds(path, primary, case, restricted) for case in cases])
        overlaps = [(max(one[0], two[0]), min(one[1], two[1])) for one in ranges for two in allowed]
        overlaps = [(low, high) for low, high in overlaps if low < high]
        if overlaps != ranges:
            ranges = overlaps if len(overlaps) <= MAX_CASES else [hull(overlaps)]
            rules.append(Rule.CURSOR)
    return Plan(rules, (IndexPath(index, ranges, sorting=path),), filters, order)


def _bounds(path: SortedPath, primary: Subject, restricted: KeySets, others: KeySets | None = None) -> Range:
    """The range of the entries whose parts have these keys, or for parts without any those of `others`."""
    prefix = path.prefix
    for at, part in enumerate((*path.parts, primary)):
        keys = restricted.get(part) or (others or {}).get(part)
        if keys is None:
            break
        begin = prefix + b"\0" if at == len(path.parts) and path.prefix else prefix  # after the end of an array
        if key := keys.single_key:
            prefix = begin + key
            continue
        low, high = hull([*map(prefix_range, keys.keys), *keys.ranges])
        if low == high:
            return LOWEST, LOWEST
        is_lowest = low == MISSING_KEY or (low == LOWEST and part == primary)  # so that the ranges of cases touch
        # For shop = "a" and price > 5, the bound gives the start, and the end is that of the shop's entries.
        start = prefix if is_lowest else begin + low
        end = after_prefix(prefix) if high == HIGHEST and prefix else begin + high
        return start, end
    return prefix_range(prefix) if prefix else (b"", HIGHEST)
