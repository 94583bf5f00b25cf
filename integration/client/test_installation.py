"""The client's own distribution on Python 3.15, outside the checkout and without the server."""

import json
import os
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from integration import ROOT
from integration.kit.installation import CONSTRAINTS, run

pytestmark = [pytest.mark.needs("python3.15"), pytest.mark.timeout(600)]  # libraries are fetched

TESTS = """
import asyncio, dataclasses, rewinddb
from rethinkdb import r

@dataclasses.dataclass
class Task:
    id: int

def test_backup_and_restore(rewinddb_server, rewinddb_client):
    client, db, tasks = rewinddb_client, r.db(rewinddb_client.db), rewinddb.table("tasks", Task)
    vault = {"name": "main", "url": (rewinddb_server.directory / "vault").as_uri()}
    r.db("rethinkdb").table("vaults").insert(vault).run(client)
    r.table_create("tasks").run(client)
    tasks.insert(Task(1)).run(client)
    assert db.backup().run(client, deadline=120)["state"] == "successful"
    assert "backup successful" in rewinddb_server.log
    r.table_drop("tasks").run(client)

    async def restore():
        async with rewinddb.AsyncClient(rewinddb_server.url, db=client.db, deadline=120) as other:
            await db.restore().run(other)
            return await tasks.run(other)

    assert asyncio.run(restore()) == [Task(1)]
"""


@pytest.fixture(scope="module")
def python(tmp_path_factory):
    """Installs the working tree as from a git URL. The copy has no links to the server's packages."""
    folder = tmp_path_factory.mktemp("application")
    repository, python = folder / "repository", folder / "env/bin/python"
    shutil.copytree(
        ROOT / "src", repository / "src", symlinks=True, ignore=shutil.ignore_patterns("*.egg-info", "build")
    )
    identity = ("-c", "user.name=test", "-c", "user.email=test@localhost")
    for words in (["init"], ["add", "."], ["commit", "--no-gpg-sign", "-m", "client"]):
        run("git", *identity, *words, cwd=repository)
    run("python3.15", "-m", "venv", "--without-pip", folder / "env")
    package = f"rewinddb-client @ git+file://localhost{repository}#subdirectory=src"
    run(
        sys.executable,
        "-m",
        "pip",
        "--python",
        python,
        "install",
        "-q",
        "-c",
        CONSTRAINTS,
        package,
        "pytest",
        cwd=folder,
    )
    shutil.rmtree(repository)
    return python


def run_tests(python, folder, **variables):
    (folder / "conftest.py").write_text('pytest_plugins = ["rewinddb.testing"]\n')
    (folder / "test_application.py").write_text(TESTS)
    environment = {"PATH": os.defpath, **variables}
    return subprocess.run([python, "-m", "pytest"], cwd=folder, env=environment, capture_output=True, text=True).stdout


def test_it_has_types_and_none_of_the_servers_libraries(python):
    listed = json.loads(run(sys.executable, "-m", "pip", "--python", python, "list", "--format=json"))
    of_pytest = {"pytest", "iniconfig", "packaging", "pluggy", "pygments"}
    names = {one["name"].lower() for one in listed} - of_pytest
    assert names == {"rewinddb-client", "rethinkdb", "six", "looseversion", "msgspec"}
    [packages] = python.parents[1].glob("lib/*/site-packages")
    for name in ("rewinddb/py.typed", "rethinkdb-stubs/py.typed", "rethinkdb-stubs/ast.pyi"):
        assert (packages / name).exists()


def test_it_backs_up_and_restores_a_server_of_another_environment(python, tmp_path):
    output = run_tests(python, tmp_path, PATH=f"{Path(sys.executable).parent}:{os.defpath}")
    assert "Python 3.15" in output and "1 passed" in output, output


def test_fixtures_say_how_to_get_a_server(python, tmp_path):
    assert "needs the `rewinddb` program, and `rewinddb` is not on the PATH" in run_tests(python, tmp_path)
    assert "REWINDDB_PROGRAM names missing" in run_tests(python, tmp_path, REWINDDB_PROGRAM="missing")
