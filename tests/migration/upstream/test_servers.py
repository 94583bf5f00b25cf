"""The choice of a server behind the port."""

import pytest

from rewinddb.migration.upstream.servers import FAILURE_PENALTY_S, UpstreamServers, parse_servers
from rewinddb.model.errors import BadSetting

A, B, C = ("a", 1), ("b", 2), ("c", 3)


def test_connections_take_turns_and_who_failed_comes_last_for_a_while():
    now = [100.0]
    servers = UpstreamServers((A, B, C), seconds=lambda: now[0])
    assert [servers.in_order()[0] for _ in range(4)] == [A, B, C, A]
    servers._failed_s[B] = now[0]
    assert servers.in_order() == [C, A, B]
    now[0] += FAILURE_PENALTY_S
    servers._turn = 1
    assert servers.in_order() == [B, C, A]


def test_addresses_as_people_write_them():
    assert parse_servers(" db1, db2:28016 ,[::1]:5,[::1] ") == (
        ("db1", 28015),
        ("db2", 28016),
        ("::1", 5),
        ("::1", 28015),
    )
    assert parse_servers("") == ()


@pytest.mark.parametrize("text", ["db1:x", ":28015", "db1:0", "db1:70000"])
def test_a_wrong_address_is_a_wrong_setting(text):
    with pytest.raises(BadSetting, match=r"driver\.upstream\.servers"):
        parse_servers(text)


def test_a_missing_certificate_is_a_wrong_setting():
    with pytest.raises(BadSetting, match=r"driver\.upstream\.ca_file"):
        UpstreamServers((A,), "/absent.pem")
