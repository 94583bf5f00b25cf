"""A stand-in for the evaluator and a listening server around it, for tests that need no ReQL.

The reactor is pytest-twisted's, on asyncio (`--reactor=asyncio`, set in pyproject.toml), so that the listener takes
its fast path. Blocking clients, such as the official driver, run in threads.
"""

import itertools
import json
import struct

import pytest
import pytest_twisted
from twisted.internet import defer

from rewinddb.model.errors import ReqlUserError
from rewinddb.model.listen_address import ListenAddress
from rewinddb.proxy.auth import UserDirectory, make_credential, passwordless_admin
from rewinddb.proxy.clients import Clients
from rewinddb.proxy.connection import Connection
from rewinddb.proxy.delegated_login import NO_AUTH_SERVERS
from rewinddb.proxy.fibers import FiberPool
from rewinddb.proxy.listener import DriverListener
from rewinddb.reql.context.responses import Response

MAKE_ARRAY, ERROR, SYNC, RANDOM, CHANGES, RANGE, WAIT = 2, 12, 138, 151, 152, 173, 177


class RangeCursor:
    """A stream of numbers in batches of `size`."""

    def __init__(self, numbers, size=100):
        self.numbers = iter(numbers)
        self.size = size
        self.closed = 0

    def next_batch(self):
        items = [b"%d" % number for number in itertools.islice(self.numbers, self.size)]
        if len(items) < self.size:
            return Response("sequence", items)
        return Response("partial", items, cursor=self)

    def close(self):
        self.closed += 1


class FeedCursor:
    """A changefeed: each batch waits until the test fires it."""

    def __init__(self, evaluator, fibers):
        self.evaluator = evaluator
        self.fibers = fibers
        self.closed = 0

    def next_batch(self):
        return Response("partial", [self.evaluator.wait(self.fibers)], [1], cursor=self)

    def close(self):
        self.closed += 1


class FakeEvaluator:
    """Supports literals, arrays, ERROR, RANGE and CHANGES. WAIT blocks, SYNC loops forever, and RANDOM crashes."""

    def __init__(self):
        self.waiting = []
        self.contexts = []
        self.cursors = []

    def spin(self):
        """Called by SYNC between two yield points."""

    def wait(self, fibers):
        deferred = defer.Deferred()
        self.waiting.append(deferred)
        return fibers.wait(deferred)

    def try_inline(self, body, context):
        return None

    def start(self, body, context):
        self.contexts.append(context)
        term = json.loads(body)[1]
        if not isinstance(term, list):
            return Response("atom", [json.dumps(term).encode()])
        kind, args = term[0], term[1] if len(term) > 1 else []
        if kind == MAKE_ARRAY:
            return Response("atom", [json.dumps(args).encode()])
        if kind == ERROR:
            raise ReqlUserError(args[0], (0,))
        if kind == RANDOM:
            return 1 / 0
        if kind == WAIT:
            return Response("atom", [self.wait(context.fibers)])
        if kind == SYNC:
            while True:
                self.spin()
                context.fibers.maybe_yield()
        if kind == CHANGES:
            self.cursors.append(FeedCursor(self, context.fibers))
            return Response("partial", [], [1], cursor=self.cursors[-1])
        self.cursors.append(RangeCursor(range(args[0])))
        return self.cursors[-1].next_batch()


class Server:
    """A listener with a fake evaluator behind it."""

    def __init__(self, limits=None, tls=None, other_servers=NO_AUTH_SERVERS):
        from twisted.internet import reactor  # imported late, so that pytest-twisted installs it

        self.users = {"admin": passwordless_admin(), "bob": make_credential("secret")}
        self.evaluator = FakeEvaluator()
        self.fibers = FiberPool(reactor)
        login = UserDirectory(self.users.get, b"a secret of this server")
        self.clients = Clients(
            self.evaluator, login, self.fibers, reactor, "an id", "a_name", limits, other_servers=other_servers
        )
        self.listener = DriverListener(
            lambda: Connection(self.clients), reactor, [ListenAddress("127.0.0.1")], 0, tls=tls
        )

    @property
    def port(self):
        return self.listener.port

    @defer.inlineCallbacks
    def stop(self):
        yield self.listener.stop()
        yield self.clients.drain(0.0)


@pytest.fixture
def evaluator():
    return FakeEvaluator()


@pytest.fixture
def serving():
    """Yields a function that starts a server. All servers are stopped afterwards."""
    servers = []

    @defer.inlineCallbacks
    def serve(**options):
        server = Server(**options)
        servers.append(server)
        yield server.listener.start()
        return server

    yield serve
    for server in servers:
        pytest_twisted.blockon(server.stop())


@pytest.fixture(scope="session")
def frame():
    """Returns a function that encodes (token, query) as a frame."""

    def make(token, query):
        body = query if isinstance(query, bytes) else json.dumps(query).encode()
        return struct.pack("<qI", token, len(body)) + body

    return make


@pytest.fixture(scope="session")
def responses():
    """Returns a function that decodes whole frames into a list of (token, response)."""

    def read(data):
        found = []
        while data:
            token, size = struct.unpack_from("<qI", data)
            found.append((token, json.loads(data[12 : 12 + size])))
            data = data[12 + size :]
        return found

    return read
