"""What is followed is another server than those that the copy is kept on."""

import queue
import threading
from types import SimpleNamespace

import pytest
from rethinkdb import r
from rethinkdb.errors import ReqlDriverError, ReqlOpFailedError

from rewinddb.migration.replication.worker import main
from rewinddb.migration.replication.worker.main import _server_ids, follow
from rewinddb.model.errors import RewindError, ToolFailed
from rewinddb.server.system_tables import SystemTable
from tests.backup.small_peer import SmallPeer
from tests.whole_server import in_thread, whole_server

SYSTEM = r.db("rethinkdb")


@pytest.fixture(scope="module")
def source(tmp_path_factory):
    with whole_server(tmp_path_factory.mktemp("source") / "data") as server:
        yield server


@pytest.fixture
def look_ends(monkeypatch):
    """Waits until the thread that looks at tables has ended, which the test has begun."""
    monkeypatch.setattr(main, "CATALOG_POLL_S", 0.01)
    before = threading.enumerate()

    def wait():
        for thread in threading.enumerate():
            if thread not in before and thread.name == "look at tables":
                thread.join()

    return wait


def job_for(source, user="admin", **fields):
    job = {"url": f"rethinkdb://{user}@127.0.0.1:{source.port}", "password_file": "", "tls_ca_file": "", "only": []}
    job |= {"max_bytes_per_second": 0, "full_speed": True, "followed": {}, "databases": {}, "users": []}
    return {**job, "servers": ["another"], **fields}


@in_thread
def test_a_server_does_not_follow_itself(source):
    own = source.ask(SYSTEM.table("server_status").nth(0)["id"])
    with pytest.raises(ToolFailed, match="this very server"):
        follow(job_for(source, servers=["another", own]), SimpleNamespace(send_event=lambda *_, **__: None))


@in_thread
def test_a_source_whose_tables_this_user_may_not_list_says_who_may(source, look_ends):
    source.ask(SYSTEM.table("users").insert({"id": "eve", "password": False}, conflict="replace"))
    pipe = SimpleNamespace(send_event=lambda *_, **__: None, next_command=lambda timeout_s: look_ends())
    with pytest.raises(RewindError, match=r"tables cannot be listed.*`grant` on the table lets others"):
        follow(job_for(source, "eve"), pipe)


@in_thread
def test_a_source_that_tells_of_no_members_is_one_server(source):
    """RethinkDB has no such table, and this user may not read it."""
    source.ask(SYSTEM.table("users").insert({"id": "ann", "password": False}))
    own = source.ask(SYSTEM.table("server_status").nth(0)["id"])
    with source.connect(user="ann") as connection:
        assert _server_ids(connection) == {own}


def test_all_members_of_the_sources_cluster_count_unless_the_connection_is_lost():
    peer = SmallPeer()
    peer.system.add(SystemTable("members", lambda env, form: [{"id": 1, "server_id": "member"}]))
    connection = peer.connect()
    connection.server = lambda: {"id": "own"}
    assert _server_ids(connection) == {"own", "member"}
    connection.close()
    with pytest.raises(ReqlDriverError):
        _server_ids(connection)


class Over(Exception):
    """The server wants to know no more."""


class Pipe:
    """The server's end. orders: gives what it says; it may wait for what it hears."""

    def __init__(self, orders):
        self._events = queue.SimpleQueue()
        self._orders = orders(self)

    def send_event(self, event, **fields):
        self._events.put((event, fields))

    def until(self, wanted):
        """The first event of that kind."""
        heard = []
        while len(heard) < 1000:
            event, fields = self._events.get(timeout=20)
            if event == wanted:
                return fields
            heard.append(event)
        raise AssertionError(f"no {wanted!r}, but {set(heard)}")

    def next_command(self, timeout_s):
        try:
            return next(self._orders)
        except StopIteration:
            raise Over from None


@in_thread
def test_a_table_is_followed_as_long_as_the_server_wants_it(source, monkeypatch):
    monkeypatch.setattr(main, "CATALOG_POLL_S", 0.01)
    table, taken = r.table("followed"), []
    monkeypatch.setattr(main.EventOutbox, "acknowledge", lambda outbox, size: taken.append(size))
    source.ask(r.table_create("followed"), table.insert([{"id": 1}, {"id": 2}]))

    def orders(pipe):
        catalog = pipe.until("catalog")
        pipe.until("alive")  # nothing has changed since
        [found] = catalog["tables"]
        yield None
        yield {"follow": [found], "unavailable": []}
        about = {"table": found["id"], "feed": pipe.until("opened")["feed"]}
        yield {"ask": "range", "after": None, "upto": None, "is_comparison": False, **about}
        size = pipe.until("rows")["size"]
        yield {"taken": size}
        assert taken == [size]
        yield {"prove": 3}
        assert pipe.until("arrived")["round"] == 3
        yield {"question": {"ask": "end", "number": 5}}
        assert pipe.until("answer") == {"number": 5, "result": None, "size": 0}
        yield {"follow": [], "unavailable": [found["id"]]}
        source.ask(table.insert({"id": 3}))
        assert pipe.until("changes")["feed"] == about["feed"]
        source.ask(table.config().update({"name": "renamed"}))
        [found] = pipe.until("catalog")["tables"]
        assert found["name"] == "renamed"
        yield {"follow": [found], "unavailable": []}
        yield {"ask": "rows", "keys": [1], "is_comparison": False, **about}  # by its new name
        pipe.until("answered")
        yield {"follow": [], "unavailable": []}
        assert pipe.until("closed")["feed"] == about["feed"]

    with pytest.raises(Over):
        follow(job_for(source, only=["test.followed"]), Pipe(orders))


@pytest.mark.parametrize(
    ("error", "told"),
    [
        (ToolFailed("It is a copy itself."), "^It is a copy itself"),
        (ReqlDriverError("Connection is closed."), "connection to the source was lost: Connection is closed"),
        (ReqlOpFailedError("It has just started."), "tables cannot be listed: It has just started"),
        (ValueError("no number"), "tables cannot be listed: ValueError: no number"),
    ],
)
@in_thread
def test_a_source_that_stops_telling_of_its_tables_ends_the_child(source, monkeypatch, look_ends, error, told):
    def orders(pipe):
        pipe.until("catalog")
        monkeypatch.setattr(main.CatalogReader, "read", broken)
        look_ends()
        yield None

    def broken(reader):
        raise error

    with pytest.raises(RewindError, match=told):
        follow(job_for(source), Pipe(orders))


@in_thread
def test_a_source_that_is_silent_for_long_ends_the_child(source, monkeypatch):
    monkeypatch.setattr(main, "SOURCE_TIMEOUT_S", -1.0)
    with pytest.raises(RewindError, match="The source has not answered for"):
        follow(job_for(source), Pipe(lambda pipe: iter([None])))


@in_thread
def test_a_source_that_answers_is_followed_however_long_that_takes_in_all(source, monkeypatch):
    """Also over a connection that would tell of its own death, and with a rest after each look."""
    now_s, rests, goes_on, kept = [0.0], queue.SimpleQueue(), threading.Semaphore(0), []

    def rest(timeout):
        rests.put(timeout)
        goes_on.acquire()
        raise queue.Empty

    def orders(pipe):
        for _ in range(3):
            assert rests.get(timeout=20) == main.CATALOG_POLL_S
            now_s[0] += 0.6 * main.SOURCE_TIMEOUT_S
            yield None
            goes_on.release()

    monkeypatch.setattr(main, "time", SimpleNamespace(monotonic=lambda: now_s[0]))
    monkeypatch.setattr(main, "SimpleQueue", lambda: SimpleNamespace(get=rest))
    monkeypatch.setattr(main, "enable_keepalive", kept.append)
    with pytest.raises(Over):
        follow(job_for(source), Pipe(orders))
    assert len(kept) == 1
