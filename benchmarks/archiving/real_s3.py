"""Counts the requests of two real servers, one idle and one with three inserts a second, to a real S3 server."""

import os
import tempfile
import threading
import time
from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager
from http.client import HTTPConnection
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit

from rethinkdb import r

from benchmarks.archiving.simulation import Costs
from rewinddb.app.server_process import ServerProcess

SYSTEM = r.db("rethinkdb")
INSERT_INTERVAL_S = 0.33
WARM_UP_S = 15


class _CountingProxy(ThreadingHTTPServer):
    def __init__(self, endpoint: str) -> None:
        super().__init__(("127.0.0.1", 0), _Forwarder)
        self.upstream = urlsplit(endpoint).netloc
        self.counts: Counter[str] = Counter()
        self.lock = threading.Lock()


class _Forwarder(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True
    server: _CountingProxy

    def forward(self) -> None:
        body = self.rfile.read(int(self.headers.get("Content-Length", 0)))
        upstream = HTTPConnection(self.server.upstream)
        upstream.request(self.command, self.path, body, dict(self.headers))
        response = upstream.getresponse()
        content = response.read()
        upstream.close()
        method = "LIST" if "list-type=" in self.path else "DELETE" if self.command == "POST" else self.command
        with self.server.lock:
            self.server.counts[method] += 1
            self.server.counts["sent"] += len(body) if method == "PUT" else 0
            self.server.counts["fetched"] += len(content) if method == "GET" else 0
            self.server.counts["listed"] += content.count(b"<Key>") if method == "LIST" else 0
            if method == "PUT" and "/log/" in self.path:
                self._count_segment(len(body))
        self.send_response_only(response.status)
        for name, value in response.getheaders():
            if name.lower() not in ("transfer-encoding", "content-length", "connection"):
                self.send_header(name, value)
        length = response.getheader("Content-Length", "0") if self.command == "HEAD" else str(len(content))
        self.send_header("Content-Length", length)
        self.end_headers()
        self.wfile.write(content)

    def _count_segment(self, size: int) -> None:
        counts, last_index = self.server.counts, int(self.path.rpartition("/")[2].split("-")[1], 16)
        if last_index > counts["last_index"]:  # otherwise it is a merged one
            counts["last_index"] = last_index
            counts.update(segments=1, log=size)

    do_GET = do_HEAD = do_PUT = do_POST = do_DELETE = forward


@contextmanager
def _archiving_server(endpoint: str, url: str) -> Iterator[tuple[Any, _CountingProxy]]:
    with _CountingProxy(endpoint) as proxy, tempfile.TemporaryDirectory() as directory:
        threading.Thread(target=proxy.serve_forever, daemon=True).start()
        with ServerProcess(Path(directory) / "data", "--readers", "0") as server, server.connect() as conn:
            options = {"endpoint_url": f"http://127.0.0.1:{proxy.server_port}"}
            environment = {"key": "AWS_ACCESS_KEY_ID", "secret": "AWS_SECRET_ACCESS_KEY"}
            r.table_create("rows").run(conn)
            vault = {"id": "main", "url": url, "options": options, "environment": environment}
            for table, row in (("vaults", vault), ("backups", {"wait": True})):
                result = SYSTEM.table(table).insert(row).run(conn)
                assert not result["errors"], result["first_error"]
            yield conn, proxy
            _check_restore(conn)
        proxy.shutdown()


def _check_restore(conn: Any) -> None:
    time.sleep(3)
    job = {"to": "latest", "vault": "main", "table": "test.rows", "as": {"test.rows": "test.copy"}, "wait": True}
    result = SYSTEM.table("restores").insert(job).run(conn)
    assert not result["errors"], result["first_error"]
    rows, copy = (r.table(name).order_by("id").run(conn) for name in ("rows", "copy"))
    assert rows == copy, "the restored table differs"


def measure(endpoint: str, bucket: str, seconds: float) -> dict[str, Costs]:
    """Also restores both tables from the vaults afterwards. The lag is the highest `gap` that the server reported."""
    prefix = f"s3://{bucket}/{os.urandom(4).hex()}"
    with _archiving_server(endpoint, f"{prefix}-idle") as idle, _archiving_server(endpoint, f"{prefix}-busy") as busy:
        time.sleep(WARM_UP_S)
        servers = {"idle": idle, "3 inserts a second": busy}
        before = {name: proxy.counts.copy() for name, (_, proxy) in servers.items()}
        began_s, lag_s = time.monotonic(), 0.0
        while time.monotonic() < began_s + seconds:
            r.table("rows").insert({"text": os.urandom(300).hex()}).run(busy[0])
            lag_s = max(lag_s, SYSTEM.table("vaults").nth(0)["gap"].run(busy[0]))
            time.sleep(INSERT_INTERVAL_S)
        found = {}
        for name, (conn, proxy) in servers.items():
            counts = proxy.counts - before[name]
            requests = sum(counts[method] for method in ("GET", "HEAD", "PUT", "LIST", "DELETE"))
            objects = SYSTEM.table("vault_contents").get("main")["log"]["slices"].run(conn)
            found[name] = Costs(seconds, requests, counts, 0, lag_s if conn is busy[0] else 0, objects)
        return found
