"""Reading a server's tables for a dump, including after lost connections."""

import threading
from types import SimpleNamespace

import orjson
import pytest
from rethinkdb import r
from rethinkdb.errors import ReqlDriverError, ReqlOpFailedError, ReqlPermissionError

from rewinddb.dump import source as module
from rewinddb.dump.driver_client import MAX_ATTEMPTS, ConnectionParams, DriverSession
from rewinddb.dump.source import TablePrefetcher, check_tables_not_replaced, open_source, read_accounts, table_rows
from rewinddb.model.errors import NO_LEADER, STREAM_LOST, ToolFailed
from rewinddb.model.selection import Selection, TableName
from rewinddb.server.data.views import VIEW_IDLE_TIMEOUT_S
from tests.dump.fake_server import LINES, FakeServer, fail_query, populated_server
from tests.whole_server import in_thread, whole_server

ROWS = 3000


@pytest.fixture(scope="module")
def server(tmp_path_factory):
    with whole_server(tmp_path_factory.mktemp("server") / "data") as server:
        yield server


def losing(monkeypatch, times):
    """The connection is lost after the first batch of a query, `times` times."""
    read, left = module.read_rows, [times]

    def rows(*arguments):
        for number, batch in enumerate(read(*arguments)):
            if number == 1 and left[0]:
                left[0] -= 1
                raise ReqlDriverError("Connection is closed.")
            yield batch

    monkeypatch.setattr(module, "read_rows", rows)


@pytest.mark.slow
@in_thread
def test_reading_resumes_after_lost_connection(server, monkeypatch):
    server.ask(r.table_create("t"), r.table("t").insert(r.range(ROWS).map(lambda at: {"id": at, "text": "x" * 900})))
    losing(monkeypatch, times=2)
    with open_source(ConnectionParams("127.0.0.1", server.port), Selection.parse(["test.t"]), pytest.fail) as source:
        [table] = source.tables
        session = DriverSession(source.target, source.options)
        batches = list(table_rows(session, source, table))
        assert len(batches) > 3
        assert [orjson.loads(row)["id"] for batch in batches for row in batch] == [*range(ROWS)]
        source.view, view = None, source.view  # the second half would be of a later time
        losing(monkeypatch, times=1)
        with pytest.raises(ToolFailed, match=r"The connection was lost while test\.t was read"):
            list(table_rows(session, source, table))
        source.view = view
        monkeypatch.setattr(module, "read_rows", lambda *_: (_ for _ in ()).throw(ReqlDriverError("no")))
        with pytest.raises(ToolFailed, match="was lost"):
            list(table_rows(session, source, table))


@pytest.mark.parametrize("message", [STREAM_LOST, "View `v` does not exist."])
def test_reading_resumes_only_after_a_lost_stream(monkeypatch, message):
    """The member that relays a view's rows may stop while the view's own member stays."""
    table = module.SourceTable(TableName("test", "t"), "", "id", {}, [], None, {})
    attempts = iter([(b'{"id":1}', ReqlOpFailedError(message)), (b'{"id":2}', None)])

    def read(*arguments):
        row, error = next(attempts)
        yield [row]
        if error is not None:
            raise error

    monkeypatch.setattr(module, "read_rows", read)
    session = SimpleNamespace(connection=None, options={}, close=lambda: None)
    batches = table_rows(session, SimpleNamespace(view="v"), table)
    if message == STREAM_LOST:
        assert list(batches) == [[b'{"id":1}'], [b'{"id":2}']]
    else:
        with pytest.raises(ReqlOpFailedError):
            list(batches)


@pytest.mark.parametrize("has_rows_between", [True, False])
def test_only_consecutive_failures_end_reading(monkeypatch, has_rows_between):
    small, read = FakeServer(), module.read_rows
    rows = [{"key": [at]} for at in range(4 * MAX_ATTEMPTS)]
    small.make_table("t", rows, "key")

    def read_and_lose(*arguments):
        for batch in read(*arguments):
            if has_rows_between:
                yield batch
            raise ReqlDriverError("Connection is closed.")

    monkeypatch.setattr(module, "read_rows", read_and_lose)
    with open_source(small.target, Selection(), pytest.fail) as source:
        small.connections.clear()
        batches = table_rows(DriverSession(small.target, source.options), source, source.tables[0])
        if has_rows_between:
            assert [orjson.loads(row) for batch in batches for row in batch] == rows
        else:
            with pytest.raises(ToolFailed, match="was lost"):
                list(batches)
            assert [link.is_open() for link in small.connections] == [False] * MAX_ATTEMPTS


@pytest.mark.parametrize(("clients", "count"), [(1, 1), (2, 2), (5, 3)])
def test_parallel_reads_are_limited(monkeypatch, clients, count):
    small, read, started = populated_server(), module.read_rows, threading.Event()
    monkeypatch.setattr(module, "read_rows", lambda *arguments: started.wait() and read(*arguments))
    with open_source(small.target, Selection(), pytest.fail) as source:
        before = set(threading.enumerate())
        streams = TablePrefetcher(source, clients)
        readers = set(threading.enumerate()) - before
        started.set()
        assert [sum(map(len, streams.rows(index))) for index in range(3)] == [2, 0, 5]
        streams.stop()
    assert len(readers) == count and not any(reader.is_alive() for reader in readers)


@pytest.mark.parametrize(
    ("error", "outdated", "has_hint"),
    [
        (ReqlOpFailedError(NO_LEADER), False, True),
        (ReqlOpFailedError(NO_LEADER), True, False),
        (ReqlOpFailedError("Not now."), False, False),
        (ReqlOpFailedError("The user does not exist."), False, False),
    ],
)
def test_failure_to_create_view_is_an_error(error, outdated, has_hint):
    small = FakeServer()
    small.before = fail_query(0, error, "Insert")
    with pytest.raises(ToolFailed) as failed, open_source(small.target, Selection(), pytest.fail, outdated):
        pass
    assert failed.value.message == f"Cannot take a snapshot: {error.message}"
    assert ("--read-outdated" in failed.value.hint) == has_hint


def test_view_limit_is_reported():
    small = FakeServer()
    small.after = lambda recorded, answer: (
        {"errors": 1, "first_error": "Too many."} if recorded.kind == "Insert" else answer
    )
    with pytest.raises(ToolFailed, match="Too many"), open_source(small.target, Selection(), pytest.fail):
        pass


@pytest.mark.parametrize(
    "change", [r.db("logs").table_drop("lines"), LINES.config().update({"name": "other"}), r.db_drop("logs")]
)
def test_dropped_table_matters_only_without_view(change):
    for has_views in (True, False):
        small = populated_server(has_views=has_views)
        with open_source(small.target, Selection(), lambda note: None) as source:
            check_tables_not_replaced(source)
            small.run(change)
            if has_views:
                check_tables_not_replaced(source)
            else:
                with pytest.raises(ToolFailed, match=r"logs\.lines was dropped or replaced"):
                    check_tables_not_replaced(source)


def test_accounts_are_read_as_permitted():
    small = populated_server()
    small.run(r.db("rethinkdb").table("users").insert({"id": "bob", "password": False}))
    [ann, bob], credentials, _ = small.accounts()
    permissions = small.run(r.db("rethinkdb").table("permissions"))
    assert credentials[0].pop("id") == "ann"
    with open_source(small.target, Selection(), pytest.fail) as source:
        assert read_accounts(source, pytest.fail, pytest.fail)[0][0] == ann | {"credentials": credentials[0]}
        for number, accounts in enumerate([(None, None), (None, None), ([ann, bob], permissions)]):
            small.before = fail_query(number, ReqlPermissionError("Not for you."))
            warnings = []
            assert read_accounts(source, pytest.fail, warnings.append) == accounts and len(warnings) == 1


def test_view_is_released_on_close():
    small = FakeServer()
    with open_source(small.target, Selection(), pytest.fail) as source:
        assert [row["id"] for row in small.views.rows()] == [source.view]
    assert small.views.rows() == [] and not any(link.is_open() for link in small.connections)


def test_view_is_renewed_while_nothing_is_read(monkeypatch):
    server, renewed, now = populated_server(), threading.Event(), SimpleNamespace(s=0.0)
    monkeypatch.setattr(server.views, "_now_s", lambda: now.s)
    monkeypatch.setattr(module, "VIEW_RENEWAL_S", 0.001)

    def pass_time(recorded):
        now.s += VIEW_IDLE_TIMEOUT_S / 2
        server.views.drop_idle()
        if now.s > 3 * VIEW_IDLE_TIMEOUT_S:
            renewed.set()

    with open_source(server.target, Selection(), print) as source:
        server.before = pass_time
        assert renewed.wait(30)
        assert source.session.run("count", LINES.count()) == 2
    assert server.views.rows() == []
