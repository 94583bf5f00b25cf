"""What may be written into `alert_targets`, by whom, and what its test does."""

import re

import pytest
from rethinkdb import r
from twisted.internet.defer import fail, succeed

from rewinddb.model.errors import ReqlPermissionError, RewindError
from rewinddb.server.alerts.messages import AlertSource
from rewinddb.server.alerts.service import AlertService, LocalAlertStore
from rewinddb.server.alerts.state import AlertDelays
from rewinddb.server.alerts.targets_table import targets_table
from rewinddb.server.system_tables.alert_documents import TARGETS
from tests.reql.conftest import SmallWorld

TABLE = r.db("rethinkdb").table("alert_targets")
MAIL = {"name": "m", "url": "smtp://mail.example.com", "to": "ops@example.com"}


class World(SmallWorld):
    def __init__(self):
        super().__init__()
        self.sent = []
        self.trouble = None
        self.fibers.wait = self.outcome
        targets = lambda: self.machine.catalog.documents(TARGETS)  # noqa: E731
        alerts = AlertService(
            LocalAlertStore("", lambda text: None, "c1"),
            list,
            targets,
            lambda: AlertSource("alpha", "c1"),
            self.send,
            lambda: 0.0,
            lambda: 1_700_000_000_000,
            AlertDelays(30, 60),
        )
        self.system.add(targets_table(alerts))

    def outcome(self, deferred, timeout_s=None):
        found = []
        deferred.addBoth(found.append)
        if found[0] is not None:
            raise found[0].value
        return found[0]

    def send(self, target, sender, records):
        self.sent.append((target["name"], records))
        return succeed(None) if self.trouble is None else fail(RewindError(self.trouble))


@pytest.fixture
def world():
    return World()


def test_rows_as_they_are_shown(world):
    assert world.run(TABLE.insert({"name": "hook", "url": "https://example.com/secret"}))["inserted"] == 1
    assert world.run(TABLE.get("hook")) == {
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
    ("row", "why"),
    [
        ({"name": "a b", "url": "https://x"}, "cannot be a target's name"),
        ({"name": "a"}, "begins with https:// or http://"),
        ({"name": "a", "url": "https://[x"}, "cannot be read"),
        ({"name": "a", "url": "https://x:99999"}, "cannot be read"),
        ({"name": "a", "url": "ftp://x"}, "begins with https:// or http://"),
        ({"name": "a", "url": "https://x", "kind": "telegram"}, "is one of webhook, slack"),
        ({"name": "a", "url": "https://x", "colour": 1}, "no field `colour`"),
        ({"name": "a", "url": "https://x", "kind": "pagerduty"}, "needs the `routing_key`"),
        ({"name": "a", "url": "https://x", "routing_key": "k"}, "needs the `routing_key`"),
        ({"name": "a", "url": "https://x", "to": "a@b"}, "go with the kind mail"),
        ({"name": "a", "url": "https://x", "test": True}, "Insert the target first"),
        ({**MAIL, "kind": "mail", "url": "https://x"}, "names a mail server"),
        ({**MAIL, "url": "smtp://me:secret@x", "password_file": "/p"}, "must not hold a password"),
        ({**MAIL, "url": "smtp://me@x"}, "a `password_file`"),
        ({**MAIL, "password_file": "/p"}, "a user in the `url`"),
        ({**MAIL, "to": []}, "needs `to`"),
        ({**MAIL, "to": "ops"}, "is no mail address"),
        ({**MAIL, "to": "Ops <ops@example.com>"}, "is no mail address"),
        ({**MAIL, "to": "ops@example.com\nBcc: x@y"}, "is no mail address"),
        ({**MAIL, "from": "db"}, "is no mail address"),
        ({**MAIL, "routing_key": "k"}, "goes with the kind pagerduty"),
    ],
)
def test_what_is_refused(world, row, why):
    said = world.run(TABLE.insert(row))
    assert said["errors"] == 1 and re.search(re.escape(why), said["first_error"]), said
    assert "secret" not in said["first_error"]


def test_only_admin_sees_and_writes_it(world):
    world.run(TABLE.insert(MAIL))
    world.run(r.db("rethinkdb").table("users").insert({"id": "ann", "password": False}))
    world.run(r.db("rethinkdb").grant("ann", {"read": True, "write": True}))
    world.user = "ann"
    for query in (TABLE.get("m"), TABLE.coerce_to("array"), TABLE.insert(MAIL), TABLE.get("m").update({"test": True})):
        with pytest.raises(ReqlPermissionError):
            world.run(query)
    assert world.sent == []


def test_a_test_says_whether_it_arrived(world):
    world.run(TABLE.insert(MAIL))
    before = world.run(TABLE.get("m"))
    said = world.run(TABLE.get("m").update({"test": True}, return_changes=True))
    assert (said["errors"], said["changes"][0]["new_val"]) == (0, before)
    [(name, [record])] = world.sent
    assert (name, record["until"]) == ("m", None) and "Nothing is wrong" in record["description"]
    assert world.run(TABLE.get("m")) == before
    world.trouble = "The mail server answered 550."
    said = world.run(TABLE.get("m").update({"test": True}))
    assert said["first_error"] == "The test did not reach m: The mail server answered 550."
