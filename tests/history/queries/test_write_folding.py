"""What is folded, and in how much memory. `test_write_groups` checks the IDs against the log."""

import pickle

from rewinddb.history.queries import write_folding, write_groups
from rewinddb.history.queries.write_folding import FoldingGrouper
from rewinddb.history.queries.write_groups import QueryForm
from rewinddb.model.log.catalog_changes import DROPPED, TABLE, CatalogChange
from rewinddb.model.log.origin import Origin, QueryId

DROP = CatalogChange(DROPPED, TABLE, "shop.old")


def write(grouper, entry, text="update", user="shop", changes=()):
    form, rows = (QueryForm.ALONE, {}) if changes else (QueryForm.ONE_ROW, {1: [0, 1, 0]})
    grouper.add(QueryId(entry), Origin(user, f"host {entry}", text), form, entry, entry * 1000, rows, changes)
    grouper.trim()


def ids(grouper):
    return [str(group.query_id(None)) for group in grouper.ranked()[0]]


def test_fourth_line_folds_a_shape_but_not_its_catalog_changes():
    grouper = FoldingGrouper(10)
    for entry in (1, 2, 3):
        write(grouper, entry)
    write(grouper, 4, "new")
    assert ids(grouper) == ["4", "3", "2", "1"]
    write(grouper, 5)
    write(grouper, 6, changes=[DROP])
    assert ids(grouper) == ["6:t0", "4", "1..5:all"]


def test_drops_and_writes_without_a_user_keep_their_lines():
    grouper = FoldingGrouper(20)
    for entry in range(1, 11, 2):
        write(grouper, entry, user="")
        write(grouper, entry + 1, changes=[DROP])
    assert len(ids(grouper)) == 10


def test_state_is_bounded_however_many_shapes_and_addresses_there_are(monkeypatch):
    monkeypatch.setattr(write_groups, "MAX_ACTIVE", 20)
    monkeypatch.setattr(write_folding, "MAX_RECENT_QUERIES", 20)
    monkeypatch.setattr(write_folding, "MAX_ADDRESSES", 20)
    grouper = FoldingGrouper(3)
    for entry in range(1, 2001):
        write(grouper, entry, "steady" if entry % 2 else f"once {entry}")
    assert (ids(grouper), grouper.ranked()[1]) == (["2000", "1998", "1996"], 998)
    assert len(pickle.dumps(grouper)) < 20_000
