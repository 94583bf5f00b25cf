"""A table fills the disk, and the operator follows "The disk is full" in the troubleshooting page."""

import os
import re
import threading
from collections import Counter
from contextlib import closing, contextmanager, suppress
from itertools import count
from pathlib import Path
from statistics import median

import pytest
from rethinkdb import errors, r

from integration.kit.clusters import Cluster
from integration.kit.vaults import add_vault, done, job, restored_server, shipped
from integration.kit.waiting import wait_until
from rewinddb.backup.service import kept_tables
from rewinddb.server.data.disk_space import Levels
from rewinddb.server.data.scratch_files import SCRATCH_DIR

pytestmark = [pytest.mark.not_deployed("it needs disks of its own"), pytest.mark.needs("mounts")]

DISK_MIB = 160
BATCH_BYTES = 400_000
EVENTS, ORDERS = r.table("events"), r.table("orders")
FULL_DISKS = r.db("rethinkdb").table("current_issues").filter({"type": "disk_full"})


def text(rng, size):
    return rng.randbytes(size // 2).hex()


def appended_rows(conn, rng):
    size = rng.choice((5000, 50_000))
    for batch in count():
        yield EVENTS.insert([{"id": [batch, at], "text": text(rng, size)} for at in range(BATCH_BYTES // size)])


def indexed_rows(conn, rng):
    """With random keys, each compaction rewrites files of all levels."""
    EVENTS.index_create("key").run(conn)
    while True:
        yield EVENTS.insert([{"key": text(rng, 400), "text": text(rng, 3600)} for _ in range(BATCH_BYTES // 4000)])


def growing_rows(conn, rng):
    for batch in count():
        size = 1000 + 200 * batch
        rows = [{"id": rng.randrange(4000), "text": text(rng, size)} for _ in range(BATCH_BYTES // size)]
        yield EVENTS.insert(rows, conflict="replace")


def index_build(conn, rng):
    """Index entries take space without any log."""
    for _ in range(25):
        yield EVENTS.insert([{"text": text(rng, 800)} for _ in range(BATCH_BYTES // 800)])
    for number in range(10):
        parts = r.range(8).coerce_to("array")
        EVENTS.index_create(f"i{number}", lambda row: parts.map(lambda at: row["text"].slice(at)), multi=True).run(conn)  # noqa: B023
    wait_until(lambda: FULL_DISKS.count().run(conn), "a full disk")
    while True:  # in the indexed field, one batch would make entries of twice the size of the reserve
        yield EVENTS.insert([{"note": text(rng, 5000)} for _ in range(BATCH_BYTES // 5000)])


def after_a_large_drop(conn, rng):
    """The server keeps the rows of that table for an undrop, until it needs their space."""
    r.table_create("old").run(conn)
    for _ in range(kept_tables.MIN_BYTES // BATCH_BYTES + 5):
        yield r.table("old").insert([{"text": text(rng, BATCH_BYTES // 8)} for _ in range(8)])
    r.table_drop("old").run(conn)
    yield from appended_rows(conn, rng)


def free_bytes(member):
    """Includes what only the history or a running backup keeps, since writes may borrow that from the reserve."""
    size, links = 0, Counter()
    for folder in ("checkpoints", SCRATCH_DIR):
        for parent, _, names in os.walk(member.disk.visible(member.folder / folder)):  # noqa: TID251
            for name in names:
                with suppress(FileNotFoundError):
                    status = Path(parent, name).stat()
                    links[status.st_ino] += 1
                    size += status.st_size if links[status.st_ino] == status.st_nlink else 0
    disk = os.statvfs(member.disk.visible(member.disk.folder))
    return size + disk.f_bavail * disk.f_frsize


@contextmanager
def least_free_bytes(members):
    """Yields a list of the least free space that each of the disks has had."""
    least, is_over = [DISK_MIB << 20] * len(members), threading.Event()

    def watch():
        while not is_over.wait(0.01):
            least[:] = map(min, least, map(free_bytes, members), strict=True)

    thread = threading.Thread(target=watch)
    thread.start()
    try:
        yield least
    finally:
        is_over.set()
        thread.join()


def fill(conn, rng, way):
    """Writes until the disk stays full. Returns the acknowledged orders, which take up to a quarter of the bytes."""
    # With more of them, the disk may lack the room to rewrite the files that they share with the dropped table.
    # After a large drop, a member may have had no room for compactions, so all orders must fit in its reserve.
    order_divisor = 18 if way is after_a_large_drop else 3
    max_refusals = 30 if way is after_a_large_drop else 6  # an accident's table is released only if the shortage lasts
    orders, order_bytes, refusals = {}, rng.choice((100, BATCH_BYTES // order_divisor)), 0
    for write in way(conn, rng):
        order = {"id": text(rng, 16), "text": text(rng, order_bytes)}
        try:
            assert not write.run(conn, durability=rng.choice(("hard", "soft")))["errors"]
            assert ORDERS.insert(order).run(conn)["inserted"] == 1
        except errors.ReqlOpFailedError as error:
            assert "is full" in error.message and "drop a table" in error.message
            if (refusals := refusals + 1) == max_refusals:
                return orders
            threading.Event().wait(0.5)
        else:
            orders[order["id"]], refusals = order, 0
    raise AssertionError("the disk took everything")


def stored_orders(conn, **options):
    return {row["id"]: row for row in ORDERS.run(conn, **options)}


@pytest.mark.parametrize(
    ("way", "size", "has_vault"),
    [
        (appended_rows, 3, False),
        (indexed_rows, 1, True),
        *(
            pytest.param(*case, marks=pytest.mark.extended)
            for case in (
                (appended_rows, 1, False),
                (appended_rows, 1, True),
                (indexed_rows, 3, True),
                (growing_rows, 1, False),
                (growing_rows, 3, True),
                (index_build, 1, False),
                (index_build, 1, True),
                (after_a_large_drop, 1, False),
                (after_a_large_drop, 3, True),
            )
        ),
    ],
)
def test_dropping_a_table_ends_a_full_disk(tmp_path, rng, way, size, has_vault):
    with closing(Cluster(tmp_path, disk_megabytes=DISK_MIB, is_proxied=False)) as cluster:
        members = [cluster.add() for _ in range(size)]
        wait_until(lambda: all(row["role"] == "voter" for row in cluster.rows()), "voters")
        conn = rng.choice(members).connect()
        r.expr(["events", "orders"]).for_each(lambda name: r.table_create(name)).run(conn)
        if has_vault:
            add_vault(conn, (tmp_path / "vault").as_uri())
            done(conn, "backups")
        with least_free_bytes(members) as least:
            orders = fill(conn, rng, way)
        left_share = 2 if size == 1 else 8  # a follower cannot refuse writes
        is_released = "deleting the rows of the dropped table test.old" in cluster.output()
        assert is_released == (way is after_a_large_drop)
        if size == 1 or not is_released:  # a leader that frees that table first can fill its followers for a while
            # Writes go on while a majority has room, so the fullest of three disks has no such bound.
            assert median(least) > Levels.of(DISK_MIB << 20).reserve // left_share, cluster.output()

        assert r.table_drop("events").run(conn)["tables_dropped"] == 1
        for member in members:
            wait_until(lambda: member.disk.free_bytes > (DISK_MIB << 20) // 4, "free space")  # noqa: B023
        wait_until(lambda: not FULL_DISKS.count().run(conn), "the end of the issues")
        orders["last"] = {"id": "last"}
        wait_until(lambda: ORDERS.insert(orders["last"]).run(conn)["inserted"], tolerate=errors.ReqlOpFailedError)

        if has_vault:
            done(conn, "backups")  # the archiver may have been further behind than the disk allowed
            shipped(conn)
            with restored_server(tmp_path / "vault", tmp_path / "restored") as restored:
                assert stored_orders(restored) == orders
        report = wait_until(lambda: re.search("dropped the table test.events.*", cluster.output()), "the report")[0]
        if not has_vault:  # the history is usually gone, but index entries can fill a disk and leave the log whole
            preview, error = job(conn, "restores", undrop="test.events", dry_run=True)
            assert ("cannot be repaired" in report) == bool(error), (report, error)
            assert error or f"with {preview['effects'][0]['rows']:,} rows" in report
        for member in members:
            with member.connect() as own:
                wait_until(lambda: stored_orders(own, read_mode="outdated") == orders, "all orders")
        members[0].kill()
        assert stored_orders(members[0].start().connect()) == orders
