"""Alerting on a cluster of two, across leader changes and without a leader."""

import socket
from functools import partial

import pytest
from msgspec.structs import replace
from rethinkdb import r
from twisted.internet.defer import Deferred, fail, succeed

from rewinddb.model.errors import Overloaded
from rewinddb.model.issue import Issue
from rewinddb.server.alerts.delivery import DeliveryFailed, send
from rewinddb.server.alerts.documents import RESOLVED
from rewinddb.server.alerts.messages import AlertSource
from rewinddb.server.alerts.service import AlertService, Duty
from rewinddb.server.alerts.state import AlertDelays
from rewinddb.server.alerts.targets_table import parse_target
from tests.backup.service.fake_cluster import FakeCluster
from tests.backup.service.fake_server import SYSTEM
from tests.server.alerts.alone import local_store
from tests.server.alerts.receivers import Web

TARGETS = SYSTEM.table("alert_targets")


@pytest.fixture
def web():
    web = Web()
    yield web
    web.close()


@pytest.fixture
def members(tmp_path, monkeypatch, web):
    """Two members without issues, and a webhook."""
    members = FakeCluster(tmp_path, monkeypatch, "alpha", "beta")
    members.leader.ask(r.table_create("t"))
    members.leader.ask(TARGETS.insert({"name": "hook", "url": web.url}))
    yield members
    members.stop()


def received(web):
    return [(alert["type"], alert["status"]) for document in web.documents for alert in document["alarms"]]


def until(members, ask):
    """Advances the clock until the condition holds."""
    for _ in range(300):
        if ask():
            return
        members.leader.pass_time(2)
        members.leader.turn()  # the threads that send are real ones
    raise AssertionError("what was waited for did not happen")


def wait_for(members, web, *expected):
    """Waits until exactly these notifications were received, and checks that no more follow."""
    until(members, lambda: len(received(web)) >= len(expected))
    members.leader.pass_time(20)
    assert received(web) == list(expected)


@pytest.mark.slow
def test_alert_is_sent_once_across_leader_changes(members, web):
    firing, resolved = ("backup_too_old", "firing"), ("backup_too_old", "resolved")
    members.leader.add_vault()
    wait_for(members, web, firing)
    assert web.documents[0]["server"] == "alpha"
    members.let_lead("beta")
    members.leader.pass_time(200)
    assert received(web) == [firing]
    assert members.leader.do("backups")["state"] == "successful"
    wait_for(members, web, firing, resolved)
    assert web.documents[1]["server"] == "beta"
    members.let_lead("alpha")
    members.leader.pass_time(200)
    assert received(web) == [firing, resolved]


@pytest.mark.slow
def test_failed_delivery_is_retried(members, web):
    web.answers = [500] * 5
    members.leader.add_vault()
    until(members, lambda: members.leader.ask(TARGETS.get("hook")["state"]) == "failing")
    assert "status 500" in members.leader.ask(TARGETS.get("hook")["error"])
    until(members, lambda: not web.answers)
    until(members, lambda: members.leader.ask(TARGETS.get("hook")["state"]) == "ok")
    assert len(web.documents) == 6 and len({str(document) for document in web.documents}) == 1
    members.leader.pass_time(100)
    assert len(web.documents) == 6
    assert members.leader.ask(TARGETS.get("hook")["delivered"]) is not None


@pytest.mark.slow
def test_failing_target_is_reported_to_the_others(members, web, monkeypatch):
    members.leader.add_vault()
    wait_for(members, web, ("backup_too_old", "firing"))
    with socket.create_server(("127.0.0.1", 0)) as gone:
        port = gone.getsockname()[1]
    members.leader.ask(TARGETS.insert({"name": "gone", "url": f"http://127.0.0.1:{port}/secret"}))
    wait_for(members, web, ("backup_too_old", "firing"), ("alerts_undelivered", "firing"))
    [alert] = web.documents[1]["alarms"]
    assert alert["info"]["target"] == "gone" and "secret" not in str(web.documents)
    on_beta = list(members.named("beta").issues.current(members.leader.machine.catalog))
    assert {issue.kind for issue in on_beta} == {"backup_too_old", "alerts_undelivered"}
    members.let_lead("beta")
    members.leader.pass_time(200)
    assert "alerts_undelivered" in {
        issue.kind for issue in members.leader.issues.current(members.leader.machine.catalog)
    }
    assert all(one["status"] == "firing" for document in web.documents for one in document["alarms"])


@pytest.mark.slow
def test_one_server_reports_a_missing_leader(members, web):
    """The one with the lowest member ID."""
    for world in members.worlds.values():
        world.issues.add(lambda catalog, identifier_format, world=world: leaderless(world))
    members.retire()
    wait_for(members, web, ("cluster_unavailable", "firing"))
    members.let_lead("beta")
    members.leader.pass_time(100)
    wait_for(members, web, ("cluster_unavailable", "firing"), ("cluster_unavailable", "resolved"))
    assert {document["server"] for document in web.documents} == {"alpha"}


def leaderless(world):
    """Mirrors `cluster_issues`."""
    if world.cluster.leader_id is None:
        yield Issue.critical("cluster_unavailable", "", "No server leads the cluster.", {})


@pytest.mark.slow
def test_open_alerts_are_repeated_to_alertmanager(members, web):
    """It loses its alerts on restart."""
    members.leader.ask(TARGETS.get("hook").update({"kind": "alertmanager"}))
    members.leader.add_vault()
    until(members, lambda: len(web.documents) == 1)
    for count in (2, 3):
        members.leader.pass_time(59)
        members.leader.until(lambda count=count: len(web.documents) == count)
    assert {document[0]["labels"]["alertname"] for document in web.documents} == {"backup_too_old"}
    entries = members.leader.log.applied_index
    members.leader.pass_time(200)
    assert members.leader.log.applied_index == entries, "nothing is written for that"


@pytest.mark.slow
def test_failed_log_write_causes_no_duplicate(members, web, monkeypatch):
    """As when the disk is full."""
    refused, documents = [], members.leader.documents
    change = documents.change

    def refuse(make_effects):
        effects = list(make_effects(documents.catalog()))
        if effects and effects[0][1] == "alerts" and web.documents and len(refused) < 5:
            refused.append(effects)
            return fail(Overloaded("The log is full."))
        return change(make_effects)

    monkeypatch.setattr(documents, "change", refuse)
    members.leader.add_vault()
    until(members, lambda: len(refused) == 5)
    members.leader.pass_time(100)
    assert received(web) == [("backup_too_old", "firing")]
    [record] = documents.catalog().documents("alerts").values()
    assert record["told"] == {"hook": "began"}


@pytest.mark.slow
def test_leader_that_cannot_commit_sends_alerts_and_resolves_them_as_a_follower(members, web, monkeypatch):
    problems = [Issue.critical("member_stalled", "", "Its disk hangs.", {})]
    for world in members.worlds.values():
        world.issues.add(lambda catalog, identifier_format: problems)
    monkeypatch.setattr(members.leader.documents, "change", lambda make_effects: Deferred())
    wait_for(members, web, ("member_stalled", "firing"))
    problems.clear()
    members.let_lead("beta")
    wait_for(members, web, ("member_stalled", "firing"), ("member_stalled", "resolved"))
    assert {document["server"] for document in web.documents} == {"alpha"}


@pytest.mark.slow
def test_changing_leaders_do_not_postpone_an_alert(members, web):
    for world in members.worlds.values():
        world.issues.add(lambda catalog, identifier_format: [Issue.warning("frequent_elections", "", "Again.", {})])
    for name in ["beta", "alpha"] * 5:
        members.let_lead(name)
        members.leader.pass_time(10)
    wait_for(members, web, ("frequent_elections", "firing"))


@pytest.mark.slow
def test_recreated_target_gets_the_open_alerts(members, web):
    members.leader.add_vault()
    wait_for(members, web, ("backup_too_old", "firing"))
    members.leader.ask(TARGETS.get("hook").delete())
    members.leader.ask(TARGETS.insert({"name": "hook", "url": web.url}))
    wait_for(members, web, *[("backup_too_old", "firing")] * 2)


class OneServer:
    """The service with a local store and a manual clock. Sending blocks."""

    def __init__(self, target, deliver=send):
        self.targets = {"t": parse_target("t", target)}
        self.issues = []
        self.now_s = 0
        self.stored = ""
        self.recorded = {}
        self.deliver = deliver
        self.start("c1")

    def start(self, cluster_id):
        self.store = local_store(self.stored, partial(setattr, self, "stored"), cluster_id, lambda: self.recorded)
        self.alerts = AlertService(
            self.store,
            duty=lambda: Duty(is_leader=True),
            current_issues=lambda: self.issues,
            targets=lambda: self.targets,
            source=lambda: AlertSource("alpha", cluster_id),
            send=self.send,
            seconds=lambda: self.now_s,
            now_ms=lambda: 1000 * self.now_s,
            delays=AlertDelays(0, 0),
        )

    def send(self, *arguments):
        try:
            return succeed(self.deliver(*arguments))
        except DeliveryFailed as error:
            return fail(error)

    def pass_time(self, seconds):
        for _ in range(seconds):
            self.now_s += 1
            self.store.tick()
            self.alerts.tick()


def issue(about=""):
    return Issue.critical("cluster_unavailable", about, "No server leads the cluster.", {})


def test_alert_is_resolved_after_restart_as_another_cluster(web):
    server = OneServer({"kind": "pagerduty", "url": web.url, "routing_key": "k"})
    server.issues = [issue()]
    server.pass_time(3)
    server.issues = []
    server.start("c2")
    server.pass_time(3)
    events = [(event["event_action"], event["dedup_key"]) for event in web.documents]
    assert events == [("trigger", f"c1 {issue().id}"), ("resolve", f"c1 {issue().id}")]


def test_alert_is_resolved_after_a_restart_in_the_second_of_its_delivery(web):
    server = OneServer({"url": web.url})
    server.issues = [issue()]
    server.pass_time(1)
    server.issues = []
    server.start("c1")
    server.pass_time(3)
    assert received(web) == [("cluster_unavailable", "firing"), ("cluster_unavailable", "resolved")]


@pytest.mark.parametrize(("until_s", "expected"), [(5, ["firing", "resolved"]), (12, ["firing"])])
def test_only_the_record_of_the_same_outage_ends_a_servers_own_alert(web, until_s, expected):
    """A restarted server applies the log only once there is a leader, and may then find an earlier outage in it."""
    server = OneServer({"url": web.url})
    server.pass_time(10)
    server.issues = [issue()]
    server.pass_time(3)
    (sent,) = server.store.unrecorded().values()
    server.recorded = {sent.id: replace(sent, since_ms=2000, until_ms=1000 * until_s, delivered={"t": RESOLVED})}
    server.issues = []
    server.pass_time(3)
    assert [status for _, status in received(web)] == expected


def test_target_is_failing_from_a_failed_test_until_a_good_one(web):
    server, errors = OneServer({"url": web.url}), []
    web.answers = [404]
    server.alerts.test("t").addErrback(errors.append)
    server.pass_time(3)
    [row] = server.alerts.rows()
    assert (row["state"], row["error"]) == ("failing", errors[0].getErrorMessage())
    server.alerts.test("t")
    assert [row["state"] for row in server.alerts.rows()] == ["ok"]


def test_rate_limited_batch_is_delivered_once(web):
    server = OneServer({"kind": "pagerduty", "url": web.url, "routing_key": "k"})
    statuses = [202, 202, 429] * 2 + [202]
    web.answers = list(statuses)
    server.issues = [issue(str(number)) for number in range(5)]
    server.pass_time(60)
    accepted = [event["dedup_key"] for event, status in zip(web.documents, statuses, strict=True) if status == 202]
    assert sorted(accepted) == sorted(f"c1 {one.id}" for one in server.issues)


@pytest.mark.parametrize("change", ["remove", "pause", "correct"])
def test_delivery_issue_ends_with_its_target(web, change):
    server = OneServer({"url": web.url})
    web.answers = [500] * 100
    server.issues = [issue()]
    server.pass_time(400)
    assert [one.kind for one in server.alerts.issues()] == ["alerts_undelivered"]
    fields = {"pause": {"enabled": False}, "correct": {"url": f"{web.url}/right"}}
    server.targets = {} if change == "remove" else {"t": replace(server.targets["t"], **fields[change])}
    server.pass_time(1)
    assert list(server.alerts.issues()) == []


def test_mail_is_repeated_only_for_deferred_recipients():
    recipients = []

    def deliver(target, sender, records):
        recipients.append(target.mail_to)
        if len(recipients) < 3:
            error = DeliveryFailed("450")
            error.retry_to = ["b@example.com"]
            raise error

    server = OneServer({"url": "smtp://mail.invalid", "to": ["a@example.com", "b@example.com"]}, deliver)
    server.issues = [issue()]
    server.pass_time(100)
    server.issues = []
    server.pass_time(3)
    both, second = ["a@example.com", "b@example.com"], ["b@example.com"]
    assert recipients == [both, second, second, both]
