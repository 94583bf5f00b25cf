"""A changefeed position is accepted wherever the history before it is the same, and nowhere else."""

import itertools
import shutil

import pytest
from rethinkdb import errors, r

from integration.kit.failovers import TABLE, follow, on, primary, promote, put, url  # noqa: F401  (fixtures)
from integration.kit.vaults import shipped

# ruff: noqa: F811


def position(conn, query=TABLE):
    [heartbeat] = query.changes(heartbeat=60).limit(1).run(conn)
    return heartbeat["position"]


def missed(conn, after, query=TABLE):
    """Returns the key, the old author and the new author of each replayed change."""
    feed = query.changes(resume_after=after, heartbeat=60).run(conn)
    changes = itertools.takewhile(lambda item: "old_val" in item, feed)
    rows = [(change["old_val"] or {}, change["new_val"] or {}) for change in changes]
    feed.close()
    return [((old or new)["id"], old.get("by"), new.get("by")) for old, new in rows]


def assert_refused(conn, after):
    with pytest.raises(errors.ReqlRuntimeError, match=r"^Cannot resume the changefeed"):
        missed(conn, after)


@pytest.mark.not_deployed("it stops its server")
def test_position_of_writes_that_a_rollback_lost_is_refused(start, tmp_path):
    server = start()
    conn = server.connect()
    r.table_create("t").run(conn)
    kept = position(conn)
    assert server.stop() == 0
    shutil.copytree(tmp_path / "data", tmp_path / "snapshot")
    server = start()
    conn = server.connect()
    put(conn, "lost", 0)
    lost = position(conn)
    assert server.stop() == 0
    shutil.rmtree(tmp_path / "data")
    (tmp_path / "snapshot").rename(tmp_path / "data")

    conn = start().connect()
    for key in range(20):
        put(conn, "later", key)
    assert_refused(conn, lost)
    assert missed(conn, kept) == [(key, None, "later") for key in range(20)]


def test_positions_survive_two_switchovers_and_erasures_apply(primary, follow):
    conn, second = primary.connect(), follow("second")
    put(conn, "old", 1)
    start = position(conn)
    put(conn, "first", 1)
    put(conn, "secret", 2)
    current = position(conn)
    on(primary, "demote")
    _, conn = promote(second)
    put(conn, "second", 1)
    assert missed(conn, current) == [(1, "first", "second")]
    assert missed(conn, start) == [(1, "old", "first"), (2, None, "secret"), (1, "first", "second")]

    on(conn, "erase", "test.t", "2")
    expected = [(1, "old", "first"), (1, "first", "second"), (2, None, None)]
    assert missed(conn, start) == expected
    third = follow("third")
    on(conn, "demote")
    _, conn = promote(third)
    assert missed(conn, start) == expected


@pytest.mark.not_deployed("it stops its server")
def test_position_of_writes_that_a_failover_lost_is_refused(primary, follow):
    conn, standby = primary.connect(), follow("standby")
    kept = position(conn)
    put(conn, "archived", 0)
    shipped(conn)
    r.db("rethinkdb").table("vaults").delete().run(conn)
    put(conn, "lost", 0)
    lost = position(conn)
    primary.kill()

    _, conn = promote(standby)
    for key in range(1, 20):
        put(conn, "later", key)
    assert_refused(conn, lost)
    assert missed(conn, kept) == [(0, None, "archived"), *((key, None, "later") for key in range(1, 20))]


@pytest.mark.not_deployed("it stops its server")
def test_position_is_refused_if_the_promotion_erased_rows(primary, follow):
    conn, standby = primary.connect(), follow("standby", "--delay", "1h")
    put(conn, "secret", 1)
    before, [commit] = position(conn), r.db("test").changes().limit(1).run(conn)
    on(primary, "erase", "test.t", "1")
    shipped(conn)
    primary.kill()

    _, conn = promote(standby, "--to", f"index:{commit['log_index']}")
    assert TABLE.is_empty().run(conn)
    assert_refused(conn, before)
