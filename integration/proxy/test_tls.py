"""Driver connections over TLS."""

import os
import re
import signal
import socket
import ssl

import pytest
from rethinkdb import errors, r

from integration import DEADLINE_S
from integration.kit.cli import run_cli
from integration.kit.waiting import wait_until
from rewinddb.operating_system.tls_client import client_context
from tests import pem

pytestmark = pytest.mark.not_deployed("it configures TLS itself")


@pytest.fixture
def files(tmp_path):
    return pem.make(tmp_path)


def settings(tmp_path, certificate_file, key_file, ca_file=""):
    path = tmp_path / "tls.yaml"
    path.write_text(
        f"driver: {{tls: {{certificate_file: {certificate_file}, key_file: {key_file}, ca_file: '{ca_file}'}}}}\n"
    )
    return str(path)


def test_driver_over_tls(start, tmp_path, files):
    server = start("--config", settings(tmp_path, *files))
    conn = server.connect(ssl={"ca_certs": str(files[0])})
    rows = [{"id": n, "text": "x" * 1000} for n in range(3000)]
    r.table_create("t").run(conn)
    assert r.table("t").insert(rows).run(conn)["inserted"] == 3000
    assert sorted(row["id"] for row in r.table("t").run(conn)) == list(range(3000))
    assert server.stop() == 0, server.output
    assert "did not close in time" not in server.output, "an idle client delays the shutdown"


def test_commands_verify_an_ip_address(start, tmp_path):
    ca = pem.authority(tmp_path)
    server = start("--config", settings(tmp_path, *pem.signed(tmp_path, *ca, "member", hosts=())))
    query = "query", "6 * 7", "--tls-cert", ca[0], "-c"
    assert "42" in run_cli(*query, f"127.0.0.1:{server.port}").stdout
    assert "Hostname mismatch" in run_cli(*query, f"localhost:{server.port}", expect=(1, 2, 3)).stderr


def test_sighup_reloads_certificates_and_log_files(start, tmp_path, files):
    log, config = tmp_path / "server.log", tmp_path / "all.yaml"
    tls = f"tls: {{certificate_file: {files[0]}, key_file: {files[1]}, ca_file: ''}}"
    config.write_text(f"driver: {{{tls}}}\nhttp: {{{tls}}}\nlogging: {{file: {log}}}\n")
    server = start("--config", str(config))
    conn = server.connect(ssl={"ca_certs": str(files[0])})
    ports = (server.port, int(re.search(r"HTTP connections on port (\d+)", server.output)[1]))
    before = [ssl.get_server_certificate(("127.0.0.1", port)) for port in ports]
    assert before == [files[0].read_text()] * 2
    pem.make(tmp_path)
    log.rename(tmp_path / "server.log.1")
    os.kill(server.pid, signal.SIGHUP)
    wait_until(
        lambda: [ssl.get_server_certificate(("127.0.0.1", port)) for port in ports] == [files[0].read_text()] * 2,
        "the new certificate",
    )
    wait_until(lambda: "reloaded certificate" in log.read_text(), "a line in the new log file")
    assert files[0].read_text() != before[0]
    assert r.db_list().run(conn) == ["rethinkdb", "test"]  # connections stay
    files[0].write_text("no certificate")
    os.kill(server.pid, signal.SIGHUP)
    wait_until(lambda: "cannot reload certificate" in log.read_text(), "the error")
    assert ssl.get_server_certificate(("127.0.0.1", ports[0])) != before[0]
    assert server.stop() == 0


def test_plain_driver_is_refused_on_a_tls_port(start, tmp_path, files):
    server = start("--config", settings(tmp_path, *files))
    with pytest.raises(errors.ReqlDriverError):
        server.connect(timeout=DEADLINE_S)
    assert server.stop() == 0
    assert "refused: TLS handshake failed: wrong version number" in server.output


def test_tls_driver_is_refused_on_a_plain_port(start, files):
    server = start()
    with pytest.raises(errors.ReqlDriverError, match="SSL handshake failed"):
        server.connect(ssl={"ca_certs": str(files[0])}, timeout=DEADLINE_S)
    assert server.stop() == 0
    assert "`driver.tls`" in server.output


def test_ca_file_requires_client_certificates(start, tmp_path, files):
    drivers_certificate, drivers_key = pem.make(tmp_path, "driver")
    server = start("--config", settings(tmp_path, *files, drivers_certificate))
    context = client_context(str(files[0]))
    with (
        pytest.raises((ssl.SSLError, ConnectionError)),
        socket.create_connection(("127.0.0.1", server.port), timeout=DEADLINE_S) as plain,
        context.wrap_socket(plain, server_hostname="127.0.0.1") as tls,
    ):
        tls.sendall(b"\xc3\xbd\xc2\x34")
        if not tls.recv(1):
            raise ConnectionError("closed")
    context.load_cert_chain(drivers_certificate, drivers_key)
    with (
        socket.create_connection(("127.0.0.1", server.port), timeout=DEADLINE_S) as plain,
        context.wrap_socket(plain, server_hostname="127.0.0.1") as tls,
    ):
        tls.sendall(b"\xc3\xbd\xc2\x34")
        assert tls.recv(1) == b"{"
