"""The HTTP port: authentication, ReQL over HTTP, the console and metrics."""
# ruff: noqa: F811

import base64
import contextlib
import json
import re
import socket
import struct

import pytest
import pytest_twisted
import requests
from prometheus_client.parser import text_string_to_metric_families
from twisted.internet.task import Clock, deferLater

from rewinddb.proxy.auth import UserDirectory, make_credential, passwordless_admin
from rewinddb.proxy.clients import Clients
from rewinddb.proxy.fibers import FiberPool
from rewinddb.proxy.server_state import ServerState
from rewinddb.proxy.web.http_reql import MAX_CONNECTIONS, TIMEOUT_S, HttpConnection, HttpConnections
from rewinddb.proxy.web.request_origin import RequestOrigin
from rewinddb.proxy.web.web_login import MAX_SESSIONS, SESSION_IDLE_TIMEOUT_S, RequestCredentials, WebLogin
from tests.outcomes import NOT_WRITTEN, UNKNOWN
from tests.proxy.web.kit import (
    in_thread,
    opened,
    post,
    run_query,
    web,  # noqa: F401  (a fixture)
)

WAIT, CHANGES, RANGE = 177, 152, 173
TERMINATED = "This ReQL connection has been terminated."


@pytest_twisted.inlineCallbacks
def until(condition):
    """Runs the reactor until the condition holds."""
    from twisted.internet import reactor

    for _ in range(10_000):
        if condition():
            return
        yield deferLater(reactor, 0.001, lambda: None)
    raise AssertionError("it never came true")


def get(url, **options):
    return requests.get(url, timeout=60, **options)


@pytest_twisted.ensureDeferred
async def test_queries(web):
    server = await web()
    server.evaluator.try_inline = lambda body, context: b'"inline"' if body == b"[1, 6]" else None

    def session():
        key = opened(server)
        assert len(key) >= 22
        response = run_query(server, key, 1, [1, 5])
        assert (response["t"], response["r"]) == (1, [5])
        assert list(response["p"][0]) == ["duration(ms)"]
        response = run_query(server, key, 1, [1, 6])
        assert (response["r"], list(response["p"][0])) == (["inline"], ["duration(ms)"])
        assert run_query(server, key, -2, [1, [RANGE, [150]]])["t"] == 3
        assert len(run_query(server, key, -2, [2])["r"]) == 50
        assert run_query(server, key, 3, [5])["r"] == [{"id": "an id", "name": "a_name", "proxy": False}]
        assert run_query(server, key, 4, [4])["t"] == 4
        assert run_query(server, key, 5, b"junk")["r"] == ["Client is buggy (failed to deserialize query)."]
        assert run_query(server, key, 6, [3])["r"] == ["Token 6 not in stream cache."]
        assert post(f"{server.url}/ajax/reql/close-connection", params={"conn_id": key}).status_code == 200
        assert run_query(server, key, 7, [1, 5]) == {
            "t": 16,
            "r": ["This HTTP connection is not open."],
            "b": [],
            **NOT_WRITTEN,
        }

    await in_thread(session)
    assert server.clients.connections == {}
    assert server.evaluator.contexts[0].returns_empty_batches
    assert server.evaluator.contexts[0].user == "admin"


@pytest_twisted.ensureDeferred
async def test_queries_of_one_connection_run_concurrently(web):
    server = await web()
    key = await in_thread(opened, server)
    slow = in_thread(run_query, server, key, 1, [1, [WAIT, []]])
    await until(lambda: server.evaluator.waiting)
    duplicate = await in_thread(run_query, server, key, 1, [1, 5])
    assert duplicate["r"] == ["ERROR: duplicate token 1"]
    quick = await in_thread(run_query, server, key, 2, [1, 5])
    assert quick["r"] == [5]
    server.evaluator.waiting[0].callback(b"6")
    assert (await slow)["r"] == [6]


@pytest_twisted.ensureDeferred
async def test_stop_answers_both_requests(web):
    server = await web()
    key = await in_thread(opened, server)
    slow = in_thread(run_query, server, key, 1, [1, [WAIT, []]])
    await until(lambda: server.evaluator.waiting)
    stopped = await in_thread(run_query, server, key, 1, [3])
    assert stopped == {"t": 2, "r": [], "n": []}
    assert await slow == stopped


@pytest_twisted.ensureDeferred
async def test_closing_a_connection_cancels_its_queries(web):
    server = await web()
    key = await in_thread(opened, server)
    slow = in_thread(run_query, server, key, 1, [1, [WAIT, []]])
    await until(lambda: server.evaluator.waiting)
    await in_thread(post, f"{server.url}/ajax/reql/close-connection", params={"conn_id": key})
    assert await slow == {"t": 18, "e": 4200000, "r": [TERMINATED], "b": [], **UNKNOWN}
    assert server.clients.connections == {}


@pytest_twisted.ensureDeferred
async def test_client_disconnect_cancels_the_query(web):
    server = await web()
    key = await in_thread(opened, server)

    def impatient():
        with pytest.raises(requests.exceptions.ReadTimeout):
            body = struct.pack("<q", 1) + json.dumps([1, [WAIT, []]]).encode()
            requests.post(f"{server.url}/ajax/reql/", body, params={"conn_id": key}, timeout=0.2)

    await in_thread(impatient)
    await until(lambda: not server.clients.running())
    assert server.evaluator.waiting[0].called


@pytest_twisted.ensureDeferred
async def test_invalid_requests_match_rethinkdb(web):
    server = await web()

    def session():
        key = opened(server)
        url = f"{server.url}/ajax/reql/"
        missing = post(url, b"x" * 8)
        assert (missing.status_code, missing.text) == (400, 'Required parameter "conn_id" missing\n')
        small = post(url, b"x", params={"conn_id": key})
        assert (small.status_code, small.text) == (400, "Client is buggy (request too small).\n")
        body = struct.pack("<q", 1) + b'[1,5,{"noreply":true}]'
        quiet = post(url, body, params={"conn_id": key})
        assert (quiet.status_code, quiet.text) == (400, "noreply queries are not supported over HTTP\n")
        assert get(url).status_code == 405
        assert post(server.url).status_code == 405
        assert get(f"{server.url}/nothing").status_code == 404

    await in_thread(session)


@pytest_twisted.ensureDeferred
async def test_oversized_bodies_are_rejected(web):
    server = await web(max_query_bytes=1000)

    def session():
        key = opened(server)
        url = f"{server.url}/ajax/reql/"
        assert run_query(server, key, 1, b'[1,"' + b"x" * 900 + b'"]')["t"] == 1
        assert post(url, b"x" * 2000, params={"conn_id": key}).status_code == 413
        assert post(url, iter([b"x" * 600] * 4), params={"conn_id": key}).status_code == 413

    await in_thread(session)


@pytest.mark.slow
@pytest_twisted.ensureDeferred
async def test_login_is_required_when_admin_has_a_password(web):
    server = await web()
    server.users["admin"] = make_credential("hunter2", 10)

    def session():
        for url in ("/metrics", "/ajax/reql/open-new-connection"):
            answer = (post if "ajax" in url else get)(server.url + url)
            assert answer.status_code == 401
            assert answer.headers["www-authenticate"].startswith("Basic ")
        assert get(server.url, auth=("admin", "wrong")).status_code == 401
        assert get(server.url, auth=("nobody", "")).status_code == 401
        assert get(server.url, headers={"authorization": "Bearer x"}).status_code == 401
        assert get(server.url, headers={"authorization": "Basic ?"}).status_code == 401
        assert get(server.url, auth=("admin", "hunter2")).status_code == 200
        key = opened(server, auth=("bob", "secret"))
        assert run_query(server, key, 1, [1, 5], auth=("bob", "secret"))["r"] == [5]
        assert run_query(server, key, 1, [1, 5], auth=("admin", "hunter2"))["t"] == 16
        big = post(f"{server.url}/ajax/reql/", b"x" * 100_000)
        assert big.status_code == 413

    await in_thread(session)
    assert server.evaluator.contexts[0].user == "bob"


@pytest.mark.slow
@pytest_twisted.ensureDeferred
async def test_expensive_passwords_are_verified(web):
    server = await web()
    server.users["admin"] = make_credential("hunter2", 20_000)

    def session():
        assert get(server.url, auth=("admin", "hunter2")).status_code == 200
        assert get(server.url, auth=("admin", "wrong")).status_code == 401
        assert opened(server, auth=("admin", "hunter2"))

    await in_thread(session)


@pytest_twisted.ensureDeferred
async def test_public_port_always_requires_a_login(web):
    server = await web(is_public=True)

    def session():
        assert get(f"{server.url}/metrics").status_code == 401
        metrics = get(f"{server.url}/metrics", auth=("admin", ""))
        assert (metrics.status_code, metrics.headers["content-type"]) == (
            200,
            "text/plain; version=0.0.4; charset=utf-8",
        )

    await in_thread(session)


@pytest.mark.parametrize(("password", "refusal"), [("", 421), ("hunter2", 401)])
@pytest_twisted.ensureDeferred
async def test_health_check_gets_the_login_page_and_no_data(web, password, refusal):
    server = await web(is_public=True)
    server.users["admin"] = make_credential(password, 10)

    def session():
        by_service_name = {"host": "rethinkdb:8080"}
        page = get(server.url, headers=by_service_name)
        assert (page.status_code, page.text) == (200, get(server.url, headers={"accept": "text/html"}).text)
        assert get(f"{server.url}/metrics", headers=by_service_name).status_code == refusal
        assert post(f"{server.url}/ajax/reql/open-new-connection", headers=by_service_name).status_code == refusal

    await in_thread(session)


@pytest.mark.slow
@pytest_twisted.ensureDeferred
async def test_failed_logins_are_throttled(web):
    server = await web()
    server.users["admin"] = make_credential("hunter2", 10)

    def session():
        codes = [get(server.url, auth=("admin", str(number))).status_code for number in range(10)]
        assert codes == [401] * 9 + [429]  # attempts are delayed by up to two seconds, then refused
        assert get(server.url, auth=("bob", "secret")).status_code == 200

    await in_thread(session)


@pytest_twisted.ensureDeferred
async def test_console_and_metrics(web):
    server = await web()

    def session():
        page = get(server.url)
        assert page.headers["content-type"] == "text/html; charset=utf-8"
        assert page.headers["content-encoding"] == "gzip"
        assert "default-src 'none'" in page.headers["content-security-policy"]
        assert "unsafe" not in page.headers["content-security-policy"]
        assert get(f"{server.url}/explorer").text == page.text
        again = get(server.url, headers={"if-none-match": page.headers["etag"]})
        assert (again.status_code, again.content) == (304, b"")
        links = re.findall(r'(?:src|href)="([^"]+)"', page.text)
        parts = [link.removeprefix(".") for link in links if not link.startswith("data:")]
        assert len(parts) >= 2
        for part in parts:
            found = get(server.url + part, headers={"accept-encoding": "identity"})
            assert (found.status_code, found.headers["cache-control"].split(", ")[2]) == (200, "immutable")
            assert "content-encoding" not in found.headers
        assert ["TABLE", 15, 1] in [row[:3] for row in get(f"{server.url}/explorer/terms.json").json()]
        key = opened(server)
        run_query(server, key, 1, [1, 5])
        metrics = get(f"{server.url}/metrics")
        assert metrics.headers["content-type"].startswith("text/plain")
        return {family.name: family.samples[0].value for family in text_string_to_metric_families(metrics.text)}

    metrics = await in_thread(session)
    assert metrics["rewinddb_queries"] == 1
    assert metrics["rewinddb_client_connections"] == 1


@pytest.mark.slow
@pytest_twisted.ensureDeferred
async def test_probes_need_no_login(web):
    server = await web(is_public=True, path="/db")
    by_number = {"host": "10.1.2.3"}

    def session():
        for state, ready in (
            (ServerState.STARTING, 503),
            (ServerState.WAITING, 503),
            (ServerState.READY, 200),
            (ServerState.STOPPING, 503),
        ):
            server.state = state
            for path in ("/health", "/db/health"):
                answers = [get(f"{server.url}{path}/{kind}", headers=by_number) for kind in ("live", "ready")]
                assert [answer.status_code for answer in answers] == [200, ready]
                assert {answer.text for answer in answers} == {f"{state.value}\n"}
        server.state = ServerState.STARTING
        assert get(f"{server.url}/metrics").status_code == 503
        server.state = ServerState.READY
        assert get(f"{server.url}/metrics").status_code == 401

    await in_thread(session)


@pytest_twisted.ensureDeferred
async def test_table_metrics_require_read_permission(web):
    server = await web()
    server.users["admin"] = make_credential("hunter2", 10)

    def tables(*auth):
        families = text_string_to_metric_families(get(f"{server.url}/metrics", auth=auth).text)
        return [sample.labels["table"] for family in families if family.name == "rows" for sample in family.samples]

    assert await in_thread(tables, "admin", "hunter2") == ["open", "closed"]
    assert await in_thread(tables, "bob", "secret") == ["open"]


@pytest.mark.slow
@pytest_twisted.ensureDeferred
async def test_browser_login_and_logout(web):
    server = await web()
    server.users["admin"] = make_credential("hunter2", 10)
    address = f"{server.url}/session"

    def session():
        browser = requests.Session()
        browser.headers["accept"] = "text/html"
        assert browser.get(server.url, timeout=60).status_code == 200  # the login page
        nobody = {"user": None, "needs_login": True, "token": "", "server": None, "environment": ""}
        assert browser.get(address, timeout=60).json() == nobody

        def log_in(user, password, **headers):
            headers = headers or {"x-csrf-token": ""}
            return browser.post(address, json={"user": user, "password": password}, headers=headers, timeout=60)

        assert log_in("bob", "secret", accept="*/*").status_code == 403  # like a cross-site form
        refused = log_in("bob", "wrong")
        assert (refused.status_code, refused.text) == (401, "Wrong user or password.\n")
        assert "www-authenticate" not in refused.headers
        assert browser.post(address, data=b"[]", headers={"x-csrf-token": ""}, timeout=60).status_code == 400
        session_state = log_in("bob", "secret").json()
        assert (session_state["user"], session_state["server"], session_state["environment"]) == (
            "bob",
            "A <server>",
            "staging",
        )
        [cookie] = browser.cookies
        assert (cookie.name, cookie.has_nonstandard_attr("HttpOnly")) == (f"rewinddb_{server.url[17:]}", True)
        open_connection = f"{server.url}/ajax/reql/open-new-connection"
        assert browser.post(open_connection, timeout=60).status_code == 403
        assert browser.post(open_connection, headers={"x-csrf-token": "x"}, timeout=60).status_code == 403
        key = browser.post(open_connection, headers={"x-csrf-token": session_state["token"]}, timeout=60).text
        body = struct.pack("<q", 1) + b"[1,5]"
        answer = browser.post(
            f"{server.url}/ajax/reql/",
            body,
            params={"conn_id": key},
            headers={"x-csrf-token": session_state["token"]},
            timeout=60,
        )
        assert json.loads(answer.content[12:])["r"] == [5]
        assert browser.delete(address, headers={"x-csrf-token": ""}, timeout=60).status_code == 403
        assert browser.delete(address, headers={"x-csrf-token": session_state["token"]}, timeout=60).json() == nobody
        assert browser.get(f"{server.url}/metrics", timeout=60).status_code == 401
        log_in("bob", "secret")
        assert browser.get(address, timeout=60).json()["user"] == "bob"
        server.users["bob"] = make_credential("changed", 10)
        assert browser.get(address, timeout=60).json() == nobody
        codes = [log_in("bob", "wrong").status_code for _ in range(6)]
        assert codes == [401] * 6
        assert log_in("bob", "changed").json()["user"] == "bob"  # delayed briefly, then accepted

    await in_thread(session)
    assert server.evaluator.contexts[0].user == "bob"


NAME = "db.example"  # in the setting `http.hosts`


@pytest.mark.slow
@pytest_twisted.ensureDeferred
async def test_host_and_origin_checks(web):
    server = await web()
    port = server.url.rpartition(":")[2]

    def session():
        def code(**headers):
            headers = {name.replace("_", "-"): value for name, value in headers.items()}
            return post(f"{server.url}/ajax/reql/open-new-connection", headers=headers).status_code

        assert code(host="evil.example") == 421
        assert code(host=f"evil.example:{port}", origin=f"http://evil.example:{port}") == 421
        for wrong in ("", "[", "a b", "localhost/x", "evil@localhost", "localhost:x", "[::1"):
            assert code(host=wrong) == 400
        for near in (f"localhost:{port}", "LocalHost.", "[::1]:8080", "127.0.0.2", "localhost:9000"):
            assert code(host=near) == 200
        for origin in ("https://evil.example", "null", "http://localhost:1", "http://[", "x", "file://"):
            assert code(origin=origin) == 403
            assert code(origin=origin, host=f"localhost:{port}") == 403
        assert code(origin=server.url) == 200
        # A request that may have come through a proxy requires a login.
        for header in ("x_forwarded_for", "X_Forwarded_Host", "x_real_ip", "forwarded", "via", "cf_connecting_ip"):
            assert code(**{header: "203.0.113.5"}) == 401
        assert code(host=NAME) == 401
        assert code(host="203.0.113.5") == 401
        assert code(host=f"{socket.gethostname()}:{port}") == 200
        assert code(host=socket.gethostname()) == 401

    await in_thread(session)


@pytest_twisted.ensureDeferred
@pytest.mark.parametrize(
    "headers",
    [
        {"host": NAME, "x-forwarded-for": "203.0.113.5"},  # nginx with `proxy_set_header Host $host`, Caddy
        {"host": NAME},
        {"x-forwarded-host": NAME, "x-forwarded-for": "203.0.113.5"},  # Apache
        {"x-forwarded-for": "203.0.113.5"},  # nginx without a Host directive
        {"forwarded": f'for=203.0.113.5;proto=https;host="{NAME}", for=10.0.0.1;host=x'},
        {"host": "other.example"},  # any name is accepted once `admin` has a password
    ],
)
async def test_console_behind_a_proxy(web, headers):
    server = await web()
    server.users["admin"] = make_credential("hunter2", 10)
    origin = f"https://{headers.get('host', NAME)}"
    login = {"user": "admin", "password": "hunter2"}

    def session():
        session_state = get(f"{server.url}/session", headers=headers).json()
        assert (session_state["user"], session_state["needs_login"]) == (None, True)
        page = {**headers, "origin": origin, "x-csrf-token": ""}
        answer = post(f"{server.url}/session", json=login, headers=page)
        assert answer.status_code == 200, answer.text
        cookie, _, limits = answer.headers["set-cookie"].partition(";")
        assert "; secure" in limits.lower()
        assert "; samesite=strict" in limits.lower()
        assert opened(server, headers={**page, "x-csrf-token": answer.json()["token"], "cookie": cookie})
        assert get(f"{server.url}/metrics", headers={**headers, "cookie": cookie}).status_code == 200
        other = {**page, "origin": "https://evil.example"}
        assert post(f"{server.url}/session", json=login, headers=other).status_code == 403

    await in_thread(session)


@pytest_twisted.ensureDeferred
async def test_http_1_0_reads_only_metrics_without_a_login(web):
    server = await web()
    port = int(server.url.rpartition(":")[2])
    host = f"Host: 127.0.0.1:{port}"

    def status(line, *headers):
        with socket.create_connection(("127.0.0.1", port), timeout=60) as client:
            client.sendall("\r\n".join([f"{line} HTTP/1.0", *headers, "", ""]).encode())
            return int(client.makefile("rb").readline().split()[1])

    def session():
        assert status("GET /metrics") == 200
        assert status("GET /metrics?name=up", host, "Connection: close") == 200
        assert status("GET /metrics", host, "X-Forwarded-For: 203.0.113.5") == 401
        assert status("GET /metrics", f"Host: {NAME}") == 401
        for path in ("/ajax/reql/open-new-connection", "/ajax/reql/open-new-connection/metrics"):
            assert status(f"POST {path}", host, "Content-Length: 0") == 401
        server.users["admin"] = make_credential("hunter2", 10)
        assert status("GET /metrics", host) == 401

    await in_thread(session)


@pytest_twisted.ensureDeferred
async def test_empty_password_is_rejected_for_remote_requests(web):
    server = await web()
    server.users["bob"] = make_credential("", 10)

    def session():
        def log_in(user, **headers):
            headers = {name.replace("_", "-"): value for name, value in headers.items()} | {"x-csrf-token": ""}
            return post(f"{server.url}/session", json={"user": user, "password": ""}, headers=headers).status_code

        assert log_in("admin") == 200
        assert log_in("admin", x_forwarded_for="203.0.113.5") == 403
        assert log_in("admin", host="evil.example") == 421
        assert log_in("bob", host="evil.example") == 421  # as after DNS rebinding
        assert log_in("bob", x_forwarded_for="203.0.113.5") == 200
        assert log_in("admin", host="other.example", origin="https://other.example") == 200

    await in_thread(session)


@pytest_twisted.ensureDeferred
async def test_url_prefix(web):
    server = await web(path="/tools/db")

    def session():
        for before in ("", "/tools/db"):
            url = server.url + before
            page = get(f"{url}/", headers={"accept": "text/html"})
            [script] = re.findall(r'src="\.(/assets/[^"]+)"', page.text)
            assert get(url + script).status_code == 200
            assert get(f"{url}/session").json()["user"] == "admin"
        moved = get(f"{server.url}/tools/db", allow_redirects=False)
        assert (moved.status_code, moved.headers["location"]) == (302, "/tools/db/")
        assert get(f"{server.url}/tools/dbx").status_code == 404
        login = {"user": "admin", "password": ""}
        answer = post(f"{server.url}/tools/db/session", json=login, headers={"x-csrf-token": ""})
        assert "; Path=/tools/db;" in answer.headers["set-cookie"]

    await in_thread(session)


@pytest_twisted.ensureDeferred
@pytest.mark.parametrize(
    "headers",
    [
        b"Host: [",
        b"Host: caf\xe9",
        b"Host: localhost\r\nHost: localhost",
        b"Host: localhost\r\nOrigin: http://[",
        b"Host: localhost\r\nOrigin: \xff",
        b"Host: localhost\r\nAccept: \xff",
        b"Host: localhost\r\nAccept-Encoding: \xff",
        b"Host: localhost\r\nAuthorization: Basic \xe9",
        b"Host: localhost\r\nCookie: \xff=\xff; rewinddb_1=\xe9",
        b"Host: localhost\r\nX-Forwarded-For: \xff, [",
        b"Host: localhost\r\nX-Forwarded-Host: [\r\nOrigin: http://localhost:1",
        b"Host: localhost\r\nIf-None-Match: \xff",
        b"Host: localhost\r\nX-Csrf-Token: \xff",
    ],
)
async def test_malformed_headers_get_a_response(web, caplog, headers):
    server = await web()

    def session():
        for start in (b"GET / ", b"GET /metrics ", b"GET /session ", b"POST /session ", b"POST /ajax/reql/ "):
            with socket.create_connection(("127.0.0.1", int(server.url.rpartition(":")[2])), 60) as sock:
                sock.sendall(start + b"HTTP/1.1\r\n" + headers + b"\r\nContent-Length: 0\r\nConnection: close\r\n\r\n")
                assert 200 <= int(sock.recv(4096).split()[1]) < 500

    await in_thread(session)
    assert not [record for record in caplog.records if record.levelname in ("ERROR", "CRITICAL")]


@pytest_twisted.ensureDeferred
async def test_idle_socket_is_evicted_at_the_limit(web, monkeypatch):
    monkeypatch.setattr("rewinddb.proxy.web.http._MAX_SOCKETS", 5)
    server = await web()

    def session():
        held = [socket.create_connection(("127.0.0.1", int(server.url.rpartition(":")[2]))) for _ in range(5)]
        assert opened(server)
        held[0].settimeout(60)
        with contextlib.suppress(ConnectionResetError):
            assert held[0].recv(1) == b""
        held[4].sendall(b"GET /session HTTP/1.1\r\nHost: localhost\r\n\r\n")
        assert held[4].recv(15) == b"HTTP/1.1 200 OK"
        for one in held:
            one.close()

    await in_thread(session)


def web_login(**users):
    login = UserDirectory(users.get, b"secret", lambda: 0.0)
    clients = Clients(None, login, FiberPool(Clock()), Clock(), "id", "name")
    return WebLogin(clients, frozenset({"db"}), is_public=False)


NEAR = RequestOrigin(has_own_name=True, is_proxied=False, is_direct=True, is_secure=False, address="127.0.0.1")


def test_needs_login():
    assert not web_login(admin=passwordless_admin()).needs_login(NEAR)
    assert web_login(admin=make_credential("x", 1)).needs_login(NEAR)
    assert web_login(admin=passwordless_admin()).user(credentials()) == "admin"
    password = "Basic " + base64.b64encode(b"admin:a:b").decode()
    assert web_login(admin=make_credential("a:b", 1)).user(credentials(authorization=password)) == "admin"


def credentials(authorization=None, session_key=None, token=None, may_change=False):
    return RequestCredentials(NEAR, authorization, session_key, token, may_change)


def test_sessions_expire_and_are_limited():
    clock = Clock()
    login = UserDirectory({"bob": make_credential("x", 1)}.get, b"secret", clock.seconds)
    sessions = WebLogin(
        Clients(None, login, FiberPool(clock), clock, "id", "name", seconds=clock.seconds), frozenset(), is_public=True
    ).sessions
    first, second = sessions.open("bob"), sessions.open("bob")
    clock.advance(SESSION_IDLE_TIMEOUT_S - 1)
    assert sessions.find(first).user == "bob"
    clock.advance(2)
    assert sessions.find(first).user == "bob"
    assert sessions.find(second) is None
    keys = [sessions.open("bob") for _ in range(MAX_SESSIONS + 5)]
    assert sessions.find(first) is None
    assert sum(sessions.find(key) is not None for key in keys) == MAX_SESSIONS


@pytest.mark.slow
def test_one_user_cannot_evict_other_sessions():
    clock = Clock()
    login = UserDirectory({}.get, b"secret", clock.seconds)
    clients = Clients(None, login, FiberPool(clock), clock, "id", "name", seconds=clock.seconds)
    sessions = WebLogin(clients, frozenset(), is_public=True).sessions
    others = [sessions.open(user) for user in ("admin", "ann", "ann")]
    clock.advance(1)
    for _ in range(2 * MAX_SESSIONS):
        sessions.open("greedy")
    assert [sessions.find(key).user for key in others] == ["admin", "ann", "ann"]


class Bench:
    """HTTP connections on a fake clock."""

    def __init__(self, evaluator):
        self.reactor = Clock()
        login = UserDirectory({}.get, b"secret", self.reactor.seconds)
        fibers = FiberPool(self.reactor, self.reactor.seconds)
        self.clients = Clients(evaluator, login, fibers, self.reactor, "i", "n", seconds=self.reactor.seconds)
        self.connections = HttpConnections(self.clients)
        self.responses = []

    def create(self):
        return self.connections.find(self.connections.create("admin", ("10.0.0.1", 1), is_confirmed=True), "admin")

    def reply(self, frame):
        self.responses.append(json.loads(frame[12:])["r"])


def test_idle_connection_expires(evaluator):
    b = Bench(evaluator)
    connection = b.create()
    b.reactor.advance(TIMEOUT_S - 1)
    connection.run_query(1, b"[1,5]", b.reply)
    b.reactor.advance(TIMEOUT_S - 1)
    assert len(b.clients.connections) == 1
    connection.run_query(2, json.dumps([1, [WAIT, []]]).encode(), b.reply)
    b.reactor.advance(TIMEOUT_S + 1)
    assert b.responses == [[5], ["HTTP ReQL query timed out after 300 seconds."]]
    assert b.clients.connections == {}
    assert b.connections._by_key == {}
    assert b.reactor.getDelayedCalls() == []


def test_http_connections_are_listed_and_drained(evaluator):
    b = Bench(evaluator)
    connection = b.create()
    connection.run_query(1, json.dumps([1, [WAIT, []]]).encode(), b.reply)
    (query,) = b.clients.running()
    assert (query.user, query.address) == ("admin", ("10.0.0.1", 1))
    drained = []
    b.clients.drain(5).addCallback(drained.append)
    connection.run_query(2, b"[1,5]", b.reply)
    assert b.responses == [["This HTTP connection is not open."]]
    b.reactor.advance(6)
    assert b.responses[1] == ["Server is shutting down."]
    assert drained == [None]
    assert isinstance(connection, HttpConnection)


@pytest.mark.slow
def test_connections_and_queries_are_limited(evaluator):
    b = Bench(evaluator)
    while b.connections.refusal("admin") is None:
        connection = b.create()
    assert MAX_CONNECTIONS // 2 < len(b.connections._by_key) < MAX_CONNECTIONS
    assert b.connections.refusal("admin") == "Too many connections."
    assert b.connections.refusal("bob") is None
    while not connection.is_full:
        token = len(connection.session.queries)
        connection.run_query(token, json.dumps([1, [WAIT, []]]).encode(), b.reply)
    assert token == 1022
    b.connections.find(next(iter(b.connections._by_key)), "admin").close()
    assert b.connections.refusal("admin") is None
