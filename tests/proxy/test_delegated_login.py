"""Delegated authentication with the official driver and two listeners, and with a misbehaving server."""

import asyncio

import pytest
import pytest_twisted
from rethinkdb import r
from rethinkdb.errors import ReqlAuthError, ReqlDriverError
from twisted.internet import threads
from twisted.internet.defer import Deferred

from rewinddb.proxy.auth import make_credential
from tests.proxy.fake_auth_servers import FakeAuthServers

in_thread = threads.deferToThread


def ask(port, user, password):
    with r.connect("127.0.0.1", port, user=user, password=password, timeout=10) as conn:
        return r.expr([user, 1]).run(conn)


@pytest_twisted.ensureDeferred
async def test_other_server_authenticates_and_this_one_serves(serving):
    there = await serving()
    there.users["ann"] = make_credential("of ann")
    here = await serving(other_servers=FakeAuthServers(there.port, "ann", "nobody"))
    assert await in_thread(ask, here.port, "ann", "of ann") == ["ann", 1]
    assert [context.user for context in here.evaluator.contexts] == ["ann"]
    assert there.evaluator.contexts == []
    for user, password in (("ann", "wrong"), ("nobody", "")):
        with pytest.raises(ReqlAuthError, match="Wrong password"):
            await in_thread(ask, here.port, user, password)
    assert await in_thread(ask, here.port, "bob", "secret") == ["bob", 1]
    assert here.clients.pending_logins == {}


@pytest.mark.slow
@pytest_twisted.ensureDeferred
async def test_wrong_passwords_are_rate_limited(serving):
    there = await serving()
    here = await serving(other_servers=FakeAuthServers(there.port, "ann"))
    for _ in range(5):
        with pytest.raises(ReqlAuthError):
            await in_thread(ask, here.port, "ann", "wrong")
    assert here.clients.login.queue_attempt("127.0.0.1", "ann") > 0


@pytest_twisted.ensureDeferred
async def test_local_password_is_fallback_when_unreachable(serving):
    here = await serving(other_servers=FakeAuthServers(1, "ann", "bob"))
    assert await in_thread(ask, here.port, "bob", "secret") == ["bob", 1]
    with pytest.raises(ReqlAuthError):
        await in_thread(ask, here.port, "bob", "wrong")
    with pytest.raises(ReqlDriverError, match="could not be checked"):
        await in_thread(ask, here.port, "ann", "of ann")


@pytest.mark.parametrize(
    ("response", "why"),
    [
        (b"", "it closed the connection"),
        (b"ERROR: no\n\0", "it does not answer as a driver port does"),
        (b'{"success":true}\0[]\0', "it does not answer as a driver port does"),
        (b"x" * 10_000, "it does not answer as a driver port does"),
    ],
)
@pytest_twisted.ensureDeferred
async def test_malformed_response_rejects_login(serving, response, why):
    async def answer(reader, writer):
        await reader.read(4)
        writer.write(response)
        writer.close()

    other = await Deferred.fromFuture(asyncio.ensure_future(asyncio.start_server(answer, "127.0.0.1", 0)))
    here = await serving(other_servers=FakeAuthServers(other.sockets[0].getsockname()[1], "ann"))
    with pytest.raises(ReqlDriverError, match=why):
        await in_thread(ask, here.port, "ann", "of ann")
    other.close()


@pytest_twisted.ensureDeferred
async def test_server_with_different_salt_is_not_trusted(serving):
    there = await serving()
    there.users["bob"] = make_credential("")
    servers = FakeAuthServers(there.port, "bob")
    servers.salt = "recorded earlier"
    here = await serving(other_servers=servers)
    with pytest.raises(ReqlAuthError):
        await in_thread(ask, here.port, "bob", "")
    assert await in_thread(ask, here.port, "bob", "secret") == ["bob", 1]
    servers.salt = there.users["bob"].to_document().salt
    assert await in_thread(ask, here.port, "bob", "") == ["bob", 1]
