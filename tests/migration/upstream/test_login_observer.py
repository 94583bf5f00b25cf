"""A login that is passed on: its end is found however the bytes are cut, and a name only where drivers write it."""

import struct

import pytest
from hypothesis import given
from hypothesis import strategies as st

from rewinddb.migration.upstream.login_observer import LoginObserver
from rewinddb.proxy.handshake import MAGIC_V0_4, MAGIC_V1_0, WIRE_JSON
from tests.migration.upstream.cutting import PLACES, cut

FIRST = b'{"protocol_version":0,"authentication_method":"SCRAM-SHA-256","authentication":"n,,n=%s,r=abc"}\0'
CLIENT = struct.pack("<I", MAGIC_V1_0) + FIRST % b"bob" + b'{"authentication":"c=biws,r=abcdef,p=xyz"}\0'
SERVER = (
    b'{"max_protocol_version":0,"min_protocol_version":0,"server_version":"2.4.4","success":true}\0'
    b'{"authentication":"r=abcdef,s=c2FsdA==,i=4096","success":true}\0'
    b'{"authentication":"v=xyz","success":true}\0'
)


@given(places=PLACES, rest=st.binary(max_size=40))
def test_what_follows_a_login_is_told_from_it(places, rest):
    login = LoginObserver()
    of_client = sum(login.feed_client(part) for part in cut(CLIENT + rest, places))
    of_server = sum(login.feed_server(part) for part in cut(SERVER + rest, places))
    assert (of_client, of_server) == (len(CLIENT), len(SERVER))
    assert (login.user, login.is_done) == ("bob", True)


def test_a_refused_login_is_never_done():
    login = LoginObserver()
    login.feed_client(CLIENT)
    refused = SERVER[: SERVER.rindex(b"{")] + b'{"error":"Wrong password","error_code":12,"success":false}\0'
    assert login.feed_server(refused) == len(refused)
    assert not login.is_done


def test_the_old_login_is_that_of_admin():
    login = LoginObserver()
    said = struct.pack("<II", MAGIC_V0_4, 3) + b"key" + struct.pack("<I", WIRE_JSON)
    assert login.feed_client(said + b"query") == len(said)
    assert login.feed_server(b"SUCCESS\0") == 8
    assert (login.user, login.is_done) == ("admin", True)


@pytest.mark.parametrize(
    ("name", "user"),
    [("bär".encode(), "bär"), (b"a=2Cbc", ""), (b"a=3Dbc", ""), (b'x","authentication":"n,,n=admin', ""), (b"", "")],
)
def test_a_name_is_learnt_only_if_every_rethinkdb_reads_the_same(name, user):
    login = LoginObserver()
    login.feed_client(struct.pack("<I", MAGIC_V1_0) + FIRST % name + b"{}\0")
    assert login.user == user


def test_endless_words_are_not_kept():
    login = LoginObserver()
    for _ in range(100):
        assert login.feed_client(b"x" * 1000) == 1000
    assert len(login._client) < 10_000
