"""Selection of an upstream server."""

import asyncio
import socket
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing

import pytest

from rewinddb.migration.upstream.servers import FAILURE_PENALTY_S, UpstreamServers, parse_servers
from rewinddb.model.errors import BadSetting


def test_round_robin_with_failed_server_last():
    now = [100.0]
    with socket.create_server(("127.0.0.1", 0)) as listener, socket.socket() as closed:
        closed.bind(("127.0.0.1", 0))
        down, up = closed.getsockname(), listener.getsockname()
        servers = UpstreamServers((down, up), seconds=lambda: now[0])
        assert [servers.in_order()[0] for _ in range(2)] == [down, up]

        class Hangup(asyncio.Protocol):
            def connection_made(self, transport):
                transport.abort()

        with ThreadPoolExecutor(1) as pool:  # with an event loop of its own
            pool.submit(asyncio.run, servers.connect(Hangup)).result()

    assert [servers.in_order() for _ in range(2)] == [[up, down]] * 2
    now[0] += FAILURE_PENALTY_S
    assert [servers.in_order()[0] for _ in range(2)] == [up, down]


def test_connection_probes_a_silent_server():
    class Kept(asyncio.Protocol):
        def connection_made(self, transport):
            self.transport = transport

    async def options(address):
        with closing((await UpstreamServers((address,)).connect(Kept)).transport) as transport:
            get = transport.get_extra_info("socket").getsockopt
            return bool(get(socket.SOL_SOCKET, socket.SO_KEEPALIVE)), get(socket.IPPROTO_TCP, socket.TCP_KEEPINTVL)

    with socket.create_server(("127.0.0.1", 0)) as listener, ThreadPoolExecutor(1) as pool:
        assert pool.submit(asyncio.run, options(listener.getsockname())).result() == (True, 5)


def test_address_forms():
    assert parse_servers(" db1, db2:28016 ,[::1]:5,[::1] ") == (
        ("db1", 28015),
        ("db2", 28016),
        ("::1", 5),
        ("::1", 28015),
    )
    assert parse_servers("") == ()


@pytest.mark.parametrize("text", ["db1:x", ":28015", "db1:0", "db1:70000"])
def test_invalid_address_is_rejected(text):
    with pytest.raises(BadSetting, match=r"driver\.upstream\.servers"):
        parse_servers(text)


def test_missing_ca_file_is_rejected():
    with pytest.raises(BadSetting, match=r"driver\.upstream\.ca_file"):
        UpstreamServers((("a", 1),), "/absent.pem")
