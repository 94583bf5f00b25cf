"""Expensive queries neither crash the server nor starve a client that keeps reading one row."""

import resource
import threading
import time

import pytest
from rethinkdb import errors, r

from integration.kit.raw_driver import encode


class PointReader:
    """Reads one row in a loop. `longest_s` is the highest latency."""

    def __init__(self, server):
        self.longest_s = 0.0
        self._stop = threading.Event()
        self._thread = threading.Thread(target=self._read, args=(server.connect(),), daemon=True)
        self._thread.start()

    def _read(self, conn):
        while not self._stop.is_set():
            began = time.monotonic()
            r.table("t").get(1).run(conn)
            self.longest_s = max(self.longest_s, time.monotonic() - began)

    def stop(self):
        self._stop.set()
        self._thread.join(60)
        assert not self._thread.is_alive(), "the server does not answer"


def doubled(times):
    return r.range(times).fold(1, lambda value, _: [value, value])


EXPENSIVE = {
    "exponential serialization": doubled(40),
    "exponential comparison": doubled(40) == doubled(40),
    "an array of one array": r.range(30_000)
    .coerce_to("array")
    .do(lambda a: r.range(30_000).map(lambda _: a).coerce_to("array")),
    "a string that doubles": r.range(40).fold("0123456789", lambda value, _: value + value),
    "a pattern of many groups": r.expr("aaa").match("(a|b)?" * 50_000),
    "an expensive search": r.expr("a" * 1_000_000).match("(a?){1000}" * 20 + "b"),
}


@pytest.mark.not_deployed("it stops its server")
def test_expensive_queries_fail_and_others_are_served(start):
    server = start()
    conn = server.connect()
    r.table_create("t").run(conn)
    r.table("t").insert({"id": 1}).run(conn)
    reader = PointReader(server)
    for name, query in EXPENSIVE.items():
        with pytest.raises(errors.ReqlResourceLimitError):
            print(name, str(query.run(conn))[:100])  # noqa: T201
    reader.stop()
    assert reader.longest_s < 20  # one CPU second, with a margin for a loaded machine
    assert server.is_running


def test_large_pattern_searches_a_long_text_that_needs_one_pass(conn):
    """Also within an update, which then has to wait for a thread."""
    article, pattern = "größer als ein Haus " * 5000 + "Donaudampfschifffahrt", r"\pL{15,40}"
    r.table_create("articles").run(conn)
    r.table("articles").insert({"id": 1, "text": article}).run(conn)
    row = r.table("articles").get(1)
    assert row.update({"word": r.row["text"].match(pattern)["str"]}).run(conn)["replaced"] == 1
    assert row["word"].run(conn) == "Donaudampfschifffahrt"


@pytest.mark.not_deployed("it limits the memory of one server")
def test_queries_that_exhaust_memory_are_aborted(start):
    """The process is limited to 700 MB, and each of three queries needs that much."""
    server = start(limit=lambda: resource.setrlimit(resource.RLIMIT_DATA, (700 << 20, 700 << 20)))
    conn = server.connect()
    r.table_create("t").run(conn)
    r.table("t").insert({"id": 1}).run(conn)
    query = r.range(3_000_000).map(lambda n: {"n": n, "text": n.coerce_to("string")}).order_by("text").count()
    outcomes = []

    def run():
        try:
            outcomes.append(query.run(server.connect(), array_limit=10_000_000))
        except errors.ReqlResourceLimitError as error:
            outcomes.append(error.message)

    clients = [threading.Thread(target=run, daemon=True) for _ in range(3)]
    for client in clients:
        client.start()
    for client in clients:
        client.join(120)
    assert len(outcomes) == 3
    assert any("limits.memory_bytes" in str(outcome) for outcome in outcomes)
    assert r.table("t").get(1).run(conn) == {"id": 1}
    assert 'r.range(...).map(x => {...}).order_by(...).count() (user "admin" from 127.0.0.1:' in server.output


def test_query_size_limit_matches_rethinkdb(start):
    conn = start().connect()
    envelope = len(encode(""))
    with pytest.raises(errors.ReqlDriverError, match=r"Query size \(134217728\) greater than maximum \(134217727\)"):
        r.expr("x" * ((1 << 27) - envelope)).run(conn)


@pytest.mark.not_deployed("it stops its server")
def test_slow_queries_are_logged_without_their_data(start, tmp_path):
    settings = tmp_path / "settings.yaml"
    settings.write_text("logging: {slow_query_ms: 50}")
    server = start("--config", str(settings))
    conn = server.connect()
    r.expr("secret").do(lambda _: r.range(1_000_000).map(lambda n: n + 1).sum()).run(conn)
    r.expr("secret").run(conn)
    server.stop()
    slow = [line for line in server.lines if "slow query" in line]
    assert len(slow) == 1
    assert "r.range(...).map(x => x.add(...)).sum()" in slow[0]
    assert "secret" not in server.output
