"""Lists the exact plans for the keys that filters allow. Reads no data."""

from collections.abc import Sequence
from typing import Final

from rewinddb.model.catalog import Index
from rewinddb.model.index_function import (
    COMPOUND_ABSENT,
    COMPOUND_OTHER,
    MISSING_KEY,
    NULL_KEY,
    OMITTED_MISSING,
    OMITTED_NULL,
    OMITTED_OTHER,
    OTHER_KEY,
)
from rewinddb.model.values.key_splits import Range
from rewinddb.model.values.keys import prefix_range
from rewinddb.reql.planner.conditions import Subject, components, element_of
from rewinddb.reql.planner.key_sets import ANY_VALUE, MAX_KEYS, KeySet, KeySets, hull, merged
from rewinddb.reql.planner.plan import IndexPath, Plan, RowFilter
from rewinddb.reql.planner.rewrites import Rule
from rewinddb.reql.planner.table_indexes import TableIndexes

LISTS: Final = {MISSING_KEY: OMITTED_MISSING, NULL_KEY: OMITTED_NULL, OTHER_KEY: OMITTED_OTHER}
"""Where an index that is not compound lists the rows with each stand-in."""


def filter_plans(known: TableIndexes, restricted: KeySets, filters: Sequence[RowFilter] = ()) -> list[Plan]:
    """Returns the plans that name all rows with these keys."""
    primary = restricted.get(known.primary)
    if primary is not None and not primary.ranges:
        return [Plan((*primary.rules, Rule.PRIMARY_KEYS), (IndexPath(None, primary.key_ranges()),), filters)]
    narrowed: dict[int, tuple[Index, Subject]] = {}
    for subject in restricted:
        narrowed.update(known.by_subject.get(subject, ()))
    plans = []
    for index, subject in narrowed.values():
        if index.definition.get("multi"):
            plan = _multi_plan(index, subject, restricted)
        elif components(subject):
            plan = _compound_plan(index, subject, restricted, known.primary)
        elif (keys := restricted.get(subject)) is not None:
            stand_ins = keys.stand_ins()
            omitted = merged([prefix_range(LISTS[one]) for one in stand_ins]) if stand_ins else ()
            plan = _index_plan(Rule.INDEX_KEYS, index, keys, omitted)
            plan.is_broad = bool(stand_ins) and keys.is_unbounded
        else:
            continue
        if plan is not None:
            plan.filters = filters
            plans.append(plan)
    return sorted(plans, key=lambda plan: plan.is_broad) if len(plans) > 1 else plans


def _index_plan(rule: Rule, index: Index, keys: KeySet, omitted: Sequence[Range]) -> Plan:
    path = IndexPath(index, keys.key_ranges(), omitted, len(keys.keys) == 1 and not keys.ranges and not omitted)
    return Plan((*keys.rules, rule, Rule.OMITTED_ROWS) if omitted else (*keys.rules, rule), (path,))


def _multi_plan(index: Index, subject: Subject, restricted: KeySets) -> Plan | None:
    """A multi index has the elements of an array, and any other value as it is. It lists no omitted rows."""
    rule, keys = Rule.INDEX_KEYS, restricted.get(subject)
    # The index can answer `tags == "a"`, but not `tags == ["a", "b"]`: that row is stored under "a" and under "b", and
    # no entry has the whole array.
    if keys is None or keys.has_arrays or keys.stand_ins():
        rule, keys = Rule.ELEMENT, restricted.get(element_of(subject))
    if keys is None or keys.stand_ins():
        return None
    return Plan((*keys.rules, rule), (IndexPath(index, keys.key_ranges()),))


def _compound_plan(index: Index, subject: Subject, restricted: KeySets, primary: Subject) -> Plan | None:
    whole, parts = restricted.get(subject), components(subject)
    if whole is not None and not whole.stand_ins():
        return _index_plan(Rule.INDEX_KEYS, index, whole, ())
    if parts[0] not in restricted:
        return None
    sets = [restricted.get(part, ANY_VALUE) for part in parts]
    stand_ins = {one for part, keys in zip(parts, sets, strict=True) if part != primary for one in keys.stand_ins()}
    omitted: list[Range] = []
    # {"owner": 7, "due": null} passes `filter({"owner": 7})`, but has no key in the index [owner, due]. Without the
    # lists of omitted rows, creating that index would change the query's result.
    if not stand_ins <= {OTHER_KEY}:
        omitted += _compound_keys(COMPOUND_ABSENT, sets).key_ranges()
    if OTHER_KEY in stand_ins:
        omitted += _compound_keys(COMPOUND_OTHER, sets).key_ranges()
    keys = _compound_keys(b"", sets)
    rules = tuple([rule for one in sets for rule in one.rules])
    plan = _index_plan(Rule.COMPOUND, index, KeySet(keys.keys, keys.ranges, rules), omitted)
    plan.is_broad = sets[0].is_unbounded
    return plan


def _compound_keys(listed: bytes, sets: Sequence[KeySet]) -> KeySet:
    """The keys of arrays with these elements: in the index itself, or in the list with the prefix `listed`."""
    # Single values multiply the prefixes, and the first range ends them, because later components are not contiguous
    # within it. On [a, b, c], `a in (1, 2) and b > 5 and c == 0` reads (1, above 5) and (2, above 5). The filter then
    # checks `c`.
    prefixes = [listed + b"A"]
    for keys in sets:
        if keys.ranges and listed == COMPOUND_OTHER:  # OTHER_KEY does not sort as its values do
            return KeySet(frozenset(), tuple(map(prefix_range, prefixes)))
        ranges = keys.all_ranges() if listed and keys.ranges else keys.key_ranges()
        if len(prefixes) * len(ranges) > MAX_KEYS:
            return KeySet(frozenset(), tuple(map(prefix_range, prefixes)))
        if keys.ranges:
            return KeySet(frozenset(), tuple([(at + low, at + high) for at in prefixes for low, high in ranges]))
        values = sorted(keys.keys) if listed else [key for key, _ in ranges]
        prefixes = [prefix + key for prefix in prefixes for key in values]
    return KeySet(frozenset([prefix + b"\0" for prefix in prefixes]))


def union_plan(parts: Sequence[Plan], filters: Sequence[RowFilter]) -> Plan:
    """Unites one plan for each alternative of an `or`."""
    rules = [rule for part in parts for rule in part.rules]
    return Plan((*rules, Rule.UNION), [path for part in parts for path in part.paths], filters)


def bounds_plan(index: Index | None, known: TableIndexes, restricted: KeySets, plans: Sequence[Plan]) -> Plan | None:
    """Returns the one range to which a scan of the table, or of an index that is not multi, can be narrowed."""
    if index is None:
        keys = restricted.get(known.primary)
        if keys is None or not keys.ranges:
            return None
        return Plan((*keys.rules, Rule.PRIMARY_RANGE), (IndexPath(None, [hull(keys.key_ranges())]),))
    for plan in plans:
        if len(plan.paths) == 1 and plan.paths[0].index == index:
            return Plan((Rule.INDEX_BOUNDS,), (IndexPath(index, [hull(plan.paths[0].ranges)]),), plan.filters)
    return None
