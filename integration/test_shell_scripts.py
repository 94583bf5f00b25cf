"""A script of `rewinddb shell` or `rewinddb query` runs whole and as written, or is refused."""

import json
from collections import Counter

import pytest
from rethinkdb import r

from integration.cli import run_cli
from integration.random_scripts import PYTHON, ROWS, RandomScript

DUPLICATE = 't.insert({"id": 0})'


@pytest.fixture
def table(conn):
    r.table_create("t", durability="soft").run(conn)
    r.table("t").insert(ROWS).run(conn)
    return r.table("t")


def run_text(server, text, command=("shell",), expect=0):
    return run_cli(*command, "-c", f"127.0.0.1:{server.port}", stdin=f't = r.table("t")\n{text}', expect=expect)


class Refused(BaseException):
    pass


def run_reference(text, table, conn):
    def checked(result):
        if result["errors"]:
            raise r.ReqlError(result["first_error"])

    def refused():
        raise Refused

    try:
        exec(text, {"r": r, "t": table, "conn": conn, "checked": checked, "refused": refused})
    except r.ReqlError:
        return "failed"
    except Refused:
        return "refused"
    return "done"


@pytest.mark.filterwarnings("ignore:invalid escape sequence")
@pytest.mark.parametrize(("command", "seeds"), [(("shell",), range(80)), (("query", "-"), range(80, 160))])
def test_random_scripts_match_plain_python(server, conn, table, command, seeds):
    def take_rows():
        return r.expr([table.order_by("id").coerce_to("array"), table.delete(), table.insert(ROWS)]).run(conn)[0]

    outcomes = Counter()
    for seed in seeds:
        script = RandomScript(PYTHON, seed)
        outcome, expected = run_reference(script.reference, table, conn), take_rows()
        result = run_text(server, script.typed, command, expect=(0, 1, 2))
        code = {"done": 0, "failed": 1, "refused": 1 if command == ("shell",) else 2}[outcome]
        assert (result.exit_code, take_rows()) == (code, expected), f"seed {seed}: {result.stderr}\n{script.typed}"
        outcomes[outcome] += 1
    assert min(outcomes[name] for name in ("done", "failed", "refused")) >= 3, outcomes


STOPPED = {
    "t.delete()\nif": "Line 3 is not valid Python",
    "t.delete()\nreturn": "not valid Python",
    "t.delete()\n  1": "unexpected indent",
    "t.delete()\n\\formt csv": "no command",
    "t.delete()\nprint(\n\\q\n)": "not valid Python",
    't.filter(lambda row: row["n"] > 99 and row["n"] >= 0).delete()': "no truth value",
    't.filter(lambda row: 99 < row["n"] < 200).delete()': "no truth value",
    't.filter(lambda row: any(row["n"] == n for n in [1])).delete()': "no truth value",
    't.update(lambda row: {"n": max(row["n"], 1)})': "no truth value",
    't.filter(lambda row: not isinstance(row["n"], int)).delete()': "cannot inspect",
    """t.update(lambda row: {"n": f"#{row['n']}"})""": "to text",
    't.insert({"id": str(r.uuid())})': "source text",
    't.insert({"id": f"n{t.count()}"})': "source text",
    "def change(row):\n    t.delete()\n    return {}\nt.update(change)": "Line 3: This query would not run",
    'copy = t.insert({"id": 1})\nprint(copy)': "Line 2: The `insert` would not run",
    "(t.get(key).delete() for key in [0])": "generator would not run",
    "t.get(0).delete": "not called",
    "queue = [t.delete()]\nqueue.pop()": "would not run",
    "def go(q):\n    q.run()\n    return q\ngo(t.get(1).delete())": "already run",
    f"result = {DUPLICATE}.run()\nprint(result['inserted'])": "Line 2: 1 write failed",
    f"result = {DUPLICATE}.run()\n\\q": "Duplicate",
    f"result = {DUPLICATE}.run()\ntry:\n    t.delete()\nexcept:\n    pass": "Duplicate",
    f"{DUPLICATE}.run(noreply=True)": "Duplicate",
    f"{DUPLICATE}.run(profile=True)": "Duplicate",
    f"{DUPLICATE}.do(lambda _: t.delete())": "Duplicate",
    f"r.range(2).for_each(lambda _: {DUPLICATE})['inserted']": "Duplicate",
}


def test_mistakes_stop_the_script_before_its_next_write(server, conn, table):
    for text, message in STOPPED.items():
        assert message in run_text(server, f"{text}\nt.delete()", expect=1).stderr, text
        assert table.order_by("id").run(conn) == ROWS, text
    assert "would not run" in run_text(server, "queue = []\nqueue.append(t.delete())", expect=1).stderr


ACCEPTED = {
    f'{DUPLICATE}["errors"]': "1\n",
    f'{DUPLICATE}.do(lambda done: r.branch(done["inserted"] == 1, "new", "old"))': "old\n",
    "r.expr([]).for_each(lambda key: t.get(key).delete()).count()": "0\n",
    "wipe = t.delete()\nif False:\n    wipe.run()": "",
    "for n in (1, 2):\n\n    t.count() + n": "5\n6\n",
    "\\format ndjson\nr.expr([1, 2, 3])[r.expr(1) : r.expr(2)]\nquit\nt.delete()": "2\n",
    'if __name__ == "__main__":\n    print(t.get(0))': "r.table('t').get(0)\n",
}


def test_deliberate_scripts_are_not_refused(server, conn, table):
    for text, output in ACCEPTED.items():
        assert run_text(server, text).stdout == output
    assert table.order_by("id").run(conn) == ROWS


def test_margin_leaves_strings_alone(server):
    query = ("query", "-c", f"127.0.0.1:{server.port}", "--json")
    assert json.loads(run_cli(*query, '\n  a = """x\n  y"""\n  a').stdout) == "x\n  y"
    run_cli(*query, "  a = 1\na", expect=2)
