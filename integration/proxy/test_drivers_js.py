"""The drivers and the ORM of npm, each in a small program of its own. Needs node and npm.

Each runs against a server, and through one to another (a real RethinkDB where RETHINKDB names its binary).
"""

import json
import re
import shlex
import shutil
import subprocess

import pytest

from integration import DEADLINE_S, ROOT
from integration.cli.test_hints import check_index_hints
from integration.kit.javascript import programs  # noqa: F401 - a fixture
from integration.reql.test_resumed_feeds import check_reconnect_loop
from tests.manual.code_blocks import read_blocks

pytestmark = pytest.mark.needs("npm")


@pytest.fixture(params=["server", pytest.param("front", marks=pytest.mark.not_deployed("its server is a proxy"))])
def port(request, server):
    return request.getfixturevalue(request.param).port


def output_of(command, directory):
    done = subprocess.run(command, cwd=directory, capture_output=True, text=True, timeout=DEADLINE_S, check=False)
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout


@pytest.mark.parametrize("program", ["official", "dash", "typescript", "orm"])
def test_program(program, port, programs):  # noqa: F811
    output_of(["node", f"{program}.js", str(port)], programs)


def test_change_stream(start, programs):  # noqa: F811
    output_of(["node", "change_stream.js", str(start().port)], programs)


def test_examples_of_the_manual_compile_and_print_what_their_comments_say(start, programs, tmp_path):  # noqa: F811
    server = start()

    def code_in(language, page="javascript.md"):
        code = "".join(block.code for block in read_blocks(f"docs/{page}") if block.language == language)
        code = code.replace("'localhost', port: 28015", f"'127.0.0.1', port: {server.port}")
        assert "28015" not in code
        return code.replace("~/", f"{tmp_path}/")

    shutil.copy(ROOT / "deploy/rewinddb.d.ts", programs)
    (programs / "bank.mts").write_text(code_in("typescript"))
    (programs / "bank_official.mjs").write_text(code_in("javascript"))
    (programs / "live.mts").write_text(code_in("typescript", "live-queries.md"))
    (programs / "schemas.mts").write_text(code_in("typescript", "schemas.md"))
    [compiler] = re.findall(r"^npx (tsc .*)", code_in("sh"), re.MULTILINE)
    compiler = compiler.replace("--skipLibCheck", "")  # which would also skip rewinddb.d.ts
    output_of(["npx", "--no", "--", *shlex.split(compiler), "options.mts", "live.mts", "schemas.mts"], programs)
    for file in ("bank.mjs", "bank_official.mjs", "live.mjs", "schemas.mjs"):
        expected = re.findall(r"^console\.log\(.*; // (.*)", (programs / file).read_text(), re.MULTILINE)
        assert output_of(["node", file], programs).splitlines() == expected != []
        if file == "bank.mjs":
            assert code_in("console").splitlines() == ["$ node bank.mjs", *expected]


def test_reconnect_loop_of_the_manual_stays_correct(programs, tmp_path):  # noqa: F811
    [loop] = [block.code for block in read_blocks("docs/javascript.md") if "function* follow" in block.code]
    (programs / "follow.mts").write_text(
        "import { r, type Connection, type RStream } from 'rethinkdb-ts';"
        + loop
        + """const ports = process.argv.slice(2).map(Number);
        let turn = 0;
        const connect = () => r.connect({ host: '127.0.0.1', port: ports[turn++ % ports.length] });
        for await (const rows of follow(connect, r.table('cards').filter({ open: true })))
          console.log(JSON.stringify([...rows.keys()]));"""
    )
    flags = ["--noCheck", "--module", "nodenext", "--target", "es2022"]
    output_of(["npx", "--no", "--", "tsc", *flags, "follow.mts"], programs)

    def subscribe(ports):
        with subprocess.Popen(["node", "follow.mjs", *map(str, ports)], cwd=programs, stdout=subprocess.PIPE) as node:
            try:
                yield from map(json.loads, node.stdout)
            finally:
                node.kill()

    check_reconnect_loop(tmp_path, subscribe)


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
