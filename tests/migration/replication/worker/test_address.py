"""Parsing of source URLs."""

import pytest

from rewinddb.migration.replication.worker.address import SourceAddress, parse_address, replication_origin
from rewinddb.model.errors import BadSetting
from rewinddb.model.log.origin import Origin


@pytest.mark.parametrize(
    ("text", "address"),
    [
        ("rethinkdb://db1", SourceAddress("admin", (("db1", 28015),))),
        ("rethinkdb://reader@db1:1,db2:2/", SourceAddress("reader", (("db1", 1), ("db2", 2)))),
        ("rethinkdb://[::1]:28016,10.0.0.1", SourceAddress("admin", (("::1", 28016), ("10.0.0.1", 28015)))),
        ("rethinkdb://a@b@db1", SourceAddress("a@b", (("db1", 28015),))),
    ],
)
def test_valid_url(text, address):
    assert parse_address(text) == address


@pytest.mark.parametrize(
    "text",
    [
        *("", "db1:28015", "http://db1", "rethinkdb://", "rethinkdb://@db1", "rethinkdb://db1:0"),
        *("rethinkdb://db1:70000", "rethinkdb://db1,,db2", "rethinkdb://db1/shop", "rethinkdb://::1"),
    ],
)
def test_invalid_url_is_rejected(text):
    with pytest.raises(BadSetting):
        parse_address(text)


def test_password_is_rejected_and_not_echoed():
    with pytest.raises(BadSetting) as raised:
        parse_address("rethinkdb://admin:secret@db1")
    assert "secret" not in str(raised.value)


def test_origin_names_the_source():
    assert replication_origin("rethinkdb://admin@db1:1,db2") == Origin(
        "", "db1", "copied from rethinkdb://admin@db1:1,db2"
    )
