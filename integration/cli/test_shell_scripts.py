"""A script of `rewinddb shell` or `rewinddb query` runs whole and as written, or is refused."""

import json
from collections import Counter
from contextlib import closing
from textwrap import indent

import pytest
from rethinkdb import r

from integration.kit.cli import run_cli
from integration.kit.random_scripts import PYTHON, ROWS, RandomScript
from rewinddb.cli.querying.query_session import QuerySession
from rewinddb.cli.querying.scripts.runner import Script
from rewinddb.dump.driver_client import ConnectionParams
from rewinddb.model.errors import BadSetting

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


DRY_RUN = "def apply(q):\n    return q if True else q.run()\n"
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
    "empty = t.is_empty()\nif empty:\n    pass": "no truth value",
    "if r.expr(False):\n    pass": "no truth value",
    'where = None\nfor n in (0, 3):\n    where = where or r.row["n"] == n': "no truth value",
    "row = t.get(1)\nif row is not None:\n    pass": "`is` would test the ReQL term",
    'count = t.count()\nt.insert({"id": f"n{count}"})': "source text",
    't.filter(lambda row: not isinstance(row["n"], int)).delete()': "`isinstance` would test the ReQL term",
    'tables = {"a": t}\nif tables["a"].get(1) is None:\n    pass': "`is` would test the ReQL term",
    'def has(row):\n    x = row["x"]\n    return x is not None\nt.filter(has).delete()': "Line 4: `is` would",
    """t.update(lambda row: {"n": f"#{row['n']}"})""": "source text",
    't.update({"n": "#%s" % r.row["n"]})': "source text",
    't.update(lambda row: {"n": "".join(map(str, [row["n"] + 1]))})': "source text",
    't.insert({"id": str(r.uuid())})': "source text",
    't.insert({"id": "n{}".format(t.count())})': "source text",
    "def change(row):\n    t.delete()\n    return {}\nt.update(change)": "Line 3: This query would not run",
    "(t.get(key).delete() for key in [0])": "generator would not run",
    "t.get(0).delete": "not called",
    "def wipe():\n    return t.delete()\nwipe()": "never sent: `delete` in line 3",
    '{"a": t.delete()}.get("a")': "never sent",
    f"{DRY_RUN}apply(t.delete())['deleted']": "never sent",
    f"result = {DUPLICATE}.run()": "Line 2: 1 write failed",
    f"result = {DUPLICATE}.run()\nresult = t.delete().run()\nprint(result)": "Line 2: 1 write failed",
    f"def put():\n    result = {DUPLICATE}.run()\nput()\nresult = 1\nprint(result)": "Line 3: 1 write failed",
    f"def put():\n    return {DUPLICATE}.run()\nput()": "Duplicate",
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


def test_mistakes_in_a_branch_are_refused_when_they_are_reached(server, conn, table):
    for text, message in STOPPED.items():
        if any(words in message for words in ("truth value", "would test", "source text")):
            assert message in run_text(server, f"if True:\n{indent(text, '  ')}\nt.delete()", expect=1).stderr, text
    assert table.order_by("id").run(conn) == ROWS


def test_refusal_says_how_many_writes_have_run(server, conn, table):
    start = "t.get(0).delete()\nt.count()\nt.get(3).delete().run()\n"
    assert "already run 2 writes" in run_text(server, f"{start}row = t.get(0)\nrow is None", expect=1).stderr
    assert table.count().run(conn) == 2


def test_inputs_of_a_prompt_share_functions_and_writes(server, conn, table):
    with closing(QuerySession(ConnectionParams(host="127.0.0.1", port=server.port), "test", {})) as session:

        def enter(text):
            Script(session, lambda value: None, is_shell=True).run(text)

        enter('def remove(key):\n    return [r.table("t").get(key).delete()]')
        with pytest.raises(BadSetting, match="never sent"):
            enter("later = remove(0)")
        enter("r.expr(later)")
    assert table.order_by("id").run(conn) == ROWS[1:]


ACCEPTED = {
    f'{DUPLICATE}["errors"]': "1\n",
    f'{DUPLICATE}["inserted"].run()': "0\n",
    f'{DUPLICATE}.do(lambda done: r.branch(done["inserted"] == 1, "new", "old"))': "old\n",
    f'result = {DUPLICATE}.run()\nt.get(1).delete()["skipped"]\n"{{errors}}".format(**result)': "1\n1\n",
    f"def put():\n    x = {DUPLICATE}.run()\n    print(x['inserted'])\n    return x\nif True:\n    put()": "0\n",
    "r.expr([]).for_each(lambda key: t.get(key).delete()).count()": "0\n",
    "for n in (1, 2):\n\n    t.count() + n": "5\n6\n",
    "\\format ndjson\nr.expr([1, 2, 3])[r.expr(1) : r.expr(2)]\nquit\nt.delete()": "2\n",
    'if __name__ == "__main__":\n    print(t)': "r.table('t')\n",
    'def rows(where):\n    return t.filter(where) if where is not None else t\nrows(r.row["n"] > 3).count()': "2\n",
    'def top(table, key):\n    return (table or t).order_by(key or "id")[0]["id"]\ntop(t, r.desc("n"))': "9\n",
    'exec("key = 3")\nt.get(key)["n"]': "3\n",
}


def test_deliberate_scripts_are_not_refused(server, conn, table):
    for text, output in ACCEPTED.items():
        result = run_text(server, text)
        assert (result.stdout, result.stderr) == (output, ""), text
    assert table.order_by("id").run(conn) == ROWS


SKIPPED = {
    "w = t.delete()\nw": "`delete` in line 2.",
    "w = t.delete()\nw['deleted']": "`delete` in line 2.",
    f"{DRY_RUN}result = apply(t.delete())\nresult": "`delete` in line 4.",
    f"{DRY_RUN}for key in (0, 3):\n    apply(t.get(key).delete())": "`delete` in line 5.",
    "for key in (0, 3):\n    q = t.get(key).delete()\n    q if True else q.run()": "`delete` in line 3.",
    "[q.run() if False else q for q in [t.delete()]]": "`delete` in line 2.",
    "def go(q):\n    q.run()\nt.delete() if True else go(t.delete())": "`delete` in line 4.",
    f"{DRY_RUN}def wipe():\n    return apply(t.delete())\nwipe()": "`delete` in line 5.",
    "plan = []\ndef add(q):\n    plan.append(q)\n    return q\nif True:\n    add(t.delete())": "`delete` in line 7.",
    "def wipe():\n    if True:\n        return t.delete()\n    t.delete().run()\nwipe()": "`delete` in line 4.",
    "def wipe():\n    if False:\n        t.delete().run()\n    return t.delete()\nwipe()": "`delete` in line 5.",
    "queue = [t.delete(), r.table_drop('t')]\nqueue.pop()": "`delete` in line 2, `table_drop` in line 2.",
    "print(f'would run {t.delete()}')\nraise SystemExit": "`delete` in line 2.",
}


@pytest.mark.parametrize("command", [("shell",), ("query", "-")])
def test_write_that_is_never_sent_is_an_error(server, conn, table, command):
    for text, writes in SKIPPED.items():
        assert f"never sent: {writes}" in run_text(server, text, command, expect=(1, 2)).stderr, text
    assert table.order_by("id").run(conn) == ROWS


def test_queued_writes_may_be_sent_later(server, conn, table):
    text = "plan = []\ndef add(q):\n    plan.append(q)\n    return q\n"
    text += "add(t.get(0).delete())\nadd(t.get(3).delete())\n"
    run_text(server, f"{text}t.get(6).delete()\nfor write in plan:\n    write.run()")
    assert list(table["id"].run(conn)) == [9]


def test_query_may_start_from_a_call_and_stand_in_a_list(server, conn, table):
    run_text(server, "row = lambda key: t.get(key)\n[row(key).delete() for key in (0, 3)]\n{'a': (row(6).delete(),)}")
    assert list(table["id"].run(conn)) == [9]


def test_margin_leaves_strings_alone(server):
    query = ("query", "-c", f"127.0.0.1:{server.port}", "--json")
    assert json.loads(run_cli(*query, '\n  a = """x\n  y"""\n  a').stdout) == "x\n  y"
    run_cli(*query, "  a = 1\na", expect=2)
