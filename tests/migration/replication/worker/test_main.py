"""The replication worker's main loop: its commands, and the errors that end it."""

import socket
import threading
import time
from itertools import count
from types import SimpleNamespace

import pytest
from rethinkdb import r
from rethinkdb.errors import ReqlDriverError, ReqlOpFailedError
from rethinkdb.net import SocketWrapper

from rewinddb.migration.cutover.worker.messages import Connect, RequestResult, RunRequest
from rewinddb.migration.replication.worker import main, messages
from rewinddb.migration.replication.worker.main import follow, server_ids
from rewinddb.model.errors import RewindError, ToolFailed
from rewinddb.server.system_tables import SystemTable
from tests.migration.fake_remote_server import FakeRemoteServer
from tests.migration.replication.worker.kit import Events, fetch, key_range
from tests.whole_server import in_thread, whole_server

SYSTEM = r.db("rethinkdb")


@pytest.fixture(scope="module")
def source(tmp_path_factory):
    with whole_server(tmp_path_factory.mktemp("source") / "data") as server:
        yield server


@pytest.fixture(autouse=True)
def _fast_polls(monkeypatch):
    monkeypatch.setattr(main, "CATALOG_POLL_S", 0.01)


class ScriptEnded(Exception):
    pass


def idle(pipe):
    for _ in range(2000):
        yield time.sleep(0.01)


class Pipe(Events):
    """`script` is a generator function that takes the pipe and yields the commands."""

    def __init__(self, script):
        super().__init__()
        self._commands = script(self)

    def next_command(self, timeout_s):
        try:
            return next(self._commands)
        except StopIteration:
            raise ScriptEnded from None


def run(source, script=idle, user="admin", **fields):
    follow(
        messages.ReadSource(url=f"rethinkdb://{user}@127.0.0.1:{source.port}", full_speed=True, **fields), Pipe(script)
    )


@in_thread
def test_server_cannot_replicate_itself(source):
    own_id = source.ask(SYSTEM.table("server_status").nth(0)["id"])

    with pytest.raises(ToolFailed):
        run(source, local_servers=["another", own_id])


@in_thread
def test_user_who_may_not_list_tables_gets_a_hint(source):
    source.ask(SYSTEM.table("users").insert({"id": "eve", "password": False}))

    with pytest.raises(RewindError, match="`grant`"):
        run(source, user="eve")


@pytest.mark.slow
@in_thread
def test_connection_lost_at_any_step_of_the_start_is_reported(source, monkeypatch):
    send, starting_thread = SocketWrapper.sendall, threading.current_thread()

    def lose_connection(wrapper, data):
        if threading.current_thread() is starting_thread and next(is_lost):
            wrapper._socket.shutdown(socket.SHUT_RDWR)
        send(wrapper, data)

    monkeypatch.setattr(SocketWrapper, "sendall", lose_connection)
    request = messages.ReadSource(url=f"rethinkdb://127.0.0.1:{source.port}")
    for step in count():
        is_lost = map(step.__eq__, count())
        with pytest.raises((RewindError, ScriptEnded)) as ended:
            follow(request, Pipe(lambda pipe: iter(())))
        if ended.type is ScriptEnded:
            break
        assert f"127.0.0.1:{source.port}" in str(ended.value)
    assert step > 8, "three logins, and the queries for the server IDs and the load"


def test_server_ids_include_members_if_they_are_listed():
    peer = FakeRemoteServer()
    connection = peer.connect()
    connection.server = lambda: {"id": "own"}
    assert server_ids(connection) == {"own"}

    peer.system.add(SystemTable("members", lambda env, form: [{"id": 1, "server_id": "member"}]))
    assert server_ids(connection) == {"own", "member"}

    connection.close()
    with pytest.raises(ReqlDriverError):
        server_ids(connection)


@pytest.mark.slow
@in_thread
def test_commands_control_feeds_and_reads(source):
    table = r.table("followed")
    source.ask(r.table_create("followed"), table.insert([{"id": 1}, {"id": 2}]))

    def script(pipe):
        [schema] = pipe.until(messages.SourceCatalog).tables
        pipe.until(messages.Heartbeat)
        yield messages.SetTables([schema], [])
        feed = pipe.until(messages.FeedOpened).feed
        yield messages.Read(schema.id, feed, is_comparison=False, request=key_range())
        yield messages.Acknowledge(pipe.until(messages.RowBlock).size)
        yield messages.RequestBarrier(3, [schema.id])
        assert pipe.until(messages.BarrierPassed).number == 3
        yield messages.RefreshCatalog(4)
        assert pipe.until(messages.SourceCatalog).refresh == 4
        yield RunRequest(5, Connect())
        assert pipe.until(RequestResult) == RequestResult(5)

        yield messages.SetTables([], [schema.id])  # an unavailable table keeps its feed
        source.ask(table.insert({"id": 3}))
        assert pipe.until(messages.Changes).feed == feed

        source.ask(table.config().update({"name": "renamed"}))
        [schema] = pipe.until(messages.SourceCatalog).tables
        assert schema.name == "renamed"
        yield messages.SetTables([schema], [])
        yield messages.Read(schema.id, feed, is_comparison=False, request=fetch(1))
        pipe.until(messages.ReadItems)
        yield messages.SetTables([], [])
        assert pipe.until(messages.FeedClosed).feed == feed

    with pytest.raises(ScriptEnded):
        run(source, script, only=["test.followed"])


@pytest.mark.parametrize("kind", [ToolFailed, ReqlDriverError, ReqlOpFailedError, ValueError])
@in_thread
def test_failed_catalog_poll_ends_the_worker(source, monkeypatch, kind):
    def fail(reader, *arguments):
        raise kind("the cause")

    monkeypatch.setattr(main.CatalogReader, "read", fail)

    with pytest.raises(RewindError, match="the cause"):
        run(source)


@in_thread
def test_silent_source_ends_the_worker(source, monkeypatch):
    monkeypatch.setattr(main, "SOURCE_TIMEOUT_S", -1.0)

    with pytest.raises(RewindError):
        run(source)


@pytest.mark.slow
@in_thread
def test_timeout_counts_from_the_last_poll(source, monkeypatch):
    now_s = [0.0]
    monkeypatch.setattr(main, "time", SimpleNamespace(monotonic=lambda: now_s[0]))

    def script(pipe):
        for _ in range(3):
            now_s[0] += 0.6 * main.SOURCE_TIMEOUT_S
            for _ in range(pipe.queue.qsize() + 2):  # until a poll has started after this point
                pipe.next()
            yield None

    with pytest.raises(ScriptEnded):
        run(source, script)
