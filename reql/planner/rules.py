"""Lists the exact plans for the keys that filters allow, and for an order. Reads no data."""

from __future__ import annotations

from collections.abc import Sequence

from rewinddb.model.catalog import Index
from rewinddb.model.index_function import OMITTED_MISSING
from rewinddb.model.keys import prefix_range
from rewinddb.reql.planner.conditions import Subject, element_of
from rewinddb.reql.planner.key_sets import ALL_OMITTED, ANY_VALUE, MAX_KEYS, KeySet, KeySets, hull
from rewinddb.reql.planner.plan import IndexPath, Order, Plan, RowFilter
from rewinddb.reql.planner.rewrites import Rule
from rewinddb.reql.planner.table_indexes import TableIndexes, components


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
        elif (keys := restricted.get(subject)) is not None:
            plan = _index_plan(Rule.INDEX_KEYS, index, keys, keys.omitted())
        elif (parts := components(subject)) and parts[0] in restricted:
            plan = _compound_plan(index, parts, restricted, known.primary)
        else:
            continue
        if plan is not None:
            plan.filters = filters
            plans.append(plan)
    return plans


def _index_plan(rule: Rule, index: Index, keys: KeySet, omitted: Sequence[bytes]) -> Plan:
    path = IndexPath(index, keys.key_ranges(), omitted, len(keys.keys) == 1 and not keys.ranges and not omitted)
    return Plan((*keys.rules, rule, Rule.OMITTED_ROWS) if omitted else (*keys.rules, rule), (path,))


def _multi_plan(index: Index, subject: Subject, restricted: KeySets) -> Plan | None:
    """A multi index has the elements of an array, and any other value as it is. It lists no omitted rows."""
    rule, keys = Rule.INDEX_KEYS, restricted.get(subject)
    if keys is None or keys.has_arrays or keys.omitted():
        rule, keys = Rule.ELEMENT, restricted.get(element_of(subject))
    if keys is None or keys.omitted():
        return None
    return Plan((*keys.rules, rule), (IndexPath(index, keys.key_ranges()),))


def _compound_plan(index: Index, parts: Sequence[Subject], restricted: KeySets, primary: Subject) -> Plan:
    sets = [restricted.get(part, ANY_VALUE) for part in parts]
    keys = _compound_keys(sets)._replace(rules=tuple(rule for one in sets for rule in one.rules))
    return _index_plan(Rule.COMPOUND, index, keys, _compound_omitted(parts, restricted, primary))


def _compound_omitted(parts: Sequence[Subject], restricted: KeySets, primary: Subject) -> Sequence[bytes]:
    """A compound index omits each row in which one component has no key."""
    return ALL_OMITTED if any(part != primary and restricted.get(part, ANY_VALUE).omitted() for part in parts) else ()


def _compound_keys(sets: Sequence[KeySet]) -> KeySet:
    prefixes = [b"A"]
    for keys in sets:
        ranges = keys.key_ranges()
        if len(prefixes) * len(ranges) > MAX_KEYS:
            return KeySet(frozenset(), tuple(map(prefix_range, prefixes)))
        if keys.ranges:
            return KeySet(frozenset(), tuple((at + low, at + high) for at in prefixes for low, high in ranges))
        prefixes = [prefix + key for prefix in prefixes for key, _ in ranges]
    return KeySet(frozenset(prefix + b"\0" for prefix in prefixes))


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


def order_plans(known: TableIndexes, restricted: KeySets, filters: Sequence[RowFilter], order: Order) -> list[Plan]:
    """Returns the plans that read rows in an order, the narrowest first."""
    keys = restricted.get(order.subject, ANY_VALUE)
    low, high = hull(keys.key_ranges())
    plans = []
    for index, subject in known.indexes:
        if (subject != order.subject and order.subject not in subject) or index.definition.get("multi"):
            continue
        if subject == order.subject:
            omitted = [key for key in keys.omitted() if key != OMITTED_MISSING or not order.skips_missing]
            plans.append(Plan((Rule.INDEX_ORDER,), (IndexPath(index, [(low, high)], omitted),), filters, order))
        elif order.subject in (parts := components(subject)):
            at = parts.index(order.subject)
            leading = [restricted.get(part, ANY_VALUE).only_key for part in parts[:at]]
            if all(leading):
                prefix = b"A" + b"".join(leading)
                path = IndexPath(index, [(prefix + low, prefix + high)], prefix=prefix)
                path.omitted = _compound_omitted(parts, restricted, known.primary)
                path.has_suffix = any(part != known.primary for part in parts[at + 1 :])
                path.fixed = parts[:at]
                plans.append(Plan((Rule.COMPOUND_ORDER,), (path,), filters, order))
    return sorted(plans, key=lambda plan: (-len(plan.paths[0].fixed), plan.paths[0].has_suffix))
