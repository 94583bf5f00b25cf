"""Reads beside schema changes, planned filters and write order, in each kind of process that runs queries."""

from contextlib import suppress

import pytest
from rethinkdb import errors, r

from integration.kit.clusters import Cluster
from integration.kit.readers import BY_READERS, PROCESSES, wait_for_readers
from integration.kit.waiting import wait_until
from rewinddb.app.server_process import ServerProcess

ROWS = 6000
TABLE = r.table("t")


@pytest.fixture(scope="module", params=["reader", "follower"])
def server(request, tmp_path_factory):
    """A server whose connections read in another process than the one that writes."""
    directory = tmp_path_factory.mktemp(request.param)
    if request.param == "follower":
        cluster = Cluster(directory)
        try:
            yield cluster.grow(2).followers()[0]
        finally:
            cluster.close()
        return
    server = ServerProcess(directory / "data", "--readers", "1", command=BY_READERS)
    try:
        wait_for_readers(server, 1)
        yield server
    finally:
        server.kill()


@pytest.fixture
def conn(server):
    with server.connect() as conn:
        r.table_list().for_each(lambda name: r.table_drop(name)).run(conn)
        r.table_create("t").run(conn)
        TABLE.index_create("n").run(conn)
        TABLE.insert(r.range(ROWS).map(lambda key: {"id": key, "n": ROWS - key})).run(conn)
        TABLE.index_wait().run(conn)
        yield conn


@pytest.mark.parametrize("change", [r.table_drop("t"), TABLE.index_drop("n")], ids=["table", "index"])
def test_cursor_fails_when_its_table_or_index_is_dropped(conn, change):
    cursor = TABLE.order_by(index="n").run(conn, max_batch_rows=50)
    change.run(conn)
    with pytest.raises(errors.ReqlOpFailedError):
        list(cursor)


def test_filter_through_an_index_has_the_order_of_the_scan(conn):
    for size in (5, 300):  # the larger range is collected from a snapshot
        selection = TABLE.filter((r.row["n"] > 0) & (r.row["n"] <= size))
        assert list(selection["id"].run(conn)) == list(range(ROWS - size, ROWS))


def test_noreply_delete_spares_later_inserts(conn):
    TABLE.delete().run(conn, noreply=True)
    for key in range(ROWS - 5, ROWS + 5):
        TABLE.insert({"id": key}, durability="soft").run(conn, noreply=True)
    conn.noreply_wait()
    assert list(TABLE["id"].run(conn)) == list(range(ROWS - 5, ROWS + 5))


def test_ended_queries_hold_no_resources(conn):
    def held(name):
        return PROCESSES["resources"][name].sum().run(conn)

    feed = TABLE.changes(include_initial=True)
    cursor = feed.run(conn, max_batch_rows=10)
    wait_until(lambda: (held("subscriptions"), held("snapshots")) == (1, 1), "the resources of the open feed")
    cursor.close()
    for query in (feed.count(), feed.type_of(), feed.map(lambda change: change["missing"])):
        with suppress(errors.ReqlRuntimeError):
            query.run(conn)
    wait_until(lambda: held("subscriptions") == held("snapshots") == held("reservations") == 0, "their release")
