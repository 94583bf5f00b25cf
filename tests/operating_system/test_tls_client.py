"""Outgoing connections accept the certificates that drivers accept, and no others."""

import ssl
from contextlib import suppress

import pytest

from rewinddb.operating_system.tls_client import client_context
from tests import pem


def shake_hands(ca_file, files, host):
    serving, up, down = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER), ssl.MemoryBIO(), ssl.MemoryBIO()
    serving.load_cert_chain(*files)
    client = client_context(str(ca_file)).wrap_bio(down, up, server_hostname=host)
    for side in (client, serving.wrap_bio(up, down, server_side=True)):
        with suppress(ssl.SSLWantReadError):
            side.do_handshake()
    client.do_handshake()
    return client.getpeercert()["subject"]


def test_certificate_needs_its_authority_and_name_but_no_key_identifier(tmp_path):
    ca = pem.authority(tmp_path)
    files = pem.signed(tmp_path, *ca, "member")
    assert shake_hands(ca[0], files, "127.0.0.1") == ((("commonName", "member"),),)
    for ca_file, host in ((ca[0], "localhost"), (pem.authority(tmp_path, "other")[0], "127.0.0.1")):
        with pytest.raises(ssl.SSLCertVerificationError):
            shake_hands(ca_file, files, host)
