"""Resumed changefeeds on real servers: after a crash on a trimmed log, a failover and a restore."""

import itertools
import os
from contextlib import closing, suppress

import pytest
from rethinkdb import errors, r

import rewinddb
from integration.kit.clusters import Cluster
from integration.kit.proxied_source import SlowLink
from integration.kit.python_clients import url_of
from integration.kit.waiting import wait_until

CARDS, SYSTEM = r.table("cards"), r.db("rethinkdb")
OPEN_CARDS = CARDS.filter({"open": True})
SILENCE_S = 4
MAX_ITEMS = 60  # that a test reads from a reconnect loop while it waits for a change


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


class LoopEnded(Exception):
    """A reconnect loop has raised the error that is described."""


def hastened(code, *replacements):
    """Shortens the waits of a loop of the manual."""
    for old, new in replacements:
        assert code.count(old) == 1, old
        code = code.replace(old, new)
    return code


def check_reconnect_loop(directory, subscribe):
    """Checks a loop that keeps a copy of rows, in one language.

    `subscribe(ports, **login)` yields the keys of OPEN_CARDS after each change and heartbeat, or raises LoopEnded. It
    requests a heartbeat every second, and reconnects after SILENCE_S without one.
    """
    with closing(Cluster(directory, is_proxied=False)) as cluster:
        leader = cluster.grow(3).leader()
        ports = [member.driver_port for member in (leader, *cluster.followers())]
        with leader.connect() as conn:
            r.table_create("cards").run(conn)
            CARDS.insert([{"id": key, "open": True} for key in "ab"]).run(conn)

        with closing(subscribe(ports)) as copies:

            def expect(keys):
                assert any(set(copy) == set(keys) for copy in itertools.islice(copies, MAX_ITEMS)), keys

            expect("ab")
            leader.kill()
            with cluster.leader().connect() as conn:
                CARDS.get("a").update({"open": False}).run(conn)
                expect("b")
                target = SYSTEM.table("recovery_targets").get("latest")["log_index"].run(conn)
                CARDS.insert({"id": "c", "open": True}).run(conn)
                expect("bc")
                request = {"to": f"index:{target}", "tables": ["test.cards"], "replace": True, "wait": True}
                assert SYSTEM.table("restores").insert(request).run(conn).get("first_error") is None
                CARDS.insert({"id": "d", "open": True}).run(conn)
                expect("bd")

        _check_silent_connection(cluster.leader(), subscribe)
        _check_permanent_errors(cluster.leader(), subscribe)


def _check_silent_connection(member, subscribe):
    with closing(SlowLink(member.driver_port)) as link, closing(subscribe([link.port, member.driver_port])) as copies:
        next(copies)
        link.rate = 1e-9  # the connection stays open, but no response arrives
        try:
            with member.connect() as conn:
                CARDS.insert({"id": "e", "open": True}).run(conn)
            assert any("e" in copy for copy in itertools.islice(copies, MAX_ITEMS))
        finally:
            link.rate = None


def _check_permanent_errors(member, subscribe):
    with member.connect() as conn:
        SYSTEM.table("users").insert({"id": "guest", "password": "right"}).run(conn)
    for password, message in (("wrong", "Wrong password"), ("right", "`read` permission")):
        copies = subscribe([member.driver_port], user="guest", password=password)
        with closing(copies), pytest.raises(LoopEnded, match=message):
            next(copies)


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
