"""Foreign load is the number of queries that the source has served and this process has not sent."""

import pytest
from rethinkdb import r
from rethinkdb.errors import ReqlDriverError

from rewinddb.migration.replication.worker.foreign_load import CountingTarget, ForeignLoad, total_queries
from tests.whole_server import in_thread, whole_server


class Source:
    def __init__(self):
        self.answered = self.sent = 0
        self.now_s = 0.0
        self.others = ForeignLoad(lambda: self.answered, lambda: self.sent, lambda: self.now_s)
        assert self.others.is_present()  # no previous sample

    def after(self, seconds, own, others):
        self.now_s += seconds
        self.sent += own
        if self.answered is not None:
            self.answered += own + others
        return self.others.is_present()


def test_own_queries_are_not_counted():
    source = Source()
    assert not source.after(1, own=5000, others=0)
    assert source.after(1, own=5000, others=50)
    assert not source.after(1, own=10, others=2)
    assert not source.after(10, own=10, others=20)
    assert source.after(0.1, own=10, others=20)
    assert not source.after(0.1, own=10, others=2), "short intervals are rounded up to one second"
    assert not source.after(1, own=0, others=0)


def test_unknown_counters_count_as_load():
    source = Source()
    source.answered = None
    assert source.after(1, own=1, others=0)
    source.answered = 7
    assert source.after(1, own=1, others=0)  # no previous sample
    assert not source.after(1, own=1, others=0)


def test_restarted_counter_counts_as_load():
    source = Source()
    source.after(1, own=100, others=1000)
    source.answered = 0
    assert source.after(1, own=1, others=0)
    assert not source.after(1, own=1, others=0)


@pytest.fixture
def server(tmp_path):
    with whole_server(tmp_path / "source") as server:
        yield server


@pytest.mark.slow
@in_thread
def test_query_counters_of_running_server(server):
    server.ask(r.db("rethinkdb").table("users").insert({"id": "eve", "password": False}))
    with server.connect() as connection, server.connect(user="eve") as of_eve:
        first = total_queries(connection)
        for _ in range(20):
            r.expr(1).run(connection)
        assert 20 <= total_queries(connection) - first < 40
        target = CountingTarget("127.0.0.1", server.port)
        with target.connect() as own:
            first = total_queries(own)
            assert len(list(r.range(30).run(own, max_batch_rows=5))) == 30
            assert target.sent.total >= total_queries(own) - first >= 2, "CONTINUE counts too"
            assert target.sent.total > 5 and target.sent.ports == {own.client_port()}
        assert total_queries(of_eve) is None
        of_eve.close()
        with pytest.raises(ReqlDriverError):
            total_queries(of_eve)
