"""Clients of a proxy port while it switches sides, with real sockets and two evaluators."""

import asyncio
import json
import struct
from contextlib import nullcontext

import pytest
import pytest_twisted
from rethinkdb import r
from twisted.internet import defer, threads
from twisted.internet.defer import Deferred

from rewinddb.migration.upstream.relayed_connection import (
    FEED_ENDED,
    STREAM_LOST,
    RelayedConnection,
    relayed_connections,
)
from rewinddb.migration.upstream.servers import UpstreamServers
from rewinddb.migration.upstream.switch import UpstreamSwitch
from rewinddb.model.listen_address import ListenAddress
from rewinddb.proxy.frames import frame
from rewinddb.proxy.handshake import MAGIC_V0_4, WIRE_JSON
from rewinddb.proxy.listener import DriverListener
from tests.outcomes import NOT_WRITTEN
from tests.proxy.fake_auth_servers import FakeAuthServers

LOG_IN = struct.pack("<III", MAGIC_V0_4, 0, WIRE_JSON)
CHANGES, RANGE, WAIT = 152, 173, 177
CONTINUE, STOP, NOREPLY_WAIT = [2], [3], [4]
OWN = [1, "own"]


def as_deferred(coroutine):
    return Deferred.fromFuture(asyncio.ensure_future(coroutine))


async def pause(seconds=0.001):
    loop = asyncio.get_running_loop()
    passed = loop.create_future()
    loop.call_later(seconds, passed.set_result, None)
    await passed


class Client:
    """A minimal driver."""

    def __init__(self, port):
        self.port = port
        self.writer = None

    async def connect(self):
        self.reader, self.writer = await asyncio.open_connection("127.0.0.1", self.port)

    async def log_in(self):
        if self.writer is None:
            await self.connect()
        self.writer.write(LOG_IN)
        async with asyncio.timeout(10):
            assert await self.reader.readexactly(8) == b"SUCCESS\0"
        return self

    def ask(self, token, query):
        body = json.dumps(query, separators=(",", ":")).encode()
        self.writer.write(struct.pack("<QI", token, len(body)) + body)

    async def answer(self):
        async with asyncio.timeout(20):
            token, size = struct.unpack("<QI", await self.reader.readexactly(12))
            return token, json.loads(await self.reader.readexactly(size))

    async def is_silent(self):
        with pytest.raises(TimeoutError):
            async with asyncio.timeout(0.05):
                await self.reader.readexactly(1)
        return True


class World:
    """`there` is the upstream cluster, `here` the server with the proxy port."""

    def __init__(self, there, here):
        self.there, self.here = there, here
        self.clients = here.clients
        servers = UpstreamServers((("127.0.0.1", there.port),))
        self.switch = UpstreamSwitch(
            servers,
            is_local_query=lambda body: b"own" in body,
            connections=lambda: relayed_connections(here.clients),
            owns_data=lambda: self.switch.is_local,
        )

    def accept(self):
        connection = RelayedConnection(self.clients, self.switch)
        self.after_accept()
        return connection

    def after_accept(self):
        """Runs between accepting a socket and connecting its transport, which are separate steps of the event loop."""

    @property
    def answered(self):
        """The number of queries that each side has run."""
        return len(self.there.evaluator.contexts), len(self.here.evaluator.contexts)

    async def held(self):
        """Holds all queries and waits for running writes."""
        self.switch.hold()
        async with asyncio.timeout(20):
            while self.switch.has_writes:
                await pause(0.001)


@pytest.fixture
def world(serving):
    listeners = []

    @defer.inlineCallbacks
    def begin():
        from twisted.internet import reactor

        there = yield serving()
        made = World(there, (yield serving(other_servers=FakeAuthServers(there.port))))
        listener = DriverListener(made.accept, reactor, [ListenAddress("127.0.0.1")], 0)
        yield listener.start()
        listeners.append(listener)
        made.port = listener.port
        return made

    yield begin
    for listener in listeners:
        pytest_twisted.blockon(defer.maybeDeferred(listener.stop))


@pytest_twisted.inlineCallbacks
def test_held_queries_continue_on_selected_side(world):
    w = yield world()

    async def run():
        client = await Client(w.port).log_in()
        client.ask(1, [1, "there"])
        assert await client.answer() == (1, {"t": 1, "r": ["there"]})
        for number, expected in ((2, (1, 2)), (4, (3, 2)), (6, (3, 4))):
            await w.held()
            client.ask(number, [1, number])
            client.ask(number + 1, [1, number + 1])
            assert await client.is_silent()
            w.switch.release(is_local=not w.switch.is_local)
            assert [await client.answer() for _ in range(2)] == [
                (token, {"t": 1, "r": [token]}) for token in (number, number + 1)
            ]
            assert w.answered == expected
        await w.held()
        client.ask(8, [1, 8])
        w.switch.release(is_local=w.switch.is_local)
        assert await client.answer() == (8, {"t": 1, "r": [8]})

    yield as_deferred(run())


@pytest.mark.parametrize("is_batched", [False, True])
@pytest_twisted.inlineCallbacks
def test_local_changes_wait_for_the_end_of_an_upstream_response(world, is_batched):
    w = yield world()

    async def run():
        client = await Client(w.port).log_in()
        client.ask(1, [1, [WAIT, []]])
        client.ask(2, [1, [CHANGES, ["own"]]])
        await client.answer()
        [connection], response = relayed_connections(w.clients), frame(1, b'{"t":1,"r":["there"]}')
        connection.server_data(response[:-3])
        with w.clients.write_batch if is_batched else nullcontext():
            connection.send_changes(connection.session.queries[2], b'{"t":3,"r":["here"]}')
        connection.server_data(response[-3:])
        assert await client.answer() == (1, {"t": 1, "r": ["there"]})
        assert await client.answer() == (2, {"t": 3, "r": ["here"]})

    yield as_deferred(run())


@pytest.mark.parametrize(("is_local", "answered"), [(False, (1, 0)), (True, (0, 1))])
@pytest_twisted.inlineCallbacks
def test_client_accepted_just_before_a_release_is_served(world, is_local, answered):
    w = yield world()

    async def run():
        await w.held()
        w.after_accept = lambda: w.switch.release(is_local)
        client = await Client(w.port).log_in()
        client.ask(1, [1, 1])
        assert await client.answer() == (1, {"t": 1, "r": [1]})
        assert w.answered == answered

    yield as_deferred(run())


@pytest_twisted.inlineCallbacks
def test_client_accepted_just_before_a_hold_is_held(world):
    w = yield world()

    async def run():
        w.after_accept = w.switch.hold
        client = await Client(w.port).log_in()
        client.ask(1, [1, 1])
        assert await client.is_silent()
        w.switch.release(is_local=True)
        assert await client.answer() == (1, {"t": 1, "r": [1]})
        assert w.answered == (0, 1)

    yield as_deferred(run())


@pytest_twisted.inlineCallbacks
def test_running_writes_are_awaited_including_noreply(world):
    w = yield world()

    async def run():
        client = await Client(w.port).log_in()
        client.ask(1, [1, [WAIT, []]])
        client.ask(2, [1, [WAIT, []], {"noreply": True}])
        client.ask(3, [1, [WAIT, ["x" * 2_000_000]], {"noreply": True}])
        waiting = w.there.evaluator.waiting
        while len(waiting) < 3:
            await pause(0.001)
        w.switch.hold()
        for done in waiting:
            for _ in range(10):
                assert w.switch.has_writes
                await pause(0.001)
            done.callback(b"7")
        assert await client.answer() == (1, {"t": 1, "r": [7]})
        while w.switch.has_writes:
            await pause(0.001)
        w.switch.release(is_local=True)
        client.ask(4, NOREPLY_WAIT)
        assert await client.answer() == (4, {"t": 4, "r": []})

    yield as_deferred(run())


@pytest.mark.slow
@pytest_twisted.inlineCallbacks
def test_partly_sent_query_finishes_on_old_side(world):
    w = yield world()

    async def run():
        client = await Client(w.port).log_in()
        body = json.dumps([1, "x" * 5_000_000]).encode()
        client.writer.write(struct.pack("<QI", 1, len(body)) + body[:3_000_000])
        while not w.there.clients.receiving_bytes:
            await pause(0.001)
        w.switch.hold()
        client.writer.write(body[3_000_000:])
        client.ask(2, [1, 2])
        assert (await client.answer())[0] == 1
        assert await client.is_silent()
        assert not w.switch.has_writes
        w.switch.release(is_local=True)
        assert await client.answer() == (2, {"t": 1, "r": [2]})
        assert w.answered == (1, 1)

    yield as_deferred(run())


@pytest_twisted.inlineCallbacks
def test_cursors_continue_on_their_side(world):
    w = yield world()

    async def run():
        client = await Client(w.port).log_in()
        client.ask(1, [1, [RANGE, [250]]])
        rows = (await client.answer())[1]["r"]
        await w.held()
        w.switch.release(is_local=True)
        client.ask(2, [1, [RANGE, [250]]])
        here = (await client.answer())[1]["r"]
        client.ask(1, CONTINUE)
        rows += (await client.answer())[1]["r"]
        await w.held()
        w.switch.release(is_local=False)
        for token, found in ((1, rows), (2, here), (2, here)):
            client.ask(token, CONTINUE)
            found += (await client.answer())[1]["r"]
        assert rows == here == list(range(250))

    yield as_deferred(run())


@pytest.mark.parametrize("begins_here", [False, True])
@pytest_twisted.inlineCallbacks
def test_changefeeds_end_with_driver_error(world, begins_here):
    w = yield world()

    async def run():
        client = await Client(w.port).log_in()
        if begins_here:
            await w.held()
            w.switch.release(is_local=True)
        for token in (1, 2, 3):
            client.ask(token, [1, [CHANGES, []]])
            assert (await client.answer())[1]["t"] == 3
        client.ask(1, CONTINUE)
        await w.held()
        w.switch.release(is_local=not begins_here)
        ended = {"t": 16, "r": [FEED_ENDED], "b": [], **NOT_WRITTEN}
        assert await client.answer() == (1, ended)
        client.ask(2, CONTINUE)
        assert await client.answer() == (2, ended)
        client.ask(3, STOP)
        assert (await client.answer())[1]["t"] == 2
        client.ask(4, [1, 4])
        assert await client.answer() == (4, {"t": 1, "r": [4]})
        while not all(cursor.closed for server in (w.there, w.here) for cursor in server.evaluator.cursors):
            await pause(0.001)

    yield as_deferred(run())


@pytest_twisted.inlineCallbacks
def test_local_side_survives_loss_of_upstream(world):
    w = yield world()

    async def run():
        client = await Client(w.port).log_in()
        client.ask(1, [1, [RANGE, [250]]])
        await client.answer()
        client.ask(2, [1, [CHANGES, []]])
        await client.answer()
        await w.held()
        w.switch.release(is_local=True)
        [connection] = w.there.clients.connections.values()
        connection.abort()
        client.ask(3, [1, 3])
        assert await client.answer() == (3, {"t": 1, "r": [3]})
        client.ask(1, CONTINUE)
        assert (await client.answer())[1]["r"][0] in (STREAM_LOST, "Token 1 not in stream cache.")
        await w.held()
        w.switch.release(is_local=False)
        assert await client.reader.read() == b""

    yield as_deferred(run())


@pytest_twisted.inlineCallbacks
def test_login_during_hold_is_served_by_next_side(world):
    w = yield world()

    async def run():
        await w.held()
        client = await Client(w.port).log_in()
        client.ask(1, [1, 1])
        assert await client.is_silent()
        w.switch.release(is_local=True)
        assert await client.answer() == (1, {"t": 1, "r": [1]})
        await w.held()
        later = await Client(w.port).log_in()
        later.ask(1, [1, 1])
        assert await later.is_silent()
        w.switch.release(is_local=True)
        assert await later.answer() == (1, {"t": 1, "r": [1]})
        assert w.answered == (0, 2)

    yield as_deferred(run())


@pytest_twisted.inlineCallbacks
def test_late_login_during_hold_is_admitted(world):
    w = yield world()

    async def run():
        await w.held()
        client = Client(w.port)
        await client.connect()
        while not any(connection.cluster_port for connection in relayed_connections(w.clients)):
            await pause()
        await client.log_in()
        client.ask(1, [1, 1])
        assert await client.is_silent()
        w.switch.release(is_local=False)
        assert await client.answer() == (1, {"t": 1, "r": [1]})

    yield as_deferred(run())


@pytest.mark.slow
@pytest_twisted.inlineCallbacks
def test_every_query_is_answered_once_under_load(world):
    w = yield world()

    async def load(size):
        client = await Client(w.port).log_in()
        sent = 0
        while not w.is_over:
            tokens = range(sent + 1, sent + 9)
            for token in tokens:
                client.ask(token, [1, "y" * size * (token % 5)])
            answered = [await client.answer() for _ in tokens]
            assert sorted(token for token, _ in answered) == list(tokens)
            assert all(answer["r"] == ["y" * size * (token % 5)] for token, answer in answered)
            sent += 8
        return sent

    async def run():
        w.is_over = False
        running = [asyncio.ensure_future(load(size)) for size in (1, 3000, 60_000, 300_000)]
        for number in range(20):
            await pause(0.01)
            await w.held()
            w.switch.release(is_local=number % 2 == 0)
        w.is_over = True
        assert sum([await one for one in running]) == sum(w.answered)
        assert min(w.answered) > 0

    yield as_deferred(run())


@pytest_twisted.inlineCallbacks
def test_idle_feed_and_failing_connection_do_not_delay_other_clients(world, monkeypatch):
    w = yield world()

    async def run():
        broken, consumer, other = [await Client(w.port).log_in() for _ in range(3)]
        consumer.ask(1, [1, [CHANGES, []]])
        await consumer.answer()
        consumer.ask(1, CONTINUE)
        while not any(
            query.is_running for one in w.there.clients.connections.values() for query in one.session.queries.values()
        ):
            await pause()
        await w.held()
        monkeypatch.setattr(relayed_connections(w.clients)[0], "release", lambda: 1 / 0)
        other.ask(1, [1, 1])
        w.switch.release(is_local=True)
        assert await other.answer() == (1, {"t": 1, "r": [1]})
        assert (await consumer.answer())[1]["r"] == [FEED_ENDED]
        assert await broken.reader.read() == b""
        assert w.switch.stalled() == []

    yield as_deferred(run())


@pytest_twisted.inlineCallbacks
def test_login_between_rollback_commit_and_release_survives(world):
    """The source owns the data, so no user is delegated to it any more, but the switch is still local."""
    w = yield world()
    w.switch.release(is_local=True)
    w.switch.hold()
    w.switch.owns_data = lambda: False
    conn = yield threads.deferToThread(r.connect, "127.0.0.1", w.port, user="bob", password="secret")

    w.switch.release(is_local=False)

    assert (yield threads.deferToThread(r.expr(1).run, conn)) == 1
    assert w.answered == (1, 0)
    conn.close(noreply_wait=False)
