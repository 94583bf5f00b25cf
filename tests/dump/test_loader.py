"""Inserting rows: batching, counting, retries and failures."""

import threading

import orjson
import pytest
from rethinkdb.errors import ReqlCompileError, ReqlDriverError, ReqlOpFailedError, ReqlOpIndeterminateError

from rewinddb.dump import loader
from rewinddb.dump.driver_client import MAX_ATTEMPTS, r
from rewinddb.dump.loader import LoadedTable, LoadOptions, RowLoader
from rewinddb.dump.progress import ProgressBar
from rewinddb.dump.write_order import WriteOrder
from rewinddb.model.errors import ToolFailed
from rewinddb.model.selection import TableName
from tests.dump.fake_server import FakeServer, fail_query


@pytest.fixture
def server():
    server, threads = FakeServer(), set(threading.enumerate())
    server.make_table("t", [])
    yield server
    assert set(threading.enumerate()) <= threads and not any(link.is_open() for link in server.connections)


def load(server, *batches, has_hook=False, job=None, **options):
    table, bar = (
        LoadedTable(TableName("test", "t"), "id", is_new=True, has_hook=has_hook),
        ProgressBar("", None, show=False),
    )
    loader = RowLoader(LoadOptions(target=server.target, **{"clients": 1, **options}), bar, job)
    try:
        for batch in batches:
            loader.put(table, [row if isinstance(row, bytes) else orjson.dumps(row) for row in batch])
        loader.finish()
    finally:
        loader.stop()
    assert bar.rows == table.rows_written
    return table


def sent(server):
    """The keys of the rows in each query."""
    return [[row["id"] for _, row in recorded.term[1][1][1]] for recorded in server.queries]


def test_each_load_has_its_own_label_where_supported(server):
    for number in range(2):
        load(server, [{"id": number}], [{"id": number + 2}], job="import")
    labels = [recorded.options["query_label"] for recorded in server.queries]
    assert labels[0] == labels[1] != labels[2] == labels[3]
    server.queries.clear()
    server.before = fail_query(0, ReqlCompileError("Unrecognized global optional argument `query_label`."))
    assert load(server, [{"id": 5}], [{"id": 6}], job="import").rows_written == 2
    assert ["query_label" in recorded.options for recorded in server.queries] == [True, False, False]


def test_batches_are_filled_to_row_and_byte_limits(server, monkeypatch):
    monkeypatch.setattr(loader, "BATCH_BYTES", 100)
    lengths = [200, 0, 0, 0, 0, 40, 40, 30, 200, 0]
    rows = [{"id": at, "a": "x" * length} for at, length in enumerate(lengths)]
    table = load(server, rows, [], [{"id": 10}], batch_rows=3)
    assert sent(server) == [[0], [1, 2, 3], [4, 5], [6, 7], [8], [9], [10]]
    assert (table.rows_read, table.rows_written, table.rows_replaced, table.has_generated_keys) == (11, 11, 0, False)


@pytest.mark.parametrize("error", [ReqlDriverError("Closed."), ReqlOpIndeterminateError("The leader changed.")])
def test_no_row_is_lost_with_the_soft_writes_of_a_failed_server(server, error):
    def crash(recorded):
        if len(server.queries) == 3:
            for query, keys in zip(server.queries, sent(server), strict=True):
                if query.term[2].get("durability") != "hard":
                    server.run(r.table("t").get_all(*keys).delete())
            raise error

    server.before = crash
    assert load(server, [{"id": at} for at in range(5)], batch_rows=1, force=True).rows_written == 5
    assert server.run(r.table("t").count()) == 5


def test_last_row_with_a_key_wins_although_an_earlier_batch_is_slow(server):
    answer, overtaken = server.answer, threading.Event()

    def delay_the_first(recorded):
        if "'first'" in repr(recorded.term):
            overtaken.wait()
        result = answer(recorded)
        overtaken.set()
        return result

    server.answer = delay_the_first
    load(server, [{"id": 1, "v": "first"}], [{"id": 1, "v": "last"}], [{"id": 2}], clients=3, force=True)
    assert sent(server) == [[2], [1], [1]] and server.run(r.table("t").get(1)["v"]) == "last"


@pytest.mark.parametrize(
    ("first", "second", "waits"),
    [
        (1, 1.0, True),
        (2**53, 2**53 + 1, True),
        (["a", [1]], ["a", [1.0]], True),
        ({"epoch_time": 5, "timezone": "+00:00"}, {"epoch_time": 5, "timezone": "+01:00"}, True),
        (1, "1", False),
        ({"data": "YQ=="}, {"data": "Yg=="}, False),
    ],
)
def test_batches_wait_only_for_equal_keys(first, second, waits):
    order = WriteOrder()
    earlier, later = (order.add(TableName("a", "b"), "k", [orjson.dumps({"k": key})]) for key in (first, second))
    assert later.after == [earlier.written] * waits


def test_force_replaces_rows_and_bypasses_hook(server):
    server.run(r.table("t").insert([{"id": at} for at in (1, 2, 3)]))
    server.run(r.table("t").set_write_hook(lambda context, old, new: new.merge({"hooked": True})))
    table = load(server, [{"a": 0}], [{"id": 1}, {"id": 2, "a": 2}], [{"id": 3}], force=True, has_hook=True)
    assert (table.rows_written, table.rows_replaced, table.has_generated_keys) == (4, 3, True)
    assert server.run(r.table("t").order_by("id").without("id")) == [{}, {"a": 2}, {}, {"a": 0}]


def test_failed_batch_stops_the_load(server):
    server.before = fail_query(1, ReqlOpFailedError("Not now."))
    with pytest.raises(ToolFailed, match=r"Error when importing into table 'test\.t': Not now\."):
        load(server, [{"id": at} for at in range(10)], batch_rows=1)
    assert sent(server) == [[0], [1]]


def test_batch_is_retried_on_a_new_connection(server):
    def lose(recorded):
        if len(server.queries) < MAX_ATTEMPTS:
            raise ReqlDriverError("Connection is closed.")

    server.before = lose
    assert load(server, [{"id": 1}]).rows_written == 1
    assert len(server.connections) == MAX_ATTEMPTS


@pytest.mark.parametrize(("row", "why"), [(b'{"a":1}', "could duplicate"), (b'{"id":1e400}', "infinity")])
@pytest.mark.parametrize("force", [False, True])
def test_unsafe_retry_is_an_error(server, monkeypatch, row, why, force):
    def lose(*arguments):
        raise ReqlDriverError("Connection is closed.")

    monkeypatch.setattr(loader, "run_with_rows", lose)
    with pytest.raises(ToolFailed, match=why):
        load(server, [{"id": 0}, row], force=force)


def test_queued_rows_are_kept_if_the_server_accepts_them(server):
    table = LoadedTable(TableName("test", "t"), "id", is_new=True)
    loader = RowLoader(LoadOptions(target=server.target, clients=1, batch_rows=1), ProgressBar("", None, show=False))
    loader.put(table, [b'{"id":1}', b'{"id":2}', b'{"id":1}'])
    loader.stop(keep=True)
    assert (sent(server), table.rows_written) == ([[1], [2], [1]], 2)
