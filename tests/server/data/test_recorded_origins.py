"""The origins that the log records for writes."""

import pytest

from rewinddb.model.errors import Overloaded
from rewinddb.model.log.effect import DELETE_ROW, PUT_ROW, PUT_ROWS, decode_stored
from rewinddb.model.log.origin import UNMARKED, Origin, OriginReader, QueryId, WritingQuery
from rewinddb.model.log.packed_rows import pack_rows
from tests.commit_kit import commit, commit_later
from tests.server.data.replica_fakes import Run, create, make_fake_replica

ANNA, BOB = Origin("anna", "10.0.0.1", "insert"), Origin("bob", "::1", "delete")


def query(origin):
    return WritingQuery(*origin)


def put(key):
    return (PUT_ROW, 1, key, b"{}")


@pytest.fixture
def world():
    return make_fake_replica()


def logged_writes(log):
    """Returns (query ID, origin, new rows, keys or kinds) for the writes in the log. Each entry is read alone."""
    found = []
    for index, payload in enumerate(log.entries, 1):
        for name, origin, new, effects, *_ in OriginReader().read(index, decode_stored(payload).effects):
            found.append((str(name), origin, new, [effect[2] if effect[0] < 3 else effect[0] for effect in effects]))
    return found


def test_batched_writes_keep_their_origins(world):
    log, _, replica = world
    Run(commit, replica, [put(b"a")], "hard", query(ANNA), 1)
    Run(commit, replica, [put(b"b")], "hard")
    Run(commit, replica, [(DELETE_ROW, 1, b"c")], "hard", query(BOB), 0)
    Run(commit, replica, [put(b"d"), put(b"e")], "hard", query(ANNA), 2)
    assert logged_writes(log) == [
        ("1", ANNA, 1, [b"a"]),
        ("1.1", UNMARKED, 0, [b"b"]),
        ("1.2", BOB, 0, [b"c"]),
        ("2", ANNA, 2, [b"d", b"e"]),
    ]


def test_query_has_one_id_across_entries(world):
    log, _, replica = world
    long = query(ANNA)

    def run():
        commit(replica, [put(b"b")], "hard", long, 1)
        commit(replica, [put(b"c"), put(b"d")], "soft", long, 1)
        replica.change_catalog(create("x"), long)
        commit(replica, [put(b"e")], "hard", long)

    Run(commit, replica, [put(b"a")], "hard", query(BOB))
    running = Run(run)
    for _ in range(4):
        log.apply()
    assert running.ended and running.result is None
    assert logged_writes(log) == [
        ("1", BOB, 0, [b"a"]),
        ("1.1", ANNA, 1, [b"b"]),
        ("1.1", ANNA, 1, [b"c", b"d"]),
        ("1.1", ANNA, 0, [10]),
        ("1.1", ANNA, 0, [b"e"]),
    ]


@pytest.mark.parametrize("effects", [[put(b"a")], [put(b"a"), put(b"b")]], ids=["shared", "own"])
def test_origin_is_redefined_after_a_rejected_entry(world, effects):
    log, _, replica = world
    log.refusal = Overloaded("the log is full")
    Run(commit, replica, effects, "hard", query(ANNA))
    log.turn()
    log.refusal = None
    Run(commit, replica, effects, "hard", query(ANNA))
    log.turn()
    assert {origin for _, origin, _, _ in logged_writes(log)} == {ANNA}


def test_origins_are_redefined_after_losing_leadership(world):
    log, _, replica = world
    Run(commit, replica, [put(b"a")], "hard", query(ANNA))
    log.apply()
    Run(commit, replica, [put(b"b")], "hard", query(BOB))
    replica.drop()  # the second write is lost with the leadership
    Run(commit, replica, [put(b"c")], "hard", query(ANNA))
    log.turn()
    marks = [decode_stored(payload).effects[0][4] for payload in log.entries]
    assert marks[0] == marks[1] == [[-1, "anna", "10.0.0.1"], [-1, "insert"]]


def test_packed_rows_have_no_origin_mark(world):
    log, _, replica = world
    packed = (PUT_ROWS, 1, pack_rows([b"k"], [b"{}"]))
    restore = query(ANNA)
    Run(commit_later, replica, [packed], restore)
    assert decode_stored(log.entries[0]).effects == [packed]
    assert (restore.entry, restore.position) == (1, 0)


def test_query_id_range_format():
    assert str(QueryId(5, 1, 9)) == "5.1..9"
