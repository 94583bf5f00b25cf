"""A write obeys the hook that its table has at the write's place in the log."""

from concurrent.futures import ThreadPoolExecutor
from threading import Event

import pytest
from rethinkdb import errors, r

from integration.kit.waiting import wait_until

TABLE = r.table("t")
SLOW = r.range(20_000).sum()
WRITES = {
    "insert": lambda: TABLE.insert({"n": 1}),
    "batch": lambda: TABLE.insert([{"n": 1}] * 5),
    "update": lambda: TABLE.get("one").update({"n": r.row["n"] + 1}),
    "slow update": lambda: TABLE.get("slow").update({"n": r.row["n"] + 1, "sum": SLOW}),
    "large rows": lambda: TABLE.get_all("large 1", "large 2").update({"n": r.row["n"] + 1}),
}


@pytest.mark.parametrize("options", [{}, {"atomic": True}], ids=["plain", "atomic"])
def test_no_write_passes_an_acknowledged_hook_and_none_breaks_at_its_removal(start, options):
    server, is_over, failures = start(), Event(), set()

    def write(query):
        with server.connect() as conn:
            while not is_over.is_set():
                try:
                    failures.add(query().run(conn, **options).get("first_error"))
                except errors.ReqlRuntimeError as error:
                    failures.add(error.message)

    with server.connect() as conn, ThreadPoolExecutor(len(WRITES)) as pool:
        r.table_create("t").run(conn)
        TABLE.insert([{"id": key, "n": 0} for key in ("one", "slow")]).run(conn)
        TABLE.insert([{"id": f"large {n}", "n": 0, "text": "x" * 600_000} for n in (1, 2)]).run(conn)
        writers = [pool.submit(write, query) for query in WRITES.values()]
        try:
            for _ in range(15):
                TABLE.set_write_hook(lambda context, old, new: r.error("closed")).run(conn)
                closed = TABLE.sum("n").run(conn)
                r.expr([SLOW] * 5).run(conn)
                TABLE.sync().run(conn)
                assert TABLE.sum("n").run(conn) == closed
                TABLE.set_write_hook(None).run(conn)
                wait_until(lambda closed=closed: TABLE.sum("n").run(conn) > closed + 10)
        finally:
            is_over.set()
        for writer in writers:
            writer.result()
    assert failures > {None} and all("closed" in text for text in failures - {None}), failures
