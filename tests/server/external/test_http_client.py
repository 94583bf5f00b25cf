"""The `r.http` client against a local web server."""

import json
import socket
import threading
from contextlib import suppress
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from types import SimpleNamespace

import pytest
from twisted.internet import reactor
from twisted.internet.defer import Deferred

from rewinddb.proxy.fibers import FiberPool
from rewinddb.reql.context.http_interface import HttpCredentials, HttpFailure, HttpRequest
from rewinddb.reql.context.responses import Interrupted
from rewinddb.server.external.http_client import HttpClient, is_public


class Handler(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    failures = 0  # remaining 503 responses

    def answer(self):
        body = self.rfile.read(int(self.headers.get("Content-Length") or 0))
        name, _, argument = self.path.strip("/").partition("/")
        if name == "redirect":
            self.send(302, b"not shown", Location=argument if "://" in argument else "/" + argument)
        elif name == "shaky" and Handler.failures:
            Handler.failures -= 1
            self.send(503, b"later")
        elif name == "big":
            self.send(200, bytes(int(argument)))
        elif name == "slow":
            self.server.release.wait(30)
            self.send(200, b"")
        elif name == "secret" and "Authorization" not in self.headers:
            self.send(401, b"who?", **{"WWW-Authenticate": 'Digest realm="r", nonce="n", qop="auth"'})
        else:
            kept = {name: self.headers[name] for name in ("Content-Type", "Cookie", "X") if name in self.headers}
            login = self.headers.get("Authorization", "").partition(" ")[0]
            echo = {"method": self.command, "body": body.decode(), "login": login, **kept}
            self.send(200, json.dumps(echo).encode(), **{"Set-Cookie": "a=b"})

    do_GET = do_POST = do_PUT = do_PATCH = do_DELETE = do_HEAD = answer

    def send(self, status, body, **header):
        self.send_response(status)
        for name, value in {"Content-Length": str(len(body)), **header}.items():
            self.send_header(name, value)
        self.end_headers()
        if self.command != "HEAD":
            with suppress(OSError):
                self.wfile.write(body)

    def log_message(self, *_):
        pass


@pytest.fixture
def site():
    server = ThreadingHTTPServer(("127.0.0.1", 0), Handler)
    server.release = threading.Event()
    threading.Thread(target=server.serve_forever, args=(0.01,), daemon=True).start()
    yield f"http://127.0.0.1:{server.server_port}"
    server.release.set()
    server.shutdown()
    server.server_close()


@pytest.fixture
def clients():
    made = []

    def make(private=True, max_bytes=1 << 20):
        made.append(HttpClient(reactor.callFromThread, private, max_bytes, "test"))
        return made[-1]

    yield make
    for client in made:
        client.close()


def fetch(client, method, url, user="admin", **options):
    """Runs a request in a fiber, and returns a Deferred of its response."""
    env = SimpleNamespace(fibers=FiberPool(reactor), user=user)
    return env.fibers.run_task(lambda: client.fetch(env, HttpRequest(method, url, **options)))


@pytest.mark.parametrize(
    ("method", "body", "echo"),
    [
        ("GET", None, {"method": "GET", "body": "", "login": ""}),
        (
            "POST",
            b"a=1",
            {"method": "POST", "body": "a=1", "login": "", "Content-Type": "application/x-www-form-urlencoded"},
        ),
        ("PUT", b"x", {"method": "PUT", "body": "x", "login": ""}),
        ("PATCH", b"x", {"method": "PATCH", "body": "x", "login": ""}),
        ("DELETE", None, {"method": "DELETE", "body": "", "login": ""}),
    ],
)
async def test_methods(clients, site, method, body, echo):
    response = await fetch(clients(), method, f"{site}/echo", body=body)
    assert (response.status, json.loads(response.body)) == (200, echo)


async def test_headers_logins_and_cookies(clients, site):
    client = clients()
    first = await fetch(
        client, "PUT", f"{site}/secret", body=b"data", header=["X: 1"], login=HttpCredentials("digest", "u", "p")
    )
    echo = json.loads(first.body)
    assert (echo["login"], echo["X"], echo["body"]) == ("Digest", "1", "data")
    assert ("Set-Cookie", "a=b") in first.header
    assert "WWW-Authenticate" not in dict(first.header)
    second = await fetch(client, "GET", f"{site}/echo", cookies=first.cookies, login=HttpCredentials("basic", "u", "p"))
    assert json.loads(second.body) | {"body": ""} == {"method": "GET", "body": "", "login": "Basic", "Cookie": "a=b"}
    assert (await fetch(client, "HEAD", f"{site}/echo")).body == b""


async def test_redirects(clients, site, tmp_path):
    client = clients()
    assert json.loads((await fetch(client, "GET", f"{site}/redirect/echo")).body)["method"] == "GET"
    assert (await fetch(client, "GET", f"{site}/redirect/echo", redirects=0)).status == 302
    with pytest.raises(HttpFailure, match="Number of redirects hit maximum amount"):
        await fetch(client, "GET", f"{site}/redirect/redirect/redirect/echo", redirects=2)
    with pytest.raises(HttpFailure, match="Unsupported protocol"):
        await fetch(client, "GET", f"{site}/redirect/{tmp_path.as_uri()}")


async def test_transient_errors_are_retried(clients, site):
    Handler.failures = 2
    assert (await fetch(clients(), "GET", f"{site}/shaky", attempts=3)).status == 200
    Handler.failures = 2
    response = await fetch(clients(), "GET", f"{site}/shaky", attempts=2)
    assert (response.status, response.body) == (503, b"later")
    Handler.failures = 1
    response = await fetch(clients(), "PUT", f"{site}/shaky", attempts=2, body=b"payload")
    assert json.loads(response.body)["body"] == "payload"
    with pytest.raises(HttpFailure, match="no attempts allowed"):
        await fetch(clients(), "GET", f"{site}/shaky", attempts=0)


@pytest.mark.parametrize(
    ("url", "message"),
    [
        ("http://127.0.0.1:{closed_port}/", "could not connect to server"),
        ("nosuchscheme://x", "Unsupported protocol"),
        ("file://{tmp_path}", "Unsupported protocol"),
        ("", "URL using bad/illegal format or missing URL"),
        ("http://nowhere.invalid/", "Couldn't resolve host name"),
    ],
)
async def test_failures(clients, url, message, tmp_path):
    with socket.socket() as closed, pytest.raises(HttpFailure) as caught:
        closed.bind(("127.0.0.1", 0))  # reserves a port that does not listen
        await fetch(clients(), "GET", url.format(closed_port=closed.getsockname()[1], tmp_path=tmp_path), attempts=2)
    assert caught.value.message == message


async def test_oversized_response_is_refused(clients, site):
    client = clients(max_bytes=1000)
    assert len((await fetch(client, "GET", f"{site}/big/1000")).body) == 1000
    with pytest.raises(HttpFailure, match="longer than 1000 bytes"):
        await fetch(client, "GET", f"{site}/big/1001")


async def test_timeout_and_cancellation(clients, site):
    client = clients()
    with pytest.raises(HttpFailure, match=r"timed out after 0\.050 seconds") as caught:
        await fetch(client, "GET", f"{site}/slow", timeout_ms=50)
    assert not caught.value.in_time
    env, item, ended = SimpleNamespace(fibers=FiberPool(reactor), user="admin"), SimpleNamespace(), Deferred()
    request = HttpRequest("GET", f"{site}/slow")
    env.fibers.run(lambda _: client.fetch(env, request), item, lambda *outcome: ended.callback(outcome))
    env.fibers.interrupt(item, "killed")
    assert isinstance((await ended)[2], Interrupted)


@pytest.mark.slow
async def test_one_user_cannot_occupy_all_threads(clients, site):
    client, env = clients(), SimpleNamespace(fibers=FiberPool(reactor), user="greedy")
    items = [SimpleNamespace() for _ in range(16)]
    for item in items:
        env.fibers.run(lambda _: client.fetch(env, HttpRequest("GET", f"{site}/slow")), item, lambda *outcome: None)
    for user in ("other", "admin"):
        assert (await fetch(client, "GET", site, user)).status == 200
    with pytest.raises(HttpFailure, match="timed out"):
        await fetch(client, "GET", site, "greedy", timeout_ms=300)
    for item in items:
        env.fibers.interrupt(item, "killed")


async def test_private_addresses_are_blocked(clients, site):
    client = clients(private=False)
    for url in (site, site.replace("127.0.0.1", "localhost"), site.replace("127.0.0.1", "[::ffff:127.0.0.1]")):
        with pytest.raises(HttpFailure, match="is not a public address"):
            await fetch(client, "GET", url)


@pytest.mark.parametrize(
    ("address", "public"),
    [
        ("8.8.8.8", True),
        ("2606:4700::1111", True),
        ("127.0.0.1", False),
        ("10.1.2.3", False),
        ("172.16.0.1", False),
        ("192.168.1.1", False),
        ("169.254.169.254", False),
        ("100.64.0.1", False),
        ("0.0.0.0", False),
        ("224.0.0.1", False),
        ("255.255.255.255", False),
        ("::1", False),
        ("fe80::1%eth0", False),
        ("fd00::1", False),
        ("::ffff:10.0.0.1", False),
        ("::ffff:8.8.8.8", True),
        ("64:ff9b::10.0.0.1", False),
        ("64:ff9b::8.8.8.8", True),
        ("2002:a00:1::", False),
        ("2001:0:4136:e378:8000:63bf:3fff:fdd2", False),
        ("not an address", False),
    ],
)
def test_public_addresses(address, public):
    assert is_public(address) is public
