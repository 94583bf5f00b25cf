"""Finds the right rows of a join through an index, for one left row at a time (`Rule.JOIN_LOOKUP`)."""

from __future__ import annotations

from typing import Final

from rewinddb.model.errors import ReqlOpFailedError
from rewinddb.model.index_function import OMITTED_MISSING, OMITTED_OTHER
from rewinddb.model.keys import prefix_range
from rewinddb.reql.context.env import Env
from rewinddb.reql.planner.conditions import Subject, field_path
from rewinddb.reql.planner.estimates import is_one_key, row_count
from rewinddb.reql.planner.key_sets import KeySet, KeySets
from rewinddb.reql.planner.plan import Plan, ScannedTable
from rewinddb.reql.planner.reads import ALL_KEYS, MAX_HELD_BYTES, KeyList, OneKeyRead
from rewinddb.reql.planner.rewrites import Rule
from rewinddb.reql.planner.rules import filter_plans
from rewinddb.reql.planner.scans import ready_plans

COMPARED_PER_LOOKUP: Final = 32  # the nested loop compares this many cached rows in the time of one lookup
CHUNK_ROWS: Final = 64


class JoinLookup:
    """The indexes of a join's right table."""

    def __init__(self, env: Env, source: ScannedTable) -> None:
        self._env = env
        self._source = source
        self._max_rows = row_count(env, source) // COMPARED_PER_LOOKUP
        self._plans: dict[Subject, Plan | None] = {}

    def rows(self, restricted: KeySets) -> list[bytes] | None:
        """Returns the candidates in primary key order, or None if all rows must be compared."""
        for subject, keys in restricted.items():
            if key := keys.only_key:
                if subject not in self._plans:
                    self._plans[subject] = self._plan(subject, keys)
                plan = self._plans[subject]
                if plan is not None and (rows := self._read(plan, key)) is not None:
                    return rows
        return None

    def _plan(self, subject: Subject, keys: KeySet) -> Plan | None:
        plans = filter_plans(self._source.indexes(), {subject: keys}) if self._max_rows else []
        for plan in ready_plans(self._env, plans):
            index = plan.paths[0].index
            is_plain = is_one_key(plan) and Rule.INDEX_KEYS in plan.rules
            if index is None or (is_plain and not self._may_fail(index.index_id, subject, keys)):
                return Plan((Rule.JOIN_LOOKUP,), plan.paths)
        return None

    def _may_fail(self, index_id: int, subject: Subject, keys: KeySet) -> bool:
        """Whether the subject may raise an error for some row. Unlike a filter, a join reports a missing field."""
        failing = [] if Rule.FIELD_DEFAULT in keys.rules or Rule.CONDITION_DEFAULT in keys.rules else [OMITTED_MISSING]
        if len(field_path(subject) or ()) != 1:
            failing.append(OMITTED_OTHER)
        try:
            return any(self._env.data.scan_index_chunk(index_id, *prefix_range(key), 1)[0] for key in failing)
        except ReqlOpFailedError:  # the omitted rows are unknown
            return True

    def _read(self, plan: Plan, key: bytes) -> list[bytes] | None:
        env, source, [path] = self._env, self._source, plan.paths
        path.ranges = [prefix_range(key)]
        if path.index is None:
            plan.report(env, source)
        read = KeyList(source, [key]) if path.index is None else OneKeyRead(source, plan)
        keys, size = ALL_KEYS, 0
        rows: list[bytes] = []
        while len(rows) <= self._max_rows and size <= MAX_HELD_BYTES:
            chunk = read.chunk(env, keys, min(CHUNK_ROWS, source.traffic.chunk_rows), False)
            if chunk is None:
                break
            rows += chunk[0]
            if not chunk[1]:
                return rows
            keys, size = (chunk[1] + b"\0", keys[1]), size + sum(map(len, chunk[0]))
            env.maybe_yield()
        return None
