"""Validation of branch requests, and the settings of a branch's process."""

from pathlib import Path

import pytest

from rewinddb.branches.request import parse_request
from rewinddb.branches.settings import branch_settings
from rewinddb.conf.settings import Reql, Settings, Writes, load
from rewinddb.model.errors import ReqlOpFailedError
from rewinddb.model.values.pseudo_time import make_time
from rewinddb.proxy.auth import Credential, make_credential

NOW_MS = 1_000_000_000


def asked(name="a", need_password=False, **row):
    return parse_request(name, {"name": name, **row}, NOW_MS, 60_000, need_password)


def test_defaults():
    assert asked().request.keep_ms == 60_000
    assert asked().password == ""
    assert asked().request.credential is None
    assert asked(at="latest").request.at == ""
    assert asked(at=make_time(NOW_MS / 1000 - 600)).request.at.startswith("1970-01-12T13:36:40")


def test_new_password_is_stored_only_as_keys():
    one, other = asked(need_password=True), asked(need_password=True)
    assert one.password != other.password and len(one.password) >= 16
    kept = Credential.from_document(one.request.credential)
    again = make_credential(one.password, kept.iterations, lambda size: kept.salt)
    assert again == kept
    assert one.password not in str(one.request)
    assert asked(need_password=True, keep_passwords=True).password == ""


def test_expiry():
    assert asked(expires=make_time(NOW_MS / 1000 + 90)).request.keep_ms == 90_000
    assert asked(expires=None).request.keep_ms == 0


@pytest.mark.parametrize(
    ("row", "said"),
    [
        ({"name": "a/b"}, "letters, digits"),
        ({"name": "../a"}, "letters, digits"),
        ({"name": 5}, "letters, digits"),
        ({"name": ""}, "letters, digits"),
        ({"colour": "red"}, "no field `colour`"),
        ({"expires": 5}, "`expires`"),
        ({"expires": make_time(NOW_MS / 1000)}, "`expires`"),
        ({"allow": ["everything"]}, "any of: http"),
        ({"allow": "http"}, "any of: http"),
        ({"at": "yesterday"}, "is not a recovery target"),
        ({"at": "-10m", "from": "b"}, "`from`"),
        ({"prepare": "mask.py"}, "`prepare`"),
        ({"prepare": "[[1, 2]]"}, "`prepare`"),
    ],
)
def test_invalid_request_is_rejected(row, said):
    with pytest.raises(ReqlOpFailedError) as caught:
        asked(**row)
    assert said in caught.value.message


def test_branch_settings_disable_outside_access():
    own = load(None, {"driver.address": "0.0.0.0", "driver.upstream.servers": "db1", "reql.http_enabled": True})
    branch = branch_settings(own, "a", 28100, Path("/data/a"), ())
    assert (branch.driver.address, branch.driver.port, branch.driver.upstream.servers) == ("0.0.0.0", 28100, "")
    on = (branch.cluster.enabled, branch.http.enabled, branch.backup.enabled, branch.reql.http_enabled)
    assert on == (False, False, False, False)
    assert branch.writes.hooks and branch.branches.limit == 0 and branch.sources == ()


def test_feature_needs_both_allow_and_server_setting():
    both = ("http", "write_hooks")
    branch = branch_settings(Settings(reql=Reql(http_enabled=True)), "a", 1, Path(), both)
    assert branch.reql.http_enabled and branch.writes.hooks
    branch = branch_settings(Settings(writes=Writes(hooks=False)), "a", 1, Path(), both)
    assert not branch.reql.http_enabled and not branch.writes.hooks
