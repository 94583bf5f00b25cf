"""Clients of a port in front of a cluster, while the side that answers them changes: real sockets, two evaluators."""

import asyncio
import json
import struct

import pytest
import pytest_twisted
from twisted.internet import defer
from twisted.internet.defer import Deferred

from rewinddb.migration.upstream.relayed_connection import (
    FEED_ENDED,
    STREAM_LOST,
    RelayedConnection,
    relayed_connections,
)
from rewinddb.migration.upstream.servers import UpstreamServers
from rewinddb.migration.upstream.switch import UpstreamSwitch
from rewinddb.proxy.handshake import MAGIC_V0_4, WIRE_JSON
from rewinddb.proxy.listener import DriverListener

LOG_IN = struct.pack("<III", MAGIC_V0_4, 0, WIRE_JSON)
CHANGES, RANGE, WAIT = 152, 173, 177
CONTINUE, STOP, NOREPLY_WAIT = [2], [3], [4]
OWN = [1, "own"]


def of(coroutine):
    """For tests on Twisted's reactor."""
    return Deferred.fromFuture(asyncio.ensure_future(coroutine))


async def turn(seconds=0.001):
    """Lets the event loop turn, until what is waited for may have happened."""
    loop = asyncio.get_running_loop()
    passed = loop.create_future()
    loop.call_later(seconds, passed.set_result, None)
    await passed


class Client:
    """A driver of paper."""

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
    """there: the cluster. here: the server with the port in front of it."""

    def __init__(self, there, here):
        self.there, self.here = there, here
        self.clients = here.clients
        servers = UpstreamServers((("127.0.0.1", there.port),))
        self.front = UpstreamSwitch(
            servers, lambda body: b"own" in body, lambda: relayed_connections(here.clients), is_local=False
        )

    @property
    def answered(self):
        """How many queries each side has had."""
        return len(self.there.evaluator.contexts), len(self.here.evaluator.contexts)

    async def held(self):
        """Holds all queries and waits until none of before may write."""
        self.front.hold()
        async with asyncio.timeout(20):
            while self.front.has_writes:
                await turn(0.001)


@pytest.fixture
def world(serving):
    listeners = []

    @defer.inlineCallbacks
    def begin():
        from twisted.internet import reactor

        made = World((yield serving()), (yield serving()))
        listener = DriverListener(lambda: RelayedConnection(made.clients, made.front), reactor, "127.0.0.1", 0)
        yield listener.start()
        listeners.append(listener)
        made.port = listener.port
        return made

    yield begin
    for listener in listeners:
        pytest_twisted.blockon(defer.maybeDeferred(listener.stop))


@pytest_twisted.inlineCallbacks
def test_queries_wait_and_go_on_at_the_other_side_and_back(world):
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
            w.front.release(is_local=not w.front.is_local)
            assert [await client.answer() for _ in range(2)] == [
                (token, {"t": 1, "r": [token]}) for token in (number, number + 1)
            ]
            assert w.answered == expected
        await w.held()
        client.ask(8, [1, 8])
        w.front.release(is_local=w.front.is_local)
        assert await client.answer() == (8, {"t": 1, "r": [8]})

    yield of(run())


@pytest_twisted.inlineCallbacks
def test_writes_that_have_begun_are_waited_for_also_those_without_a_reply(world):
    w = yield world()

    async def run():
        client = await Client(w.port).log_in()
        client.ask(1, [1, [WAIT, []]])
        client.ask(2, [1, [WAIT, []], {"noreply": True}])
        client.ask(3, [1, [WAIT, ["x" * 2_000_000]], {"noreply": True}])
        waiting = w.there.evaluator.waiting
        while len(waiting) < 3:
            await turn(0.001)
        w.front.hold()
        for done in waiting:
            for _ in range(10):
                assert w.front.has_writes
                await turn(0.001)
            done.callback(b"7")
        assert await client.answer() == (1, {"t": 1, "r": [7]})
        while w.front.has_writes:
            await turn(0.001)
        w.front.release(is_local=True)
        client.ask(4, NOREPLY_WAIT)
        assert await client.answer() == (4, {"t": 4, "r": []})

    yield of(run())


@pytest_twisted.inlineCallbacks
def test_a_long_query_that_is_being_sent_ends_at_the_side_where_it_began(world):
    w = yield world()

    async def run():
        client = await Client(w.port).log_in()
        body = json.dumps([1, "x" * 5_000_000]).encode()
        client.writer.write(struct.pack("<QI", 1, len(body)) + body[:3_000_000])
        while not w.there.clients.receiving_bytes:
            await turn(0.001)
        w.front.hold()
        client.writer.write(body[3_000_000:])
        client.ask(2, [1, 2])
        assert (await client.answer())[0] == 1
        assert await client.is_silent()
        assert not w.front.has_writes
        w.front.release(is_local=True)
        assert await client.answer() == (2, {"t": 1, "r": [2]})
        assert w.answered == (1, 1)

    yield of(run())


@pytest_twisted.inlineCallbacks
def test_cursors_go_on_where_they_began(world):
    w = yield world()

    async def run():
        client = await Client(w.port).log_in()
        client.ask(1, [1, [RANGE, [250]]])
        rows = (await client.answer())[1]["r"]
        await w.held()
        w.front.release(is_local=True)
        client.ask(2, [1, [RANGE, [250]]])
        here = (await client.answer())[1]["r"]
        client.ask(1, CONTINUE)
        rows += (await client.answer())[1]["r"]
        await w.held()
        w.front.release(is_local=False)
        for token, found in ((1, rows), (2, here), (2, here)):
            client.ask(token, CONTINUE)
            found += (await client.answer())[1]["r"]
        assert rows == here == list(range(250))

    yield of(run())


@pytest.mark.parametrize("begins_here", [False, True])
@pytest_twisted.inlineCallbacks
def test_changefeeds_end_with_an_error_of_the_driver(world, begins_here):
    w = yield world()

    async def run():
        client = await Client(w.port).log_in()
        if begins_here:
            await w.held()
            w.front.release(is_local=True)
        for token in (1, 2, 3):
            client.ask(token, [1, [CHANGES, []]])
            assert (await client.answer())[1]["t"] == 3
        client.ask(1, CONTINUE)
        await w.held()
        w.front.release(is_local=not begins_here)
        ended = {"t": 16, "r": [FEED_ENDED], "b": []}
        assert await client.answer() == (1, ended)
        client.ask(2, CONTINUE)
        assert await client.answer() == (2, ended)
        client.ask(3, STOP)
        assert (await client.answer())[1]["t"] == 2
        client.ask(4, [1, 4])
        assert await client.answer() == (4, {"t": 1, "r": [4]})
        while not all(cursor.closed for server in (w.there, w.here) for cursor in server.evaluator.cursors):
            await turn(0.001)

    yield of(run())


@pytest_twisted.inlineCallbacks
def test_this_server_goes_on_without_the_cluster(world):
    w = yield world()

    async def run():
        client = await Client(w.port).log_in()
        client.ask(1, [1, [RANGE, [250]]])
        await client.answer()
        client.ask(2, [1, [CHANGES, []]])
        await client.answer()
        await w.held()
        w.front.release(is_local=True)
        [connection] = w.there.clients.connections.values()
        connection.abort()
        client.ask(3, [1, 3])
        assert await client.answer() == (3, {"t": 1, "r": [3]})
        client.ask(1, CONTINUE)
        assert (await client.answer())[1]["r"][0] in (STREAM_LOST, "Token 1 not in stream cache.")
        await w.held()
        w.front.release(is_local=False)
        assert await client.reader.read() == b""

    yield of(run())


@pytest_twisted.inlineCallbacks
def test_who_logs_in_meanwhile_is_answered_by_the_side_that_comes_next(world):
    w = yield world()

    async def run():
        await w.held()
        client = await Client(w.port).log_in()
        client.ask(1, [1, 1])
        assert await client.is_silent()
        w.front.release(is_local=True)
        assert await client.answer() == (1, {"t": 1, "r": [1]})
        await w.held()
        later = await Client(w.port).log_in()
        later.ask(1, [1, 1])
        assert await later.is_silent()
        w.front.release(is_local=True)
        assert await later.answer() == (1, {"t": 1, "r": [1]})
        assert w.answered == (0, 2)

    yield of(run())


@pytest_twisted.inlineCallbacks
def test_who_connects_meanwhile_and_logs_in_late_is_let_in(world):
    w = yield world()

    async def run():
        await w.held()
        client = Client(w.port)
        await client.connect()
        while not any(connection.cluster_port for connection in relayed_connections(w.clients)):
            await turn()
        await client.log_in()
        client.ask(1, [1, 1])
        assert await client.is_silent()
        w.front.release(is_local=False)
        assert await client.answer() == (1, {"t": 1, "r": [1]})

    yield of(run())


@pytest.mark.slow
@pytest_twisted.inlineCallbacks
def test_under_load_each_query_is_answered_once_and_in_whole_frames(world):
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
            await turn(0.01)
            await w.held()
            w.front.release(is_local=number % 2 == 0)
        w.is_over = True
        assert sum([await one for one in running]) == sum(w.answered)
        assert min(w.answered) > 0

    yield of(run())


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
            await turn()
        await w.held()
        monkeypatch.setattr(relayed_connections(w.clients)[0], "release", lambda: 1 / 0)
        other.ask(1, [1, 1])
        w.front.release(is_local=True)
        assert await other.answer() == (1, {"t": 1, "r": [1]})
        assert (await consumer.answer())[1]["r"] == [FEED_ENDED]
        assert await broken.reader.read() == b""
        assert w.front.stalled() == []

    yield of(run())
