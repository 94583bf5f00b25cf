"""Checks the differences that a restore is to write against the destination's unique indexes (`dump.unique_keys`)."""

from collections.abc import Iterable, Mapping
from contextlib import closing

from rewinddb.dump.unique_keys import TargetTable, UniqueKeyCheck
from rewinddb.migration.restore_into.table_diff import RangeDiff, RowSource
from rewinddb.model.index_function import IndexFunction


def find_blockers(
    past: RowSource, target: TargetTable, indexes: Mapping[str, IndexFunction], changes: Iterable[RangeDiff]
) -> list[bytes]:
    """Returns the primary keys of the blockers. Raises ToolFailed if two rows would be left with the same key."""
    with closing(UniqueKeyCheck(target, indexes)) as check:
        for change in changes:
            check.delete(change.deleted)
            if written := [*change.inserted, *change.changed]:
                check.put(past.rows(written))
        return check.blockers()
