"""Every remote store meets the same faults with the same deadlines and error classes, and without hidden retries."""

import gc
import json
import os
import socket
import ssl
import threading
import weakref
from contextlib import closing
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import asyncssh
import pytest

from rewinddb.backup.stores import deadlines
from rewinddb.backup.stores.factory import open_store
from rewinddb.backup.stores.failures import Failure, classify
from tests import pem
from tests.backup.sftp_server import PASSWORD, SftpServer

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
    "bad gateway": dict.fromkeys(("s3", "az", "gs"), (502, "BadGateway")),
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
        if self.path.startswith("/token"):
            self.refuse_token()
            return
        fault = bucket.fault if "log" in self.path or self.command == "POST" else None
        bucket.requests += fault is not None
        if fault != "silence before the body":
            self.rfile.read(int(self.headers.get("Content-Length", 0)))
        if fault is None:
            self.refuse(404, "NoSuchKey")
        elif fault in ANSWERS:
            self.refuse(*ANSWERS[fault][bucket.scheme])
        else:
            if fault == "silence in the headers":
                self.wfile.write(b"HTTP/1.1 200 OK\r\n")
            elif fault == "silence in the response":
                self.wfile.write(b"HTTP/1.1 200 OK\r\nContent-Type: application/xml\r\n")
                self.wfile.write(b"Content-Length: 9\r\nContent-Range: bytes 0-8/9\r\n\r\n<")
            bucket.has_ended.wait()

    do_GET = do_HEAD = do_PUT = do_POST = do_DELETE = serve

    def refuse_token(self):
        """Stands for Google's token service, and for AWS's Security Token Service."""
        self.rfile.read(int(self.headers.get("Content-Length", 0)))
        if self.server.token_status is None:
            self.server.has_ended.wait()
            return
        body = b"<ErrorResponse><Error><Code>NotFound</Code></Error></ErrorResponse>"
        if self.server.scheme == "gs":
            body = b'{"error": "%b"}' % (b"server_error" if self.server.token_status == 503 else b"invalid_request")
        self.send_response(self.server.token_status)
        self.send_header("Content-Length", len(body))
        self.end_headers()
        self.wfile.write(body)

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
        self.url, self.token_status = f"http://127.0.0.1:{self.server_port}", None

    def handle_error(self, request, address):
        """The clients close their connections when they give up."""

    def open(self, **credentials):
        url = self.url
        options = {
            "s3": {"key": "k", "secret": "s", "endpoint_url": url},
            "az": {"connection_string": f"AccountName=test;AccountKey=a2V5;BlobEndpoint={url}/test"},
            "gs": {"token": "anon", "project": "test", "endpoint_url": url},
        }
        return open_store(f"{self.scheme}://bucket/vault", options[self.scheme] | credentials)

    def failure(self, fault, operation, **credentials):
        store, root = self.open(**credentials)
        self.fault = fault
        return error_of(lambda: OPERATIONS[operation](store, root))


def error_of(request):
    with pytest.raises(Exception) as raised:
        request()
    assert not isinstance(raised.value, FileNotFoundError), "unknown is not absent"
    return raised.value


AZURE, GOOGLE = pytest.param("az", marks=pytest.mark.needs("azure")), pytest.param("gs", marks=pytest.mark.needs("gcs"))


@pytest.fixture(params=["s3", AZURE, GOOGLE])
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
@pytest.mark.parametrize("fault", ["throttling", "bad gateway"])
def test_busy_store_is_reported_after_one_request(bucket, fault, operation):
    assert (classify(bucket.failure(fault, operation)), bucket.requests) == (Failure.BUSY, 1)


def test_refused_overwrite_gives_the_reason(bucket):
    error = bucket.failure("retention", "write")
    assert (classify(error), bucket.requests) == (Failure.REFUSED, 1)
    assert ANSWERS["retention"][bucket.scheme][1] in str(error)


def test_missing_object_is_absent(bucket):
    store, root = bucket.open()
    assert store.size(f"{root}/a") is None and store.files(f"{root}/images") == []
    store.delete(f"{root}/a")
    with pytest.raises(FileNotFoundError):
        store.read(f"{root}/a")


# -- credentials


@pytest.fixture
def renewing(bucket, tmp_path, monkeypatch):
    """Returns options with which the client gets its token from the bucket's own address, for the file `token`."""
    (token := tmp_path / "token").write_text("identity")
    if bucket.scheme == "gs":
        from google.auth.identity_pool import Credentials

        source = {"token_url": f"{bucket.url}/token", "credential_source": {"file": str(token)}}
        return {"token": Credentials(audience="test", subject_token_type="jwt", **source)}
    for name in [name for name in os.environ if name.startswith("AWS_") and name != "AWS_EC2_METADATA_DISABLED"]:
        monkeypatch.delenv(name)
    for name, value in {
        "AWS_CONFIG_FILE": os.devnull,
        "AWS_SHARED_CREDENTIALS_FILE": os.devnull,
        "AWS_DEFAULT_REGION": "us-east-1",
        "AWS_ENDPOINT_URL": f"{bucket.url}/token",
        "AWS_MAX_ATTEMPTS": "1",
        "AWS_ROLE_ARN": "arn:aws:iam::123456789012:role/test",
        "AWS_WEB_IDENTITY_TOKEN_FILE": str(token),
    }.items():
        monkeypatch.setenv(name, value)
    return {"key": None, "secret": None}


with_tokens = pytest.mark.parametrize("bucket", ["s3", GOOGLE], indirect=True)


@with_tokens
@pytest.mark.parametrize("operation", OPERATIONS)
def test_missing_token_file_is_no_missing_object(bucket, renewing, tmp_path, operation):
    (tmp_path / "token").unlink()
    error = bucket.failure(None, operation, **renewing)
    assert str(tmp_path / "token") in f"{error} {error.__cause__}"


@with_tokens
@pytest.mark.parametrize(
    ("status", "failure"), [(None, Failure.TIMED_OUT), (503, Failure.BUSY), (404, Failure.REFUSED)]
)
def test_faults_of_the_token_service(bucket, renewing, monkeypatch, status, failure):
    for name in ("SILENCE_S", "PROBE_AFTER_S", "PROBE_TIMEOUT_S") if status is None else ():
        monkeypatch.setattr(deadlines, name, 0.3)
    bucket.token_status = status
    assert classify(bucket.failure(None, "size", **renewing)) is failure


@pytest.mark.parametrize("bucket", [GOOGLE], indirect=True)
def test_busy_renewal_is_not_taken_for_invalid_credentials(bucket):
    from google.oauth2.credentials import Credentials

    bucket.token_status = 503
    token = Credentials(None, refresh_token="r", token_uri=f"{bucket.url}/token", client_id="c", client_secret="s")
    assert classify(bucket.failure(None, "size", token=token)) is Failure.BUSY


@pytest.mark.parametrize("bucket", [AZURE, GOOGLE], indirect=True)
def test_certificate_of_a_simple_private_authority_is_accepted(bucket, tmp_path, monkeypatch):
    authority, context = pem.authority(tmp_path), ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(*pem.signed(tmp_path, *authority, "store"))
    accept = bucket.get_request

    def accept_with_tls():
        plain, address = accept()
        return context.wrap_socket(plain, server_side=True, do_handshake_on_connect=False), address

    bucket.get_request, bucket.url = accept_with_tls, bucket.url.replace("http:", "https:")
    assert "CERTIFICATE_VERIFY_FAILED" in str(bucket.failure(None, "size"))
    monkeypatch.setenv("SSL_CERT_FILE", str(authority[0]))
    store, root = bucket.open()
    assert store.size(f"{root}/a") is None


@pytest.mark.parametrize("bucket", [AZURE], indirect=True)
def test_replaced_client_is_freed(bucket):
    store, root = bucket.open()
    store.size(f"{root}/a")
    is_freed = threading.Event()
    weakref.finalize(store._fs.wrapped.service_client, is_freed.set)
    del store
    assert any(gc.collect() >= 0 and is_freed.wait(0.05) for _ in range(200))


# -- SFTP


@pytest.fixture
def sftp(tmp_path):
    (tmp_path / "log").mkdir()
    (tmp_path / "log" / "a").write_bytes(b"a")
    server = SftpServer()
    yield server
    server.stop()


def open_sftp(server, directory, **options):
    local_files = {"known_hosts": None, "client_keys": None, "agent_path": None, "config": None}
    return open_store(server.url(directory), {"password": PASSWORD, **local_files, **options})


SFTP_REQUESTS = [
    *(("read", request) for request in ("open", "read", "close")),
    *(("write", request) for request in ("open", "write", "fsync", "posix_rename")),
    ("size", "stat"),
    ("delete", "remove"),
]
SFTP_OPERATIONS = OPERATIONS | {"delete": lambda store, root: store.delete(f"{root}/log/a")}


@pytest.mark.parametrize(("operation", "ignored"), [*SFTP_REQUESTS, ("list", "scandir")])
def test_unanswered_sftp_request_times_out(sftp, tmp_path, monkeypatch, operation, ignored):
    store, root = open_sftp(sftp, tmp_path)
    monkeypatch.setattr(deadlines, "SILENCE_S", 0.3)
    sftp.ignores.add(ignored)
    assert classify(error_of(lambda: SFTP_OPERATIONS[operation](store, root))) is Failure.TIMED_OUT


@pytest.mark.parametrize(("operation", "refused"), SFTP_REQUESTS)
def test_refused_sftp_request_is_no_missing_object(sftp, tmp_path, operation, refused):
    store, root = open_sftp(sftp, tmp_path)
    sftp.refuses[refused] = asyncssh.SFTPPermissionDenied("No.")
    assert classify(error_of(lambda: SFTP_OPERATIONS[operation](store, root))) is Failure.REFUSED


def test_sftp_session_that_never_begins_times_out(sftp, tmp_path, monkeypatch):
    monkeypatch.setattr(deadlines, "CONNECT_TIMEOUT_S", 0.3)
    with closing(socket.create_server(("127.0.0.1", 0))) as silent:
        sftp.port = silent.getsockname()[1]
        assert classify(error_of(lambda: open_sftp(sftp, tmp_path))) is Failure.TIMED_OUT


@pytest.mark.parametrize("option", ["known_hosts", "client_keys"])
def test_missing_key_file_is_no_missing_object(sftp, tmp_path, option):
    assert "absent" in str(error_of(lambda: open_sftp(sftp, tmp_path, **{option: str(tmp_path / "absent")})))
