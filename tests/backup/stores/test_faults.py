"""Every kind of bucket meets the same faults with the same deadlines and error classes, and without hidden retries."""

import json
import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import pytest

from rewinddb.backup.stores import deadlines
from rewinddb.backup.stores.factory import open_store
from rewinddb.backup.stores.failures import Failure, classify

pytestmark = pytest.mark.slow

OPERATIONS = {
    "read": lambda store, root: store.read(f"{root}/log/a"),
    "size": lambda store, root: store.size(f"{root}/log/a"),
    "list": lambda store, root: store.files(f"{root}/log", f"{root}/log/a"),
    "write": lambda store, root: store.write(f"{root}/log/a", bytes(8 << 20), sync_directory=True),
    "delete": lambda store, root: store.delete(f"{root}/log/a", f"{root}/log/b"),
}
ANSWERS = {
    "throttling": {"s3": (503, "SlowDown"), "az": (503, "ServerBusy"), "gs": (429, "rateLimitExceeded")},
    "retention": {"s3": (403, "AccessDenied"), "az": (409, "BlobImmutableDueToPolicy"), "gs": (403, "retentionPolicy")},
}


class Handler(BaseHTTPRequestHandler):
    """Fails the requests for the directory `log`. It answers the others, such as probes, as an empty store does."""

    protocol_version = "HTTP/1.1"

    def log_message(self, *arguments):
        pass

    def handle_expect_100(self):
        return self.server.fault == "silence before the body" or super().handle_expect_100()

    def serve(self):
        bucket = self.server
        fault = bucket.fault if "log" in self.path or self.command == "POST" else None
        bucket.requests += fault is not None
        if fault != "silence before the body":
            self.rfile.read(int(self.headers.get("Content-Length", 0)))
        if fault is None:
            self.refuse(404, "NotFound")
        elif fault in ANSWERS:
            self.refuse(*ANSWERS[fault][bucket.scheme])
        else:
            if fault == "silence in the headers":
                self.wfile.write(b"HTTP/1.1 200 OK\r\n")
            elif fault == "silence in the response":
                self.wfile.write(b"HTTP/1.1 200 OK\r\nContent-Length: 9\r\nContent-Range: bytes 0-8/9\r\n\r\n<")
            bucket.has_ended.wait()

    do_GET = do_HEAD = do_PUT = do_POST = do_DELETE = serve

    def refuse(self, status, code):
        body = f"<Error><Code>{code}</Code><Message>{code}</Message></Error>"
        if self.server.scheme == "gs":
            body = json.dumps({"error": {"code": status, "message": code}})
        self.send_response(status)
        for name, value in ("Content-Length", len(body)), ("Content-Type", "text/xml"), ("x-ms-error-code", code):
            self.send_header(name, value)
        self.end_headers()
        if self.command != "HEAD":
            self.wfile.write(body.encode())


class Bucket(ThreadingHTTPServer):
    def __init__(self, scheme):
        super().__init__(("127.0.0.1", 0), Handler)
        self.scheme, self.fault, self.requests, self.has_ended = scheme, None, 0, threading.Event()

    def handle_error(self, request, address):
        """The clients close their connections when they give up."""

    def failure(self, fault, operation):
        url = f"http://127.0.0.1:{self.server_port}"
        options = {
            "s3": {"key": "k", "secret": "s", "endpoint_url": url},
            "az": {"connection_string": f"AccountName=test;AccountKey=a2V5;BlobEndpoint={url}/test"},
            "gs": {"token": "anon", "project": "test", "endpoint_url": url},
        }
        store, root = open_store(f"{self.scheme}://bucket/vault", options[self.scheme])
        self.fault = fault
        with pytest.raises(Exception) as raised:
            OPERATIONS[operation](store, root)
        assert not isinstance(raised.value, FileNotFoundError), "unknown is not absent"
        return raised.value


@pytest.fixture(
    params=[
        "s3",
        pytest.param("az", marks=pytest.mark.needs("azure")),
        pytest.param("gs", marks=pytest.mark.needs("gcs")),
    ]
)
def bucket(request):
    with Bucket(request.param) as bucket:
        threading.Thread(target=bucket.serve_forever, args=(0.01,)).start()
        yield bucket
        bucket.has_ended.set()
        bucket.shutdown()


@pytest.mark.parametrize(
    ("fault", "operation"),
    [
        ("silence before the body", "write"),
        *(("silence after the request", operation) for operation in OPERATIONS),
        *(("silence in the headers", operation) for operation in ("read", "write")),
        *(("silence in the response", operation) for operation in ("read", "list")),
    ],
)
def test_unanswered_request_times_out(bucket, monkeypatch, fault, operation):
    monkeypatch.setattr(deadlines, "SILENCE_S", 0.3)
    monkeypatch.setattr(deadlines, "write_deadline_s", lambda size: 2)
    monkeypatch.setattr("rewinddb.backup.stores.fsspec_store.write_deadline_s", lambda size: 2)
    assert classify(bucket.failure(fault, operation)) is Failure.TIMED_OUT


@pytest.mark.parametrize("operation", OPERATIONS)
def test_throttling_is_reported_after_one_request(bucket, operation):
    assert (classify(bucket.failure("throttling", operation)), bucket.requests) == (Failure.BUSY, 1)


def test_refused_overwrite_gives_the_reason(bucket):
    error = bucket.failure("retention", "write")
    assert (classify(error), bucket.requests) == (Failure.REFUSED, 1)
    assert ANSWERS["retention"][bucket.scheme][1] in str(error)
