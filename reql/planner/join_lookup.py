"""Finds the right rows of a join through an index, for one left row at a time (`Rule.JOIN_LOOKUP`)."""

from contextlib import closing
from typing import Final

from rewinddb.model.errors import ReqlOpFailedError
from rewinddb.model.index_function import MISSING_KEY, OTHER_KEY
from rewinddb.model.values.keys import prefix_range
from rewinddb.reql.context.env import Env
from rewinddb.reql.planner.conditions import Subject, components, field_path
from rewinddb.reql.planner.estimates import is_one_key, row_count
from rewinddb.reql.planner.index_state import IndexState
from rewinddb.reql.planner.key_sets import KeySet, KeySets
from rewinddb.reql.planner.plan import IndexPath, Plan, ScannedTable
from rewinddb.reql.planner.reads import ALL_KEYS, MAX_HELD_BYTES, KeyList, OneKeyRead, PlannedRead
from rewinddb.reql.planner.rewrites import Rule
from rewinddb.reql.planner.row_tests import KeyTest
from rewinddb.reql.planner.rules import filter_plans
from rewinddb.reql.planner.scans import ready_plans

COMPARED_PER_LOOKUP: Final = 32  # the nested loop compares this many cached rows in the time of one lookup
CHUNK_ROWS: Final = 64

_TOLERATE_MISSING: Final = frozenset((Rule.FIELD_DEFAULT, Rule.CONDITION_DEFAULT, Rule.HAS_FIELDS))
_NO_PARTNER: Final = Plan((Rule.NO_PARTNER,))
_BY_PRIMARY_KEY: Final = Plan((Rule.JOIN_LOOKUP,), (IndexPath(None, []),))
_ANY_KEY: Final = KeySet(frozenset((b"Bt",)))


class JoinLookup:
    """The indexes of a join's right table."""

    def __init__(self, env: Env, source: ScannedTable) -> None:
        self._env = env
        self._source = source
        self._primary = source.indexes().primary
        self._max_rows = row_count(env, source) // COMPARED_PER_LOOKUP
        self._plans: dict[Subject, Plan | None] = {}  # for any one key

    def rows(self, restricted: KeySets) -> list[bytes] | None:
        """Returns the candidates in primary key order, or None if all rows must be compared."""
        for subject, keys in restricted.items():
            if (plan := self._plan(subject, keys)) is not None and self._max_rows:
                read = self._planned_read(plan, self._used(plan, subject, restricted))
                if read is not None and (rows := self._read(read)) is not None:
                    return rows
        return None

    def test(self, restricted: KeySets) -> KeyTest:
        """Admits the rows that every lookup would find, so that only their errors count."""
        used: KeySets = {}
        for subject, keys in restricted.items():
            if (plan := self._plan(subject, keys)) is not None:
                used |= self._used(plan, subject, restricted)
        return KeyTest(used)

    def report_primary(self) -> None:
        _BY_PRIMARY_KEY.report(self._env, self._source)

    def report_no_partner(self) -> None:
        _NO_PARTNER.report(self._env, self._source)

    def _plan(self, subject: Subject, keys: KeySet) -> Plan | None:
        if keys.ranges or components(subject):
            return None
        if subject not in self._plans:
            plans = ready_plans(self._env, filter_plans(self._source.indexes(), {subject: _ANY_KEY}))
            usable = (
                plan for plan in sorted(plans, key=is_one_key, reverse=True) if not self._may_fail(plan, subject, keys)
            )
            plan = next(usable, None)
            self._plans[subject] = plan and Plan((Rule.JOIN_LOOKUP, *plan.rules[:1]), plan.paths)
        return self._plans[subject]

    def _used(self, plan: Plan, subject: Subject, restricted: KeySets) -> KeySets:
        """The keys of a subject, and those of the further components of its index."""
        index = plan.paths[0].index
        parts = () if index is None else components(self._source.indexes().by_subject[subject][index.index_id][1])
        if not parts:
            return {subject: restricted[subject]}
        return {part: restricted[part] for part in parts if part in restricted and part != self._primary}

    def _with_keys(self, plan: Plan, restricted: KeySets) -> Plan:
        """The plan for other keys in the same index."""
        plans = filter_plans(self._source.indexes(), restricted)
        return next(other for other in plans if other.paths[0].index is plan.paths[0].index)

    def _may_fail(self, plan: Plan, subject: Subject, keys: KeySet) -> bool:
        """Whether the subject may raise an error for some row. Unlike a filter, a join reports a missing field."""
        index = plan.paths[0].index
        if index is None:
            return False
        if index.definition.get("multi"):
            return True
        failing = KeySet(
            frozenset((MISSING_KEY,) if _TOLERATE_MISSING.isdisjoint(keys.rules) else ()),
            () if len(field_path(subject) or ()) == 1 else (prefix_range(OTHER_KEY),),
        )
        try:
            omitted = self._with_keys(plan, {subject: failing}).paths[0].omitted
            return any(self._env.rows.scan_index_chunk(index.index_id, *entries, 1)[0] for entries in omitted)
        except ReqlOpFailedError:  # the omitted rows are unknown
            return True

    def _planned_read(self, plan: Plan, used: KeySets) -> PlannedRead | None:
        env, source, [keys, *_] = self._env, self._source, used.values()
        if plan.paths[0].index is None:
            found = [key for key, _ in keys.key_ranges()]
            (plan if found else _NO_PARTNER).report(env, source)
            return KeyList(source, found)
        if Rule.COMPOUND not in plan.rules and (key := keys.only_key):
            plan.paths[0].ranges = [prefix_range(key)]
            return OneKeyRead(source, plan)
        try:
            with closing(IndexState(env, source)) as state:
                candidates = state.all_candidates(self._with_keys(plan, used), self._max_rows + 1)
        except ReqlOpFailedError:  # the index was dropped, or its omitted rows are unknown
            return None
        plan.report(env, source)
        return None if candidates is None else KeyList(source, sorted(set(candidates)))

    def _read(self, read: PlannedRead) -> list[bytes] | None:
        env, source = self._env, self._source
        keys, size = ALL_KEYS, 0
        rows: list[bytes] = []
        while len(rows) <= self._max_rows and size <= MAX_HELD_BYTES:
            chunk = read.chunk(env, keys, min(CHUNK_ROWS, source.traffic.chunk_rows), reverse=False)
            if chunk is None:
                break
            rows += chunk[0]
            if not chunk[1]:
                return rows
            keys, size = (chunk[1] + b"\0", keys[1]), size + sum(map(len, chunk[0]))
            env.maybe_yield()
        return None
