"""The end of a relayed handshake is found however it is split, and only plain user names are accepted."""

import pickle
import struct

import pytest
from hypothesis import given
from hypothesis import strategies as st

from rewinddb.migration.upstream.login_observer import LoginObserver
from rewinddb.proxy.handshake import MAGIC_V0_4, MAGIC_V1_0, WIRE_JSON
from tests.migration.upstream.cutting import OFFSETS, cut

FIRST = b'{"protocol_version":0,"authentication_method":"SCRAM-SHA-256","authentication":"n,,n=%s,r=abc"}\0'
CLIENT = struct.pack("<I", MAGIC_V1_0) + FIRST % b"bob" + b'{"authentication":"c=biws,r=abcdef,p=xyz"}\0'
SERVER = (
    b'{"max_protocol_version":0,"min_protocol_version":0,"server_version":"2.4.4","success":true}\0'
    b'{"authentication":"r=abcdef,s=c2FsdA==,i=4096","success":true}\0'
    b'{"authentication":"v=xyz","success":true}\0'
)


@pytest.mark.slow
@given(offsets=OFFSETS, rest=st.binary(max_size=40))
def test_handshake_end_is_found_in_any_chunking(offsets, rest):
    login = LoginObserver()
    of_client = sum(login.feed_client(part) for part in cut(CLIENT + rest, offsets))
    of_server = sum(login.feed_server(part) for part in cut(SERVER + rest, offsets))
    assert (of_client, of_server) == (len(CLIENT), len(SERVER))
    assert (login.user, login.is_done) == ("bob", True)


def test_rejected_login_is_never_done():
    login = LoginObserver()
    login.feed_client(CLIENT)
    refused = SERVER[: SERVER.rindex(b"{")] + b'{"error":"Wrong password","error_code":12,"success":false}\0'
    assert login.feed_server(refused) == len(refused)
    assert not login.is_done


def test_legacy_handshake_is_admin():
    login = LoginObserver()
    sent = struct.pack("<II", MAGIC_V0_4, 3) + b"key" + struct.pack("<I", WIRE_JSON)
    assert login.feed_client(sent + b"query") == len(sent)
    assert login.feed_server(b"SUCCESS\0") == 8
    assert (login.user, login.is_done) == ("admin", True)


@pytest.mark.parametrize(
    ("name", "user"),
    [("bär".encode(), "bär"), (b"a=2Cbc", ""), (b"a=3Dbc", ""), (b'x","authentication":"n,,n=admin', ""), (b"", "")],
)
def test_only_unambiguous_names_are_accepted(name, user):
    login = LoginObserver()
    login.feed_client(struct.pack("<I", MAGIC_V1_0) + FIRST % name + b"{}\0")
    assert login.user == user


def test_endless_handshake_is_not_buffered():
    login = LoginObserver()
    for _ in range(100):
        assert login.feed_client(b"x" * 1000) == 1000
    assert len(pickle.dumps(login)) < 10_000
