"""A changefeed subscriber that may stop after any change and resume, and the model of what it must receive."""

from collections import defaultdict, deque

from rethinkdb import errors

COMPLETE = "a resumed feed is complete"


class Subscriber:
    """Follows the rows that have the fields of `condition`. The order of changes is checked for each row.

    rows: the table's rows by primary key, when the first feed opens.
    """

    def __init__(self, rows, condition, timeout_s):
        self.position = None
        self._condition = condition
        self._timeout_s = timeout_s
        self._copy = {key: self._visible(row) for key, row in rows.items()}
        self._expected = defaultdict(deque)  # the versions of each row that have yet to arrive
        self._erased = set()

    def query(self, selection):
        rows = selection.filter(self._condition) if self._condition else selection
        return rows.changes(include_positions=True, **({"resume_after": self.position} if self.position else {}))

    @property
    def pending(self):
        return sum(map(len, self._expected.values()))

    def note_write(self, key, row):
        versions = self._expected[key]
        if self._visible(row) != (versions[-1] if versions else self._copy.get(key)):
            versions.append(self._visible(row))

    def note_erasure(self, key):
        """Of the row's earlier changes only deletions arrive, perhaps several, with nothing but the primary key."""
        self._erased.add(key)
        self._expected[key].clear()
        self.note_write(key, None)

    def read(self, feed, count):
        """Checks the next `count` changes."""
        remaining = self.pending - count
        while self.pending > remaining:
            try:
                change = feed.next(wait=self._timeout_s)
            except errors.ReqlTimeoutError, errors.ReqlCursorEmpty:
                raise AssertionError(f"{COMPLETE}: {dict(self._expected)} did not arrive") from None
            self._apply(change)
            self.position = change["position"]

    def _apply(self, change):
        old, new = change.get("old_val"), change.get("new_val")
        assert old or new, f"{COMPLETE}: it returned {change}"
        key = (old or new)["id"]
        known, versions = self._copy.get(key), self._expected[key]
        is_erasure = key in self._erased and (old, new) == ({"id": key}, None)
        if is_erasure and known is None:
            return
        is_next = versions and new == versions[0] and (old == known or is_erasure)
        assert is_next, f"{COMPLETE}: it returned {change}, but {known} was followed by {list(versions)}"
        self._copy[key] = versions.popleft()

    def _visible(self, row):
        return row if row is not None and self._condition.items() <= row.items() else None
