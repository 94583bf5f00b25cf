"""A write runs after the earlier `noreply` writes of its connection."""

import pytest
from rethinkdb import r
from rethinkdb.ast import ReQLEncoder

from rewinddb.proxy.fibers import FiberPool
from rewinddb.proxy.forward import Forwarder
from tests.reql.conftest import LaggingWorld
from tests.reql.feeds.kit import Server, T

ROWS = 1500


@pytest.fixture
def server(monkeypatch):
    """A server whose queries are suspended at every yield point."""
    monkeypatch.setattr(FiberPool, "maybe_yield", lambda pool: pool.sleep(0.001))
    server = Server()
    server.clients.evaluator = Forwarder(
        server.world.evaluator, None, own_id=1, leader=lambda: 1, silent_ms=int, pool=server.fibers, catalog=None
    )
    server.write(T.insert([{"id": n} for n in range(9, ROWS)]))
    server.write(T.insert({"id": -1}))  # compiles the shape, so that the next one may run inline
    return server


def send(driver, token, query, **optargs):
    driver.send(token, ReQLEncoder().encode([1, query, optargs]).encode())


def finish(server):
    while server.clock.getDelayedCalls() and server.clients.active:
        server.clock.advance(0.001)


@pytest.mark.slow
@pytest.mark.parametrize("optargs", [{"noreply": True}, {}], ids=["noreply", "reply"])
def test_delete_spares_later_inserts(server, optargs):
    driver = server.connect()
    send(driver, 1, T.delete(), noreply=True)
    for token, key in enumerate([ROWS - 1, ROWS + 1], 2):
        send(driver, token, T.insert({"id": key}), **optargs)
    finish(server)
    assert server.world.run(T["id"]) == [ROWS - 1, ROWS + 1]
    assert not server.clients.evaluator._queues


@pytest.mark.slow
def test_later_update_wins(server):
    driver = server.connect()
    send(driver, 1, T.update({"n": 1}), noreply=True)
    send(driver, 2, T.get(ROWS - 1).update({"n": 2}), noreply=True)
    send(driver, 3, T.get(ROWS - 1).update({"n": r.row["n"] * 10}), noreply=True)
    finish(server)
    assert server.world.run(T.get(ROWS - 1)["n"]) == 20


def test_reads_system_writes_and_other_connections_do_not_wait(server):
    driver, other = server.connect(), server.connect()
    send(driver, 1, T.delete(), noreply=True)
    send(driver, 2, T.get(ROWS - 1))
    send(driver, 3, r.db("rethinkdb").table("views").get("none").delete())
    send(other, 4, T.insert({"id": -2}))
    for _ in range(3):
        server.clock.advance(0.001)
    assert {token for token, _ in driver.read_responses() + other.read_responses()} == {2, 3, 4}
    assert server.world.run(T.get(ROWS - 1)) is not None


def test_write_that_waits_for_changes_delays_nothing(server):
    driver = server.connect()
    send(driver, 1, T.changes().limit(1).for_each(lambda _: T.insert({})), noreply=True)
    send(driver, 2, T.insert({"id": -2}))
    assert [token for token, _ in driver.read_responses()] == [2]


@pytest.mark.slow
def test_failed_or_stopped_write_lets_the_next_one_run(server):
    driver = server.connect()
    send(driver, 1, T.update({"n": 1}), noreply=True)
    send(driver, 2, r.table("missing").delete(), noreply=True)
    send(driver, 3, T.insert({"id": -3}))
    send(driver, 4, T.insert({"id": -2}))
    driver.send(3, b"[3]")
    finish(server)
    assert server.world.run(T.get_all(-2, -3)["id"]) == [-2]


def test_scan_of_a_write_sees_an_unapplied_noreply_write():
    world = LaggingWorld()
    world.make_table("t", [])
    context = world.context("admin", accepts_deferred=True).without_reply()
    world.evaluator.start(ReQLEncoder().encode([1, T.insert({"id": 1}), {}]).encode(), context).begin(lambda _: None)
    assert world.run(T.delete())["deleted"] == 1
    assert not world.evaluator._unapplied.counts
