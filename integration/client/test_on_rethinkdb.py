"""Both clients on RethinkDB, which has no idempotency keys, tags or positions."""

from concurrent.futures import ThreadPoolExecutor
from contextlib import closing

import pytest
from rethinkdb import errors, r

import rewinddb
from integration.kit.faults.cutting_proxy import CuttingProxy
from integration.kit.python_clients import url_of
from integration.kit.rethinkdb_process import RethinkDB
from integration.kit.waiting import wait_until

pytestmark = pytest.mark.needs("rethinkdb")

COUNTERS = r.table("counters")
INCREMENT = COUNTERS.get(1).update({"count": r.row["count"] + 1})


@pytest.fixture(scope="module")
def rethinkdb(tmp_path_factory):
    server = RethinkDB(tmp_path_factory.mktemp("rethinkdb") / "data")
    with server.connect() as conn:
        r.table_create("counters").run(conn)
    yield server
    server.kill()


@pytest.fixture
def proxy(rethinkdb):
    with closing(CuttingProxy(rethinkdb.port)) as proxy:
        yield proxy


@pytest.fixture
def client(open_client, proxy):
    client = open_client(url_of(proxy.port))
    COUNTERS.insert({"id": 1, "count": 0}, conflict="replace").run(client)
    return client


def test_queries_work_without_tags_and_automatic_keys(client):
    with rewinddb.tags(request="a"):
        assert INCREMENT.run(client)["replaced"] == 1
        assert list(client.stream(COUNTERS)) == COUNTERS.run(client) == [{"id": 1, "count": 1}]
    with pytest.raises(errors.ReqlCompileError, match="idempotency_key"):
        INCREMENT.run(client, idempotency_key="payment 1")
    with pytest.raises(rewinddb.WriteError):
        COUNTERS.insert({"id": 1}).run(client)


def test_write_whose_response_is_lost_is_not_repeated(client, proxy, rethinkdb):
    proxy.loses_responses = True
    with ThreadPoolExecutor() as pool, rethinkdb.connect() as conn:
        write, read = pool.submit(INCREMENT.run, client), pool.submit(COUNTERS.count().run, client)
        wait_until(lambda: COUNTERS.get(1)["count"].run(conn) == 1)
        proxy.cut()
        assert isinstance(write.exception(), rewinddb.OutcomeUnknownError) and read.result() == 1
    assert write.exception().idempotency_key is None
    assert COUNTERS.get(1)["count"].run(client) == 1


def test_restart_ends_a_feed_and_no_later_query(client, rethinkdb):
    with client.watch(COUNTERS) as feed:
        INCREMENT.run(client)
        assert feed.next(30)["new_val"]["count"] == 1
        rethinkdb.kill()
        rethinkdb.start()
        with pytest.raises(rewinddb.ResumeError, match="no positions"):
            feed.next(30)
    assert COUNTERS.get(1)["count"].run(client) == 1  # waits for the table
    assert INCREMENT.run(client)["replaced"] == 1
    with pytest.raises(rewinddb.ResumeError):
        client.watch(COUNTERS, after="a position")
