"""Work that advances is not abandoned, although a slow link or disk makes it outlast the timeouts on its path.

The limits are those of "Time limits" in docs/sizing.md. `test_large_data.py` has the same test for a new member.
"""

import json
import os
import time
from contextlib import closing, contextmanager
from secrets import token_urlsafe
from urllib.parse import urlsplit

import pytest
from rethinkdb import r

from integration.kit.cli import run_cli
from integration.kit.faults.narrow_link import NarrowLink
from integration.kit.faults.slow_disk import SlowDisk
from integration.kit.replication import follow, in_sync, same
from integration.kit.standbys import Standby
from integration.kit.steady_writes import steady_writes
from integration.kit.stores import BUCKET, s3  # noqa: F401
from integration.kit.vaults import add_vault, done, shipped
from integration.kit.waiting import wait_until
from rewinddb.app.standby.control import MAX_SILENCE_S
from rewinddb.backup.vaults.archiving.lease import LEASE_TIMEOUT_S
from rewinddb.migration.replication.service import WORKER_TIMEOUT_S
from tests.migration.directories.kit import PASSWORDS, Recording, answers_of

pytestmark = [pytest.mark.extended, pytest.mark.not_deployed("it needs a link or a disk of its own")]

T, EVENTS = r.table("t"), r.table("events")
STALL_TIMEOUT_S = 30
FAST = 1e9  # bytes per second


@contextmanager
def outlasting(limit_s):
    """Fails if the block ends within the limit, since it has then shown nothing."""
    began_s = time.monotonic()
    yield
    assert time.monotonic() - began_s > limit_s


def load(conn, megabytes):
    """Creates both tables. The rows of `t` have this size after compression."""
    r.expr([r.table_create("t"), r.table_create("events")]).run(conn)
    for _ in range(megabytes):
        T.insert([{"text": token_urlsafe(10_000), "note": None} for _ in range(100)]).run(conn)


@pytest.mark.alone
def test_backup_drill_restore_and_standby_finish_over_a_slow_link(start, tmp_path, s3):  # noqa: F811
    """It runs alone, because the drill has a low priority, and can wait for a core longer than the shortened timeout.

    Half of that timeout passes anyway before the first block arrives, since the prefetched blocks share the link.
    """
    options, url, options_file = s3[0], f"s3://{BUCKET}/slow", tmp_path / "options.json"
    settings = {"backup": {"stall_timeout_ms": 1000 * STALL_TIMEOUT_S}}
    (config := tmp_path / "server.yaml").write_text(json.dumps(settings))
    settings["bootstrap"] = {"options_file": str(options_file)}
    (standby_config := tmp_path / "standby.yaml").write_text(json.dumps(settings))
    with closing(NarrowLink(urlsplit(options["endpoint_url"]).port, 2e6, is_symmetric=True)) as link:
        options_file.write_text(json.dumps(options | {"endpoint_url": f"http://127.0.0.1:{link.port}"}))
        server = start("--config", str(config))
        load(conn := server.connect(), 100)
        with steady_writes(server.connect, EVENTS) as keys, outlasting(LEASE_TIMEOUT_S):
            add_vault(conn, url, options_file=str(options_file))  # waits for the first backup
            done(conn)
        with outlasting(STALL_TIMEOUT_S):
            run_cli("drill", "-c", f"127.0.0.1:{server.port}")
        with outlasting(STALL_TIMEOUT_S):
            done(conn, "restores", to="latest", vault="main", table="test.t", **{"as": {"test.t": "test.copy"}})
            link.bytes_per_s = FAST
        assert r.table("copy").filter(lambda row: row == T.get(row["id"])).count().run(conn) == 10_000
        shipped(conn)
        link.bytes_per_s, states = 2e6, set()
        with Standby(tmp_path / "standby", url, "--config", str(standby_config)) as standby:
            with outlasting(MAX_SILENCE_S):
                wait_until(lambda: states.add((now := standby.status()).state) or now.healthy, "the standby", pause_s=1)
            assert "restoring" in states and "failing" not in states
            link.bytes_per_s = FAST
            assert server.stop() == 0
            run_cli("standby", "promote", "--data-dir", standby.directory)
            there = standby.connect()
            assert set(EVENTS["id"].run(there)) == set(keys) and r.table("copy").count().run(there) == 10_000


def test_table_is_replicated_over_a_slow_link(start, tmp_path):
    source, replica = start(data_dir=tmp_path / "source"), start()
    load(there := source.connect(), 15)
    with closing(NarrowLink(source.port, 5e5, is_symmetric=True)) as link, replica.connect() as conn:
        with steady_writes(source.connect, EVENTS), outlasting(WORKER_TIMEOUT_S):
            follow(conn, link)
            in_sync(conn, "test.t", "test.events")
        assert same(there, conn, T)
        wait_until(lambda: same(there, conn, EVENTS), "the last writes")


@pytest.mark.needs("cc")
def test_conversion_start_and_stop_finish_on_a_slow_disk(start, tmp_path):
    recording, disk = Recording("clean", tmp_path / "volume"), SlowDisk(tmp_path)
    options = {"data_dir": recording.path, "environment": {**os.environ, **disk.environment}}
    disk.set_latency(50)
    with outlasting(STALL_TIMEOUT_S):
        converted = start("--readers", "0", **options)
    assert converted.stop() == 0
    restarted = start("--readers", "0", **options)
    disk.set_latency(0)
    with restarted.connect(password=PASSWORDS["admin"]) as conn:
        assert answers_of(conn) == recording.answers
