"""The history inside a branch, and `rewinddb branch diff`."""

import json
import random
import re
import shutil
import subprocess

import pytest
from rethinkdb import errors, r

from integration.backup_kit import moment
from integration.branch_kit import BRANCHES, enter, make
from integration.cli import run_cli
from rewinddb.app.server_process import COMMAND

USERS = r.table("users")
MASK = json.dumps([["mask", USERS.update({"email": "masked"}).build()]], default=lambda term: term.build())


@pytest.fixture
def serve(start, tmp_path):
    """Starts the test's server, or starts it again. It has ten users with a secret email address."""
    config = tmp_path / "settings.yaml"
    config.write_text(json.dumps({"branches": {"first_port": random.randrange(20_000, 28_000)}}))

    def serve():
        server = start("--config", str(config), data_dir=tmp_path / "data")
        conn = server.connect()
        if not r.table_list().run(conn):
            r.table_create("users").run(conn)
            USERS.insert([{"id": n, "email": f"secret{n}", "price": n} for n in range(10)]).run(conn)
        return server, conn

    return serve


def cli(port, *arguments, expect=0):
    return run_cli(*arguments, "-c", f"127.0.0.1:{port}", expect=expect)


def cli_json(port, *arguments, expect=0):
    return json.loads(cli(port, *arguments, "--json", expect=expect).stdout)


def counts(report):
    return {
        table["after"] or table["before"]: (table["inserted"], table["deleted"], table["changed"])
        for table in report["tables"]
    }


def test_history_of_masked_branch_reaches_its_creation_and_no_further(serve):
    server, conn = serve()
    unmasked = moment(conn)
    row = make(conn, "try", prepare=MASK)
    port, made = row["port"], row["made"].isoformat()
    inside = enter(row)
    USERS.update({"price": r.row["price"] + 100}).run(inside)
    for letter in "abc":  # enough for the WAL to release segments
        USERS.get(9).update({"padding": letter * 3_000_000}).run(inside)
    server.stop()
    server, conn = serve()
    inside = enter(row)

    assert counts(cli_json(port, "diff", "--from", made, "--to", "latest")) == {"test.users": (0, 0, 10)}
    versions = cli_json(port, "history", "test.users", "3")["versions"]
    assert [(one["row"]["email"], one["row"]["price"]) for one in versions] == [("masked", 3), ("masked", 103)]
    assert USERS.get(3).run(inside, at=made) == {"id": 3, "email": "masked", "price": 3}
    assert versions[1]["query"] in cli(port, "writes", "test.users").stdout
    cli(port, "undo", versions[1]["query"])
    assert USERS.sum("price").run(inside) == 45

    for target in (unmasked, f"index:{row['log_index']}"):
        assert "history of this branch starts" in cli(port, "diff", "--from", target, "--to", "latest", expect=1).stderr
        assert "history of this branch starts" in cli(port, "at", target, expect=1).stderr
        with pytest.raises(errors.ReqlOpFailedError, match="history of this branch starts"):
            USERS.get(3).run(inside, at=target)
    on_server = cli_json(server.port, "history", "test.users", "3")["versions"][0]["query"]
    assert "history of this branch starts" in cli(port, "undo", on_server, expect=1).stderr

    command = [*COMMAND, "at", f"index:{versions[1]['log_index']}", "-c", f"127.0.0.1:{port}"]
    with subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.DEVNULL, text=True) as showing:
        try:
            with enter({"port": int(re.search(r"on port (\d+)", showing.stdout.readline())[1])}) as past:
                assert USERS.get(3).run(past) == {"id": 3, "email": "masked", "price": 103}
        finally:
            showing.terminate()
    assert showing.returncode == 0 and BRANCHES.is_empty().run(inside)


def test_branch_of_earlier_release_has_history_from_its_next_start(serve, tmp_path):
    _, conn = serve()
    row = make(conn, "old")
    shutil.rmtree(tmp_path / "data/branches/old/data/checkpoints")
    (tmp_path / "data/branches/old/lineage.json").unlink()
    inside = enter(row)
    started = moment(inside)
    USERS.get(1).delete().run(inside)
    assert counts(cli_json(row["port"], "diff", "--from", started, "--to", "latest")) == {"test.users": (0, 1, 0)}
    refused = cli(row["port"], "diff", "--from", "-1h", "--to", "latest", expect=1)
    assert "history of this branch starts" in refused.stderr
