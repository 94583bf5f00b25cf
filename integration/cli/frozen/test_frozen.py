"""Each script and CSV file of the two tables has its intended effect, in this commit and in the previous release.

Rows are added and never changed (docs/decisions/061-frozen-scripts-and-csv.md). `wrong_in` names the last release in
which a row has another effect. That is checked too, so it cannot exempt a row without cause.
"""

import subprocess
from pathlib import Path

import pytest
import yaml
from rethinkdb import r

from integration import DEADLINE_S
from integration.kit.cli import run_cli
from integration.kit.installation import run
from integration.kit.releases import RELEASES, Release

DIRECTORY = Path(__file__).parent
PETS = r.table("pets")
ROWS = [{"id": key, "age": age, "owner": None} for age, key in enumerate("abc")]
CURRENT = "current"
PREVIOUS = pytest.param(RELEASES[-1], marks=pytest.mark.release)


def load(name):
    return yaml.safe_load((DIRECTORY / name).read_text(encoding="utf-8"))


@pytest.fixture
def rewinddb(build, server, conn, tmp_path):
    """Runs a command of the build, and returns its exit code, output and messages."""
    r.table_create("pets", durability="soft").run(conn)
    program = None if build == CURRENT else Release(build).install()

    def rewinddb(*words, stdin=""):
        words = [*words, "-c", f"127.0.0.1:{server.port}"]
        if program is None:
            result = run_cli(*words, stdin=stdin, cwd=tmp_path, expect=tuple(range(256)))
            return result.exit_code, result.stdout, result.stderr
        options = {"input": stdin, "cwd": tmp_path, "timeout": DEADLINE_S}
        done = subprocess.run([*program, *words], capture_output=True, text=True, check=False, **options)
        return done.returncode, done.stdout, done.stderr

    return rewinddb


def check_rows(table, build, try_row):
    """`try_row` returns whether a row has its intended effect, and what it has observed."""
    surprises = []
    for name, row in load(table).items():
        is_right, observed = try_row(row)
        if is_right == (row.get("wrong_in") == build):
            surprises.append(f"{name}: {'right despite wrong_in' if is_right else observed}")
    assert not surprises, "\n".join(["Unexpected effects:", *surprises])


def run_script(rewinddb, conn, row, *command):
    r.expr([PETS.delete(), PETS.insert(ROWS)]).run(conn)
    code, output, messages = rewinddb(*command, stdin=f'pets = r.table("pets")\n{row["script"]}')
    return {"exit": code, "keys": sorted(PETS["id"].run(conn)), "output": output, "messages": messages}


@pytest.mark.parametrize("build", [CURRENT, PREVIOUS])
def test_scripts(build, rewinddb, conn):
    def try_row(row):
        effect = run_script(rewinddb, conn, row, "query", "-")
        return row["effect"].items() <= effect.items(), effect

    check_rows("scripts.yaml", build, try_row)


@pytest.mark.parametrize("build", [CURRENT])
def test_scripts_in_the_shell(build, rewinddb, conn):
    """The shell prints more, and exits with 1 where `query` refuses with 2."""

    def try_row(row):
        effect, code = run_script(rewinddb, conn, row, "shell"), row["effect"]["exit"]
        return (effect["exit"], effect["keys"]) == (1 if code == 2 else code, row["effect"]["keys"]), effect

    check_rows("scripts.yaml", build, try_row)


@pytest.mark.parametrize("build", [CURRENT, PREVIOUS])
def test_csv_files(build, rewinddb, conn, tmp_path):
    def try_row(row):
        PETS.delete().run(conn)
        (tmp_path / "pets.csv").write_bytes(row["text"].encode())
        code, _, messages = rewinddb("import", "-f", "pets.csv", "--table", "test.pets", "--force")
        found = sorted(sorted(one.items()) for one in PETS.without("id").run(conn))
        names, *lines = row["table"] or [[]]
        expected = sorted(sorted(item for item in zip(names, line, strict=True) if item[1]) for line in lines)
        return (code == 0, found) == (row["table"] is not None, expected), (code, found, messages)

    check_rows("csv_files.yaml", build, try_row)


@pytest.mark.release
@pytest.mark.parametrize("table", ["scripts.yaml", "csv_files.yaml"])
def test_no_committed_row_has_changed(table):
    rows = load(table)
    log = run("git", "log", "--follow", "--name-only", "--format=%H", "--", table, cwd=DIRECTORY).split()
    assert log
    for commit, path in zip(log[::2], log[1::2], strict=True):
        earlier = yaml.safe_load(run("git", "show", f"{commit}:{path}", cwd=DIRECTORY))
        assert [name for name, row in earlier.items() if rows.get(name) != row] == [], commit
