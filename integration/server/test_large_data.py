"""Work whose duration follows the data: scans over deleted rows, batches on a busy CPU, and a new member's catch-up."""

import os
import sys
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from secrets import token_hex, token_urlsafe
from threading import Event

import pytest
import yaml
from rethinkdb import r

from integration.kit.clusters import Cluster, Member
from integration.kit.faults.altered_server import IMPATIENT
from integration.kit.faults.narrow_link import NarrowLink
from integration.kit.faults.slow_disk import SlowDisk
from integration.kit.waiting import wait_until

T, OTHER = r.table("t"), r.table("other")
ROWS = 6000
KEPT = list(range(500, ROWS, 1000))


@pytest.mark.parametrize("options", [{}, {"atomic": True}], ids=["plain", "atomic"])
def test_reads_over_deleted_rows_are_right_while_the_table_is_written(start, options):
    server = start("--readers", "0")
    conn, is_over = server.connect(), Event()
    r.table_create("t").run(conn)
    T.index_create("group").run(conn)
    T.index_wait().run(conn)

    def write():
        """Moves the row -1 between the groups, so that it must never appear under the wrong one."""
        with server.connect() as own:
            while not is_over.is_set():
                T.get(-1).replace(lambda row: {"id": -1, "group": 1 - row["group"].default(0)}).run(own)

    reads = (
        (T.between(0, r.maxval).order_by(index="id")["id"].coerce_to("array"), KEPT),
        (T.order_by(index=r.desc("id")).limit(2)["id"].coerce_to("array"), KEPT[:-3:-1]),
        (T.get_all(0, index="group").filter(r.row["id"].ge(0) | r.row["group"].ne(0)).count(), len(KEPT)),
        (T.get_all(1, index="group")["group"].contains(0), False),
        (T.filter({"group": 0}).filter(r.row["id"] > 0).order_by("id")["id"], KEPT),
    )
    with ThreadPoolExecutor() as threads:
        writing = threads.submit(write)
        try:
            for query, expected in reads:  # each time with tombstones that no scan has passed
                T.insert(r.range(ROWS).map(lambda n: {"id": n, "group": n % 2}), conflict="replace").run(conn)
                T.between(0, r.maxval).filter(r.row["id"] % 1000 != 500).delete().run(conn)
                assert query.run(conn, **options) == expected
        finally:
            is_over.set()
        writing.result()


def test_index_is_built_over_deleted_rows(conn):
    table = r.table(r.table_create(token_hex(4))["config_changes"][0]["new_val"]["name"].run(conn))
    table.insert(r.range(4 * ROWS).map(lambda n: {"id": n, "copy": n})).run(conn)
    table.filter(r.row["id"] % 200 != 0).delete().run(conn)  # leaves more gaps than the storage remembers
    table.index_create("copy").run(conn)
    table.index_wait().run(conn)
    assert list(table.order_by(index="copy")["id"].run(conn)) == list(range(0, 4 * ROWS, 200))


@pytest.mark.needs("cc")
@pytest.mark.not_deployed("it needs a link and a disk of its own")
def test_new_member_needs_one_snapshot_although_its_check_and_its_backlog_outlast_the_timeouts(tmp_path):
    log = {"segment_bytes": 1 << 20, "retain_bytes": 0, "catch_up_bytes": 0}
    settings = {"log": log, "checkpoints": {"disk_percent": 0}, "storage": {"flush_interval_ms": 1000}}
    (config := tmp_path / "settings.yaml").write_text(yaml.safe_dump(settings))
    command, is_over = (sys.executable, "-m", "integration.kit.faults.altered_server", IMPATIENT), Event()
    disk = SlowDisk(tmp_path)
    disk.set_latency(15)
    with closing(Cluster(tmp_path, "--config", str(config), is_proxied=False, commands=[command])) as cluster:
        leader = cluster.add()
        conn = leader.connect()
        r.expr([r.table_create("t"), r.table_create("other")]).run(conn)
        for _ in range(4):
            T.insert([{"text": token_hex(10_000)} for _ in range(60)]).run(conn)
        wait_until(lambda: leader.first_indexes()[0] > 1, "the release of the log")

        def write():
            with leader.connect() as own:
                while not is_over.wait(0.05):
                    OTHER.insert({"id": 0, "text": token_urlsafe(45_000)}, conflict="replace").run(own)

        cluster.members.append(new := Member(cluster, "new"))
        with closing(NarrowLink(new.cluster_port, 2e6)) as link, ThreadPoolExecutor() as threads:
            new.proxy_port, token, writing = link.port, cluster.invite(learner=True), threads.submit(write)
            try:
                new.start("--join", token, environment={**os.environ, **disk.environment})
                disk.set_latency(0)
                wait_until(lambda: cluster.row_of("new")["lag_entries"] in range(5), "the catch-up", pause_s=0.2)
            finally:
                is_over.set()
            writing.result()
            assert T.count().run(new.connect(), read_mode="outdated") == 240
        assert leader.process.output.count("sends a snapshot") == 1
