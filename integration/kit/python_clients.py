"""Lets one blocking test drive both Python clients. The asyncio client runs on an event loop in another thread."""

import asyncio
import inspect
import threading
from contextlib import ExitStack, contextmanager
from math import inf

import pytest
from rethinkdb import r

import rewinddb
from integration import DEADLINE_S


class BlockingAsyncClient:
    """An `AsyncClient` with the interface of `Client`."""

    def __init__(self, url=None, **options):
        self.client = rewinddb.AsyncClient(url, **options)
        self.start_loop()

    def start_loop(self):
        """The child of a fork calls it again."""
        self._loop = asyncio.new_event_loop()
        self._thread = threading.Thread(target=self._loop.run_forever, name="async client", daemon=True)
        self._thread.start()

    def __enter__(self):
        return self

    def __exit__(self, *exception):
        self.close()
        self._loop.call_soon_threadsafe(self._loop.stop)
        self._thread.join(DEADLINE_S)
        self._loop.close()

    def wait(self, awaitable):
        coroutine = awaitable if inspect.iscoroutine(awaitable) else asyncio.wait_for(awaitable, None)
        return asyncio.run_coroutine_threadsafe(coroutine, self._loop).result()

    def close(self):
        self.wait(self.client.close())

    def stream(self, query, **options):
        return _BlockingStream(self, self.client.stream(query, **options))

    def watch(self, query, **options):
        return _BlockingStream(self, self.client.watch(query, **options))

    def _start(self, query, **options):
        return self.wait(query.run(self.client, **options))


class _BlockingStream:
    def __init__(self, client, stream):
        self._wait = client.wait
        self._stream = self._wait(stream.__aenter__())

    def __enter__(self):
        return self

    def __exit__(self, *exception):
        self.close()

    def __iter__(self):
        return self

    def __next__(self):
        return self.next()

    @property
    def position(self):
        return self._stream.position

    def next(self, timeout=inf):
        try:
            return self._wait(asyncio.wait_for(anext(self._stream), None if timeout == inf else timeout))
        except StopAsyncIteration:
            raise StopIteration from None

    def close(self):
        self._wait(self._stream.close())


KINDS = {"blocking": rewinddb.Client, "asyncio": BlockingAsyncClient}


def url_of(*ports, db=""):
    return f"rethinkdb://{','.join(f'127.0.0.1:{port}' for port in ports)}/{db}"


def run_briefly(query, client, seconds, **options):
    """Gives a query up after that time, by a cancellation or else by its deadline. Returns whether it has finished."""
    try:
        if isinstance(client, BlockingAsyncClient):
            client.wait(asyncio.wait_for(query.run(client.client, **options), seconds))
        else:
            query.run(client, deadline=seconds, **options)
    except TimeoutError, rewinddb.OutcomeUnknownError:
        return False
    return True


def running_queries(conn, word):
    """The jobs of the other connections' queries whose text has the word."""
    jobs = r.db("rethinkdb").table("jobs").filter({"type": "query"}).run(conn)
    return [job for job in jobs if word in job["info"]["query"] and job["info"]["client_port"] != conn.client_port()]


@contextmanager
def client_factory(kind):
    with ExitStack() as stack:
        yield lambda url=None, **options: stack.enter_context(KINDS[kind](url, **options))


@pytest.fixture(params=KINDS)
def open_client(request):
    """Creates clients of each kind in turn, and closes them after the test."""
    with client_factory(request.param) as create:
        yield create
