"""The driver handshake: RethinkDB's messages and error codes, throttling and delegated logins."""

import base64
import hashlib
import hmac
import json
import struct
from itertools import pairwise

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from rewinddb.proxy.auth import UserDirectory, make_credential, passwordless_admin
from rewinddb.proxy.handshake import (
    MAGIC_V0_1,
    MAGIC_V0_2,
    MAGIC_V0_3,
    MAGIC_V0_4,
    MAGIC_V1_0,
    WIRE_JSON,
    WIRE_PROTOBUF,
    CheckKey,
    DelayLogin,
    DelegateLogin,
    Handshake,
    HandshakeDone,
    HandshakeFailed,
)
from tests.example_counts import examples

USERS = {
    "admin": passwordless_admin(),
    "bob": make_credential("secret", 2),
    "a,b=c": make_credential("odd", 2),
    "élan": make_credential("pässword", 2),
}
GREETING = b'{"max_protocol_version":0,"min_protocol_version":0,"server_version":"2.4.4","success":true}\0'
WRONG_PORT = (
    b"ERROR: Received an unsupported protocol version. This port is for RethinkDB queries. "
    b"Does your client driver version not match the server?\n\0"
)
PROTOBUF = b"ERROR: The PROTOBUF client protocol is no longer supported\n\0"


def handshake(users=USERS):
    directory = UserDirectory(users.get, b"server secret", lambda: 0.0)
    return Handshake(directory, lambda size: b"n" * size, "127.0.0.1"), directory


def number(value):
    return struct.pack("<I", value)


def message(**fields):
    return json.dumps(fields).encode() + b"\0"


def first(user="admin", nonce="abc", **changes):
    fields = {
        "protocol_version": 0,
        "authentication_method": "SCRAM-SHA-256",
        "authentication": f"n,,n={user},r={nonce}",
    }
    return message(**{name: value for name, value in (fields | changes).items() if value is not None})


def final(server_first, user="admin", password="", nonce="abc", order="c=biws,r={}", first_bare=None, encoding="utf-8"):
    """Returns the client-final message and the expected server signature."""
    attributes = dict(part.split("=", 1) for part in server_first.split(","))
    salted = hashlib.pbkdf2_hmac(
        "sha256", password.encode(encoding), base64.b64decode(attributes["s"]), int(attributes["i"])
    )
    client_key = hmac.digest(salted, b"Client Key", "sha256")
    bare = order.format(attributes["r"])
    signed = ",".join((first_bare or f"n={user},r={nonce}", server_first, bare)).encode()
    signature = hmac.digest(hashlib.sha256(client_key).digest(), signed, "sha256")
    proof = base64.b64encode(bytes(a ^ b for a, b in zip(client_key, signature, strict=True))).decode()
    server_key = hmac.digest(salted, b"Server Key", "sha256")
    expected = "v=" + base64.b64encode(hmac.digest(server_key, signed, "sha256")).decode()
    return f"{bare},p={proof}", expected


def sent_bytes(events):
    return b"".join(event for event in events if isinstance(event, bytes))


def sent_json(event):
    assert event.endswith(b"\0")
    return json.loads(event[:-1])


def log_in(user="admin", password="", wire_name=None):
    wire_name = wire_name or user
    server, directory = handshake()
    events = server.receive(number(MAGIC_V1_0) + first(wire_name))
    assert events[0] == GREETING
    reply = sent_json(events[1])
    assert reply["success"] is True
    assert reply["authentication"].startswith("r=abc")  # drivers disconnect otherwise
    proof, expected = final(reply["authentication"], wire_name, password)
    return server.receive(message(authentication=proof) + b"rest"), expected, directory


@pytest.mark.parametrize(("password", "code"), [("secret", None), ("wrong", 12)])
def test_scram_attributes_in_any_order(password, code):
    server, _ = handshake()
    events = server.receive(number(MAGIC_V1_0) + first("bob"))
    server_first = sent_json(events[1])["authentication"]
    proof, expected = final(server_first, "bob", password, order="r={},c=biws")
    answer = sent_json(server.receive(message(authentication=proof))[0])
    assert answer.get("error_code") == code
    assert answer.get("authentication") == (None if code else expected)


@pytest.mark.parametrize(
    ("user", "password", "wire_name"),
    [("admin", "", None), ("bob", "secret", None), ("a,b=c", "odd", "a=2Cb=3Dc"), ("élan", "pässword", None)],
)
def test_scram_with_the_right_password(user, password, wire_name):
    events, expected, _ = log_in(user, password, wire_name)
    assert sent_json(events[0]) == {"authentication": expected, "success": True}
    assert events[1:] == [HandshakeDone(user, one_at_a_time=False, rest=b"rest")]


@pytest.mark.parametrize(("user", "password"), [("admin", "x"), ("bob", "Secret"), ("nobody", ""), ("nobody", "x")])
def test_wrong_password_and_unknown_user_look_the_same(user, password):
    events, _, _ = log_in(user, password)
    assert sent_bytes(events) == b'{"error":"Wrong password","error_code":12,"success":false}\0'
    assert events[1:] == [HandshakeFailed("Wrong password")]


@pytest.mark.parametrize("order", ["c=biws,r={}", "r={},c=biws"])
def test_no_retry_after_a_wrong_password(order):
    server, _ = handshake()
    server_first = sent_json(server.receive(number(MAGIC_V1_0) + first("bob"))[1])["authentication"]
    wrong, right = (final(server_first, "bob", password, order=order)[0] for password in ("wrong", "secret"))
    assert isinstance(server.receive(message(authentication=wrong))[-1], HandshakeFailed)
    assert server.receive(message(authentication=right)) == []


def test_greeting_follows_the_magic_number():
    server, _ = handshake()
    assert server.receive(number(MAGIC_V1_0)) == [GREETING]


def test_challenge_matches_rethinkdb():
    server, _ = handshake()
    events = server.receive(number(MAGIC_V1_0) + first())
    assert events[1].startswith(b'{"authentication":"r=abc')
    assert sent_json(events[1])["authentication"].endswith(",i=1")
    server, _ = handshake()
    events = server.receive(number(MAGIC_V1_0) + first("nobody"))
    assert sent_json(events[1])["authentication"].endswith(",i=4096")


@settings(max_examples=examples(40))
@given(st.lists(st.integers(0, 400), max_size=12), st.booleans())
def test_events_are_independent_of_packet_boundaries(cuts, is_right):
    server, _ = handshake()
    opening = server.receive(number(MAGIC_V1_0) + first())
    proof, _ = final(sent_json(opening[1])["authentication"], password="" if is_right else "x")
    data = number(MAGIC_V1_0) + first() + message(authentication=proof)
    server, _ = handshake()
    whole = server.receive(data)
    edges = [0, *sorted(cut % (len(data) + 1) for cut in cuts), len(data)]
    server, _ = handshake()
    events = []
    for low, high in pairwise(edges):
        events += server.receive(data[low:high])
    assert events == whole


@pytest.mark.parametrize(
    ("code", "error", "data"),
    [
        (8, "Invalid JSON object.", b"nonsense\0"),
        (8, "Invalid JSON object.", b"\0"),
        (7, "Limited read buffer size.", b" " * 2048),
        (7, "Limited read buffer size.", b" " * 2047 + b"\0"),
        (1, "Expected a number for `protocol_version`.", b"5\0"),
        (1, "Expected a number for `protocol_version`.", first(protocol_version=None)),
        (1, "Expected a number for `protocol_version`.", first(protocol_version=False)),
        (2, "Unsupported `protocol_version`.", first(protocol_version=1)),
        (3, "Expected a string for `authentication_method`.", first(authentication_method=None)),
        (4, "Unsupported `authentication_method`.", first(authentication_method="PLAIN")),
        (5, "Expected a string for `authentication`.", first(authentication=7)),
        (15, "Channel binding is not supported", first(authentication="y,,n=admin,r=x")),
        (10, "Invalid encoding", first(authentication="n,n=admin")),
        (10, "Invalid encoding", first(authentication="n,,n=admin")),
        (10, "Invalid encoding", first(authentication="n,,r=x")),
        (10, "Invalid encoding", first(authentication="n,,n=admin,n=admin,r=x")),
        (10, "Invalid encoding", first(authentication="n,,n=admin,r=x,z=1")),
        (10, "Invalid encoding", first(authentication="n,,nn=admin,r=x")),
        (10, "Invalid encoding", first(authentication="n,,n=admin,r")),
        (10, "Invalid encoding", first(authentication="n,,==1,m=1,n=admin,r=x")),
        (1, "Expected a number for `protocol_version`.", first(protocol_version="0")),
        (11, "Extensions not supported", first(authentication="n,,m=1,n=admin,r=x")),
        (18, "Invalid username encoding", first(authentication="n,,n=a=2Xb,r=x")),
        (18, "Invalid username encoding", first(authentication="n,,n=a=,r=x")),
        (18, "Empty username", first(authentication="n,,n=,r=x")),
    ],
)
def test_invalid_first_message(code, error, data):
    server, _ = handshake()
    events = server.receive(number(MAGIC_V1_0) + data)
    assert events[0] == GREETING
    assert sent_json(events[1]) == {"error": error, "error_code": code, "success": False}
    assert events[2:] == [HandshakeFailed(error)]
    assert server.receive(b"more") == []


@pytest.mark.parametrize(
    ("code", "error", "change"),
    [
        (10, "Invalid encoding", lambda proof: proof.replace("biws", "eSws")),
        (10, "Invalid encoding", lambda proof: proof + ",z=1"),
        (10, "Invalid encoding", lambda proof: proof.partition(",p=")[0]),
        (10, "Invalid encoding", lambda proof: ""),
        (10, "Invalid encoding", lambda proof: proof.partition(",p=")[0].removeprefix("c=biws,")),
        (11, "Extensions not supported", lambda proof: proof + ",m=1"),
        (12, "Wrong password", lambda proof: proof[:-3] + "A=="),
        (12, "Wrong password", lambda proof: proof.partition(",p=")[0] + ",p=A"),
        (12, "Wrong password", lambda proof: proof.partition(",p=")[0] + ",p="),
        (12, "Wrong password", lambda proof: proof.replace("r=abc", "r=abd")),
        (12, "Wrong password", lambda proof: proof[:-1] + "A"),  # the right proof, and one more byte
        (12, "Wrong password", lambda proof: proof.replace(",p=", ",p=!")),
    ],
)
def test_invalid_final_message(code, error, change):
    server, _ = handshake()
    events = server.receive(number(MAGIC_V1_0) + first())
    proof, _ = final(sent_json(events[1])["authentication"])
    events = server.receive(message(authentication=change(proof)))
    assert sent_json(events[0]) == {"error": error, "error_code": code, "success": False}


@pytest.mark.parametrize("bare", ["c=biws,r=other", "r=other,c=biws"])
def test_wrong_nonce_with_a_valid_proof(bare):
    server, _ = handshake()
    events = server.receive(number(MAGIC_V1_0) + first())
    server_first = sent_json(events[1])["authentication"]
    credential = USERS["admin"]
    salted = hashlib.pbkdf2_hmac("sha256", b"", credential.salt, credential.iterations)
    client_key = hmac.digest(salted, b"Client Key", "sha256")
    signed = f"n=admin,r=abc,{server_first},{bare}".encode()
    signature = hmac.digest(credential.stored_key, signed, "sha256")
    proof = base64.b64encode(bytes(a ^ b for a, b in zip(client_key, signature, strict=True))).decode()
    events = server.receive(message(authentication=f"{bare},p={proof}"))
    assert sent_json(events[0])["error_code"] == 20


@pytest.mark.parametrize(("magic", "one_at_a_time"), [(MAGIC_V0_3, True), (MAGIC_V0_4, False)])
def test_authorization_keys(magic, one_at_a_time):
    data = number(magic) + number(3) + b"key" + number(WIRE_JSON) + b"rest"
    for cut in range(len(data) + 1):
        server, _ = handshake()
        events = server.receive(data[:cut]) + server.receive(data[cut:])
        assert events == [CheckKey("admin", b"key")]
        assert server.key_checked(is_valid=True) == [b"SUCCESS\0", HandshakeDone("admin", one_at_a_time, b"rest")]


def test_wrong_authorization_key():
    server, _ = handshake()
    server.receive(number(MAGIC_V0_4) + number(1) + b"x" + number(WIRE_JSON))
    events = server.key_checked(is_valid=False)
    assert events == [b"ERROR: Incorrect authorization key.\n\0", HandshakeFailed("Incorrect authorization key.")]


@pytest.mark.parametrize(
    ("data", "error"),
    [
        (number(MAGIC_V0_1), PROTOBUF),
        (number(MAGIC_V0_2), PROTOBUF),
        (b"GET / HTTP/1.1\r\n\r\n", WRONG_PORT),
        (b"\0\0\0\0", WRONG_PORT),
        (
            b"\x16\x03\x01\x02\0\x01",  # the start of a TLS handshake
            b"ERROR: The driver uses TLS, but this port does not. Enable it with `driver.tls`.\n\0",
        ),
        (
            number(MAGIC_V0_4) + number(2049),
            b"ERROR: Client provided an authorization key that is too long.\n\0",
        ),
    ],
)
def test_unsupported_protocol_versions(data, error):
    server, _ = handshake()
    events = server.receive(data)
    assert events[0] == error
    assert isinstance(events[1], HandshakeFailed)


@pytest.mark.parametrize(
    ("protocol", "error"),
    [
        (WIRE_PROTOBUF, PROTOBUF),
        (5, b"ERROR: Unrecognized protocol specified: '5'\n\0"),
        (0xFFFFFFFF, b"ERROR: Unrecognized protocol specified: '-1'\n\0"),
    ],
)
def test_unsupported_wire_protocols(protocol, error):
    server, _ = handshake()
    server.receive(number(MAGIC_V0_4) + number(0) + number(protocol))
    assert server.key_checked(is_valid=True)[0] == error


def after_failures(count, user="bob"):
    directory = UserDirectory(USERS.get, b"x", lambda: 0.0)
    for _ in range(count):
        directory.record_attempt("127.0.0.1", user, success=False)
    return Handshake(directory, lambda size: b"n" * size, "127.0.0.1")


@pytest.mark.parametrize(("password", "success"), [("secret", True), ("wrong", False)])
def test_login_is_delayed_after_failures(password, success):
    server = after_failures(5)
    assert server.receive(number(MAGIC_V1_0) + first("bob")) == [GREETING, DelayLogin(0.25)]
    (reply,) = server.resume_after_delay()
    proof, expected = final(sent_json(reply)["authentication"], "bob", password)
    answer = sent_json(server.receive(message(authentication=proof))[0])
    assert answer == (
        {"authentication": expected, "success": True}
        if success
        else {"error": "Wrong password", "error_code": 12, "success": False}
    )


def test_key_check_is_delayed_after_failures():
    server = after_failures(5, "admin")
    assert server.receive(number(MAGIC_V0_4) + number(1) + b"k" + number(WIRE_JSON)) == [DelayLogin(0.25)]
    assert server.resume_after_delay() == [CheckKey("admin", b"k")]
    assert sent_bytes(server.key_checked(is_valid=True)) == b"SUCCESS\0"


def test_login_is_refused_after_many_failures():
    server = after_failures(9)
    events = server.receive(number(MAGIC_V1_0) + first("bob"))
    assert sent_json(events[1])["error_code"] == 20
    assert "Too many failed logins" in sent_json(events[1])["error"]
    server = after_failures(9, "admin")
    assert sent_bytes(server.receive(number(MAGIC_V0_4) + number(1) + b"k")).startswith(
        b"ERROR: Too many failed logins"
    )


def test_failures_are_recorded():
    _, _, directory = log_in("bob", "wrong")
    for _ in range(4):
        directory.record_attempt("127.0.0.1", "bob", success=False)
    assert directory.refusal("127.0.0.1", "bob")


@pytest.mark.parametrize("now", [None, make_credential("new", 2), make_credential("secret", 2)])
def test_password_change_during_login_rejects_it(now):
    """A proof for the old password must not work once the password has changed."""
    users = {"bob": make_credential("secret", 2)}
    server, _ = handshake(users)
    events = server.receive(number(MAGIC_V1_0) + first("bob"))
    proof, _ = final(sent_json(events[1])["authentication"], "bob", "secret")
    users["bob"] = now
    assert sent_json(server.receive(message(authentication=proof))[0])["error_code"] == 12


def test_connection_refusal_requires_a_valid_password():
    def log_in_as(user, password):
        directory = UserDirectory(USERS.get, b"server secret", lambda: 0.0)
        server = Handshake(directory, lambda size: b"n" * size, "127.0.0.1", refusal="{} may not".format)
        events = server.receive(number(MAGIC_V1_0) + first(user))
        proof, _ = final(sent_json(events[1])["authentication"], user, password)
        return server.receive(message(authentication=proof))

    assert "bob may not" in sent_json(log_in_as("bob", "secret")[0])["error"]
    assert sent_json(log_in_as("bob", "wrong")[0])["error"] == "Wrong password"
    directory = UserDirectory(USERS.get, b"server secret", lambda: 0.0)
    old = Handshake(directory, lambda size: b"n" * size, "127.0.0.1", refusal="{} may not".format)
    old.receive(number(MAGIC_V0_4) + number(0) + number(WIRE_JSON))
    assert sent_bytes(old.key_checked(is_valid=True)) == b"ERROR: admin may not\n\0"


def test_upstream_login_is_delegated_with_its_input():
    directory = UserDirectory(USERS.get, b"server secret", lambda: 0.0)
    server = Handshake(directory, lambda size: b"n" * size, "127.0.0.1", is_upstream_user=lambda user: user == "bob")
    greeting, passed = server.receive(number(MAGIC_V1_0) + first("bob") + b"rest")
    assert greeting == GREETING
    assert (passed.user, json.loads(passed.message[:-1]), passed.rest) == (
        "bob",
        json.loads(first("bob")[:-1]),
        b"rest",
    )


@pytest.mark.parametrize("client_first", ["n,,n=a=2Cb=3Dc,r=abc", "n,,r=abc,n=bob", "n,a=eve,n=bob,r=abc"])
def test_ambiguous_first_message_is_not_delegated(client_first):
    directory = UserDirectory(USERS.get, b"server secret", lambda: 0.0)
    server = Handshake(directory, lambda size: b"n" * size, "127.0.0.1", is_upstream_user=lambda user: True)
    _, challenge = server.receive(number(MAGIC_V1_0) + first(authentication=client_first))
    assert sent_json(challenge)["authentication"].startswith("r=abc")


def test_wrong_keys_are_throttled():
    """Otherwise the old protocols would allow unthrottled password guessing."""
    directory = UserDirectory(USERS.get, b"server secret", lambda: 0.0)
    for _ in range(9):
        server = Handshake(directory, lambda size: b"n" * size, "127.0.0.1")
        [event] = server.receive(number(MAGIC_V0_4) + number(1) + b"x" + number(WIRE_JSON))
        if isinstance(event, DelayLogin):
            assert server.resume_after_delay() == [CheckKey("admin", b"x")]
        server.key_checked(is_valid=False)
    server = Handshake(directory, lambda size: b"n" * size, "127.0.0.1")
    assert b"Too many failed logins" in sent_bytes(server.receive(number(MAGIC_V0_4) + number(1) + b"x"))


@pytest.mark.parametrize("client_first", ["n,,n=bob,r=abc", "n,,r=abc,n=bob", "n,,n=bob,r=abc,", "n,a=eve,n=bob,r=abc"])
def test_challenge_has_both_nonces_and_signs_all_messages(client_first):
    server, _ = handshake()
    server_first = sent_json(server.receive(number(MAGIC_V1_0) + first(authentication=client_first))[1])[
        "authentication"
    ]
    salt = base64.b64encode(USERS["bob"].salt).decode()
    assert server_first == f"r=abc{base64.b64encode(b'n' * 18).decode()},s={salt},i=2"
    proof, expected = final(server_first, password="secret", first_bare=client_first.split(",", 2)[2])
    reply, ready = server.receive(message(authentication=proof))
    assert (sent_json(reply)["authentication"], ready) == (
        expected,
        HandshakeDone("bob", one_at_a_time=False, rest=b""),
    )
    assert server.receive(message(authentication=proof)) == [], "the handshake is over"


def test_maximum_key_and_message_sizes_are_accepted():
    server, _ = handshake()
    assert server.receive(number(MAGIC_V0_4) + number(2048) + bytes(2048)) == [CheckKey("admin", bytes(2048))]
    server, _ = handshake()
    longest = first().rjust(2047)
    assert server.receive(number(MAGIC_V1_0) + longest[:-1]) == [GREETING]
    assert sent_json(server.receive(b"\0")[0])["success"]


def test_input_during_a_delay_does_not_advance():
    server = after_failures(5, "admin")
    assert server.receive(number(MAGIC_V0_4) + number(1) + b"k") == [DelayLogin(0.25)]
    assert server.receive(number(WIRE_JSON)) == []
    assert server.resume_after_delay() == [CheckKey("admin", b"k")]
    assert server.receive(b"rest") == []
    assert server.key_checked(is_valid=True) == [
        b"SUCCESS\0",
        HandshakeDone("admin", one_at_a_time=False, rest=b"rest"),
    ]


@pytest.mark.parametrize(
    ("failures", "kinds"), [(0, [DelegateLogin]), (5, [DelayLogin, DelegateLogin]), (9, [bytes, HandshakeFailed])]
)
def test_delegated_login_is_throttled_and_delegated_once(failures, kinds):
    directory = UserDirectory(USERS.get, b"server secret", lambda: 0.0)
    for _ in range(failures):
        directory.record_attempt("127.0.0.1", "bob", success=False)
    server = Handshake(directory, lambda size: b"n" * size, "127.0.0.1", is_upstream_user=lambda user: True)
    _, *events = server.receive(number(MAGIC_V1_0) + first("bob") + first("bob"))
    if isinstance(events[0], DelayLogin):
        events += server.resume_after_delay()
    assert [type(event) for event in events + server.receive(first("bob"))] == kinds


def test_successful_login_clears_failures():
    server, directory = handshake()
    for _ in range(4):
        directory.record_attempt("127.0.0.1", "bob", success=False)
    server_first = sent_json(server.receive(number(MAGIC_V1_0) + first("bob"))[1])["authentication"]
    server.receive(message(authentication=final(server_first, "bob", "secret")[0]))
    directory.record_attempt("127.0.0.1", "bob", success=False)
    assert directory.refusal("127.0.0.1", "bob") is None


def test_latin1_password_gets_a_matching_signature():
    server, _ = handshake()
    server_first = sent_json(server.receive(number(MAGIC_V1_0) + first("élan"))[1])["authentication"]
    proof, expected = final(server_first, "élan", "pässword", encoding="latin-1")
    assert sent_json(server.receive(message(authentication=proof))[0])["authentication"] == expected
