"""The manual's examples work as written, in order."""

import os
import re
import subprocess
import sys

import pytest
from rethinkdb import r

from integration import ROOT

BLOCK = re.compile(r"(?:^    .*\n|^\n(?=    ))+", re.MULTILINE)
SHELL = re.compile(r"(rewinddb|make|echo|\.) ")
# Blocks to skip: they start servers, have their own test (test_lifecycle), or are JavaScript (test_explorer).
ELSEWHERE = re.compile(r"^make |^rewinddb serve|^\. |password|localhost:28016|orderBy", re.MULTILINE)

A_QUERY = "48210"  # the query ID in the manual's undo examples


def blocks(name):
    """The blocks of code in a page."""
    for found in BLOCK.finditer((ROOT / name).read_text(encoding="utf-8")):
        yield re.sub("^    ", "", found[0], flags=re.MULTILINE).strip()


@pytest.fixture
def shell(start, tmp_path):
    """Runs commands as they would be typed beside the server's data folder."""
    server = start(data_dir=tmp_path / "rewinddb_data")
    typed = {"HOME": str(tmp_path), "PYTHONPATH": str(ROOT), "RETHINKDB_DRIVER_PORT": str(server.port)}

    def shell(commands):
        if A_QUERY in commands:
            with server.connect() as conn:
                newest = r.db("rethinkdb").table("writes").get(["-1h", "latest"])["writes"][0]["query"].run(conn)
            commands = commands.replace(A_QUERY, newest)
        script = f'set -e -o pipefail\nrewinddb() {{ "{sys.executable}" -m rewinddb "$@"; }}\n{commands}'
        done = subprocess.run(
            ["bash", "-c", script], cwd=tmp_path, env=os.environ | typed, capture_output=True, text=True, check=False
        )
        assert done.returncode == 0, f"{commands}\n{done.stdout}{done.stderr}"

    shell.port = server.port
    return shell


def test_readme_and_quick_start(shell, capsys):
    names = {}
    ran = []
    for block in [*blocks("README.md"), "from rethinkdb import r\nconn = r.connect()", *blocks("docs/quick-start.md")]:
        if ELSEWHERE.search(block):
            continue
        ran.append(block)
        if SHELL.match(block):
            shell(block)
            continue
        code = re.sub(r"r\.connect\((port=28015)?\)", f"r.connect(port={shell.port})", block)
        exec(code, names)
    assert capsys.readouterr().out == "{'id': 1, 'name': 'John'}\n"
    assert len(ran) == 10
    assert names["friends"].get_field("age").sum().run(names["conn"]) == 85


COMMAND_IN_TABLE = re.compile(r"^\| [^|]+ \| `(rewinddb [^`]+)` \|$", re.MULTILINE)


def test_backup_pages(shell, tmp_path):
    """Only the times are replaced, because a new server cannot be restored to ten minutes ago."""
    names = {}

    def run(block):
        block = block.replace("-10m", "latest").replace("r.now() - 600", "r.now() - 1")
        block = block.replace("file:///srv/backups", "file://$HOME/rewinddb-backups")
        block = re.sub(r"^rewinddb serve.*$", "", block, flags=re.MULTILINE)
        if SHELL.match(block):
            shell(block)
        else:
            exec(block.replace("file:///tmp", f"file://{tmp_path}"), names)

    run(f"from rethinkdb import r\nconn = r.connect(port={shell.port})")
    run('r.table_create("people").run(conn)\nr.table("people").insert({"id": 1, "name": "John"}).run(conn)')
    for block in blocks("docs/backup.md"):
        run(block)
    assert names["r"].table_list().run(names["conn"]) == ["people"]
    assert names["r"].db("rethinkdb").table("backup_schedules").count().run(names["conn"]) == 4

    run('r.table_drop("people").run(conn)')
    commands = COMMAND_IN_TABLE.findall((ROOT / "docs" / "point-in-time-recovery.md").read_text(encoding="utf-8"))
    assert len(commands) == 7
    for command in commands:
        run(command)
    run('r.table_drop("people_before").run(conn)')
    (tmp_path / "restored").rename(tmp_path / "restored before")
    for block in [*blocks("docs/point-in-time-recovery.md"), *blocks("docs/time-travel-queries.md")]:
        run(block)
    for block in blocks("docs/dump-and-restore.md"):
        if not block.startswith("jq "):  # another program, for files that MongoDB exports
            run(block)
    assert names["r"].table("people_copy").get("1").run(names["conn"]) == {"id": "1", "name": "John"}
