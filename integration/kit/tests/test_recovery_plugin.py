"""`--check-recovery` fails a test whose healthy vault restores other data: runs pytest on such tests."""

import re
import subprocess
import sys

import pytest

from integration import DEADLINE_S, ROOT

TESTS = """
import os
import signal
from contextlib import closing

import pytest
from rethinkdb import r

from integration.kit import recovery, recovery_plugin
from integration.kit.cli import run_cli
from integration.kit.clusters import Cluster
from integration.kit.faults.patches import patched
from integration.kit.vaults import SYSTEM, add_vault, done, vault
from integration.kit.waiting import wait_until
from rewinddb.app.server_process import COMMAND

LOSSY = patched(COMMAND, "dropped_entry")

def fill(server, directory, **fields):
    conn = server.connect()
    r.table_create("t").run(conn)
    r.table("t").index_create("n").run(conn)
    add_vault(conn, (directory / "vault").as_uri(), **fields)
    done(conn)
    SYSTEM.table("users").insert({"id": "clerk", "password": "secret"}).run(conn)
    r.table("t").grant("clerk", {"read": True}).run(conn)
    for row in ({"id": 1, "n": None}, {"id": "dropped"}, {"id": 2, "n": r.now()}):
        r.table("t").insert(row).run(conn)

def test_sound(start, tmp_path):
    run_cli("vault", "key", tmp_path / "key")
    fill(start(), tmp_path, key_file=str(tmp_path / "key"))

def test_plain(start, tmp_path):
    run_cli("vault", "key", tmp_path / "key")
    fill(server := start(), tmp_path)
    SYSTEM.table("vaults").update({"key_file": str(tmp_path / "key")}).run(conn := server.connect())
    done(conn)
    wait_until(lambda: vault(conn)["state"] == "ok" and vault(conn)["gap"] == 0)

def test_silent(start, tmp_path, monkeypatch):
    monkeypatch.setattr(recovery_plugin, "ELECTION_S", 0)
    fill(server := start(), tmp_path)
    os.kill(server.pid, signal.SIGSTOP)

def test_entry(tmp_path):
    with closing(Cluster(tmp_path, commands=[LOSSY])) as cluster:
        fill(cluster.add(), tmp_path)

def test_grant(start, tmp_path, monkeypatch):
    monkeypatch.setattr(recovery, "RESTORE", patched(recovery.RESTORE, "dropped_grant"))
    fill(start(), tmp_path)

@pytest.mark.no_recovery_check("its archiver drops an entry")
def test_reason(start, tmp_path):
    fill(start(command=LOSSY), tmp_path)

@pytest.mark.no_recovery_check
def test_no_reason():
    pass
"""


@pytest.mark.extended
def test_dropped_entry_and_dropped_grant_fail_their_tests(tmp_path):
    (tmp_path / "test_inner.py").write_text(TESTS)
    options = ("-c", ROOT / "pyproject.toml", "-p", "integration.conftest", "--basetemp", tmp_path / "temporary")
    command = [sys.executable, "-m", "pytest", *options, "--check-recovery", "-rf", tmp_path]
    output = subprocess.run(
        command, cwd=ROOT, capture_output=True, text=True, timeout=2 * DEADLINE_S, check=False
    ).stdout
    assert re.findall(r"FAILED \S*::test_(\w+)", output) == ["plain", "silent", "entry", "grant", "no_reason"], output
    assert "main is readable without its key" in output and "data: no connection" in output, output
    assert """('row', 'test.t', '"dropped"'): the server has""" in output and "('grant', 'clerk'" in output, output
    assert "RECOVERY restored and equal: 1" in output and "RECOVERY opted out: 1" in output
