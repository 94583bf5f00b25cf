"""The three servers of a run. A driver port has TLS or not, so servers change that setting when they restart.

The cluster ports have TLS in three of four seeds.
"""

import yaml
from rethinkdb import r

from integration.consensus.chaos.clients import Records
from integration.consensus.chaos.schema import SYSTEM
from integration.kit import aging
from integration.kit.clusters import Cluster, Member, free_port
from integration.kit.faults.patches import patched
from tests import pem

AGED_SETTINGS = aging.SETTINGS | {"cluster": {"election_timeout_ms": 1000}}
"""A member that misses about two megabytes of writes needs a snapshot."""
NEW_SETTINGS = AGED_SETTINGS | {
    "storage": {"flush_interval_ms": 1000, "cache_bytes": 64 << 20},
    "checkpoints": {"disk_percent": 0},
}


class Server(Member):
    def __init__(self, cluster, name, is_tls, readers):
        super().__init__(cluster, name)
        self.is_tls = is_tls
        self.http_port = free_port()
        self.is_meant_to_run = False
        self.processes = []
        self.successor = None  # the member that has replaced it
        self.readers = readers

    def start(self, *flags):
        certificate, key = map(str, self.cluster.certificate)
        tls = {"driver": {"tls": {"certificate_file": certificate, "key_file": key}}} if self.is_tls else {}
        file = self.cluster.folder / f"{self.name}.yaml"
        file.write_text(yaml.safe_dump((AGED_SETTINGS if self.cluster.is_aged else NEW_SETTINGS) | tls))
        super().start("--config", str(file), "--readers", str(self.readers), "--http-port", str(self.http_port), *flags)
        self.processes.append(self.process)
        self.is_meant_to_run = True

    def restart(self):
        """Starts with the other TLS setting, unless no server would be left with this one."""
        if any(other.is_tls == self.is_tls for other in self.cluster.members if other is not self):
            self.is_tls = not self.is_tls
        self.start()

    def connect(self, **login):
        tls = {"ca_certs": str(self.cluster.certificate[0])} if self.is_tls else {}
        return r.connect("127.0.0.1", self.driver_port, timeout=self.cluster.timeout_s, ssl=tls, **login)

    def own_row(self):
        """A query for this server's own view of its row in `members`."""
        return SYSTEM.table("members", read_mode="outdated").get(self.id)

    @property
    def output(self):
        return "\n".join(process.output for process in self.processes)


class Servers(Cluster):
    def __init__(self, folder, command, history):
        self.is_aged = history.seed % 2 == 1
        patches = ("fast_aging", "small_caches") if self.is_aged else ("fast_aging",)
        super().__init__(folder, has_web=True, commands=(patched(command, "constant_checks", *patches),))
        self.aging = aging.Aging(self, history.until)
        self.certificate = pem.make(folder)
        self.timeout_s = 2 * history.patience_s  # `History.join` reports a login that hangs
        self.records = Records()
        self._history = history
        self._has_secure_links = history.seed % 4 != 3
        if self._has_secure_links:
            self.proxies.use_tls(*self.certificate, self.certificate[0])

    def default_settings(self, member):
        certificate, key = map(str, self.certificate)
        tls = {"certificate_file": certificate, "key_file": key, "ca_file": certificate}
        return {"cluster": {"tls": tls}} if self._has_secure_links else {}

    def found(self, create_tables):
        """Starts the servers. One has TLS, and one a reader process."""
        rng = self._history.rng("servers")
        with_tls, with_reader = rng.randrange(3), rng.randrange(3)
        first, *others = [(n == with_tls, int(n == with_reader)) for n in range(3)]
        self.add(*first)
        create_tables()
        self.aging.set_up()
        if self.is_aged:
            self.aging.age(*first)
        for options in others:
            self.add(*options)

    def add(self, is_tls, readers):
        server = Server(self, self.next_name(), is_tls, readers)
        join = ("--join", self._history.until(self.invite, "a member is invited")) if self.members else ()
        self.members = [*self.members, server]
        server.start(*join)
        server.id = self._history.until(lambda: self.row_of(server.name), "the new member is listed")["id"]
        self.wait_until_healthy()
        return server

    def wait_until_healthy(self):
        """Waits until all servers vote and have caught up. Returns the leader."""

        def leader():
            rows = self.rows()
            if sum(row["role"] == "voter" and row["health"] == "ok" for row in rows) < len(self.members):
                return None
            names = [row["name"] for row in rows if row["is_leader"]]
            return next((server for server in self.members if server.name in names), None)

        return self._history.until(leader, "the cluster recovers")
