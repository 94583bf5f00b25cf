"""Three simulated days on a small disk that deletes slowly: the least valuable space goes first, after a warning.

An application reloads a staging table every hour and updates its sessions. An analyst reads the past, which takes
scratch space. Once, someone drops the orders, and once a table that was created a moment before. In the end, the orders
are deleted, and their repair does not fit until another program frees space.
"""

import os
import random
import re
import subprocess
import time
from contextlib import closing
from pathlib import Path

import pytest
import yaml
from rethinkdb import r
from rethinkdb.errors import ReqlError

from integration.kit import faults
from integration.kit.faults.own_clock import OwnClock
from integration.kit.faults.patches import patched
from integration.kit.faults.small_disk import SmallDisk
from integration.kit.vaults import SYSTEM, done, job, moment
from integration.kit.waiting import wait_until
from rewinddb.app.server_process import ServerProcess

pytestmark = [pytest.mark.not_deployed("it needs a disk of its own"), pytest.mark.needs("mounts")]

DISK_MIB = 300
ROW_BYTES = 6000
STAGING_ROWS = 1000  # 2 % of the disk, and enough for the first drops to be reported
YOUNG_ROWS = 300
HOUR_S = 3600
SETTINGS = {
    "log": {"segment_bytes": 2 << 20, "retain_bytes": 4 << 20},
    "storage": {"cache_bytes": 32 << 20, "flush_interval_ms": 1000, "scrub_bytes_per_second": 0},
}
LOSS = re.compile(r"because the disk was nearly full|because the disk is full|the disk of \S+ is nearly full")
WARNING = "Disk space is low"


def write(conn, rng, table, keys):
    for at in range(0, len(keys), 100):
        rows = [{"id": key, "data": r.binary(rng.randbytes(ROW_BYTES * 3 // 4))} for key in keys[at : at + 100]]
        assert not r.table(table).insert(rows, conflict="replace").run(conn)["errors"]


def create(conn, rng, table, rows):
    r.table_create(table).run(conn)
    write(conn, rng, table, range(rows))


def read_the_past(conn, target):
    """It may be refused for lack of scratch space, or because that history has given way."""
    try:
        assert r.table("sessions").count(lambda row: row["data"].count() > 0).run(conn, at=target) == 2000
    except ReqlError as error:
        assert re.search("scratch space|history", error.message), error


def repair_what_does_not_fit(conn, rng, disk):
    disk.resize(1000 << 20)
    wait_until(lambda: r.table("orders").get(0).run(conn, at=moment(conn)), "some history", tolerate=ReqlError)
    rows, then = r.table("orders").count().run(conn), moment(conn)
    r.table("orders").delete().run(conn)
    disk.fill_steadily(175_000_000)  # too little, even once the deleted rows have given up their space
    repairs = [
        ("restores", {"table": "test.orders", "to": then, "replace": True}),
        ("undos", {"table": "test.orders", "user": "admin", "since": then}),
    ]
    for kind, request in repairs:
        plan, refusal = job(conn, kind, **request, dry_run=True)
        assert "space" in (refusal or plan["incomplete"][0])
        assert re.search("space|delete history", job(conn, kind, **request)[1] or ""), kind
    disk.free()
    kind, request = rng.choice(repairs)
    done(conn, kind, **request)
    assert r.table("orders").count().run(conn) == rows


@pytest.mark.extended
@pytest.mark.timeout(900)
def test_accident_stays_repairable_for_a_day(tmp_path, run_seed):
    rng, clock = random.Random(run_seed), OwnClock(tmp_path)
    order_rows, accident_hour = rng.randrange(10_000, 18_000), rng.randrange(4, 48)  # a fifth to a third of the disk
    young_hour = rng.randrange(1, 48)
    source, library = Path(faults.__file__).with_name("slow_unlink.c"), tmp_path / "slow_unlink.so"
    subprocess.run(["cc", "-O2", "-shared", "-fPIC", "-o", library, source], check=True)
    environment = clock.environment | {"LD_PRELOAD": f"{clock.environment['LD_PRELOAD']}{os.pathsep}{library}"}
    (settings := tmp_path / "settings.yaml").write_text(yaml.safe_dump(SETTINGS))
    with closing(SmallDisk(tmp_path / "disk", DISK_MIB)) as disk:
        command, flags = (
            patched(disk.server, "eager_keeping", "short_hours"),
            ("--config", str(settings), "--readers", "0"),
        )
        with ServerProcess(disk.folder / "data", *flags, command=command, environment=environment) as server:
            conn = server.connect()
            for table, rows in (("orders", order_rows), ("sessions", 2000), ("staging", STAGING_ROWS)):
                create(conn, rng, table, rows)
            for hour in range(1, 73):
                before = f"index:{SYSTEM.table('members')[0]['log']['applied'].run(conn)}"
                clock.set(hour * HOUR_S, hour * HOUR_S)
                time.sleep(2.5)  # the server's periodic work runs once per second, and judges a drop in two turns
                r.table_drop("staging").run(conn)
                create(conn, rng, "staging", STAGING_ROWS)
                write(conn, rng, "sessions", rng.sample(range(2000), rng.randrange(1000)))
                if rng.random() < 0.3:
                    read_the_past(conn, before)
                if hour == accident_hour:
                    r.table_drop("orders").run(conn)
                if hour == accident_hour + 23:
                    assert done(conn, "restores", undrop="test.orders")["revived"] == ["test.orders"]
                    assert r.table("orders").count().run(conn) == order_rows
                if hour == young_hour:
                    create(conn, rng, "uploads", YOUNG_ROWS)
                    r.table_drop("uploads").run(conn)
                if hour == young_hour + 23:
                    assert done(conn, "restores", undrop="test.uploads")["rows"] == YOUNG_ROWS
                critical = list(SYSTEM.table("current_issues").filter({"critical": True})["description"].run(conn))
                assert not critical, f"hour {hour}: {critical}\n{server.output[-6000:]}"
            loss = LOSS.search(server.output)
            assert loss and 0 <= server.output.find(WARNING) < loss.start()
            repair_what_does_not_fit(conn, rng, disk)
