"""The drivers and the ORM of npm, each in a small program of its own. Needs node and npm.

Each runs against a server, and through one to another (a real RethinkDB where RETHINKDB names its binary).
"""

import json
import os
import re
import shlex
import shutil
import subprocess
import sys
from contextlib import closing
from itertools import islice
from pathlib import Path

import pytest
from rethinkdb import r

from integration import DEADLINE_S, ROOT
from integration.kit.clusters import Cluster
from integration.kit.index_hints import check_index_hints
from integration.kit.javascript import programs  # noqa: F401 - a fixture
from integration.kit.reconnect_loops import SILENCE_S, LoopEnded, check_reconnect_loop, hastened
from rewinddb.reql.execution.evaluator import QUERY_OPTIONS, REQUEST_OPTIONS
from tests.manual.code_blocks import read_blocks

pytestmark = pytest.mark.needs("npm")

TYPE_CHECK = ("npx", "--no", "--", "tsc", "--noEmit", "--strict", "--target", "es2022", "--types", "node")
TRANSPILE = ("npx", "--no", "--", "tsc", "--noCheck", "--module", "nodenext", "--target", "es2022")


@pytest.fixture(params=["server", pytest.param("front", marks=pytest.mark.not_deployed("its server is a proxy"))])
def port(request, server):
    return request.getfixturevalue(request.param).port


def output_of(command, directory):
    done = subprocess.run(command, cwd=directory, capture_output=True, text=True, timeout=DEADLINE_S, check=False)
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout


def new_project(directory, installed, kind):
    """Returns an empty npm package of this `type`, with the packages that are installed in another one."""
    (project := directory / "project").mkdir()
    (project / "package.json").write_text(json.dumps({"type": kind}))
    (project / "node_modules").symlink_to(installed / "node_modules")
    return project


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


@pytest.mark.parametrize(
    ("kind", "module"), [("module", "nodenext"), ("commonjs", "nodenext"), ("module", "preserve")], ids=str
)
def test_declarations_apply_in_each_kind_of_project(kind, module, programs, tmp_path):  # noqa: F811
    """`--module preserve` resolves modules as a bundler does."""
    project = new_project(tmp_path, programs, kind)
    shutil.copy(ROOT / "deploy/rewinddb.d.ts", project)
    code = "".join(block.code for block in read_blocks("docs/javascript.md") if block.language == "typescript")
    imports = re.compile(r"^import .*\n", re.MULTILINE)  # CommonJS has no `await` outside of functions
    (project / "bank.ts").write_text(
        f"{''.join(imports.findall(code))}async function main() {{{imports.sub('', code)}}}"
    )
    output_of([*TYPE_CHECK, "--module", module, "bank.ts", "rewinddb.d.ts"], project)


def test_declarations_have_every_run_option(programs, tmp_path):  # noqa: F811
    project = new_project(tmp_path, programs, "module")
    shutil.copy(ROOT / "deploy/rewinddb.d.ts", project)
    options = sorted((QUERY_OPTIONS | REQUEST_OPTIONS) - {"use_outdated"})  # which every server refuses
    names = [re.sub(r"_(.)", lambda found: found[1].upper(), option) for option in options]
    (project / "options.ts").write_text(
        f"import type {{ RunOptions }} from 'rethinkdb-ts'; export const names: Array<keyof RunOptions> = {names};"
    )
    output_of([*TYPE_CHECK, "--module", "nodenext", "options.ts", "rewinddb.d.ts"], project)


def test_vitest_setup_of_the_manual_isolates_files_and_removes_its_server(programs, tmp_path):  # noqa: F811
    project = new_project(tmp_path, programs, "module")
    (project / "test").mkdir()
    blocks = [block.code for block in read_blocks("docs/testing-applications.md") if block.language == "typescript"]
    files = {re.match(r"// ([\w./]+)", code)[1]: code for code in blocks}
    files["test/same_table.test.ts"] = files["test/people.test.ts"]
    for name, code in files.items():
        (project / name).write_text(code)
    output_of([*TYPE_CHECK, "--skipLibCheck", "--module", "nodenext", *files], project)

    (scratch := tmp_path / "scratch").mkdir()
    path = f"PATH={Path(sys.executable).parent}{os.pathsep}{os.environ['PATH']}"
    vitest = ["env", path, f"TMPDIR={scratch}", "npx", "--no", "--", "vitest", "run", "--reporter=json"]
    assert json.loads(output_of(vitest, project))["numPassedTests"] == 2
    assert list(scratch.glob("rewinddb-*")) == []


def test_retry_loop_of_the_manual_writes_once_across_failovers(programs, tmp_path):  # noqa: F811
    [loop] = [block.code for block in read_blocks("docs/javascript.md") if "function runOnce" in block.code]
    (programs / "write.mts").write_text(
        f"import {{ r }} from 'rethinkdb-ts'; {loop}"
        """const ports = JSON.parse(process.argv[2]);
        let turn = 0, isDone = false;
        process.stdin.on('end', () => { isDone = true; }).resume();
        const connect = () => r.connect({ host: '127.0.0.1', port: ports[turn++ % ports.length] });
        const add = r.table('t').get(0).update({ n: r.row('n').add(1) }, { returnChanges: true });
        const writer = async name => {
          for (let n = 0; !isDone; n++) console.log((await runOnce(connect, add, name + n)).changes[0].new_val.n);
        };
        await Promise.all(['a', 'b', 'c', 'd'].map(writer));"""
    )
    output_of([*TRANSPILE, "write.mts"], programs)
    with closing(Cluster(tmp_path, is_proxied=False)) as cluster:
        with cluster.grow(3).leader().connect() as conn:
            r.table_create("t").run(conn)
            r.table("t").insert({"id": 0, "n": 0}).run(conn)
        command = ["node", "write.mjs", json.dumps([member.process.port for member in cluster.members])]
        with subprocess.Popen(command, cwd=programs, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as node:
            counts = list(islice(node.stdout, 50))
            cluster.leader().kill()
            counts += islice(node.stdout, 200)
            node.stdin.close()
            counts += node.stdout
        assert node.returncode == 0
        total = r.table("t").get(0)["n"].run(cluster.leader().connect())
        assert sorted(map(int, counts)) == list(range(1, total + 1))


def test_reconnect_loop_of_the_manual_stays_correct(programs, tmp_path):  # noqa: F811
    [loop] = [block.code for block in read_blocks("docs/javascript.md") if "function* follow" in block.code]
    (programs / "follow.mts").write_text(
        "import { r, RethinkDBErrorType } from 'rethinkdb-ts';"
        + hastened(loop, ("heartbeat: 10", "heartbeat: 1"), ("60_000", str(SILENCE_S * 1000)))
        + """const [ports, login] = JSON.parse(process.argv[2]);
        let turn = 0;
        const connect = () => r.connect({ host: '127.0.0.1', port: ports[turn++ % ports.length], ...login });
        try {
          for await (const rows of follow(connect, r.table('cards').filter({ open: true })))
            console.log(JSON.stringify([...rows.keys()]));
        } catch (error) {
          console.log(JSON.stringify(String(error.cause ?? error)));
        }"""
    )
    output_of([*TRANSPILE, "follow.mts"], programs)

    def subscribe(ports, **login):
        command = ["node", "follow.mjs", json.dumps([ports, login])]
        with subprocess.Popen(command, cwd=programs, stdout=subprocess.PIPE) as node:
            try:
                for item in map(json.loads, node.stdout):
                    if isinstance(item, str):
                        raise LoopEnded(item)
                    yield item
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
