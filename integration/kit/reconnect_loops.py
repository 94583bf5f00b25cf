"""Checks the manual's loops that resume a changefeed."""

import itertools
from contextlib import closing

import pytest
from rethinkdb import r

from integration.kit.clusters import Cluster
from integration.kit.proxied_source import SlowLink

CARDS, SYSTEM = r.table("cards"), r.db("rethinkdb")
SILENCE_S = 4
MAX_ITEMS = 60  # that a test reads from a reconnect loop while it waits for a change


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
