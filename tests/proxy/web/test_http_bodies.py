"""The web port buffers a large request body only for an authenticated user, and only up to a total."""
# ruff: noqa: F811

import base64
import select
import socket

import pytest
import pytest_twisted

from rewinddb.proxy.auth import make_credential
from tests.proxy.web.kit import in_thread, opened, run_query, web  # noqa: F401  (a fixture)


def begin_upload(server, length, *headers):
    """Sends the head of a POST, and none of its body."""
    port = int(server.url.rpartition(":")[2])
    connection = socket.create_connection(("127.0.0.1", port), timeout=30)
    lines = ["POST /ajax/reql/ HTTP/1.1", f"Host: 127.0.0.1:{port}", f"Content-Length: {length}", *headers, "", ""]
    connection.sendall("\r\n".join(lines).encode())
    return connection


@pytest.mark.slow
@pytest.mark.parametrize("iterations", [10, 20_000], ids=["checked at once", "checked in a thread"])
@pytest_twisted.ensureDeferred
async def test_large_body_is_accepted_only_after_authentication(web, iterations):
    server = await web()
    server.users["admin"] = make_credential("hunter2", iterations)

    def session():
        login = {"auth": ("admin", "hunter2")}
        assert run_query(server, opened(server, **login), 1, [1, "x" * 1_000_000], **login)["t"] == 1
        for authorization in ("x", "Basic " + base64.b64encode(b"admin:wrong").decode()):
            with begin_upload(server, 100_000_000, f"Authorization: {authorization}") as connection:
                assert connection.makefile("rb").read().startswith(b"HTTP/1.1 401 ")

    await in_thread(session)


@pytest_twisted.ensureDeferred
async def test_incomplete_bodies_share_one_limit(web):
    server = await web(max_query_bytes=200_000, max_receiving_bytes=250_000)

    def session():
        with begin_upload(server, 200_000) as first, begin_upload(server, 200_000) as second:
            first.sendall(bytes(125_001))
            second.sendall(bytes(125_000))
            [refused], _, _ = select.select([first, second], [], [], 30)
            assert refused.recv(13) == b"HTTP/1.1 503 "
            assert run_query(server, opened(server), 1, [1, "x" * 100_000])["t"] == 1

    await in_thread(session)
