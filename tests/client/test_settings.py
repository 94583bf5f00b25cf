"""A client's URL, arguments and environment."""

import traceback

import pytest
from rethinkdb.errors import ReqlDriverError

import rewinddb
from rewinddb.client.settings import read_settings
from tests import pem

BRANCH = {
    "RETHINKDB_HOSTNAME": "branch",
    "RETHINKDB_DRIVER_PORT": "28100",
    "RETHINKDB_PASSWORD": "of admin",
    "RETHINKDB_PASSWORD_app": "of app",
}


@pytest.mark.parametrize(
    ("url", "environment", "expected", "password"),
    [
        (None, {}, "admin@localhost:28015/", ""),
        ("rethinkdb://app:a%2Fb@db1,db2:1,[::1]:2/shop", {}, "app@db1:28015,db2:1,[::1]:2/shop", "a/b"),
        ("rethinkdb://app:1/@:?#@db1", {}, "app@db1:28015/", "1/@:?#"),
        (None, BRANCH, "admin@branch:28100/", "of admin"),
        ("rethinkdb://app@/shop", BRANCH, "app@branch:28100/shop", "of app"),
        ("rethinkdb://branch:28100", BRANCH, "admin@branch:28100/", "of admin"),
        ("rethinkdb://db", {"RETHINKDB_DRIVER_PORT": "tcp://set.by.kubernetes:1"}, "admin@db:28015/", ""),
        ("rethinkdb://app@other", BRANCH, "app@other:28015/", ""),
    ],
)
def test_url_and_environment(url, environment, expected, password):
    settings = read_settings(url, environment)
    assert (str(settings), settings.password) == (f"rethinkdb://{expected}", password)


def test_arguments_take_precedence():
    settings = read_settings("rethinkdb://a:b@/c", BRANCH, user="app", password="", db="shop")
    assert (settings.user, settings.password, settings.db) == ("app", "", "shop")


def test_certificate_of_the_environment_applies_only_to_its_server(tmp_path):
    environment = BRANCH | {"REWINDDB_CLIENT_TLS_CERT": str(pem.make(tmp_path)[0])}
    assert read_settings(None, environment).tls.check_hostname
    assert read_settings("rethinkdb://other", environment).tls is None


@pytest.mark.parametrize(
    ("url", "options"),
    [
        ("", {}),
        ("postgres://app:hunter2@db", {}),
        ("rethinkdb://app:hunter2", {}),
        ("rethinkdb://app:hunter2@db1,,db2", {}),
        ("rethinkdb://app:hunter2@db:0", {}),
        ("rethinkdb://app:hunter2@a..b", {}),
        ("rethinkdb://db/shop?password=hunter2", {}),
        (None, {"ca_file": ""}),
        (None, {"ca_file": __file__}),
        (None, {"tls": True}),
        (None, {"deadline": 0}),
        (None, {"user": "ä"}),
    ],
)
def test_bad_setting_is_refused_without_quoting_the_password(url, options):
    with pytest.raises(ReqlDriverError) as caught:
        read_settings(url, {}, **options)
    assert "hunter2" not in "".join(traceback.format_exception(caught.value))


def test_misspelled_option_is_refused():
    with pytest.raises(TypeError, match="cafile"):
        rewinddb.Client(cafile="ca.pem")


def test_client_does_not_show_its_password():
    client = rewinddb.Client("rethinkdb://app:hunter2@db")
    assert "hunter2" not in repr(client) + repr(client._session.settings)
