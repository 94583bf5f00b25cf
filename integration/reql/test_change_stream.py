"""A change stream retains a bounded log, and fails whenever its server cannot keep it complete."""

import json
import shutil
from contextlib import closing

import pytest
from rethinkdb import errors, r

from integration import DEADLINE_S
from integration.kit.cli import run_cli
from integration.kit.clusters import Cluster, branch_port_flags
from integration.kit.waiting import wait_until

DB, TABLE = r.db("test"), r.table("t")
SHORT_LOG = """
log: {segment_bytes: 1048576, retain_bytes: 0, catch_up_bytes: 8388608}
storage: {flush_interval_ms: 200}
checkpoints: {disk_percent: 0}
"""


@pytest.fixture
def short_log(tmp_path):
    (file := tmp_path / "short-log.yaml").write_text(SHORT_LOG)
    return "--config", str(file)


def fill(conn, megabytes):
    for _ in range(megabytes):
        TABLE.insert(r.range(10).map(lambda _: {"text": "x" * 100_000})).run(conn)


def read_puts(stream, count):
    """Returns the commit after that many puts."""
    while (event := stream.next(wait=DEADLINE_S))["type"] != "commit" or count:
        count -= event["type"] == "put"
    return event


def is_refused(conn, position):
    r.db("rethinkdb").table("users").insert({"id": r.uuid(), "password": False}).run(conn)  # an idle log is not trimmed
    try:
        DB.changes(resume_after=position).limit(1).run(conn)
    except errors.ReqlOpFailedError as error:
        return error.message.startswith("Cannot resume the changefeed")
    return False


@pytest.mark.own_vaults  # a follower retains up to 64 MB of archived log for a vault
def test_stalled_stream_retains_the_log_up_to_the_limit(start, short_log, tmp_path):
    server = start(*short_log, "--readers", "0")
    conn = server.connect()
    r.table_create("t").run(conn)
    command = "changes", "test", "--position-file", tmp_path / "position", "-c", f"127.0.0.1:{server.port}"
    assert run_cli(*command).stdout == ""
    before = next(DB.changes().limit(1).run(conn))["position"]
    fill(conn, 3)
    stream = DB.changes().run(server.connect(), max_batch_rows=1)
    fill(conn, 5)
    wait_until(lambda: is_refused(conn, before), "a trimmed log")
    assert "--initial" in run_cli(*command, "--follow", expect=1).stderr
    read_puts(stream, 50)
    fill(conn, 4)  # more than the stream reads ahead of its client
    unread = next(DB.changes().limit(1).run(conn))["position"]
    fill(conn, 12)
    wait_until(lambda: is_refused(conn, unread), "a trimmed log")
    with pytest.raises(errors.ReqlOpFailedError, match=r"^Cannot resume"):
        read_puts(stream, 160)


@pytest.mark.not_deployed("it restarts its server and damages its files")
def test_position_lasts_as_long_as_the_local_history(start, tmp_path):
    (file := tmp_path / "history.yaml").write_text(SHORT_LOG.replace("checkpoints: {disk_percent: 0}", ""))
    flags, shop, history = ("--config", str(file), "--readers", "0"), r.db("shop"), tmp_path / "data/checkpoints"
    conn = (server := start(*flags)).connect()
    r.expr([r.table_create("t"), r.db_create("shop")]).run(conn)
    position = next(shop.changes().limit(1).run(conn))["position"]
    fill(conn, 2)
    shop.table_create("new").run(conn)
    for key in range(3):
        fill(conn, 2)
        shop.table("new").insert({"id": key}).run(conn)
    run_cli("erase", "shop.new", 1, "-c", f"127.0.0.1:{server.port}")
    for _ in range(2):  # each start prunes the list of leaderships
        assert server.stop() == 0
        conn = (server := start(*flags)).connect()
        fill(conn, 3)
        wait_until(lambda: len(list(tmp_path.glob("data/log/0*.wal"))) == 1, "a trimmed log")
    shop.table("new").insert({"id": 3}).run(conn)

    def replay():
        stream = shop.changes(resume_after=position).has_fields("key").limit(4).run(conn)
        return [(event["type"], event["key"]) for event in (stream.next(wait=DEADLINE_S) for _ in range(4))]

    wait_until(lambda: len(list(history.glob("filters/*.summary"))) > 4, "the key filters")
    assert replay() == [("put", 0), ("put", 2), ("delete", 1), ("put", 3)]
    (history / "filters").rename(tmp_path / "filters")
    assert replay() == [("put", 0), ("put", 2), ("delete", 1), ("put", 3)]
    for segment in sorted(history.glob("log/*.wal"))[1:]:
        segment.write_bytes(bytes(segment.stat().st_size))
    with pytest.raises(errors.ReqlOpFailedError, match=r"^Cannot resume"):
        replay()


def test_purge_ends_a_stalled_snapshot_but_not_a_current_stream(start):
    server = start("--readers", "1")
    conn = server.connect()
    r.table_create("t").run(conn)
    TABLE.insert(r.range(100).map(lambda key: {"id": key})).run(conn)
    stalled = DB.changes(include_initial=True).run(conn, max_batch_rows=4)
    current = DB.changes().filter({"type": "put"}).run(conn)
    run_cli("erase", "test.t", 50, "--purge", "--yes", "-c", f"127.0.0.1:{server.port}")
    with pytest.raises(errors.ReqlOpFailedError):
        read_puts(stalled, 99)
    TABLE.insert({"id": "later"}).run(conn)
    assert current.next(wait=DEADLINE_S)["key"] == "later"


def test_follower_serves_its_stream_until_it_is_cut_off_or_gets_a_snapshot(tmp_path, short_log):
    with closing(Cluster(tmp_path, *short_log)) as cluster:
        follower, successor = cluster.grow(3).followers()
        conn = successor.connect()
        r.table_create("t").run(conn)
        stream = DB.changes().run(follower.connect(), read_mode="outdated")
        cluster.make_leader(successor)
        fill(conn, 1)
        read_puts(stream, 10)

        stalled = DB.changes(include_initial=True).run(follower.connect(), max_batch_rows=1)
        cluster.isolate(follower)
        follower.pause()
        fill(conn, 3)  # more than the entries in flight, which the follower still receives
        position = next(DB.changes().limit(1).run(conn))["position"]
        fill(conn, 11)
        wait_until(lambda: is_refused(conn, position), "a trimmed log")
        cluster.heal()
        follower.resume()
        for one in (stream, stalled):
            with pytest.raises(errors.ReqlOpFailedError):
                read_puts(one, 1000)

        stream = DB.changes(include_initial=True).run(follower.connect())
        read_puts(stream, 150)
        cluster.isolate(follower)
        with pytest.raises(errors.ReqlOpFailedError):
            read_puts(stream, 1)


@pytest.mark.not_deployed("it stops its server")
def test_expiry_is_reported_and_other_histories_refuse_the_position(start, tmp_path):
    with (server := start()).connect() as conn:
        r.expr([r.table_create("t"), TABLE.index_create("until"), TABLE.index_wait()]).run(conn)
        assert TABLE.config().update({"expiry": {"index": "until"}}).run(conn)["replaced"]
    assert server.stop() == 0
    shutil.copytree(tmp_path / "data", tmp_path / "rolled-back")
    conn = start(*branch_port_flags(tmp_path)).connect()
    stream = DB.changes().run(conn)
    TABLE.insert({"id": 1, "until": r.now()}).run(conn)
    assert next(event for event in stream if event["type"] == "delete")["key"] == 1
    resumed = DB.changes(resume_after=next(stream)["position"])

    branch = json.loads(run_cli("branch", "create", "copy", "--json", "-c", f"127.0.0.1:{conn.port}").stdout)
    for other in r.connect("127.0.0.1", branch["port"]), start(data_dir=tmp_path / "rolled-back").connect():
        for _ in range(20):
            TABLE.insert({}).run(other)
        with pytest.raises(errors.ReqlRuntimeError, match=r"^Cannot resume the changefeed"):
            resumed.run(other)
