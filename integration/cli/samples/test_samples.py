"""Each script and CSV file of the two tables has its intended effect."""

from pathlib import Path

import pytest
import yaml
from rethinkdb import r

from integration.kit.cli import run_cli

DIRECTORY = Path(__file__).parent
PETS = r.table("pets")
ROWS = [{"id": key, "age": age, "owner": None} for age, key in enumerate("abc")]


def load(name):
    return yaml.safe_load((DIRECTORY / name).read_text(encoding="utf-8"))


@pytest.fixture
def rewinddb(server, conn, tmp_path):
    """Runs a command, and returns its exit code, output and messages."""
    r.table_create("pets", durability="soft").run(conn)

    def rewinddb(*words, stdin=""):
        result = run_cli(*words, "-c", f"127.0.0.1:{server.port}", stdin=stdin, cwd=tmp_path, expect=tuple(range(256)))
        return result.exit_code, result.stdout, result.stderr

    return rewinddb


def check_rows(table, try_row):
    """`try_row` returns whether a row has its intended effect, and what it has observed."""
    surprises = []
    for name, row in load(table).items():
        is_right, observed = try_row(row)
        if not is_right:
            surprises.append(f"{name}: {observed}")
    assert not surprises, "\n".join(["Unexpected effects:", *surprises])


def run_script(rewinddb, conn, row, *command):
    r.expr([PETS.delete(), PETS.insert(ROWS)]).run(conn)
    code, output, messages = rewinddb(*command, stdin=f'pets = r.table("pets")\n{row["script"]}')
    return {"exit": code, "keys": sorted(PETS["id"].run(conn)), "output": output, "messages": messages}


def test_scripts(rewinddb, conn):
    def try_row(row):
        effect = run_script(rewinddb, conn, row, "query", "-")
        return row["effect"].items() <= effect.items(), effect

    check_rows("scripts.yaml", try_row)


def test_scripts_in_the_shell(rewinddb, conn):
    """The shell prints more, and exits with 1 where `query` refuses with 2."""

    def try_row(row):
        effect, code = run_script(rewinddb, conn, row, "shell"), row["effect"]["exit"]
        return (effect["exit"], effect["keys"]) == (1 if code == 2 else code, row["effect"]["keys"]), effect

    check_rows("scripts.yaml", try_row)


def test_csv_files(rewinddb, conn, tmp_path):
    def try_row(row):
        PETS.delete().run(conn)
        (tmp_path / "pets.csv").write_bytes(row["text"].encode())
        code, _, messages = rewinddb("import", "-f", "pets.csv", "--table", "test.pets", "--force")
        found = sorted(sorted(one.items()) for one in PETS.without("id").run(conn))
        names, *lines = row["table"] or [[]]
        expected = sorted(sorted(item for item in zip(names, line, strict=True) if item[1]) for line in lines)
        return (code == 0, found) == (row["table"] is not None, expected), (code, found, messages)

    check_rows("csv_files.yaml", try_row)
