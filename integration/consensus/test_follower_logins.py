"""Logins on a follower, in its main process and in a reader."""

import socket
import struct
import time
from contextlib import closing

import pytest
from rethinkdb import errors, r

from integration import ROOT
from integration.consensus.chaos.logins import CONFIRMED_FOR_S
from integration.kit.clusters import Cluster
from integration.kit.readers import BY_READERS
from integration.kit.waiting import wait_until
from rewinddb.app.server_process import COMMAND
from rewinddb.proxy.handshake import MAGIC_V0_4, WIRE_JSON

pytestmark = pytest.mark.own_placement
USERS = r.db("rethinkdb").table("users")


def accepts_key(member, key):
    """Whether the handshake of drivers before 2.3 succeeds."""
    with socket.create_connection(("127.0.0.1", member.driver_port)) as connected:
        connected.sendall(struct.pack("<II", MAGIC_V0_4, len(key)) + key.encode() + struct.pack("<I", WIRE_JSON))
        return connected.recv(100) == b"SUCCESS\0"


def accepts_password(member, password):
    try:
        r.connect("127.0.0.1", member.driver_port, password=password, timeout=300).close()
    except errors.ReqlAuthError:
        return False
    return True


@pytest.mark.parametrize("command", [COMMAND, BY_READERS], ids=["server", "reader"])
def test_login_sees_the_password_that_was_just_acknowledged(tmp_path, command):
    with closing(Cluster(tmp_path)) as cluster:
        leader = cluster.add("--readers", "0")
        readers = "1" if command is BY_READERS else "0"
        follower = cluster.add("--readers", readers, command=command, cwd=ROOT)
        conn, watching = leader.connect(), follower.connect()
        silence = r.db("rethinkdb").table("members", read_mode="outdated").get(follower.id)["leader_heard_ms_ago"]
        passwords = (f"password {number}" for number in range(10_000))

        def is_checked(accepts):
            """Returns False if the machine was so slow that the login may have been unconfirmed."""
            until_s = time.monotonic() - silence.run(watching) / 1000 + CONFIRMED_FOR_S
            password = next(passwords)
            USERS.get("admin").update({"password": password}).run(conn)
            is_accepted = accepts(follower, password)
            is_confirmed = time.monotonic() < until_s
            assert is_accepted or not is_confirmed
            return is_confirmed

        for accepts in 10 * (accepts_key, accepts_password):
            wait_until(lambda accepts=accepts: is_checked(accepts), "a confirmed login")
