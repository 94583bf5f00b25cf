"""`rewinddb.testing` leaves neither a process nor a file behind."""

import os
import subprocess
import sys

import psutil
import pytest
from rethinkdb import r

from integration.kit.waiting import wait_until
from rewinddb.testing import temporary_server

TESTS = """
import pytest
from rethinkdb import r

@pytest.mark.parametrize("repetition", range(2))
def test_database_is_empty(rewinddb_conn, repetition):
    assert r.db_list().count().run(rewinddb_conn) == 3
    r.table_create("t").run(rewinddb_conn)
"""
KILLED = """
from rewinddb.testing import temporary_server
with temporary_server():
    print("ready", flush=True)
    input()
"""


def is_gone(process):
    try:
        return process.status() == psutil.STATUS_ZOMBIE
    except psutil.NoSuchProcess:
        return True


def test_servers_are_separate_and_removed_after_an_error(monkeypatch):
    monkeypatch.setenv("REWINDDB_PASSWORD", "of another server")
    with pytest.raises(ZeroDivisionError), temporary_server() as one, temporary_server() as other:
        r.table_create("t").run(one.connect())
        assert r.table_list().run(other.connect()) == []
        raise ZeroDivisionError
    for server in (one, other):
        assert not server.directory.exists()
        with pytest.raises(r.ReqlDriverError):
            server.connect()


@pytest.mark.parametrize("loop_type", [None, "asyncio"])
def test_fixtures(tmp_path, loop_type):
    (tmp_path / "conftest.py").write_text('pytest_plugins = ["rewinddb.testing"]\n')
    (tmp_path / "test_app.py").write_text(f"{TESTS}r.set_loop_type({loop_type!r})\n")
    (scratch := tmp_path / "scratch").mkdir()
    environment = {**os.environ, "TMPDIR": str(scratch), "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"}
    command = [sys.executable, "-m", "pytest", "-q"]
    done = subprocess.run(command, cwd=tmp_path, env=environment, capture_output=True, text=True)
    assert "2 passed" in done.stdout, done.stdout
    assert list(scratch.iterdir()) == []


def test_server_ends_with_a_killed_test_process(tmp_path):
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
    with subprocess.Popen(
        [sys.executable, "-c", KILLED], env={**os.environ, "TMPDIR": str(tmp_path)}, **pipes
    ) as tests:
        assert tests.stdout.readline() == b"ready\n"
        children = psutil.Process(tests.pid).children(recursive=True)
        assert children and list(tmp_path.iterdir())
        tests.kill()
    wait_until(lambda: all(map(is_gone, children)) and not list(tmp_path.iterdir()))
