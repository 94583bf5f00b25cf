"""The first reachable server of a source is used; otherwise the errors of all are reported."""

import socket

import pytest
from rethinkdb import r

from rewinddb.dump.driver_client import ConnectionParams, ServerUnreachable
from rewinddb.migration.replication.worker.connect import find_reachable_server
from rewinddb.model.errors import ToolFailed
from tests import pem
from tests.dump.fake_ports import ClosingPort, Port, short_timeouts  # noqa: F401  (a fixture)
from tests.migration.fake_remote_server import FakeRemoteServer
from tests.whole_server import in_thread, whole_server


@pytest.fixture(scope="module")
def server(tmp_path_factory):
    with whole_server(tmp_path_factory.mktemp("server") / "data") as server:
        yield server


@pytest.fixture
def closed_port():
    with socket.create_server(("127.0.0.1", 0)) as taken:
        return taken.getsockname()[1]


@in_thread
def test_unreachable_server_is_skipped(server, closed_port):
    url = f"rethinkdb://admin@127.0.0.1:{closed_port},127.0.0.1:{server.port}"
    target = find_reachable_server(url, "", "")
    assert (target.host, target.port, target.user, target.password) == ("127.0.0.1", server.port, "admin", None)


@in_thread
def test_errors_name_the_port_or_file(server, closed_port, tmp_path):
    with pytest.raises(ToolFailed) as failed:
        find_reachable_server(f"rethinkdb://admin@127.0.0.1:{closed_port}", "", "")
    assert str(closed_port) in failed.value.message
    for files, why in (
        ((str(tmp_path / "none"), ""), "password file .*none"),
        (("", str(tmp_path / "none")), "CA file .*none"),
    ):
        with pytest.raises(ToolFailed, match=why):
            find_reachable_server(f"rethinkdb://admin@127.0.0.1:{server.port}", *files)


@in_thread
def test_password_is_first_line_of_file(server, tmp_path):
    server.ask(r.db("rethinkdb").table("users").insert({"id": "ann", "password": "secret"}))
    (tmp_path / "password").write_text("secret\nsomething else\n")
    url = f"rethinkdb://ann@127.0.0.1:{server.port}"
    assert find_reachable_server(url, str(tmp_path / "password"), "").password == "secret"
    (tmp_path / "password").write_text("wrong\n")
    with pytest.raises(ToolFailed) as failed:
        find_reachable_server(url, str(tmp_path / "password"), "")
    assert "password file" in failed.value.hint


def test_non_driver_port_hints_at_default_port(short_timeouts):  # noqa: F811
    with Port(b"HTTP/1.1 400\0") as port, pytest.raises(ToolFailed) as failed:
        find_reachable_server(f"rethinkdb://admin@127.0.0.1:{port.number}", "", "")
    assert "28015" in failed.value.hint


@pytest.mark.parametrize(
    ("has_tls", "hint"),
    [(True, "TLS"), (False, "--source-tls-ca")],
)
def test_tls_mismatch_has_a_hint(tmp_path, has_tls, hint):
    certificate = str(pem.make(tmp_path)[0]) if has_tls else ""

    with ClosingPort(has_tls) as port, pytest.raises(ToolFailed) as failed:
        find_reachable_server(f"rethinkdb://admin@127.0.0.1:{port.number}", "", certificate)
    assert hint in failed.value.hint


def test_binary_password_file_is_rejected(tmp_path, closed_port):
    (tmp_path / "password").write_bytes(b"\xe4")
    with pytest.raises(ToolFailed, match=r"password: line 1") as failed:
        find_reachable_server(f"rethinkdb://127.0.0.1:{closed_port}", str(tmp_path / "password"), "")
    assert "UTF-8" in failed.value.hint


@pytest.mark.parametrize(
    ("reason", "has_tls", "hint"),
    [
        ("Connection refused.", False, ""),
        ("Connection refused.", True, ""),
        ("Connection is closed.", True, ""),
        ("WRONG_VERSION_NUMBER", False, ""),
        ("WRONG_VERSION_NUMBER", True, "TLS"),
    ],
)
def test_errors_of_all_servers_are_reported(tmp_path, monkeypatch, reason, has_tls, hint):
    def refuse(target):
        raise ServerUnreachable(f"{target.port}: {reason}")

    monkeypatch.setattr(ConnectionParams, "connect", refuse)
    (tmp_path / "ca").touch()
    with pytest.raises(ToolFailed) as failed:
        find_reachable_server("rethinkdb://127.0.0.1:1,127.0.0.1:2", "", str(tmp_path / "ca") if has_tls else "")
    assert failed.value.message == f"1: {reason} 2: {reason}"
    assert hint in failed.value.hint if hint else not failed.value.hint


def test_first_reachable_server_is_returned_without_open_connection(tmp_path, monkeypatch):
    peer = FakeRemoteServer()
    monkeypatch.setattr(ConnectionParams, "connect", lambda target: peer.connect())
    (tmp_path / "empty").touch()
    empty = str(tmp_path / "empty")
    assert find_reachable_server("rethinkdb://ann@127.0.0.1:1,127.0.0.1:2", empty, empty) == ConnectionParams(
        "127.0.0.1", 1, "ann", "", empty
    )
    assert (len(peer.connections), peer.open_connections) == (1, 0)
