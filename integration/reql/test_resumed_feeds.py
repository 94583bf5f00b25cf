"""Resumed changefeeds on real servers: after a crash on a trimmed log, a failover and a restore."""

import itertools
import os
from contextlib import suppress

import pytest
from rethinkdb import errors, r

import rewinddb
from integration.kit.python_clients import url_of
from integration.kit.reconnect_loops import CARDS, LoopEnded, check_reconnect_loop
from integration.kit.waiting import wait_until

OPEN_CARDS = CARDS.filter({"open": True})


@pytest.mark.not_deployed("it stops its server")
def test_rows_older_than_the_log_leave_a_filter_after_a_crash(start, tmp_path):
    config = tmp_path / "short-log.yaml"
    config.write_text("log: {segment_bytes: 1048576, retain_bytes: 3000000}\nstorage: {flush_interval_ms: 100}\n")
    server = start("--config", str(config))
    conn, rows = server.connect(), [{"id": key, "open": key < 2} for key in range(3)]
    r.expr(["cards", "filler"]).for_each(lambda name: r.table_create(name)).run(conn)
    CARDS.insert(rows).run(conn)
    feed = OPEN_CARDS.changes(heartbeat=0.1).run(conn)
    first = feed.next()["position"]

    def trim():
        r.table("filler").insert({"text": os.urandom(150_000).hex()}).run(conn)
        return any(tmp_path.glob("data/checkpoints/log/*.wal"))

    wait_until(trim, "a trimmed log", pause_s=0.05)
    [now] = OPEN_CARDS.changes(heartbeat=1).limit(1).run(conn)
    assert any(item["position"] != first for item in itertools.islice(feed, 5))
    CARDS.get(0).delete().run(conn)
    CARDS.update({"open": False, "done": True}).run(conn)
    server.stop()
    next(tmp_path.rglob("replaced.msgpack")).unlink()  # as after a crash that follows a flush

    with start("--config", str(config)).connect() as conn:
        for position in first, now["position"]:
            feed = OPEN_CARDS.changes(resume_after=position, heartbeat=1).run(conn)
            missed = itertools.takewhile(lambda item: "old_val" in item, feed)
            assert [(item["old_val"], item["new_val"]) for item in missed] == [(rows[0], None), (rows[1], None)]


def test_copy_that_the_python_client_keeps_stays_correct(tmp_path):
    def follow(client):
        with client.watch(OPEN_CARDS, include_initial=True) as feed:
            keys = set()
            while True:
                with suppress(TimeoutError):
                    change = feed.next(1)
                    keys ^= {row["id"] for row in (change["old_val"], change["new_val"]) if row}
                yield keys

    def subscribe(ports, **login):
        with rewinddb.Client(url_of(*ports), **login) as client:
            try:
                while True:
                    with suppress(rewinddb.ResumeError):
                        yield from follow(client)
            except errors.ReqlError as error:
                raise LoopEnded(error.message) from error

    check_reconnect_loop(tmp_path, subscribe)
