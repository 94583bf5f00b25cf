"""Every write query that a masking file builds is collected, or the file is refused with the line."""

import json
import socket

import pytest
from rethinkdb import r
from rethinkdb.errors import ReqlDriverError

from rewinddb.cli.prepare_file import load_prepare_file
from rewinddb.model.errors import BadSetting

PREAMBLE = 'a, b = r.table("a"), r.table("b")\n'


@pytest.fixture
def read(tmp_path):
    def read(text):
        (tmp_path / "mask.py").write_text(PREAMBLE + text)
        return json.loads(load_prepare_file(tmp_path / "mask.py"))

    return read


@pytest.mark.parametrize(
    ("text", "lines"),
    [
        ("a.delete()\nb.delete()", (2, 3)),
        ("a.delete(),\nb.delete(),", (2, 3)),
        ("[\na.delete(),\n[b.delete()],\n]", (3, 4)),
        ("[table.delete() for table in (a, b)]", (2, 2)),
        ("(table.delete() for table in (a, b))", (2, 2)),
        ("map(lambda table: table.delete(), (a, b))", (2, 2)),
        ("{1: a.delete(), 2: b.delete()}", (2, 2)),
        ("queries = [a.delete(), b.delete()]\nfor query in queries:\n    query", (4, 4)),
        ("def mask(table):\n    return table.delete()\nmask(a)\nmask(b)", (4, 5)),
        ("conn = r.connect()\na.delete()\nb.delete()\nconn.close()", (3, 4)),
    ],
)
def test_queries_are_collected_in_order(read, text, lines):
    expected = [[f"mask.py:{line}", [54, [[15, [name]]]]] for line, name in zip(lines, "ab", strict=True)]
    assert read(text) == expected


def test_write_nested_in_a_statement_is_collected_once(read):
    assert len(read("first = a.delete()\nr.expr({'x': first}).do(lambda _: b.delete())")) == 1


@pytest.mark.parametrize(
    "text",
    [
        "query = a.delete()",
        "queries = [a.update({'x': 1})]",
        "queries = (table.delete() for table in [a])",
        "print(a.insert({}), end='')",
        "_ = r.table_drop('a')",
        "a.delete() and b.delete()",
        "a.delete",
        "raise SystemExit(0)",
        "a.delete().run(conn)",
        "a.delete(",
    ],
)
def test_write_that_would_not_run_is_refused_with_its_line(read, text):
    with pytest.raises(BadSetting, match=r"^mask\.py:3:"):
        read("b.delete()\n" + text)


@pytest.mark.parametrize(
    "text",
    [
        "pass\na.delete().run(conn)",
        "conn.repl()\na.delete().run()",
        "pass\nconn._start(a.delete())",
        "try:\n    a.delete().run(conn)\nexcept BaseException:\n    b.delete()",
        "from concurrent.futures import ThreadPoolExecutor as Pool\n"
        "with Pool() as pool: pool.submit(lambda: a.count().run(conn))\nb.delete()",
    ],
)
def test_run_is_refused_before_anything_is_sent(read, text):
    with socket.create_server(("127.0.0.1", 0)) as server:
        with pytest.raises(BadSetting, match=r"^mask\.py:4: `\.run"):
            read(f"conn = r.connect('127.0.0.1', {server.getsockname()[1]}, timeout=1)\n{text}")
        server.setblocking(False)  # noqa: FBT003
        with pytest.raises(BlockingIOError):
            server.accept()
    r.ast.Repl.clear()
    with pytest.raises(ReqlDriverError):  # the driver's own `run` is back
        r.expr(1).run()
