"""`TlsTransport` against Python's own TLS client, over a wire that divides the stream anywhere."""

import gc
import random
import ssl
import weakref
from contextlib import suppress

import pytest

from rewinddb.consensus.connections import PEER_TLS_MISSING, describe_tls_error
from rewinddb.operating_system.tls_client import client_context
from rewinddb.proxy.tls_transport import TlsTransport
from rewinddb.server.host.tls import FileCertificate
from tests import pem


class Session:
    """The client, the loop's transport below the server's TLS, and the protocol above it."""

    def __init__(self, files, version=ssl.TLSVersion.TLSv1_3, ca_file=""):
        context = client_context(files[0])
        context.maximum_version = version
        self.to_client, self.from_client = ssl.MemoryBIO(), ssl.MemoryBIO()
        self.client = context.wrap_bio(self.to_client, self.from_client, server_hostname="127.0.0.1")
        self.received, self.is_closed, self.write = b"", False, self.to_client.write
        self.server = TlsTransport(self, FileCertificate(*files, ca_file))
        self.server.connection_made(self)

    def writelines(self, parts):
        self.write(b"".join(parts))

    def close(self):
        self.is_closed = True

    def is_closing(self):
        return self.is_closed

    def connection_made(self, transport):
        assert transport is self.server

    def data_received(self, data):
        self.received += data

    def connection_lost(self, error):
        self.error = error

    def deliver(self, size=lambda: -1):
        while data := self.from_client.read(size()):
            self.server.data_received(data)

    def shake_hands(self, size=lambda: -1):
        for _ in range(3):
            with suppress(ssl.SSLWantReadError):
                self.client.do_handshake()
            self.deliver(size)
        return self

    def read(self):
        data = b""
        with suppress(ssl.SSLWantReadError):
            while more := self.client.read(1 << 16):
                data += more
        return data

    def failure(self):
        assert self.is_closed
        self.server.connection_lost(None)
        return describe_tls_error(self.error)


@pytest.fixture(scope="module")
def files(tmp_path_factory):
    return list(map(str, pem.make(tmp_path_factory.mktemp("tls"))))


@pytest.mark.parametrize("version", [ssl.TLSVersion.TLSv1_2, ssl.TLSVersion.TLSv1_3])
@pytest.mark.parametrize("seed", range(4))
def test_both_streams_arrive_whole_however_they_are_divided(files, version, seed):
    rng = random.Random(seed)
    session = Session(files, version).shake_hands(lambda: rng.choice((1, 4, 5, 100)))
    for _ in range(30):
        parts = [rng.randbytes(rng.choice((0, 1, 60, 16383, 16384, 16385, 70_000))) for _ in range(rng.randint(1, 3))]
        session.received = b""
        for part in parts:
            session.client.write(part)
            session.server.write(part)
        session.deliver(lambda: rng.choice((1, 4, 5, 6, 3000, -1)))
        assert session.received == session.read() == b"".join(parts)


def test_refusal_before_the_handshake_reaches_the_client(files):
    session = Session(files)
    session.server.write(b"too many connections")
    session.server.close()
    session.server.write(b"too late")
    assert session.shake_hands().read() == b"too many connections"
    assert session.client.read() == b""  # an orderly end
    assert session.failure() == ""


def test_data_before_the_clients_close_is_delivered(files):
    session = Session(files).shake_hands()
    session.client.write(b"last query")
    with pytest.raises(ssl.SSLWantReadError):
        session.client.unwrap()
    session.deliver()
    assert (session.received, session.failure()) == (b"last query", "")


@pytest.mark.parametrize("earlier", [b"", b"valid"])
def test_changed_record_ends_the_connection(files, earlier):
    session = Session(files).shake_hands()
    session.client.write(earlier)
    session.client.write(b"changed")
    data = session.from_client.read()
    session.server.data_received(data[:-1] + bytes([data[-1] ^ 1]))
    assert session.received == earlier
    assert session.failure()
    with pytest.raises(ssl.SSLError, match="BAD_RECORD_MAC"):
        session.read()


def test_plain_input_is_refused_without_waiting_for_more(files):
    session = Session(files)
    session.server.data_received(b"\xc3\xbd\xc2\x34{")
    assert session.failure() == PEER_TLS_MISSING


def test_client_without_the_required_certificate_exchanges_no_data(files):
    session = Session(files, ca_file=files[0])
    session.server.write(b"greeting")
    session.shake_hands().client.write(b"query")
    session.deliver()
    assert session.received == b""
    assert "did not return a certificate" in session.failure()
    with pytest.raises(ssl.SSLError, match="CERTIFICATE_REQUIRED"):
        session.client.read()


def test_closed_connection_is_freed_without_the_garbage_collector(files):
    session = Session(files).shake_hands()
    state = weakref.ref(session.server._tls)
    gc.disable()
    try:
        session.server.connection_lost(None)
        del session.server
        assert state() is None
    finally:
        gc.enable()
