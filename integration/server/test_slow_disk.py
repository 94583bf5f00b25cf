"""While the disk does not answer, only the queries that need it wait."""

import os
from concurrent.futures import ThreadPoolExecutor

import pytest
from rethinkdb import r

from integration.kit.faults.slow_disk import SlowDisk
from integration.kit.vaults import SYSTEM
from integration.kit.waiting import wait_until

pytestmark = [pytest.mark.needs("cc"), pytest.mark.not_deployed("it is about the disk of one server")]

TABLE = r.table("docs")
COLD = [
    (TABLE.get(500)["id"], 500),
    (TABLE.get_all(700, index="copy").sum("id"), 700),
    (TABLE.between(900, 1100).sum("id"), sum(range(900, 1100))),
    (TABLE.get(1300).update({"n": 1})["replaced"], 1),
    (TABLE.insert([{"id": key} for key in range(1500, 1900, 50)])["errors"], 8),
]


def test_cached_queries_are_answered_while_others_wait_for_the_disk(start, tmp_path):
    settings = tmp_path / "settings.yaml"
    settings.write_text("checkpoints: {disk_percent: 0}\nstorage: {flush_interval_ms: 600000}\n")
    flags = ("--config", str(settings), "--readers", "0")
    server = start(*flags)
    with server.connect() as conn:
        r.table_create("docs").run(conn)
        TABLE.index_create("copy").run(conn)
        TABLE.index_wait().run(conn)
        TABLE.insert(r.range(2000).map(lambda key: {"id": key, "copy": key, "text": "x" * 1000})).run(conn)
    server.stop()

    disk = SlowDisk(tmp_path)
    disk.set_latency(1)
    server = start(*flags, environment={**os.environ, **disk.environment})

    def run(query):
        with server.connect() as own:
            return query.run(own)

    with server.connect() as conn, ThreadPoolExecutor(len(COLD)) as clients:
        cached = TABLE.between(100, 103).sum("id")
        assert cached.run(conn) == 303
        disk.pause()
        try:
            waiting = [clients.submit(run, query) for query, _ in COLD]
            wait_until(lambda: SYSTEM.table("jobs").filter({"type": "query"}).count().run(conn) > len(COLD))
            assert cached.run(conn) == 303
            assert TABLE.get(101).update({"n": 1}).run(conn)["replaced"] == 1
            assert not any(future.done() for future in waiting)
        finally:
            disk.set_latency(0)
        assert [future.result() for future in waiting] == [result for _, result in COLD]
