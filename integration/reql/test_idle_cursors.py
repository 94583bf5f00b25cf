"""A cursor keeps its state without a timer. Only a shortage or a purge ends it, and the longest idle one first."""

import json
import os
from contextlib import closing

import psutil
import pytest
from rethinkdb import errors, r

from integration.kit.bursts import watching
from integration.kit.faults.small_disk import SmallDisk
from integration.kit.raw_driver import CONTINUE, RawDriver, encode
from integration.kit.readers import BY_READERS, wait_for_readers
from integration.kit.vaults import SYSTEM, done
from integration.kit.waiting import wait_until

pytestmark = pytest.mark.not_deployed("it is about the resources of one server")

TABLE = r.table("t")
ROWS = 6200
LIMIT_BYTES = 256 << 20
PLACES = {"server": (("--readers", "0"), {}), "reader": (("--readers", "1"), {"command": BY_READERS})}


def fill(conn, version):
    """Replaces all rows, which are 4 MB and do not compress well."""
    rows = r.range(ROWS).map(lambda key: {"id": key, "version": version, "text": os.urandom(300).hex()})
    TABLE.insert(rows.merge(lambda row: {"noise": r.uuid()}), conflict="replace").run(conn, durability="soft")


class SlowCursor:
    """Unlike a driver's cursor, it requests a batch only when it is told to."""

    def __init__(self, driver, token, query):
        self._driver, self._token = driver, token
        self.rows, self.error, self.is_done = [], "", False
        self._ask(encode(query, max_batch_rows=100, first_batch_scaledown_factor=1, max_batch_seconds=600))

    def _ask(self, body):
        response = json.loads(self._driver.ask(body, self._token))
        self.is_done = response["t"] != 3
        if "e" in response:
            self.error = response["r"][0]
        else:
            self.rows += response["r"]

    def read_batch(self):
        self._ask(CONTINUE)

    def finish(self):
        while not self.is_done:
            self.read_batch()
        return self.error or {row["version"] for row in self.rows}


def test_slow_cursor_outlives_abandoned_ones_within_the_memory_limit(start, tmp_path):
    """Each step stands for a minute, in which ten cursors are abandoned, and the memtables are replaced."""
    settings = tmp_path / "settings.yaml"
    settings.write_text(f"limits: {{memory_bytes: {LIMIT_BYTES}}}\nstorage: {{cache_bytes: {32 << 20}}}\n")
    server = start("--config", str(settings), "--readers", "0")
    with server.connect() as conn, closing(RawDriver(server.port)) as driver, watching(server.pid) as peaks:
        r.table_create("t").run(conn)
        fill(conn, 0)
        slow, abandoned = SlowCursor(driver, 1, TABLE), []
        for minute in range(1, 61):
            abandoned += [SlowCursor(driver, 100 * minute + number, TABLE) for number in range(10)]
            fill(conn, minute)
            slow.read_batch()
        assert (slow.finish(), len(slow.rows)) == ({0}, ROWS)
        assert "memory limit" in abandoned[0].finish()
        assert abandoned[-1].finish() == {59}
    assert peaks.server_bytes < 1.05 * LIMIT_BYTES


@pytest.mark.parametrize("short", [(0, 3), (997, 1000)], ids=["short rows first", "short rows last"])
def test_limit_holds_for_cursors_with_uneven_rows(start, tmp_path, short):
    settings = tmp_path / "settings.yaml"
    settings.write_text(f"limits: {{memory_bytes: {LIMIT_BYTES}}}\nstorage: {{cache_bytes: {32 << 20}}}\n")
    server = start("--config", str(settings), "--readers", "0")
    with server.connect() as conn, closing(RawDriver(server.port)) as driver:
        r.table_create("t").run(conn)
        TABLE.insert([{"id": n, "text": "" if n in range(*short) else "x" * 4000} for n in range(1000)]).run(conn)
        query = r.do(
            TABLE.order_by(index="id").coerce_to("array"),
            lambda rows: r.range(1000).map(lambda n: {"version": rows[n]["id"]}),
        )
        cursors = [SlowCursor(driver, token, query) for token in range(1, 130)]
        memory_info = psutil.Process(server.pid).memory_info
        wait_until(lambda: (memory := memory_info()).rss - memory.shared < LIMIT_BYTES)
        assert "memory limit" in cursors[0].finish()


@pytest.mark.needs("mounts")
def test_low_disk_ends_the_longest_idle_cursor_before_it_costs_history(start, tmp_path):
    with closing(SmallDisk(tmp_path / "disk", 600)) as disk:
        server = start(
            "--readers", "0", "--cache-bytes", str(16 << 20), data_dir=disk.folder / "d", command=disk.server
        )
        with server.connect() as conn, closing(RawDriver(server.port)) as driver:
            r.table_create("t").run(conn)
            cursors = []
            for version in range(40):
                TABLE.insert(noise(version), conflict="replace").run(conn, durability="soft")
                cursors.append(SlowCursor(driver, version + 1, TABLE))
            cursors[0].read_batch()
            assert "idle cursor" not in server.output
            disk.fill(leave_bytes=150_000_000)
            wait_until(lambda: "because the server is short of disk space" in server.output)
            assert "short of disk space" in cursors[1].finish()
            assert (cursors[0].finish(), cursors[-1].finish()) == ({0}, {39})
            assert "disk_nearly_full" not in SYSTEM.table("current_issues")["type"].run(conn)
        server.kill()


def noise(version):
    return [{"id": key, "version": version, "text": os.urandom(2000).hex()} for key in range(1000)]


@pytest.mark.own_placement
@pytest.mark.parametrize("place", PLACES)
def test_purge_ends_idle_cursors_and_unread_feeds(start, place):
    flags, options = PLACES[place]
    server = start(*flags, **options)
    with server.connect() as conn:
        r.table_create("t").run(conn)
        r.table_create("customers").run(conn)
        r.table("customers").insert({"id": 1}).run(conn)
        fill(conn, 0)
    server.stop()  # the rows are now in files
    server = start(*flags, **options)
    if place == "reader":
        wait_for_readers(server, 1)
    with server.connect() as conn:
        cursor, feed = TABLE.run(conn), TABLE.changes(include_initial=True).run(conn)
        done(conn, "erasures", table="test.customers", keys=[1], purge=True)
        for rows in (cursor, feed):
            with pytest.raises(errors.ReqlOpFailedError, match="a purge has to delete the files"):
                list(rows)
        assert len(list(TABLE.run(conn))) == ROWS
