"""The system table `alert_targets`: validation, permissions and test alerts."""

import re

import pytest
from rethinkdb import r
from twisted.internet.defer import fail, succeed

from rewinddb.model.errors import ReqlPermissionError, RewindError
from rewinddb.model.log.effect import Kind
from rewinddb.server.alerts.documents import TARGETS
from rewinddb.server.alerts.messages import AlertSource
from rewinddb.server.alerts.service import AlertService, Duty
from rewinddb.server.alerts.state import AlertDelays
from rewinddb.server.alerts.targets_table import targets_table
from tests.reql.conftest import SmallWorld
from tests.server.alerts.alone import local_store

TABLE = r.db("rethinkdb").table("alert_targets")
MAIL = {"name": "m", "url": "smtp://mail.example.com", "to": "ops@example.com"}


class World(SmallWorld):
    def __init__(self):
        super().__init__()
        self.sent = []
        self.error = None
        self.fibers.wait = self.outcome
        alerts = AlertService(
            local_store("", lambda text: None, "c1"),
            duty=lambda: Duty(is_leader=True),
            current_issues=list,
            targets=lambda: TARGETS.all(self.machine.catalog),
            source=lambda: AlertSource("alpha", "c1"),
            send=self.send,
            seconds=lambda: 0.0,
            now_ms=lambda: 1_700_000_000_000,
            delays=AlertDelays(30, 60),
        )
        self.system.add(targets_table(alerts))

    def outcome(self, deferred, timeout_s=None):
        found = []
        deferred.addBoth(found.append)
        if found[0] is not None:
            raise found[0].value
        return found[0]

    def send(self, target, sender, records):
        self.sent.append((target.name, records))
        return succeed(None) if self.error is None else fail(RewindError(self.error))


@pytest.fixture
def world():
    return World()


def test_rows_and_defaults(world):
    assert world.run(TABLE.insert({"name": "hook", "url": "https://example.com/secret"}))["inserted"] == 1
    assert world.run(TABLE.get("hook")) == {
        "destructive_queries": True,
        "name": "hook",
        "kind": "webhook",
        "url": "https://example.com/secret",
        "routing_key": "",
        "from": "",
        "to": [],
        "password_file": "",
        "tls_ca_file": "",
        "starttls": True,
        "proxy": "",
        "critical_only": False,
        "enabled": True,
        "state": "ok",
        "error": None,
        "delivered": None,
    }
    world.run(TABLE.insert(MAIL))
    mail = world.run(TABLE.get("m"))
    assert (mail["kind"], mail["from"], mail["to"]) == ("mail", "rewinddb@mail.example.com", ["ops@example.com"])
    world.run(TABLE.insert({"name": "p", "kind": "pagerduty", "routing_key": "k"}))
    assert world.run(TABLE.get("p")["url"]) == "https://events.pagerduty.com/v2/enqueue"
    assert world.run(TABLE.get("hook").update({"enabled": False}))["replaced"] == 1
    assert world.run(TABLE.get("hook")["state"]) == "off"
    assert "`state` cannot be set" in world.run(TABLE.get("hook").update({"state": "ok"}))["first_error"]
    assert world.run(TABLE.delete())["deleted"] == 3


@pytest.mark.parametrize(
    ("row", "named"),
    [
        ({"name": "a b", "url": "https://x"}, "'a b'"),
        ({"name": "a"}, "`url`"),
        ({"name": "a", "url": "https://[x"}, "`url`"),
        ({"name": "a", "url": "https://x:99999"}, "`url`"),
        ({"name": "a", "url": "ftp://x"}, "`url`"),
        ({"name": "a", "url": "https://x", "kind": "telegram"}, "`kind`"),
        ({"name": "a", "url": "https://x", "colour": 1}, "`colour`"),
        ({"name": "a", "url": "https://x", "kind": "pagerduty"}, "`routing_key`"),
        ({"name": "a", "url": "https://x", "routing_key": "k"}, "`routing_key`"),
        ({"name": "a", "url": "https://x", "to": "a@b"}, "`to`"),
        ({"name": "a", "url": "https://x", "test": True}, "test: true"),
        ({**MAIL, "kind": "mail", "url": "https://x"}, "smtp://"),
        ({**MAIL, "url": "smtp://me:secret@x", "password_file": "/p"}, "`password_file`"),
        ({**MAIL, "url": "smtp://me@x"}, "`password_file`"),
        ({**MAIL, "password_file": "/p"}, "`url`"),
        ({**MAIL, "to": []}, "`to`"),
        ({**MAIL, "to": "ops"}, "mail address"),
        ({**MAIL, "to": "Ops <ops@example.com>"}, "mail address"),
        ({**MAIL, "to": "ops@example.com\nBcc: x@y"}, "mail address"),
        ({**MAIL, "from": "db"}, "mail address"),
        ({**MAIL, "routing_key": "k"}, "`routing_key`"),
    ],
)
def test_invalid_row_is_rejected(world, row, named):
    result = world.run(TABLE.insert(row))
    assert result["errors"] == 1 and re.search(re.escape(named), result["first_error"]), result
    assert "secret" not in result["first_error"]


def test_only_admin_has_access(world):
    world.run(TABLE.insert(MAIL))
    world.run(r.db("rethinkdb").table("users").insert({"id": "ann", "password": False}))
    world.run(r.db("rethinkdb").grant("ann", {"read": True, "write": True}))
    world.user = "ann"
    for query in (TABLE.get("m"), TABLE.coerce_to("array"), TABLE.insert(MAIL), TABLE.get("m").update({"test": True})):
        with pytest.raises(ReqlPermissionError):
            world.run(query)
    assert world.sent == []


def test_test_alert_reports_its_outcome(world):
    world.run(TABLE.insert(MAIL))
    before = world.run(TABLE.get("m"))
    result = world.run(TABLE.get("m").update({"test": True}, return_changes=True))
    assert (result["errors"], result["changes"][0]["new_val"]) == (0, before)
    [(name, [alert])] = world.sent
    assert (name, alert.until_ms) == ("m", None) and "Nothing is wrong" in alert.description
    assert world.run(TABLE.get("m")) == before
    world.error = "The mail server answered 550."
    result = world.run(TABLE.get("m").update({"test": True}))
    assert world.error in result["first_error"]


def test_target_stored_by_a_released_version_gets_the_newer_defaults(world):
    stored = {"name": "m", "kind": "mail", "url": "smtp://x", "routing_key": "", "from": "a@x", "to": ["b@x"]}
    stored |= {"password_file": "", "tls_ca_file": "", "critical_only": False, "enabled": True}
    world.apply((Kind.PUT_SYSTEM, TARGETS.name, "m", stored))
    assert world.run(TABLE.get("m").without("state", "error", "delivered")) == {
        **stored,
        "starttls": True,
        "proxy": "",
        "destructive_queries": False,
    }
    world.run(TABLE.get("m").update({"enabled": False}))
    assert world.machine.catalog.documents(TARGETS.name)["m"] == {**stored, "enabled": False}
