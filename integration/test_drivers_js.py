"""The drivers and the ORM of npm, each in a small program of its own. Needs node and npm.

Each runs against a server, and through one to another (a real RethinkDB where RETHINKDB names its binary).
"""

import json
import subprocess

import pytest

from integration import DEADLINE_S
from integration.js_kit import programs  # noqa: F401 - a fixture
from integration.test_hints import check_index_hints


@pytest.fixture(params=["server", "front"])
def port(request):
    return request.getfixturevalue(request.param).port


@pytest.mark.parametrize("program", ["official", "dash", "typescript", "orm"])
def test_program(program, port, programs):  # noqa: F811
    done = subprocess.run(
        ["node", f"{program}.js", str(port)],
        cwd=programs,
        capture_output=True,
        text=True,
        timeout=DEADLINE_S,
        check=False,
    )
    assert done.returncode == 0, done.stdout + done.stderr


def test_hints_for_dropped_indexes_work_when_pasted(server, conn, programs):  # noqa: F811
    def paste(changes):
        queries = json.dumps([change["bring_back"] for change in changes])
        script = f"""const r = require("rethinkdb");
            r.connect({{host: "127.0.0.1", port: {server.port}}}).then(async (conn) => {{
                for (const query of {queries}) await eval(query).run(conn);
                await conn.close();
            }});"""
        subprocess.run(["node", "-e", script], cwd=programs, timeout=DEADLINE_S, check=True)

    check_index_hints(conn, paste)
