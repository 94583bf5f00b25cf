"""The console behind nginx and Caddy, configured as in docs/reverse-proxy.md."""

import io
import json
import re
import struct
import subprocess

import pycurl
import pytest

from integration import DEADLINE_S
from integration.kit.clusters import free_port
from integration.kit.waiting import wait_until
from tests import pem
from tests.manual.code_blocks import read_blocks

pytestmark = [pytest.mark.needs("caddy", "nginx"), pytest.mark.not_deployed("it needs the web port of a single server")]

NAME = "db.example.org"
NGINX, CADDY, NGINX_PATH, CADDY_PATH = (block.code for block in read_blocks("docs/reverse-proxy.md"))
EVENTS = "daemon off; pid {folder}/pid; error_log stderr; events {{}}\nhttp {{ access_log off; {paths}\n"
PATHS = " ".join(
    f"{kind}_temp_path {{folder}}/{kind};" for kind in ("client_body", "proxy", "fastcgi", "uwsgi", "scgi")
)


class Browser:
    """Requests to the proxy by its name, with cookies."""

    def __init__(self, port, path):
        self.base = f"https://{NAME}:{port}{path}"
        self.curl = pycurl.Curl()
        self.curl.setopt(pycurl.RESOLVE, [f"{NAME}:{port}:127.0.0.1"])
        self.curl.setopt(pycurl.COOKIEFILE, "")
        self.curl.setopt(pycurl.SSL_VERIFYPEER, 0)
        self.curl.setopt(pycurl.SSL_VERIFYHOST, 0)
        self.curl.setopt(pycurl.TIMEOUT, DEADLINE_S)
        self.token = ""

    def ask(self, path, body=None):
        """(status, headers, body) of the answer."""
        heads, out, curl = io.BytesIO(), io.BytesIO(), self.curl
        curl.setopt(pycurl.URL, self.base + path)
        headers = [f"X-Csrf-Token: {self.token}" if self.token else "X-Csrf-Token;", "Accept: text/html"]
        if body is None:
            curl.setopt(pycurl.HTTPGET, 1)
        else:
            curl.setopt(pycurl.POST, 1)
            curl.setopt(pycurl.POSTFIELDS, body)
            headers.append(f"Origin: {re.match('https://[^/]*', self.base)[0]}")
        curl.setopt(pycurl.HTTPHEADER, headers)
        curl.setopt(pycurl.HEADERFUNCTION, heads.write)
        curl.setopt(pycurl.WRITEFUNCTION, out.write)
        curl.perform()
        return curl.getinfo(pycurl.RESPONSE_CODE), heads.getvalue().decode(), out.getvalue()


def nginx(folder, port, backend, certificate, key, has_path):
    text = NGINX
    if has_path:
        text = re.sub(r"    location / \{.*?\n    \}\n", lambda _: NGINX_PATH, text, flags=re.DOTALL)
    text = text.replace("/etc/ssl/db.pem", certificate).replace("/etc/ssl/db.key", key).replace("443", str(port))
    text = (EVENTS.format(folder=folder, paths=PATHS.format(folder=folder)) + text + "}\n").replace(
        "8080", str(backend)
    )
    (folder / "nginx.conf").write_text(text)
    return ["nginx", "-p", str(folder), "-c", str(folder / "nginx.conf")]


def caddy(folder, port, backend, certificate, key, has_path):
    text = (CADDY_PATH if has_path else CADDY).replace("8080", str(backend))
    text = text.replace(f"{NAME} {{", f"{NAME}:{port} {{\n    tls {certificate} {key}", 1)
    (folder / "Caddyfile").write_text("{\n    admin off\n    auto_https disable_redirects\n}\n" + text)
    return ["caddy", "run", "--config", str(folder / "Caddyfile"), "--adapter", "caddyfile"]


@pytest.mark.parametrize("path", ["", "/db"])
@pytest.mark.parametrize("proxy", [nginx, caddy], ids=["nginx", "caddy"])
def test_documented_configuration(start, tmp_path, proxy, path):
    secret = tmp_path / "secret"
    secret.write_text("correct horse\n")
    server = start("--initial-password-file", str(secret))
    backend = int(re.search(r"administrative HTTP connections on port (\d+)", server.output)[1])
    port, (certificate, key) = free_port(), map(str, pem.make(tmp_path)[:2])
    command = proxy(tmp_path, port, backend, certificate, key, bool(path))
    environment = {"HOME": str(tmp_path), "PATH": "/usr/sbin:/usr/bin:/bin"}
    with subprocess.Popen(command, env=environment) as running:
        try:
            browser = Browser(port, path)

            def answers():
                try:
                    return browser.ask("/session")
                except pycurl.error as error:
                    assert running.poll() is None
                    raise OSError(*error.args) from error

            assert json.loads(wait_until(answers, "the proxy answers")[2])["needs_login"]
            page = browser.ask("/")[2].decode()
            [script] = re.findall(r'src="\.(/assets/[^"]+)"', page)
            assert browser.ask(script)[0] == 200
            assert browser.ask("/session", json.dumps({"user": "admin", "password": "wrong"}))[0] == 401
            status, headers, body = browser.ask("/session", json.dumps({"user": "admin", "password": "correct horse"}))
            assert status == 200, body
            assert "; secure" in headers.lower()
            browser.token = json.loads(body)["token"]
            connection = browser.ask("/ajax/reql/open-new-connection", "")[2].decode()
            status, _, frame = browser.ask(
                f"/ajax/reql/?conn_id={connection}", struct.pack("<Q", 1) + b"[1,[24,[1,2]]]"
            )
            assert json.loads(frame[12:])["r"] == [3]
            assert b"rewinddb_has_leader" in browser.ask("/metrics")[2]
            if path:
                assert browser.curl.getinfo(pycurl.RESPONSE_CODE) == 200
                browser.base = browser.base.removesuffix(path)
                status, headers, _ = browser.ask(path)
                assert status in (301, 302)
                assert re.search(rf"location: \S*{path}/\s", headers.lower())
        finally:
            running.terminate()
