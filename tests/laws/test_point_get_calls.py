"""Counts the Python calls of a point get in a whole server, from request bytes to response bytes."""

import signal
import struct

import orjson
import pytest
import pytest_twisted
from rethinkdb import r
from rethinkdb.ast import ReQLEncoder
from twisted.internet import defer

from rewinddb.proxy.connection import Connection
from rewinddb.proxy.handshake import HandshakeDone
from tests.call_tracing import profile
from tests.whole_server import whole_server

MAX_CALLS = 25
MAX_FILES = 16


class Wire:
    """A transport that records what is written."""

    def __init__(self):
        self.written = []
        self.results = None  # waiting for a response

    def write(self, data):
        self.written.append(data)
        if self.results is not None:
            results, self.results = self.results, None
            results.callback(None)

    def close(self):
        pass

    abort = pause_reading = resume_reading = close

    def get_write_buffer_size(self):
        return 0


def frame(query):
    body = ReQLEncoder().encode([1, query, {"db": r.db("test")}]).encode()
    return struct.pack("<qI", 1, len(body)) + body


class Driver:
    """An authenticated connection without a socket."""

    def __init__(self, assembly, user="admin"):
        self.wire = Wire()
        self.connection = Connection(assembly.clients)
        self.connection.connected(self.wire, ("127.0.0.1", 1))
        self.connection._begin_session(HandshakeDone(user, one_at_a_time=False, rest=b""))

    def answer(self):
        (data,) = self.wire.written
        self.wire.written = []
        return orjson.loads(data[12:])["r"]

    async def run(self, query):
        self.wire.results = answered = defer.Deferred()
        self.connection.data_received(frame(query))
        await answered
        return self.answer()

    def calls_of(self, query):
        """Returns the response and the Python functions called until it was written."""
        data, calls = frame(query), []

        def note(called, event, _):
            if event == "call":
                calls.append((called.f_code.co_filename, called.f_code.co_qualname))

        cpu_timer = signal.setitimer(signal.ITIMER_PROF, 0)  # its handler would be counted
        profile(lambda: self.connection.data_received(data), note)
        signal.setitimer(signal.ITIMER_PROF, *cpu_timer)
        return self.answer(), [call for call in calls if call[0] != __file__]


@pytest.fixture
def server(tmp_path):
    with whole_server(tmp_path / "data") as server:
        yield server.assembly


@pytest_twisted.ensureDeferred
async def test_a_point_get_takes_few_calls_in_few_files(server):
    admin = Driver(server)
    await admin.run(r.table_create("t"))
    await admin.run(r.db("rethinkdb").table("users").insert({"id": "app", "password": False}))
    await admin.run(r.grant("app", {"read": True, "write": True}))
    app = Driver(server, "app")
    try:
        await check_point_gets(admin)
        await check_point_gets(app)
    finally:
        for driver in (admin, app):
            driver.connection.connection_lost(None)


async def check_point_gets(driver):
    table = r.table("t")
    await driver.run(table.insert([{"id": key, "n": 1} for key in range(4)], conflict="replace"))
    for key in range(3):
        assert await driver.run(table.get(key)) == [{"id": key, "n": 1}]
    assert await driver.run(table.get(3)["n"]) == [1]  # the row is cached, but the query is new and must be parsed
    for key in (2, 3):
        answer, calls = driver.calls_of(table.get(key))
        assert answer == [{"id": key, "n": 1}]
        assert len(calls) <= MAX_CALLS, calls
        assert len({file for file, _ in calls}) <= MAX_FILES, calls
