"""Which tables an erasure covers, and which it spares."""

from copy import deepcopy

import pytest

from rewinddb.history.erasure.past_tables import PastTables
from rewinddb.history.erasure.related_tables import Relation, TableGraph
from rewinddb.model.erasure import Erasure, KeyDigests
from rewinddb.model.errors import BadSetting
from rewinddb.reql.context.historical_permissions import successor_effect
from tests.provenance_kit import Tables

OWN, COPY, SOURCE, NAMESAKE, RELATIVE, UNDECIDED = Relation
KEYS = KeyDigests.of("secret", [b"key"])


def graph(tables):
    return TableGraph(PastTables([], 0, []).records(tables.catalog), tables.catalog)


def plan(tables, name, with_copies=True):
    """(covered, spared)"""
    [coverage] = graph(tables).cover(f"db.{name}", KEYS, with_copies)
    return coverage.covered, coverage.spared


def in_branch(server, branch, name, with_copies=True):
    covered, spared = (tuple((one, server.uuids[one]) for one in ids) for ids in plan(server, name, with_copies))
    fields = {"tables": covered, "spared": spared, "primary_key": "id", "keeps_copies": not with_copies}
    erasure = Erasure(id="", name=f"db.{name}", cluster_id="", log_index=0, keys=KEYS, **fields)
    [coverage] = graph(branch).cover_in_branch(erasure)
    return set(coverage.covered)


@pytest.fixture
def tables():
    tables = Tables()
    assert tables.create("t") == 1
    return tables


def test_purge_of_dropped_tables_covers_namesakes_and_names_their_live_copies(tables):
    no_keys = KeyDigests.of("secret", [])
    tables.drop(1)
    second = tables.create("t")
    copy = tables.restore(second, "copy")
    with pytest.raises(BadSetting, match=r"db\.t still exists"):
        graph(tables).cover_dropped("db.t", no_keys)
    tables.drop(second)
    [coverage] = graph(tables).cover_dropped("db.t", no_keys)
    assert (coverage.covered, coverage.spared) == ({1: OWN, second: OWN}, {copy: COPY})
    with pytest.raises(BadSetting, match=r"No table db\.u was dropped"):
        graph(tables).cover_dropped("db.u", no_keys)


def test_table_is_followed_through_restores_and_renames(tables):
    second = tables.restore(1, "t")
    tables.drop(second)
    undropped = tables.restore(second, "t", keeps_uuid=True)
    tables.rename(undropped, "u")
    assert plan(tables, "u", with_copies=False) == ({1: OWN, second: OWN, undropped: OWN}, {})
    with pytest.raises(BadSetting, match=r"renamed to db\.u"):
        plan(tables, "t")
    new = tables.create("t")
    assert plan(tables, "t") == ({new: OWN}, {1: NAMESAKE, second: NAMESAKE, undropped: NAMESAKE})


def test_restore_that_reverts_an_exchange_of_names_keeps_the_tables_apart(tables):
    ids = {"t": [1], "u": [tables.create("u")]}
    for _ in range(2):
        as_of = tables.log_index
        for name, new_name in (("t", "x"), ("u", "t"), ("t", "u")):
            tables.rename(ids[name][-1], new_name)
        for name, own in ids.items():
            own.append(tables.restore(own[-1], name, as_of, copied_after=as_of + 3))
        for name, other in ("tu", "ut"):
            assert plan(tables, name) == (dict.fromkeys(ids[name], OWN), dict.fromkeys(ids[other], NAMESAKE))


def test_dropped_table_of_the_name_is_covered_but_not_its_copy(tables):
    copy = tables.restore(1, "archive")
    tables.drop(1)
    assert plan(tables, "t") == ({1: OWN, copy: COPY}, {})
    tables.drop(other_key := tables.create("t", primary_key="mail"))
    new = tables.create("t")
    assert plan(tables, "t") == ({1: OWN, new: OWN}, {other_key: NAMESAKE, copy: RELATIVE})


def test_copies_are_spared_if_several_dropped_tables_had_the_name(tables):
    tables.drop(1)
    second = tables.create("t")
    copy = tables.restore(second, "copy")
    tables.drop(second)
    assert plan(tables, "t") == ({1: OWN, second: OWN}, {copy: RELATIVE})


def test_keys_are_kept_while_they_lead_to_a_spared_copy(tables):
    other = tables.create("other")
    tables.restore_keys(1, other, b"key")
    tables.restore(other, "copy")
    found = graph(tables)
    for with_copies in (False, True):
        assert found.may_forget_keys(other, *found.cover("db.other", KEYS, with_copies)) == with_copies


def test_keys_are_not_kept_for_a_copy_that_never_had_them(tables):
    other = tables.create("other")
    before = tables.log_index
    tables.restore(other, "earlier")
    tables.restore_keys(1, other, b"key")
    tables.restore(other, "other", as_of=before)
    found = graph(tables)
    assert found.may_forget_keys(other, *found.cover("db.t", KEYS, with_copies=True))


def test_copies_of_copies_are_covered_and_a_live_source_is_named(tables):
    first = tables.restore(1, "first")
    second = tables.restore(first, "second")
    tables.drop(first)
    restored = tables.restore(1, "t")
    assert plan(tables, "t") == ({1: OWN, restored: OWN, first: COPY, second: COPY}, {})
    assert plan(tables, "t", with_copies=False) == ({1: OWN, restored: OWN}, {first: COPY, second: COPY})
    assert plan(tables, "second") == ({second: OWN, first: SOURCE}, {1: SOURCE, restored: SOURCE})


def test_other_copy_of_a_dropped_source_is_spared(tables):
    first, second = tables.restore(1, "first"), tables.restore(1, "second")
    tables.drop(1)
    assert plan(tables, "first") == ({first: OWN, 1: SOURCE}, {second: RELATIVE})


def test_table_restored_under_its_former_name_and_uuid_is_a_copy(tables):
    second = tables.restore(1, "t")
    tables.rename(second, "u")
    again = tables.restore(1, "t", keeps_uuid=True)
    assert plan(tables, "u")[0] == {1: OWN, second: OWN, again: COPY}
    assert plan(tables, "t") == ({again: OWN}, {1: SOURCE, second: SOURCE})


def test_copy_that_was_replaced_by_unrelated_rows_is_spared(tables):
    copy = tables.restore(1, "copy")
    tables.restore(tables.create("unrelated"), "copy")
    assert plan(tables, "t")[0] == {1: OWN, copy: COPY}


def test_each_key_is_followed_by_itself_and_only_forwards_in_time(tables):
    other = tables.create("other")
    before = tables.log_index
    tables.restore_keys(1, other, b"key")
    tables.restore(other, "earlier", as_of=before)
    later = tables.restore(other, "later")
    planned = graph(tables).cover("db.t", KeyDigests.of("secret", [b"key", b"unmoved"]), with_copies=True)
    assert {b"key" in one.keys: (len(one.keys.digests), set(one.covered)) for one in planned} == {
        True: (1, {1, other, later}),
        False: (1, {1}),
    }


def test_tables_of_earlier_release_are_undecided_among_themselves(tables):
    old, other = (tables.create(name, is_recorded=False) for name in ("old", "other"))
    tables.create("other_key", primary_key="mail", is_recorded=False)
    assert plan(tables, "old") == ({old: OWN}, {1: UNDECIDED, other: UNDECIDED})
    assert plan(tables, "t") == ({1: OWN}, {old: UNDECIDED, other: UNDECIDED}), "they were created during a rollback"
    newest = tables.create("newest")
    assert plan(tables, "newest") == ({newest: OWN}, {})


def test_tables_that_earlier_release_replaced_are_known_by_uuid(tables):
    tables.apply(successor_effect(tables.catalog, "gone", tables.uuids[1]))
    tables.apply(successor_effect(tables.catalog, "unrelated", "other"))
    found = graph(tables)
    assert found.replaced_uuids(*found.cover("db.t", KEYS, with_copies=True)) == ("gone",)


def test_branch_covers_its_own_restores_copies_and_migrations(tables):
    branch = deepcopy(tables)
    tables.restore(1, "copy")
    unrelated = branch.create("unrelated")
    assert unrelated in tables.uuids
    restored = branch.restore(1, "t")
    copy = branch.restore(restored, "mine")
    branch.rename(restored, "old")
    migrated = branch.create("t")
    assert in_branch(tables, branch, "t") == {1, restored, copy, migrated}
    assert in_branch(tables, branch, "t", with_copies=False) == {1, restored, migrated}


def test_branch_spares_what_its_server_spares(tables):
    tables.restore(1, "copy")
    branch = deepcopy(tables)
    assert in_branch(tables, branch, "t", with_copies=False) == {1}
    tables.rename(1, "renamed")
    tables.create("t")
    assert in_branch(tables, branch, "t") == set()
