"""Startup and shutdown: output, refusals, and durability."""

import json
import os
import re
import shutil
import signal
import socket
import subprocess
import sys

import psutil
import pytest
from rethinkdb import errors, r

from integration import DEADLINE_S, ROOT
from integration.kit.faults.patches import patched
from integration.kit.raw_driver import CONTINUE, SERVER_INFO, RawDriver, encode
from integration.kit.vaults import add_vault, done, shipped
from rewinddb.app.server_process import COMMAND, DRIVER_PORT, FREE_PORTS, ServerProcess, StartupFailed
from rewinddb.server import VERSION


def rewinddb(*arguments, environment=None):
    return subprocess.run(
        [sys.executable, "-m", "rewinddb", *arguments],
        cwd=ROOT,
        env=environment,
        capture_output=True,
        text=True,
        timeout=DEADLINE_S,
        check=False,
    )


def test_new_server_has_the_test_database_and_admin(start):
    server = start()
    conn = server.connect()
    assert r.db_list().run(conn) == ["rethinkdb", "test"]
    assert conn.server()["proxy"] is False
    with pytest.raises(errors.ReqlAuthError):
        server.connect(password="guess")


def test_port_conflict_creates_no_directory(tmp_path):
    with socket.create_server(("127.0.0.1", 0)) as other:
        port = str(other.getsockname()[1])
        done = rewinddb("serve", "--data-dir", str(tmp_path / "new"), *FREE_PORTS, "--driver-port", port)
    assert (done.returncode, list(tmp_path.iterdir())) == (1, [])
    assert f"Cannot listen for drivers on 127.0.0.1 port {port}: address already in use." in done.stderr


@pytest.mark.not_deployed("it stops its server")
def test_banner_shows_version_port_directory_and_position(start):
    server = start()
    assert f"Running rewinddb {VERSION}..." in server.lines
    assert f"Initializing directory {server.data_dir}" in server.lines
    assert f"Loading data from directory {server.data_dir}" in server.lines
    # The last entry is the leader's update of its own address, which is written at about the same time.
    assert re.search(r"^Recovered to log position [23] \(0 entries applied from the log\)$", server.output, re.M)
    assert server.lines.count(f"Listening for client driver connections on port {server.port}") == 1
    status = r.db("rethinkdb").table("server_status").nth(0).run(server.connect())
    assert server.lines[-1] == f'Server ready, "{status["name"]}" {status["id"]}'  # what programs wait for
    cache_mb = int(status["process"]["cache_size_mb"])
    assert f"Automatically using cache size of {cache_mb} MB" in server.lines
    assert 100 <= cache_mb <= psutil.virtual_memory().total >> 21
    r.table_create("t").run(server.connect())
    server.kill()
    again = start()
    assert f"Initializing directory {server.data_dir}" not in again.lines
    # Entries applied before a checkpoint, such as the one for readers, are durable and not replayed.
    assert re.search(r"^Recovered to log position [56] \([1-4] entries applied from the log\)$", again.output, re.M)


@pytest.mark.not_deployed("it stops its server")
@pytest.mark.parametrize("how", [signal.SIGTERM, signal.SIGINT])
def test_signal_exits_with_0_and_keeps_all_data(start, how):
    server = start()
    conn = server.connect()
    r.table_create("t").run(conn)
    r.table("t").insert([{"id": n} for n in range(100)], durability="soft").run(conn)
    assert server.stop(how) == 0, server.output
    again = start()
    conn = again.connect()
    assert r.table("t").count().run(conn) == 100


@pytest.mark.parametrize("how", [signal.SIGTERM, signal.SIGINT])
def test_shutdown_completes_with_a_closed_stdout(tmp_path, how):
    command = [sys.executable, "-m", "rewinddb", "serve", "--data-dir", str(tmp_path / "data"), *FREE_PORTS]
    with subprocess.Popen(command, cwd=ROOT, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True) as server:
        try:
            port = next(int(found[1]) for line in server.stdout if (found := DRIVER_PORT.match(line.rstrip())))
            server.stdout.close()
            with r.connect(port=port) as conn:
                r.table_create("t").run(conn)
                assert r.table("t").insert({"id": 1}).run(conn)["inserted"] == 1
            server.send_signal(how)
            assert server.wait() == 0
        finally:
            server.kill()


@pytest.mark.not_deployed("it stops its server")
def test_shutdown_waits_for_running_queries(start):
    server = start()
    conn = server.connect()
    r.table_create("t").run(conn)
    r.table("t").insert([{"id": n} for n in range(20_000)]).run(conn, noreply=True)
    conn.noreply_wait()
    assert server.stop() == 0, server.output
    assert r.table("t").count().run(start().connect()) == 20_000


@pytest.mark.not_deployed("it stops its server")
def test_shutdown_closes_feed_connections(start):
    """Clients that reconnect automatically do so only after driver errors."""
    server = start()
    with server.connect() as conn:
        r.table_create("t").run(conn)
    feeds = [r.table("t").changes(), r.table("t").changes(squash=1), r.db("rethinkdb").table("table_config").changes()]
    drivers = [RawDriver(server.port) for _ in feeds]
    for driver, feed in zip(drivers, feeds, strict=True):
        assert driver.ask(encode(feed), 1).startswith(b'{"t":3')
        driver.send(1, CONTINUE)
        driver.ask(SERVER_INFO)
    assert server.stop() == 0, server.output
    for driver in drivers:
        assert driver.socket.recv(1000) == b""


@pytest.mark.not_deployed("it uses its server's process")
def test_second_server_on_a_directory_is_refused(start):
    first = start()
    with pytest.raises(StartupFailed) as caught:
        start()
    assert f"is in use by process {first.pid}" in str(caught.value)
    assert r.db_list().run(first.connect()) == ["rethinkdb", "test"]


@pytest.mark.not_deployed("it chooses its server's port")
def test_port_conflict_names_the_port(start):
    with socket.create_server(("127.0.0.1", 0)) as taken:
        port = taken.getsockname()[1]
        with pytest.raises(StartupFailed, match=f"driver.*{port}.*in use"):
            start("--driver-port", str(port))


def test_invalid_settings_exit_with_2_and_list_all_errors(tmp_path):
    config = tmp_path / "wrong.yaml"
    config.write_text("driver: {prot: 1}\nlimits: {connections: none}\n")
    done = rewinddb("serve", "--config", str(config))
    assert done.returncode == 2
    assert "driver.prot" in done.stderr and "address, port, tls" in done.stderr
    assert "limits.connections" in done.stderr and "1 to 1000000" in done.stderr
    assert not (tmp_path / "rewinddb_data").exists()


@pytest.mark.not_deployed("it stops its server")
def test_initial_password_does_not_replace_a_password(start, tmp_path):
    secret = tmp_path / "secret"
    secret.write_text("correct horse\n")
    server = start("--initial-password-file", str(secret))
    assert r.db_list().run(server.connect(password="correct horse")) == ["rethinkdb", "test"]
    with pytest.raises(errors.ReqlAuthError):
        server.connect()
    assert server.stop() == 0, server.output
    secret.write_text("something else\n")
    again = start("--initial-password-file", str(secret))
    again.connect(password="correct horse").close()
    assert "correct horse" not in server.output + again.output


@pytest.mark.not_deployed("it stops its server")
def test_initial_password_applies_to_an_existing_admin_without_one(start, tmp_path):
    server = start()
    server.connect().close()
    assert server.stop() == 0, server.output
    secret = tmp_path / "secret"
    secret.write_text("correct horse\n")
    again = start("--initial-password-file", str(secret), "--bind", "all")
    assert "has no password" not in again.output
    again.connect(password="correct horse").close()
    with pytest.raises(errors.ReqlAuthError):
        again.connect()
    done = rewinddb("status", "--connect", f"127.0.0.1:{again.port}")
    assert done.returncode == 1
    assert "Wrong password" in done.stderr and "--password" in done.stderr


@pytest.mark.not_deployed("it needs a server without a password")
def test_exposed_port_without_a_password_logs_a_warning(start, tmp_path):
    assert "has no password" in start("--bind", "all", "--no-require-password").output
    secret = tmp_path / "secret"
    secret.write_text("correct horse\n")
    safe = start("--bind", "all", "--initial-password-file", str(secret), data_dir=tmp_path / "other")
    assert "has no password" not in safe.output


@pytest.mark.not_deployed("it stops its server")
def test_require_password_refuses_to_expose_a_port(start, tmp_path):
    """For a new directory, and for one whose admin has no password."""
    required = dict(os.environ)
    folder = tmp_path / "data"
    flags = ["serve", "--bind", "all", "--data-dir", str(folder), *FREE_PORTS]
    refused = rewinddb(*flags, environment=required)
    assert (refused.returncode, folder.exists()) == (2, False)
    assert "REWINDDB_PASSWORD_FILE" in refused.stderr

    here = start(data_dir=folder, environment=required)
    here.connect().close()
    assert here.stop() == 0, here.output
    refused = rewinddb(*flags, environment=required)
    assert refused.returncode == 1
    assert "admin has no password" in refused.stderr
    assert "Listening" not in refused.stdout

    given = start("--bind", "all", data_dir=folder, environment={**required, "REWINDDB_PASSWORD": "correct horse"})
    with given.connect(password="correct horse") as conn:
        removal = r.db("rethinkdb").table("users").get("admin").update({"password": False}).run(conn)
        assert "needs a password" in removal["first_error"]
    assert given.stop() == 0, given.output
    again = start("--bind", "all", data_dir=folder, environment=required)
    again.connect(password="correct horse").close()


@pytest.mark.not_deployed("it uses its server's process")
def test_json_log_has_one_object_per_line(start):
    server = start("--log-format", "json", "--log-level", "debug", "--bind", "all", "--no-require-password")
    logged = [json.loads(line) for line in server.lines if line.startswith("{")]
    assert any("has no password" in entry["message"] and entry["level"] == "warning" for entry in logged)


@pytest.mark.not_deployed("it stops its server")
def test_log_can_be_shown_and_verified(start):
    server = start()
    conn = server.connect()
    r.table_create("people").run(conn)
    r.table("people").insert({"id": "jane"}).run(conn)
    assert server.stop() == 0, server.output
    shown = rewinddb("log", "show", "--data-dir", str(server.data_dir))
    assert shown.returncode == 0
    assert "people" in shown.stdout
    assert "jane" in shown.stdout
    as_json = rewinddb("log", "show", "--data-dir", str(server.data_dir), "--json")
    assert as_json.returncode == 0
    json.loads(as_json.stdout)
    verified = rewinddb("log", "verify", "--data-dir", str(server.data_dir))
    assert (verified.returncode, verified.stderr) == (0, "")


def test_hard_write_after_soft_writes_is_visible_at_once(conn):
    r.table_create("t").run(conn)
    for n in range(50):
        r.table("t").insert({"id": n}, durability="soft").run(conn)
        assert r.table("t").get(n).update({"n": n}).run(conn)["replaced"] == 1
        assert r.table("t").get(n)["n"].run(conn) == n


@pytest.mark.not_deployed("it counts the servers, and has no password")
def test_rethinkdb_repl_runs_a_health_check(server):
    def check(servers):
        line = f"exit(0 if r.db('rethinkdb').table('server_status').count().run() == {servers} else 1)\n"
        command = [*COMMAND, "rethinkdb", "repl", "-c", f"127.0.0.1:{server.port}"]
        done = subprocess.run(command, input=line, capture_output=True, text=True, timeout=DEADLINE_S, check=False)
        return done.returncode

    assert [check(1), check(2)] == [0, 1]


def test_ready_server_lists_itself_as_a_member(tmp_path):
    with ServerProcess(tmp_path, command=patched(COMMAND, "late_member_document")) as server, server.connect() as conn:
        assert r.db("rethinkdb").table("members").count().run(conn) == 1


@pytest.mark.own_vaults
@pytest.mark.not_deployed("it starts its own servers")
def test_password_of_a_recovered_server_is_checked_after_the_restore(start, tmp_path):
    url, server = (tmp_path / "vault").as_uri(), start()
    conn = server.connect()
    add_vault(conn, url)
    done(conn, "backups")
    flags = "--bind", "all", "--bootstrap-vault"
    copy = shutil.copytree(tmp_path / "vault", tmp_path / "copy").as_uri()
    refused = rewinddb("serve", *flags, copy, "-d", str(tmp_path / "open"), *FREE_PORTS, environment=dict(os.environ))
    assert "admin has no password" in refused.stderr and "driver connections" not in refused.stdout

    r.db("rethinkdb").table("users").get("admin").update({"password": "former"}).run(conn)
    shipped(conn)
    assert server.stop() == 0
    start(*flags, url, data_dir=tmp_path / "new", environment=dict(os.environ)).connect(password="former").close()
