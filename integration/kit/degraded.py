"""A cluster whose disks and links can slow down or hang, with what an operator and a balancer see of it."""

import os
import re
import subprocess
import urllib.error
import urllib.request
from contextlib import contextmanager

import yaml
from rethinkdb import r

from integration.kit.clusters import Cluster, Member, free_port
from integration.kit.faults.cpu_quota import cpu_quota
from integration.kit.faults.slow_syncs import SlowSyncs
from integration.kit.waiting import wait_until
from rewinddb.app.server_process import COMMAND
from tests.server.alerts.receivers import Web

ROWS = r.table("rows")
BULK = r.table("bulk")
SMALL_MEMTABLES = {"storage": {"cache_bytes": 32 << 20}}  # so that a few writes fill them


class DegradableMember(Member):
    def __init__(self, cluster, name):
        super().__init__(cluster, name)
        self.syncs = SlowSyncs(cluster.folder, name)
        self.http_port = free_port()

    def start(self, *flags):
        file = self.cluster.folder / f"{self.name}.yaml"
        file.write_text(yaml.safe_dump(self.cluster.settings))
        own = "--config", str(file), "--readers", "0", "--http-port", str(self.http_port)
        return super().start(*own, *flags, environment=os.environ | self.syncs.environment)

    def get(self, path, timeout_s=3):
        """Returns the status and body of a web page, or (None, "") without a response."""
        try:
            with urllib.request.urlopen(f"http://127.0.0.1:{self.http_port}{path}", timeout=timeout_s) as response:
                return response.status, response.read().decode()
        except urllib.error.HTTPError as error:
            with error:
                return error.code, error.read().decode()
        except OSError:
            return None, ""

    def is_ready(self):
        return self.get("/health/ready")[0] == 200

    def metric(self, name):
        """Returns a metric's values by their labels."""
        found = re.findall(rf"^rewinddb_{name}(\S*|\{{.*\}}) (\S+)$", self.get("/metrics")[1], re.MULTILINE)
        return {labels: float(value) for labels, value in found}

    def stall_causes(self):
        return {labels.split('"')[1] for labels, value in self.metric("stalled").items() if value}

    def status(self):
        """Returns the exit code and output of `rewinddb status`."""
        command = [*COMMAND, "status", "-c", f"127.0.0.1:{self.driver_port}"]
        ended = subprocess.run(command, capture_output=True, text=True, check=False)
        return ended.returncode, ended.stdout + ended.stderr


class DegradableCluster(Cluster):
    """Has the tables ROWS and BULK, and a webhook. The context managers are its faults."""

    def __init__(self, folder, size, settings, election_timeout_ms=None, command=COMMAND):
        folder.mkdir(parents=True, exist_ok=True)
        super().__init__(folder.resolve(), has_web=True, commands=[command], election_timeout_ms=election_timeout_ms)
        self.settings = settings
        self.webhook = Web()
        try:
            self.grow(size)
            with self.any().connect() as conn:
                r.expr(["rows", "bulk"]).for_each(lambda name: r.table_create(name)).run(conn)
                r.db("rethinkdb").table("alert_targets").insert({"name": "hook", "url": self.webhook.url}).run(conn)
        except BaseException:
            self.close()
            raise

    def add(self):
        member = DegradableMember(self, self.next_name())
        join = ("--join", self.invite()) if self.members else ()
        self.members = [*self.members, member]
        member.start(*join)
        member.id = wait_until(lambda: self.row_of(member.name), "the new member's row")["id"]
        return member

    def alerts(self, status="firing"):
        return [one for document in self.webhook.documents for one in document["alarms"] if one["status"] == status]

    def close(self):
        super().close()
        self.webhook.close()

    @contextmanager
    def slow_syncs(self, *members, seconds=2.0):
        for member in members:
            member.syncs.delay(member.folder, seconds)
        try:
            yield
        finally:
            for member in members:
                member.syncs.heal()

    @contextmanager
    def hanging_syncs(self, member, directory="", blocks_writes=False):
        member.syncs.hang(member.folder / directory, blocks_writes)
        try:
            yield
        finally:
            member.syncs.heal()

    def hanging_flushes(self, member):
        """The log still syncs, as when it is on another volume."""
        return self.hanging_syncs(member, "rows")

    def blocked_writes(self, member):
        return self.hanging_syncs(member, blocks_writes=True)

    @contextmanager
    def paused(self, member):
        member.pause()
        try:
            yield
        finally:
            member.resume()

    def starved(self, member):
        return cpu_quota(member.process.pid, 0.04, period_s=1.3)

    @contextmanager
    def slow_links(self, *members, seconds=1.2):
        """Delays both directions between these members and all others."""
        pairs = [(member.id, other.id) for member in members for other in self.members]
        self.proxies.delays_s = dict.fromkeys([*pairs, *(pair[::-1] for pair in pairs)], seconds)
        try:
            yield
        finally:
            self.proxies.delays_s = {}

    @contextmanager
    def unable_to_dial(self, member):
        """A firewall stops the connections that the member opens, but not those that the others open to it."""
        self.proxies.firewalled = {(member.id, other.id) for other in self.members}
        try:
            yield
        finally:
            self.proxies.firewalled = set()
