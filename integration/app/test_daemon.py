"""The server as init scripts and log collectors see it: `--daemon`, `--pid-file`, and output that is not read."""

import os
import socket
import subprocess
import tempfile
from contextlib import suppress
from pathlib import Path

import psutil
import pytest
from rethinkdb import r

from integration import DEADLINE_S
from integration.kit.cli import run_cli
from integration.kit.clusters import free_port
from integration.kit.waiting import wait_until
from rewinddb.app.server_process import COMMAND, FREE_PORTS


def serve(folder, *flags):
    return [*COMMAND, "serve", "--data-dir", str(folder / "data"), *FREE_PORTS, "--readers", "0", *map(str, flags)]


@pytest.fixture
def daemon(tmp_path):
    def daemon(*flags):
        files = ("--pid-file", tmp_path / "pid", "--log-file", tmp_path / "log")
        command = serve(tmp_path, "--daemon", *files, *flags)
        return subprocess.run(command, capture_output=True, text=True, timeout=DEADLINE_S, check=False)

    yield daemon
    with suppress(FileNotFoundError):
        psutil.Process(int((tmp_path / "pid").read_text())).terminate()
        wait_until(lambda: not (tmp_path / "pid").exists(), "the removal of the PID file")


def test_daemon_returns_when_ready_and_a_second_start_changes_nothing(daemon, tmp_path):
    port = free_port()
    assert daemon("--driver-port", port).returncode == 0
    with r.connect("127.0.0.1", port) as conn:
        pid = r.db("rethinkdb").table("server_status")[0]["process"]["pid"].run(conn)
    second = daemon("--driver-port", port)
    assert second.returncode == 1 and f"process {pid}" in second.stderr
    assert (tmp_path / "pid").read_text() == f"{pid}\n"


@pytest.mark.parametrize("cause", ["not-ours", "in use"])
def test_daemon_that_cannot_start_fails_with_the_cause(daemon, tmp_path, cause):
    """A foreign directory is refused before the event loop runs, and the port of an existing directory within it."""
    if cause == "in use":
        subprocess.run([*COMMAND, "create", "-d", tmp_path / "data"], check=True)
    else:
        (tmp_path / "data").mkdir()
        (tmp_path / "data" / cause).touch()
    with socket.create_server(("127.0.0.1", 0)) as taken:
        failed = daemon("--driver-port", taken.getsockname()[1] if cause == "in use" else 0)
    assert failed.returncode != 0 and not (tmp_path / "pid").exists()
    assert cause in failed.stdout + failed.stderr and cause in (tmp_path / "log").read_text()


@pytest.mark.extended
@pytest.mark.parametrize("role", ["founder", "standby"])
def test_daemon_does_not_wait_for_other_servers_or_a_promotion(daemon, tmp_path, role):
    (tmp_path / "secret").write_text("a secret that all servers know")
    port = free_port()
    peers = f"127.0.0.1:{port},127.0.0.1:{free_port()}"
    flags = {
        "founder": ("--cluster-port", port, "--peers", peers, "--secret-file", tmp_path / "secret"),
        "standby": ("--standby", "--bootstrap-vault", tmp_path / "vault"),
    }
    started = daemon(*flags[role])
    assert started.returncode == 0, started.stderr
    assert psutil.pid_exists(int((tmp_path / "pid").read_text()))


def test_server_answers_and_stops_while_its_output_is_not_read(tmp_path):
    (tmp_path / "slow.yaml").write_text("logging: {slow_query_ms: 1}")
    port, (unread, output) = free_port(), os.pipe()
    os.set_blocking(output, False)
    with suppress(BlockingIOError):
        while True:
            os.write(output, b"\n")
    os.set_blocking(output, True)
    command = serve(tmp_path, "--driver-port", port, "--config", tmp_path / "slow.yaml")
    with os.fdopen(unread), os.fdopen(output, "w"), subprocess.Popen(command, stdout=output, stderr=output) as server:
        try:
            with wait_until(lambda: r.connect("127.0.0.1", port), "the driver port") as conn:
                assert r.range(100_000).sum().run(conn) == 4_999_950_000
                assert r.db("rethinkdb").table("logs")["message"].contains(lambda line: line.match("slow")).run(conn)
            server.terminate()
            assert server.wait(DEADLINE_S) == 0
        finally:
            server.kill()


def test_rethinkdb_daemon_keeps_its_name_log_and_addresses(tmp_path):
    data, port = tmp_path / "data", free_port()
    (tmp_path / "a.conf").write_text(f"directory={data}\npid-file={data}/pid\nbind=127.0.0.2\nbind=127.0.0.3\n")
    conf = ("--config-file", tmp_path / "a.conf")
    run_cli("rethinkdb", "create", *conf, "-n", "first")
    (data / "log_file").write_text("earlier\n")
    flags = (*FREE_PORTS, "--driver-port", str(port), "--readers", "1", "--daemon")
    subprocess.run([*COMMAND, "rethinkdb", "serve", *conf, *flags], check=True, timeout=DEADLINE_S)
    server = psutil.Process(int((data / "pid").read_text()))
    try:
        local = {one.address for addresses in psutil.net_if_addrs().values() for one in addresses}
        hosts = {"127.0.0.1", "127.0.0.2", "127.0.0.3"} | (local & {"::1"})
        bound = {tuple(one.laddr) for one in server.net_connections() if one.status == psutil.CONN_LISTEN}
        assert {host for host, _ in bound} == hosts and len(bound) == 3 * len(hosts)
        for host in hosts:
            with r.connect(host, port) as conn:
                assert conn.server()["name"] == "first"
    finally:
        server.terminate()
    wait_until(lambda: "stopped" in (data / "log_file").read_text(), "the last line")
    text = (data / "log_file").read_text()
    assert text.startswith("earlier\n") and "Server ready" in text and "SIGTERM" in text and "Traceback" not in text


@pytest.mark.needs("root")
def test_create_gives_the_directory_to_the_user():
    with tempfile.TemporaryDirectory() as name:
        subprocess.run([*COMMAND, "rethinkdb", "create", "-d", name, "--runuser", "nobody"], check=True)
        assert {path.owner() for path in (Path(name), Path(name, "identity.json"), Path(name, "log"))} == {"nobody"}
