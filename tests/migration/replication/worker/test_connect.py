"""The first of a source's servers that answers is used; otherwise the reasons of all are told."""

import socket

import pytest
from rethinkdb import r

from rewinddb.dump.driver_client import ConnectionParams, ServerUnreachable
from rewinddb.migration.replication.worker.connect import find_reachable_server
from rewinddb.model.errors import ToolFailed
from tests import pem
from tests.backup.small_peer import SmallPeer
from tests.dump.test_driver_client import Closing, Port, hurried  # noqa: F401  (a fixture)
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
def test_a_server_that_is_down_is_passed_over(server, closed_port):
    url = f"rethinkdb://admin@127.0.0.1:{closed_port},127.0.0.1:{server.port}"
    target = find_reachable_server(url, "", "")
    assert (target.host, target.port, target.user, target.password) == ("127.0.0.1", server.port, "admin", None)


@in_thread
def test_why_none_can_be_used(server, closed_port, tmp_path):
    with pytest.raises(ToolFailed) as failed:
        find_reachable_server(f"rethinkdb://admin@127.0.0.1:{closed_port}", "", "")
    assert str(closed_port) in failed.value.message
    for files, why in (
        ((str(tmp_path / "none"), ""), "The password file .* cannot be read: No such file"),
        (("", str(tmp_path / "none")), "The file of the source's CA cannot be read"),
    ):
        with pytest.raises(ToolFailed, match=why):
            find_reachable_server(f"rethinkdb://admin@127.0.0.1:{server.port}", *files)


@in_thread
def test_the_password_is_the_first_line_of_its_file(server, tmp_path):
    server.ask(r.db("rethinkdb").table("users").insert({"id": "ann", "password": "secret"}))
    (tmp_path / "password").write_text("secret\nsomething else\n")
    url = f"rethinkdb://ann@127.0.0.1:{server.port}"
    assert find_reachable_server(url, str(tmp_path / "password"), "").password == "secret"
    (tmp_path / "password").write_text("wrong\n")
    with pytest.raises(ToolFailed) as failed:
        find_reachable_server(url, str(tmp_path / "password"), "")
    assert "Check the user in the address, and the password file." in failed.value.hint


def test_a_port_that_is_no_driver_port_is_told_the_right_one(hurried):  # noqa: F811
    with Port(b"HTTP/1.1 400\0") as port, pytest.raises(ToolFailed) as failed:
        find_reachable_server(f"rethinkdb://admin@127.0.0.1:{port.number}", "", "")
    assert "The driver port is 28015" in failed.value.hint


@pytest.mark.parametrize(
    ("has_tls", "hint"),
    [(True, "leave out the file of its CA"), (False, "name the file of its CA: --source-tls-ca")],
)
def test_who_speaks_tls_to_a_source_without_it_or_the_other_way_round_is_told(tmp_path, has_tls, hint):
    certificate = str(pem.make(tmp_path)[0]) if has_tls else ""

    with Closing(has_tls) as port, pytest.raises(ToolFailed) as failed:
        find_reachable_server(f"rethinkdb://admin@127.0.0.1:{port.number}", "", certificate)
    assert hint in failed.value.hint


def test_a_password_file_that_is_no_text_is_told(tmp_path, closed_port):
    (tmp_path / "password").write_bytes(b"\xe4")
    with pytest.raises(ToolFailed, match=r"The password file .*password: line 1 is not UTF-8 text") as failed:
        find_reachable_server(f"rethinkdb://127.0.0.1:{closed_port}", str(tmp_path / "password"), "")
    assert failed.value.hint == "Save the file as UTF-8."


@pytest.mark.parametrize(
    ("reason", "has_tls", "hint"),
    [
        ("Connection refused.", False, ""),
        ("Connection refused.", True, ""),
        ("Connection is closed.", True, ""),
        ("WRONG_VERSION_NUMBER", False, ""),
        ("WRONG_VERSION_NUMBER", True, "The source does not speak TLS there: leave out the file of its CA."),
    ],
)
def test_the_reasons_of_all_servers_are_told_and_a_hint_only_where_it_fits(
    tmp_path, monkeypatch, reason, has_tls, hint
):
    def refuse(target):
        raise ServerUnreachable(f"{target.port}: {reason}")

    monkeypatch.setattr(ConnectionParams, "connect", refuse)
    (tmp_path / "ca").touch()
    with pytest.raises(ToolFailed) as failed:
        find_reachable_server("rethinkdb://127.0.0.1:1,127.0.0.1:2", "", str(tmp_path / "ca") if has_tls else "")
    assert (failed.value.message, failed.value.hint) == (f"1: {reason} 2: {reason}", hint)


def test_the_first_server_that_answers_is_taken_and_no_connection_is_left(tmp_path, monkeypatch):
    peer = SmallPeer()
    monkeypatch.setattr(ConnectionParams, "connect", lambda target: peer.connect())
    (tmp_path / "empty").touch()
    empty = str(tmp_path / "empty")
    assert find_reachable_server("rethinkdb://ann@127.0.0.1:1,127.0.0.1:2", empty, empty) == ConnectionParams(
        "127.0.0.1", 1, "ann", "", empty
    )
    assert (len(peer.connections), peer.open_connections) == (1, 0)
