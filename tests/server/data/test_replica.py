"""Ordering of reads, writes and catalog changes in the replica."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from rewinddb.model.errors import LeadershipLost, NotLeader
from rewinddb.model.log.effect import PUT_ROW, PUT_ROWS, decode, decode_stored, with_rows
from rewinddb.model.log.packed_rows import pack_rows
from rewinddb.server.data.admission import WriteHold
from rewinddb.server.data.replica import MAX_SOFT_UNAPPLIED_BYTES, Replica
from tests.commit_kit import commit, commit_later, promise
from tests.server.data.replica_fakes import (
    ROW,
    FakeFibers,
    FakePendingWrites,
    NoRows,
    Run,
    SlowLog,
    create,
    make_fake_replica,
)


@pytest.fixture
def world():
    return make_fake_replica()


def test_hard_write_waits_until_applied(world):
    log, pending, replica = world
    query = Run(commit, replica, ROW, "hard")
    log.turn()
    assert pending.staged == [(1, ROW)]
    assert not query.ended
    log.apply()
    assert query.ended
    assert query.result is None
    assert pending.staged == []
    assert decode(log.entries[0]).time_ms == 1000


def test_commit_later_can_be_awaited(world):
    log, pending, replica = world
    first, second = Run(commit_later, replica, ROW), Run(commit_later, replica, ROW)
    assert first.ended
    assert second.ended
    assert len(pending.staged) == 2
    waiting = Run(first.result)
    assert not waiting.ended
    log.apply(1)
    assert waiting.ended
    assert waiting.result is None
    log.apply(2, error=LeadershipLost("gone"))
    late = Run(second.result)
    assert late.ended
    assert isinstance(late.result, LeadershipLost)


def test_unpacked_rows_bypass_the_log():
    rows, pending, fibers = NoRows(), FakePendingWrites(), FakeFibers()
    proposed = []
    log = SlowLog(rows.catalog, fibers)
    replica = Replica(
        log, rows, pending, fibers, lambda: 1000, require_feature=str, on_proposed=lambda *what: proposed.append(what)
    )
    effects = [(PUT_ROWS, 1, pack_rows([b"k"], [b"{}"]))]
    made = [with_rows(effects[0], [b"k"], [b"{}"])]
    Run(commit_later, replica, effects)
    assert pending.staged == [(1, effects)]
    assert proposed == [(1, log.entries[0], (1000, made))]
    assert decode_stored(log.entries[0]).effects == effects
    assert decode(log.entries[0]).effects == [(PUT_ROW, 1, b"k", b"{}")]


def test_promise_completes_when_applied(world):
    log, pending, replica = world
    begin = promise(replica, ROW, "hard")
    log.turn()
    assert pending.staged == [(1, ROW)]
    outcomes = []
    begin(outcomes.append)
    assert outcomes == []
    log.apply()
    assert outcomes == [None]


def test_soft_promise_waits_only_over_the_backlog_limit(world):
    log, _, replica = world
    assert promise(replica, ROW, "soft") is None
    reader = Run(replica.prepare_read, "single")
    assert not reader.ended
    log.apply()
    assert reader.ended
    assert promise(replica, [(PUT_ROW, 1, b"k", bytes(MAX_SOFT_UNAPPLIED_BYTES))], "soft") is not None


def test_soft_write_response_follows_feed_delivery(world):
    log, _, replica = world
    replica.followed = {2}
    assert promise(replica, ROW, "soft") is None
    replica.followed = {1}
    outcomes = []
    promise(replica, ROW, "soft")(outcomes.append)
    assert Run(commit, replica, ROW, "soft").ended  # more of the query follows
    assert outcomes == []
    log.apply()
    assert outcomes == [None]


def test_reads_wait_for_soft_writes(world):
    log, _, replica = world
    assert Run(commit, replica, ROW, "soft").ended
    single, majority, outdated = (Run(replica.prepare_read, mode) for mode in ("single", "majority", "outdated"))
    assert [single.ended, majority.ended, outdated.ended] == [False, False, False]
    log.reads[0](None)
    log.fibers.run_ready()
    assert not majority.ended
    log.apply()
    assert single.ended
    assert majority.ended
    assert outdated.ended
    assert Run(replica.prepare_read, "single").ended


def test_outdated_get_waits_only_for_its_own_row(world):
    log, _, replica = world
    assert Run(commit, replica, ROW, "soft").ended
    assert not Run(replica.prepare_get, "outdated", 1, b"k").ended
    assert Run(replica.prepare_get, "outdated", 1, b"another").result is False
    log.can_serve = False  # the write may be lost, and there is no leader to confirm it
    assert Run(replica.prepare_get, "outdated", 1, b"k").result is True
    assert Run(replica.prepare_read, "outdated").ended


@pytest.mark.slow
def test_soft_writes_wait_over_the_backlog_limit(world):
    log, _, replica = world
    big = [(PUT_ROW, 1, b"k", bytes(MAX_SOFT_UNAPPLIED_BYTES))]
    waiting = Run(commit, replica, big, "soft")
    assert not waiting.ended
    log.apply()
    assert waiting.ended
    assert Run(commit, replica, ROW, "soft").ended


def test_lost_soft_writes_do_not_block_reads(world):
    log, _, replica = world
    Run(commit, replica, ROW, "soft")
    reader = Run(replica.prepare_read, "single")
    log.apply(error=LeadershipLost("gone"))
    assert (reader.ended, reader.result) == (True, None)


def test_get_waits_only_for_its_own_row(world):
    log, _, replica = world
    assert Run(replica.prepare_get, "single", 1, b"other").result is True
    Run(commit, replica, [(PUT_ROW, 1, b"k", b"{}")], "soft")
    assert Run(replica.prepare_get, "single", 1, b"other").result is False
    assert Run(replica.prepare_get, "single", 2, b"k").result is False
    own = Run(replica.prepare_get, "single", 1, b"k")
    assert not own.ended
    log.apply()
    assert own.result is True
    log.can_serve = False
    assert isinstance(Run(replica.prepare_get, "single", 1, b"other").result, NotLeader)


def test_get_does_not_wait_for_later_soft_writes(world):
    log, _, replica = world
    for key in (b"k", b"other", b"k2"):
        Run(commit, replica, [(PUT_ROW, 1, key, b"{}")], "soft")
    own, last = (Run(replica.prepare_get, "single", 1, key) for key in (b"k", b"k2"))
    log.apply(1)
    assert own.result is False and not last.ended
    log.apply()
    assert last.result is True


def test_drop_discards_pending_writes(world):
    _, pending, replica = world
    Run(commit, replica, [(PUT_ROW, 1, b"k", bytes(MAX_SOFT_UNAPPLIED_BYTES))], "soft")
    replica.drop()
    assert pending.staged == []
    assert Run(commit, replica, ROW, "soft").ended


def test_non_leader_serves_only_outdated_reads(world):
    log, _, replica = world
    log.can_serve = False
    assert isinstance(Run(replica.prepare_read, "single").result, NotLeader)
    assert Run(replica.prepare_read, "outdated").result is None


def test_sync_waits_for_all_proposals(world):
    log, _, replica = world
    assert Run(replica.sync, 1).ended
    Run(commit, replica, ROW, "soft")
    query = Run(replica.sync, 1)
    assert not query.ended
    log.apply()
    assert query.ended


def test_catalog_changes_are_serialized(world):
    log, _, replica = world
    first, second, third = (Run(replica.change_catalog, create(name)) for name in ("a", "a", "b"))
    assert len(log.entries) == 1
    log.apply()
    assert first.result == 1
    assert isinstance(second.result, KeyError)
    assert len(log.entries) == 2
    log.apply()
    assert third.result == 1
    assert set(replica.catalog.databases) == {"a", "b"}


def test_change_without_effects_writes_nothing(world):
    log, _, replica = world
    assert Run(replica.change_catalog, lambda catalog, allocate_id: ([], "same")).result == "same"
    assert log.entries == []


def test_catalog_change_that_outlasts_its_leadership_is_refused(world):
    log, _, replica = world

    def change(catalog, unused):
        replica.drop()  # while it has yielded; the server then leads again
        return create("late")(catalog, unused)

    with pytest.raises(NotLeader):
        replica.change_catalog(change)
    assert log.entries == [] and not replica.catalog_lock.is_locked


def test_allocated_ids_are_unique(world):
    _, _, replica = world
    replica.catalog.next_id = 7
    assert Run(replica.change_catalog, lambda catalog, allocate_id: ([], [allocate_id(), allocate_id()])).result == [
        7,
        8,
    ]


@given(st.lists(st.booleans(), max_size=8))
def test_cancelled_query_releases_the_catalog_lock(killed):
    log, _, replica = make_fake_replica()
    queries = [Run(replica.change_catalog, create(f"d{n}")) for n in range(len(killed))]
    for query, is_killed in zip(queries, killed, strict=True):
        if is_killed and not query.ended:
            query.throw(RuntimeError("killed"))
    log.apply()
    while log.applied_index < len(log.entries):
        log.apply()
    last = Run(replica.change_catalog, create("last"))
    log.apply()
    assert last.ended
    assert isinstance(last.result, int)


def test_read_without_a_lease_asks_a_quorum(world):
    log, _, replica = world
    log.has_lease = False
    reader = Run(lambda: replica.prepare_read("single"))
    assert not reader.ended
    log.reads.pop()(None)
    log.fibers.run_ready()
    assert reader.ended


def test_expired_lease_serves_no_reads(world):
    """A leadership transfer ends the lease at once, since the new leader may accept writes immediately."""
    log, _, replica = world
    assert Run(replica.prepare_read, "single").ended
    assert replica.can_read(0)
    log.has_lease = False
    assert not replica.can_read(0)
    assert not Run(replica.prepare_read, "single").ended


def test_writers_are_tracked(world):
    log, _, replica = world
    log.fibers.current = "fiber"
    commit(replica, ROW, "soft")
    assert replica.writers == {"fiber"}


class Fiber:
    """A fiber that runs a query."""

    item = "a query"


@pytest.mark.parametrize("durability", ["hard", "soft"])
def test_leaving_leader_accepts_only_active_writers(world, durability):
    log, _, replica = world
    amid, new = Fiber(), Fiber()
    log.fibers.current = amid
    commit(replica, ROW, "soft")
    replica.admission.add_hold(hold := WriteHold())
    assert not isinstance(Run(promise, replica, ROW, durability).result, NotLeader)
    assert len(log.entries) == 2
    log.fibers.current = new
    assert isinstance(Run(promise, replica, ROW, durability).result, NotLeader)
    assert isinstance(Run(replica.change_catalog, create("d")).result, NotLeader)
    assert replica.writers == {amid}
    assert replica.has_active_writers
    amid.item = None  # its query has ended
    assert not replica.has_active_writers
    replica.admission.remove_hold(hold)
    assert not isinstance(Run(promise, replica, ROW, durability).result, NotLeader)


def test_confirm_waits_for_pending_writes(world):
    log, _, replica = world
    writer = Run(lambda: commit(replica, ROW, "hard"))
    idle = Run(replica.confirm)
    assert not idle.ended
    log.apply()
    assert writer.ended
    assert idle.ended
    assert idle.result is None


def test_confirm_raises_if_pending_writes_are_lost(world):
    log, _, replica = world
    log.fibers.current = "another"
    commit(replica, ROW, "soft")
    log.fibers.current = "this one"
    idle = Run(replica.confirm)
    log.apply(error=LeadershipLost("gone"))
    assert isinstance(idle.result, NotLeader)


def test_confirm_needs_the_lease(world):
    log, _, replica = world
    log.has_lease = False
    idle = Run(replica.confirm)
    assert not idle.ended
    log.reads.pop()(None)
    log.fibers.run_ready()
    assert idle.ended


def test_confirm_rejects_a_read_index_from_a_later_leader(world):
    log, _, replica = world
    log.has_lease = False
    idle = Run(replica.confirm)
    replica.drop()
    log.reads.pop()(None)
    log.fibers.run_ready()
    assert isinstance(idle.result, NotLeader)


def test_later_term_does_not_wait_for_the_entries_of_a_lost_one(world):
    log, _, replica = world
    assert Run(commit, replica, ROW, "soft").ended
    replica.drop()
    log.entries.clear()
    for query in (Run(replica.prepare_read, "single"), Run(replica.confirm), Run(replica.sync, 1)):
        assert (query.ended, query.result) == (True, None)
