"""A web server on the loopback interface for the cases that use r.http.

It echoes each request as JSON, except for the paths below.
"""

import json
import socket
import threading
from contextlib import contextmanager
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from urllib.parse import parse_qsl, urlsplit

ECHOED_HEADERS = ("Accept", "Authorization", "Content-Type", "Cookie", "X-Test")
FIXED = {  # path: (content type, body)
    "/text": ("text/plain", b"plain text"),
    "/html": ("text/html", b"<p>markup</p>"),
    "/bytes": ("application/octet-stream", b"\x00\x01\xff"),
    "/array": ("application/json", b"[1, 2, 3]"),
    "/bad-json": ("application/json", b"{not json"),
    "/empty": ("text/plain", b""),
    "/jsonp": ("application/javascript", b'callback({"a": 1});'),
}
PAGES = 3


class Handler(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"

    def handle_any(self):
        url = urlsplit(self.path)
        body = self.rfile.read(int(self.headers.get("Content-Length") or 0))
        name, _, argument = url.path.strip("/").partition("/")
        if url.path in FIXED:
            self._send(200, *FIXED[url.path])
        elif name == "status":
            self._send(int(argument), "text/plain", b"status text")
        elif name == "redirect":
            left = int(argument)
            self._send(302, "text/plain", b"", {"Location": f"/redirect/{left - 1}" if left > 1 else "/echo"})
        elif name == "page":
            number = int(argument)
            link = {"Link": f'<http://{self.headers["Host"]}/page/{number + 1}>; rel="next"'} if number < PAGES else {}
            self._send(200, "application/json", json.dumps([{"page": number}]).encode(), link)
        elif name == "private" and self.headers.get("Authorization") != "Basic dXNlcjpzZWNyZXQ=":  # user:secret
            self._send(401, "text/plain", b"", {"WWW-Authenticate": 'Basic realm="test"'})
        else:
            echo = {
                "method": self.command,
                "path": url.path,
                "query": dict(parse_qsl(url.query)),
                "body": body.decode("utf-8", "replace"),
                "headers": {key: self.headers[key] for key in ECHOED_HEADERS if key in self.headers},
            }
            self._send(200, "application/json", json.dumps(echo).encode())

    do_GET = do_POST = do_PUT = do_PATCH = do_DELETE = do_HEAD = handle_any

    def _send(self, status, content_type, body, headers=()):
        self.send_response_only(status)  # without the server's version and the date, which messages would repeat
        for key, value in {"Content-Type": content_type, "Content-Length": str(len(body)), **dict(headers)}.items():
            self.send_header(key, value)
        self.end_headers()
        if self.command != "HEAD":
            self.wfile.write(body)

    def log_message(self, *_):
        pass


@contextmanager
def serve():
    """Yields the URLs that cases can use: `http` for this server, and `closed` for a port that refuses connections."""
    server = ThreadingHTTPServer(("127.0.0.1", 0), Handler)
    threading.Thread(target=server.serve_forever, daemon=True).start()
    try:
        with socket.socket() as closed:
            closed.bind(("127.0.0.1", 0))
            ports = {"http": server.server_port, "closed": closed.getsockname()[1]}
            yield {name: f"http://127.0.0.1:{port}" for name, port in ports.items()}
    finally:
        server.shutdown()
        server.server_close()
