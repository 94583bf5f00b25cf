"""A web port, and requests to it."""

import json
import struct

import pytest
import pytest_twisted
import requests
from prometheus_client import CollectorRegistry, Gauge
from twisted.internet import defer, threads
from twisted.internet.defer import execute

from rewinddb.model.listen_address import ListenAddress
from rewinddb.operating_system.late_imports import LateImport
from rewinddb.proxy.clients import ClientLimits
from rewinddb.proxy.metrics import ClientsCollector
from rewinddb.proxy.server_state import ServerState
from rewinddb.proxy.web.http import HttpListener
from rewinddb.proxy.web.metrics_page import MetricsPage
from rewinddb.proxy.web.pages import HttpContent

in_thread = threads.deferToThread


@pytest.fixture
def web(serving):
    """Yields a function that starts a server with an HTTP port. All are stopped afterwards."""
    ports = []

    async def start(is_public=False, path="", **limits):
        from twisted.internet import reactor

        server = await serving(limits=ClientLimits(**limits))
        registry = CollectorRegistry()
        registry.register(ClientsCollector(server.clients))
        rows = Gauge("rows", "Rows.", ["db", "table"], registry=registry)
        rows.labels("a", "open").set(1)
        rows.labels("a", "closed").set(2)
        server.state = ServerState.READY
        may_read = lambda user, database, table: table == "open"  # noqa: E731
        metrics = LateImport("metrics", lambda: MetricsPage(registry, may_read), execute)
        pages = HttpContent("A <server>", metrics, "staging", lambda: server.state)
        address = "0.0.0.0" if is_public else "127.0.0.1"
        port = HttpListener(
            server.clients, pages, reactor, [ListenAddress(address)], 0, hosts=["Db.Example"], path=path
        )
        await port.start()
        ports.append(port)
        server.url = f"http://127.0.0.1:{port.port}"
        return server

    yield start

    async def stop():
        for port in ports:
            await port.stop()

    pytest_twisted.blockon(defer.ensureDeferred(stop()))


def post(url, data=b"", **options):
    return requests.post(url, data=data, timeout=60, **options)


def opened(server, **options):
    answer = post(f"{server.url}/ajax/reql/open-new-connection", **options)
    assert answer.status_code == 200, answer.text
    return answer.text


def run_query(server, key, token, query, **options):
    body = query if isinstance(query, bytes) else json.dumps(query).encode()
    answer = post(f"{server.url}/ajax/reql/", struct.pack("<q", token) + body, params={"conn_id": key}, **options)
    assert answer.status_code == 200, answer.text
    assert answer.headers["content-type"] == "application/octet-stream"
    got, size = struct.unpack_from("<qI", answer.content)
    assert got == token
    assert size == len(answer.content) - 12
    return json.loads(answer.content[12:])
