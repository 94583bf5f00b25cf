"""Batching of single-row hard writes into one log entry."""

from unittest.mock import Mock

import pytest

from rewinddb.consensus.raftlog import Unreadable
from rewinddb.model.errors import NotLeader, Overloaded
from rewinddb.model.log.effect import DELETE_ROW, PUT_ROW, decode
from rewinddb.server.data.write_batch import MAX_BATCH_BYTES, MAX_BATCH_ROWS
from tests.commit_kit import commit, commit_later, promise
from tests.server.data.replica_fakes import ROW, Run, create, make_fake_replica


@pytest.fixture
def world():
    return make_fake_replica()


def put(key, row=b"{}"):
    return (PUT_ROW, 1, key, row)


def effects_of(log):
    """Returns the logged effects without their origin marks."""
    return [[tuple(effect[: 5 - effect[0]]) for effect in decode(payload).effects] for payload in log.entries]


def test_writes_of_one_iteration_share_an_entry(world):
    log, pending, replica = world
    gone = (DELETE_ROW, 1, b"b")
    queries = [Run(commit, replica, [effect], "hard") for effect in (put(b"a"), gone, put(b"a", b"[]"))]
    assert log.entries == []
    assert pending.batched == {(1, b"a"): b"[]", (1, b"b"): None}
    log.turn()
    assert effects_of(log) == [[put(b"a"), gone, put(b"a", b"[]")]]
    assert pending.batched == {}
    assert not any(query.ended for query in queries)
    later = Run(commit, replica, [put(b"c")], "hard")
    log.turn()
    log.apply(1)
    assert [query.result for query in queries] == [None] * 3
    assert not later.ended
    assert len(log.entries) == 2


def test_shared_entries_are_tracked_until_applied(world):
    log, _, replica = world
    for effects in ([put(b"a")], [put(b"b")]):
        Run(commit, replica, effects, "hard")
    log.turn()
    Run(commit, replica, [put(b"c")], "hard")
    log.turn()
    Run(commit, replica, [put(b"d"), put(b"e")], "hard")
    assert [replica.is_shared(log_index) for log_index in (1, 2, 3)] == [True, False, False]
    log.apply()
    assert not replica.is_shared(1)


def test_follower_takes_an_entry_that_it_cannot_read_again_for_one_write(world):
    log, _, replica = world
    log.can_serve, replica.past = False, Mock(entries=Mock(side_effect=Unreadable))
    assert not replica.is_shared(1)


@pytest.mark.slow
def test_late_waiter_gets_the_outcome(world):
    log, _, replica = world
    begin, outcomes = promise(replica, ROW, "hard"), []
    log.turn()
    log.apply()
    begin(outcomes.append)
    assert outcomes == [None]


@pytest.mark.parametrize(
    "other",
    [
        lambda replica: commit(replica, [put(b"soft")], "soft"),
        lambda replica: commit(replica, [put(b"one"), put(b"two")], "hard"),
        lambda replica: commit_later(replica, [put(b"later")]),
        lambda replica: replica.change_catalog(create("a")),
    ],
)
def test_other_proposals_follow_the_open_batch(world, other):
    log, _, replica = world
    first = Run(commit, replica, [put(b"first")], "hard")
    Run(other, replica)
    assert effects_of(log)[0] == [put(b"first")]
    assert len(log.entries) == 2
    log.apply()
    assert first.ended
    assert len(log.entries) == 2


@pytest.mark.parametrize("wait", [lambda replica: replica.confirm(), lambda replica: replica.sync(1)])
def test_confirm_and_sync_wait_for_the_open_batch(world, wait):
    log, _, replica = world
    Run(commit, replica, ROW, "hard")
    waiting = Run(wait, replica)
    assert len(log.entries) == 1
    assert not waiting.ended
    log.apply()
    assert waiting.ended
    assert waiting.result is None


@pytest.mark.parametrize("error", [NotLeader("it moved"), Overloaded("too much"), MemoryError()])
def test_rejected_batch_fails_all_its_writes(world, error):
    log, pending, replica = world
    queries = [Run(commit, replica, [put(key)], "hard") for key in (b"a", b"b")]
    late = promise(replica, [put(b"c")], "hard")
    log.refusal = error
    log.turn()
    log.fibers.run_ready()
    assert [query.result for query in queries] == [error, error]
    outcomes = []
    late(outcomes.append)
    assert outcomes == [error]
    assert pending.batched == {}
    log.refusal = None
    again = Run(commit, replica, [put(b"a")], "hard")
    log.apply()
    assert again.ended
    assert again.result is None
    assert effects_of(log) == [[put(b"a")]]


@pytest.mark.parametrize(
    "other",
    [
        lambda replica: commit(replica, [put(b"one"), put(b"two")], "hard"),
        lambda replica: replica.change_catalog(create("a")),
        lambda replica: replica.confirm(),
        lambda replica: replica.sync(1),
    ],
)
def test_query_that_saw_a_rejected_batch_fails(world, other):
    log, _, replica = world
    query = Run(commit, replica, ROW, "hard")
    log.refusal = Overloaded("too much")
    seen = Run(other, replica)
    log.fibers.run_ready()
    assert seen.result is log.refusal
    assert query.result is log.refusal
    assert log.entries == []


def test_drop_rejects_the_open_batch(world):
    log, pending, replica = world
    query = Run(commit, replica, ROW, "hard")
    replica.drop()
    log.fibers.run_ready()
    assert isinstance(query.result, NotLeader)
    assert pending.batched == {}
    log.turn()
    assert log.entries == []


def test_batch_is_rejected_after_losing_leadership(world):
    log, _, replica = world
    query = Run(commit, replica, ROW, "hard")
    log.can_serve = False
    log.turn()
    log.fibers.run_ready()
    assert isinstance(query.result, NotLeader)
    assert log.entries == []


@pytest.mark.parametrize(("row", "count"), [(b"{}", MAX_BATCH_ROWS), (bytes(MAX_BATCH_BYTES // 2), 2)])
def test_full_batch_is_proposed_immediately(world, row, count):
    log, _, replica = world
    queries = [Run(commit, replica, [put(b"%d" % n, row)], "hard") for n in range(count + 1)]
    assert [len(effects) for effects in effects_of(log)] == [count]
    log.turn()
    assert [len(effects) for effects in effects_of(log)] == [count, 1]
    log.apply()
    assert all(query.ended for query in queries)


def test_writes_are_not_batched_during_a_leadership_transfer(world):
    log, pending, replica = world
    log.fibers.current = "fiber"
    log.accepts_proposals = False
    log.refusal = NotLeader("handed over")
    query = Run(commit, replica, ROW, "hard")
    assert query.result is log.refusal
    assert pending.batched == {}
    assert replica.writers == set()


def test_rejected_writer_is_not_tracked(world):
    log, _, replica = world
    for name in ("before", "only here"):
        log.fibers.current = name
        if name == "before":
            commit(replica, ROW, "soft")
        Run(commit, replica, ROW, "hard")
    assert replica.writers == {"before", "only here"}
    log.refusal = NotLeader("it moved")
    log.turn()
    assert replica.writers == {"before"}


def test_confirm_does_not_count_as_a_write(world):
    log, _, replica = world
    Run(commit, replica, ROW, "hard")
    log.fibers.current = "idle"
    assert not Run(replica.confirm).ended
    assert len(log.entries) == 1
    assert replica.writers == set()
