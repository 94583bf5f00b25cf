"""A cluster whose targets are notified of destructive queries."""

import re

import pytest
from rethinkdb import r
from twisted.internet.defer import succeed

from rewinddb.reql.context.responses import QueryContext
from rewinddb.server.alerts import sending
from tests.backup.service.fake_cluster import FakeCluster
from tests.backup.service.fake_server import SYSTEM

TABLE = r.table("t")


class Site:
    """Two members, a target that asks for destructive queries, and one that does not."""

    def __init__(self, path, monkeypatch):
        self.sent = []
        monkeypatch.setattr(sending, "in_daemon_thread", lambda _, name, call: succeed(call()))
        monkeypatch.setattr(sending, "send", lambda *message: self.sent.append(message))
        self.members = FakeCluster(path, monkeypatch, "alpha", "beta")
        for name, more in (
            ("pager", {"destructive_queries": False}),
            ("team", {"destructive_queries": True, "critical_only": True}),
        ):
            self.ask(SYSTEM.table("alert_targets").insert({"name": name, "url": "http://example.com", **more}))
        self.members.leader.pass_time(6)

    def ask(self, query, client=("127.0.0.1", 0), **options):
        """`client` is the address and port of the connection."""
        leader = self.members.leader
        leader.context = lambda user, _: QueryContext(user, client, 1, leader.fibers)
        return leader.ask(query, **options)

    def fill(self, name, rows):
        if name not in self.ask(r.table_list()):
            self.ask(r.table_create(name))
        self.ask(r.table(name).insert([{"id": key, "card": "private" if key % 2 else None} for key in range(rows)]))

    def pass_days(self, days):
        for name in ("alpha", "beta"):
            self.members.named(name).now_ms += round(days * 86_400_000)

    def rows(self, table):
        return {row["id"]: row for row in self.ask(table.coerce_to("array"))}

    def repair(self, reports):
        """Does what the commands of the reports do, in their order."""
        for words in map(str.split, re.findall(r"`rewinddb (un[^`]*)`", " ".join(reports))):
            if words[0] == "undo":
                job = self.members.leader.do("undos", queries=words[1:-1])
            else:
                job = self.members.leader.do("restores", tables=[words[1]], to=f"index:{int(words[3]) - 1}")
            assert job["state"] == "successful", job

    def reports(self):
        self.members.leader.pass_time(12)
        sent, self.sent = [(target, one) for target, _, alerts in self.sent for one in alerts], []
        assert all(target.name == "team" and one.is_open and "private" not in repr(one) for target, one in sent)
        return [one.description for _, one in sent]


@pytest.fixture
def site(tmp_path, monkeypatch):
    site = Site(tmp_path, monkeypatch)
    yield site
    site.members.stop()
