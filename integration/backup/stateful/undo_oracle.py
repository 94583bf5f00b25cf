"""Judges what an undo made of one row, by the rules in docs/undo.md.

The targeted writes are reverted newest first. A field or row that another write changed later is a conflict, unless it
already holds the old value: it stays as it is and must be listed. An array may be merged instead, item by item.

A write and the undo that reverted it cancel out. Where earlier undos or restores are interleaved in other ways, several
results are defensible, and only the safety properties are checked: no later write is lost, and no value is invented.
"""

from collections import Counter
from copy import replace
from dataclasses import dataclass
from itertools import groupby

from integration.backup.stateful.operations import ARRAY, FIELDS, TAGS, new_row
from integration.backup.stateful.oracle import Origin, Query, Write, require

WHOLE_ROW = ""  # the field name of a conflict that concerns the existence of a row


@dataclass(frozen=True)
class RowUndo:
    """writes: all writes to the row. result, conflicts: what the server did, and the fields that it listed."""

    writes: list[Write]
    targets: frozenset[Query]
    result: dict | None
    conflicts: frozenset[str]
    overwrite: tuple[str, ...] = ()
    delta: tuple[str, ...] = ()
    only: tuple[str, ...] = ()
    ignore: tuple[str, ...] = ()

    def check(self):
        writes = self._from_first_target(self._without_cancelled(self.writes))
        now = self.writes[-1].after if self.writes else None
        if not writes:
            self._require(self.result == now and not self.conflicts, "undo-outside-target", "row was not targeted")
        elif self.only or self.ignore:
            self._check_selection(writes, now)
        elif any(self._is_entangled(write.query) for write in writes):
            self._check_safety(self._from_first_target(self.writes), now)
        else:
            self._check_exactly(self._merge_targets(writes), now)

    def _check_selection(self, writes, now):
        """The other fields stay, and the selected ones end as if the others were constant."""
        others = [name for name in FIELDS if name in self.ignore or (self.only and name not in self.only)]
        has_whole_rows = any(self._is_target(write) and None in (write.before, write.after) for write in writes)
        self._require(self.conflicts.isdisjoint(others), "undo-fields", "a field that is not selected conflicts")
        if self.only:
            self._require((self.result is None) == (now is None), "undo-fields", "a whole row was reverted")
        if now and self.result:
            is_kept = all(self.result.get(name) == now.get(name) for name in others)
            self._require(is_kept, "undo-fields", "a field that is not selected has changed")
        if any(self._is_entangled(write.query) for write in writes) or (self.only and has_whole_rows):
            self._check_safety(self._from_first_target(self.writes), now)
            return

        def masked(row):
            return row and row | {name: new_row(0)[name] for name in others}

        writes = [
            replace(one, before=masked(one.before), after=masked(one.after)) for one in self._merge_targets(writes)
        ]
        changes = [write for write in writes if write.before != write.after]
        replace(self, result=masked(self.result))._check_exactly(changes, masked(now))

    def _require(self, condition, kind, message):
        writes = "".join(f"\n    {'*' if self._is_target(write) else ' '} {write}" for write in self.writes)
        outcome = f"result {self.result}, conflicts {sorted(self.conflicts)}"
        require(condition, kind, f"{message}; {outcome}; writes (* is targeted):{writes}")

    def _is_target(self, write):
        return write.query in self.targets

    def _from_first_target(self, writes):
        return writes[next((at for at, write in enumerate(writes) if self._is_target(write)), len(writes)) :]

    def _is_entangled(self, query):
        return query.targets & self.targets or (query.origin != Origin.CLIENT and query not in self.targets)

    def _without_cancelled(self, writes):
        """Removes each client write that was directly and fully reverted, and its undo, unless one is targeted."""
        kept = []
        for write in writes:
            previous = kept[-1] if kept else None
            if (
                previous is not None
                and previous.query.origin == Origin.CLIENT
                and write.query.targets == {previous.query}
                and write.after == previous.before
                and not self.targets & {write.query, previous.query}
                and not any(write.query in other.query.targets for other in writes)
            ):
                kept.pop()
            else:
                kept.append(write)
        return kept

    # -- histories with exactly one right result, apart from arrays

    def _merge_targets(self, writes):
        """Consecutive targeted writes count as one, except that of an undo."""
        merged = []
        for (is_target, _), group in groupby(
            writes, lambda one: (self._is_target(one), one.query.targets and one.query)
        ):
            run = list(group)
            if not is_target:
                merged += run
            elif run[0].before != run[-1].after:
                merged.append(replace(run[0], after=run[-1].after))
        return merged

    def _check_exactly(self, writes, now):
        while writes and self._is_target(writes[-1]):  # nothing was written since these
            now, writes = writes[-1].before, writes[:-1]
        recreated = [at for at, write in enumerate(writes) if write.before is None or write.after is None]
        first = recreated[-1] + 1 if recreated else 0
        blocked = [write for write in writes[:first] if self._is_target(write)]
        self._require((self.result is None) == (now is None), "undo-lost-write", "row exists or not, wrongly")
        if len(blocked) == 1 and not _holds_old_value(blocked[0], self.result):
            self._require(self.conflicts, "undo-unlisted-conflict", "row was deleted or written again")
        if not any(map(self._is_target, writes)):
            self._require(not self.conflicts, "undo-false-conflict", "nothing was written since")
        if now is not None:
            for name in FIELDS:
                if not (blocked and name in (*self.overwrite, *self.delta)):
                    self._check_field(name, writes[first:], now, may_conflict=bool(blocked))

    def _check_field(self, name, writes, now, may_conflict):
        def read(row):
            return row.get(name)

        actual, is_listed = read(self.result), bool(self.conflicts & {name, WHOLE_ROW})
        expected = self._revert(writes, now, read)
        targeted = [write for write in writes if self._is_target(write) and read(write.before) != read(write.after)]
        if name in self.delta:
            difference = sum(read(write.after) - read(write.before) for write in targeted)
            is_put_back = expected.is_blocked and not expected.must_conflict and actual == expected.value
            self._require(actual == read(now) - difference or is_put_back, "undo-delta", f"`{name}` is wrong")
        elif name in self.overwrite and expected.is_blocked:
            old_values = [read(write.before) for write in targeted]
            is_right = actual in old_values if expected.must_conflict else actual in (*old_values, expected.value)
            self._require(is_right, "undo-overwrite", f"`{name}` was not overwritten")
        elif name == ARRAY and expected.is_blocked:
            self._check_merge(writes, now, is_listed)
        else:
            kind = "undo-lost-write" if expected.is_blocked else "undo-wrong-value"
            self._require(actual == expected.value, kind, f"`{name}` should be {expected.value}")
            self._require(is_listed or not expected.must_conflict, "undo-unlisted-conflict", f"`{name}` is a conflict")
            is_excused = may_conflict or expected.is_blocked
            self._require(is_excused or name not in self.conflicts, "undo-false-conflict", f"`{name}` is no conflict")

    def _check_merge(self, writes, now, is_listed):
        """Each item's number of occurrences behaves like a field of its own."""
        for tag in TAGS:

            def read(row, tag=tag):
                return row[ARRAY].count(tag)

            expected, actual = self._revert(writes, now, read), read(self.result)
            if is_listed:
                self._require(actual in expected.steps, "undo-array", f"`{tag}` occurs {actual} times")
            else:
                is_right = actual == expected.value and not expected.must_conflict
                self._require(is_right, "undo-array", f"`{tag}` occurs {actual} times, without a conflict")

    def _revert(self, writes, now, read):
        changes = [write for write in writes if read(write.before) != read(write.after)]
        steps = [read(now)]
        while changes and self._is_target(changes[-1]):
            steps.append(read(changes.pop().before))
        runs = [list(run) for is_target, run in groupby(changes, self._is_target) if is_target]
        old_values = [read(run[0].before) for run in runs if read(run[0].before) != read(run[-1].after)]
        return _Reverted(steps, bool(runs), bool(old_values) and old_values[0] != steps[-1])

    # -- other histories

    def _check_safety(self, writes, now):
        versions = [writes[0].before, *(write.after for write in writes)]
        self._require(self.result is not None or None in versions, "undo-invented-value", "row was never deleted")
        ignored = (*self.overwrite, *self.delta)
        deleted = self.ignore if self.result is None else ()  # a change to an ignored field does not save a row
        for part, read in _PARTS.items():
            if part in ignored or part.partition(".")[0] in deleted:
                continue
            actual = read(self.result)
            self._require(actual in map(read, versions), "undo-invented-value", f"`{part}` never had that value")
            others = [
                write for write in writes if not self._is_target(write) and read(write.before) != read(write.after)
            ]
            if others and _is_in_effect(others[-1], writes):
                later = writes[writes.index(others[-1]) :]
                is_kept = actual in [read(write.after) for write in later]
                self._require(is_kept, "undo-lost-write", f"`{part}` lost the write {others[-1].query}")


@dataclass(frozen=True)
class _Reverted:
    """steps: the value now, and after each write that can be reverted. is_blocked: another write follows a target."""

    steps: list
    is_blocked: bool
    must_conflict: bool

    @property
    def value(self):
        return self.steps[-1]


_PARTS = {
    "existence": lambda row: row is not None,
    **{name: lambda row, name=name: row and row.get(name) for name in FIELDS if name != ARRAY},
    **{f"{ARRAY}.{tag}": lambda row, tag=tag: row and Counter(row[ARRAY])[tag] for tag in TAGS},
}


def _is_in_effect(write, writes):
    """Whether it is a client's write that no undo or restore has touched since."""
    later = [other.query for other in writes[writes.index(write) :]]
    is_undone = any(write.query in query.targets or query.origin == Origin.RESTORE for query in later)
    return write.query.origin == Origin.CLIENT and not is_undone


def _holds_old_value(write, row):
    if None in (write.before, write.after, row):
        return row == write.before
    changed = [read for read in _PARTS.values() if read(write.before) != read(write.after)]
    return all(read(row) == read(write.before) for read in changed)
