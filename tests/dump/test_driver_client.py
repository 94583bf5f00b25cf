"""Connection errors and retries, and passing rows as raw JSON."""
# ruff: noqa: F811

import socket
import ssl
from functools import partial
from itertools import islice
from types import SimpleNamespace

import orjson
import pytest
from rethinkdb.errors import ReqlDriverError, ReqlTimeoutError
from rethinkdb.net import SocketWrapper

from rewinddb.dump import driver_client
from rewinddb.dump.driver_client import (
    HANDSHAKE_PROBE,
    MAX_ATTEMPTS,
    RECONNECT_TIMEOUT_S,
    ConnectionParams,
    DriverSession,
    ServerUnreachable,
    abort_connection,
    get_socket,
    r,
    read_rows,
    run_with_rows,
    server_version,
)
from rewinddb.dump.invalid_text import InvalidText, repair_batch
from rewinddb.model.errors import ToolFailed
from tests import pem
from tests.dump.fake_ports import (
    ClosingPort,
    Port,
    short_timeouts,  # noqa: F401  (a fixture)
)
from tests.dump.fake_server import FakeServer
from tests.reql.conftest import SmallWorld
from tests.whole_server import in_thread, whole_server


def test_connection_refused():
    with socket.create_server(("127.0.0.1", 0)) as gone:
        port = gone.getsockname()[1]
    with pytest.raises(ToolFailed, match=r"refused.*--connect"):
        ConnectionParams("127.0.0.1", port).connect()


@pytest.mark.parametrize("answer", [b"", b"SSH-2.0-OpenSSH\r\n", b"J\0\0\0\n5.7", b"HTTP/1.1 400\0", b"[1]\0"])
def test_wrong_protocol_is_reported(answer, short_timeouts):
    with Port(answer) as port, pytest.raises(ToolFailed, match="driver port"):
        ConnectionParams("127.0.0.1", port.number).connect()


def test_unusable_certificate_file_is_named_with_its_variable(tmp_path):
    (file := tmp_path / "empty.pem").touch()
    with Port(b"") as port, pytest.raises(ServerUnreachable, match=r"empty\.pem, from \$CERT\. It has no certificate"):
        ConnectionParams("127.0.0.1", port.number, tls_cert=str(file), tls_source="$CERT").connect()


@pytest.mark.parametrize(("has_tls", "hint"), [(False, "give --tls-cert"), (True, "leave out --tls-cert")])
def test_tls_mismatch_is_reported(tmp_path, has_tls, hint):
    certificate, _ = pem.make(tmp_path)

    with ClosingPort(has_tls) as port, pytest.raises(ServerUnreachable) as failed:
        ConnectionParams("127.0.0.1", port.number, tls_cert=str(certificate) if has_tls else None).connect()
    assert hint in failed.value.hint


def test_non_ascii_user_is_rejected():
    with pytest.raises(ToolFailed, match="cannot log in as 'jörg'"):
        ConnectionParams(user="jörg").connect()


@pytest.mark.parametrize("greeting", [b'{"success":true', b""], ids=["busy", "stalled"])
def test_slow_server_gets_longer_timeout(short_timeouts, monkeypatch, caplog, greeting):
    monkeypatch.setattr(driver_client, "BUSY_CONNECT_TIMEOUT_S", 20)
    refusal = b'{"success":false,"error":"the third time I answered","error_code":12}\0'
    with Port(b"", greeting, refusal) as port, pytest.raises(ToolFailed, match="the third time I answered"):
        ConnectionParams("127.0.0.1", port.number).connect()
    assert greeting or "may not be a driver port" in caplog.text


def test_wrong_port_is_reported_within_five_seconds():
    assert driver_client.CONNECT_TIMEOUT_S + 2 * driver_client.HANDSHAKE_PROBE_TIMEOUT_S < 5


class InProcessConnection:
    """A driver connection to an in-process server."""

    def __init__(self):
        self.world = SmallWorld()

    def _start(self, query, json_encoder, **options):
        return self.world.run(orjson.loads(json_encoder().encode(query)), **options)


def test_rows_are_spliced_unchanged():
    here = InProcessConnection()
    here.world.make_table("t", [])
    table = r.db("test").table("t")
    rows = [{"id": 1, "deep": [[1], {"a": []}]}, {"id": "ü", "text": '"\\'}]
    answer = run_with_rows(here, table.insert, [orjson.dumps(row) for row in rows], durability="soft")
    assert answer["inserted"] == 2
    assert here.world.run(table.order_by("id")) == rows


@pytest.fixture(scope="module")
def server(tmp_path_factory):
    with whole_server(tmp_path_factory.mktemp("server") / "data") as server:
        yield server


@pytest.mark.slow
@in_thread
def test_wrong_password_has_a_hint(server):
    server.ask(r.db("rethinkdb").table("users").insert({"id": "ann", "password": "secret"}))
    for password, hint in (("wrong", "--password-file"), ("secret\n", "begins or ends with white space")):
        with pytest.raises(ToolFailed, match="Wrong password") as failed:
            ConnectionParams("127.0.0.1", server.port, "ann", password).connect()
        assert hint in failed.value.hint and not isinstance(failed.value, ServerUnreachable)
        assert ("white space" in failed.value.hint) == (password != "wrong")
    with pytest.raises(ToolFailed, match="Wrong password"):
        ConnectionParams("127.0.0.1", server.port, "ann").connect()


@in_thread
def test_query_is_retried_after_reconnect(server):
    session = DriverSession(ConnectionParams("127.0.0.1", server.port))
    assert session.run("count", r.range(3)) == [0, 1, 2]
    session.connection.close()
    assert session.run("count", r.expr({"a": 1})) == {"a": 1}
    with pytest.raises(ToolFailed, match="count: Table `test"):
        session.run("count", r.table("none").count())
    with pytest.raises(ToolFailed, match=r"^Table `test"):
        session.run("", r.table("none").count())
    session.close()


@in_thread
def test_retries_are_limited(server):
    tried = []

    class Query:
        def run(self, connection):
            tried.append(connection)
            raise ReqlDriverError("Connection is closed.")

    with pytest.raises(ToolFailed, match="Connection error during 'probe': Connection is closed"):
        DriverSession(ConnectionParams("127.0.0.1", server.port)).run("probe", Query())
    assert len({id(connection) for connection in tried}) == len(tried) == MAX_ATTEMPTS


@pytest.mark.parametrize("comes_back", [True, False])
def test_reconnect_waits_for_a_restart(monkeypatch, comes_back):
    """The first connection is not retried."""
    clock, tried = SimpleNamespace(now_s=100.0), []

    def sleep(seconds):
        clock.now_s += seconds

    def connect(target):
        tried.append(clock.now_s)
        if comes_back and clock.now_s > 100 + RECONNECT_TIMEOUT_S / 2:
            return SimpleNamespace(is_open=lambda: True)
        raise ServerUnreachable("It does not answer.")

    monkeypatch.setattr(driver_client, "time", SimpleNamespace(monotonic=lambda: clock.now_s, sleep=sleep))
    monkeypatch.setattr(ConnectionParams, "connect", connect)
    with pytest.raises(ServerUnreachable):
        DriverSession(ConnectionParams()).connection  # noqa: B018
    assert len(tried) == 1
    if comes_back:
        assert DriverSession(ConnectionParams(), retry_first_connect=True).connection.is_open()
    else:
        with pytest.raises(ServerUnreachable):
            DriverSession(ConnectionParams(), retry_first_connect=True).connection  # noqa: B018
        assert RECONNECT_TIMEOUT_S < tried[-1] - 100 < RECONNECT_TIMEOUT_S + 5


def test_session_reconnects_with_one_connection_at_a_time(monkeypatch):
    small, refusals = FakeServer(), []

    def connect():
        if refusals:
            raise refusals.pop()
        return small.connect()

    monkeypatch.setattr(driver_client, "time", SimpleNamespace(monotonic=lambda: 0, sleep=small.pauses.append))
    session = DriverSession(SimpleNamespace(connect=connect))
    first = session.connection
    assert session.connection is first
    first.close()
    refusals += [ServerUnreachable("It does not answer.")] * 2
    assert session.connection.is_open() and small.pauses == [0.2, 0.2]
    session.close()
    session.close()
    assert [link.is_open() for link in small.connections] == [False, False]
    refusals.append(ToolFailed("Wrong password."))
    with pytest.raises(ToolFailed, match="Wrong password"):
        session.run("probe", r.expr(1))


@pytest.mark.parametrize(("answer", "tries"), [(b"{", 2), (b"H", 1), (b"", 1)])
def test_only_a_driver_port_gets_longer_timeout(monkeypatch, answer, tries):
    limits, heard = [], []

    def connect(timeout, **options):
        limits.append(timeout)
        raise ReqlTimeoutError()

    class Greeted(Port):
        def _serve(self):
            with self._socket.accept()[0] as link:
                heard.append(link.recv(100))
                link.sendall(answer)

    monkeypatch.setattr(driver_client, "r", SimpleNamespace(connect=connect))
    monkeypatch.setattr(driver_client, "HANDSHAKE_PROBE_TIMEOUT_S", 10)
    with Greeted() as port, pytest.raises(ServerUnreachable, match="driver port"):
        ConnectionParams("127.0.0.1", port.number).connect()
    assert (heard, limits) == (
        [HANDSHAKE_PROBE],
        [driver_client.CONNECT_TIMEOUT_S, driver_client.BUSY_CONNECT_TIMEOUT_S][:tries],
    )


@pytest.mark.parametrize(
    ("text", "numbers"),
    [
        ("rethinkdb 2.3.6~0xenial (GCC 5.4.0)", (2, 3, 6)),
        ("rebirthdb 2.4.10", (2, 4, 10)),
        ("otherdb 2.4.4", None),
        ("rethinkdb 2.4", None),
    ],
)
def test_server_version(text, numbers):
    session = DriverSession(FakeServer(version=text).target)
    if numbers is None:
        with pytest.raises(ToolFailed, match=f"invalid version string format: {text}"):
            server_version(session)
    else:
        assert server_version(session) == (text, numbers)


@in_thread
def test_rows_are_read_raw_and_abandoned_cursor_is_closed(server):
    with server.connect() as connection:
        assert list(read_rows(connection, r.expr([{"a": 1}, 2]), {})) == [[b'{"a":1}', b"2"]]
        batches = list(read_rows(connection, r.range(7), {"max_batch_rows": 3}))
        assert [row for batch in batches for row in batch] == [b"%d" % at for at in range(7)] and len(batches) > 1
        batches = read_rows(connection, r.range(), {"max_batch_rows": 3})
        assert next(batches)[0] == b"0"
        (cursor,) = connection._instance._cursor_cache.values()
        batches.close()
        assert len(list(islice(cursor, 100))) < 100


@in_thread
def test_cursor_can_be_abandoned_after_its_connection_is_lost(server):
    with server.connect() as connection:
        batches = read_rows(connection, r.range(), {"max_batch_rows": 3})
        next(batches)
        abort_connection(connection)
        batches.close()
        assert not connection.is_open()


@in_thread
def test_login_is_repeated_after_a_deadline_between_two_tls_reads(server, monkeypatch):
    def expire(wrapper, length, deadline):
        monkeypatch.undo()
        try:
            raise ssl.SSLWantReadError
        except OSError as error:
            raise ReqlDriverError("Connection interrupted") from error

    monkeypatch.setattr("rethinkdb.net.SocketWrapper.recvall", expire)
    with ConnectionParams("127.0.0.1", server.port).connect() as connection:
        assert connection.is_open()


@in_thread
def test_keepalive_and_abort(server):
    connection = ConnectionParams("127.0.0.1", server.port).connect()
    wire = get_socket(connection)
    assert wire.getsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE)
    expected = {"TCP_KEEPIDLE": 10, "TCP_KEEPINTVL": 5, "TCP_KEEPCNT": 4}
    for name in expected.keys() & vars(socket).keys():
        assert wire.getsockopt(socket.IPPROTO_TCP, getattr(socket, name)) == expected[name]
    abort_connection(connection)
    with pytest.raises(ReqlDriverError):
        r.expr(1).run(connection)
    connection.close(noreply_wait=False)
    abort_connection(connection)


@in_thread
def test_password_is_sent_as_utf8(server):
    server.ask(r.db("rethinkdb").table("users").insert({"id": "eve", "password": "süß €"}))
    with ConnectionParams("127.0.0.1", server.port, "eve", "süß €").connect() as connection:
        assert r.expr(1).run(connection) == 1


@in_thread
def test_only_batches_that_are_not_utf8_are_repaired(server, monkeypatch):
    receive = SocketWrapper.recvall
    monkeypatch.setattr(SocketWrapper, "recvall", lambda *given: receive(*given).replace(b"###", b"\xed\xb8\x80"))
    query, options = r.range(9).map(lambda n: r.branch(n.eq(7), "é###", "é")), {"max_batch_rows": 2}
    with server.connect() as connection:
        batches = read_rows(connection, query, options, repair=partial(repair_batch, "a.b", ascii))
        assert [orjson.loads(row) for batch in batches for row in batch] == [*"é" * 7, ascii("é\ude00"), "é"]
        with pytest.raises(UnicodeDecodeError):
            r.expr("###").run(connection)
        with pytest.raises(InvalidText):
            list(read_rows(connection, query, options))
