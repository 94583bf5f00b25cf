"""The three servers of a run. A driver port has TLS or not, so servers change that setting when they restart."""

from concurrent.futures import ThreadPoolExecutor

import yaml
from rethinkdb import r

from integration.chaos.clients import Records
from integration.chaos.schema import SYSTEM
from integration.cluster_kit import Cluster, Member, free_port
from tests import pem

SETTINGS = {
    "cluster": {"election_timeout_ms": 1000},
    # A member that misses about two megabytes of writes needs a snapshot.
    "log": {"segment_bytes": 1 << 20, "retain_bytes": 0, "catch_up_bytes": 0},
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
        self._readers = readers

    def start(self, *flags):
        certificate, key = map(str, self.cluster.certificate)
        tls = {"driver": {"tls": {"certificate_file": certificate, "key_file": key}}} if self.is_tls else {}
        file = self.cluster.folder / f"{self.name}.yaml"
        file.write_text(yaml.safe_dump(SETTINGS | tls))
        super().start(
            "--config", str(file), "--readers", str(self._readers), "--http-port", str(self.http_port), *flags
        )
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

    def first_indexes(self):
        """The first log index of each WAL segment, in order."""
        return sorted(int(path.stem[-16:], 16) for path in self.folder.glob("log/[0-9a-f]*-*.wal"))

    @property
    def output(self):
        return "\n".join(process.output for process in self.processes)


class Servers(Cluster):
    def __init__(self, folder, command, history):
        super().__init__(folder, has_web=True, commands=(command,))
        self.certificate = pem.make(folder)
        self.timeout_s = 2 * history.patience_s  # `History.join` reports a login that hangs
        self.records = Records()
        self._history = history

    def found(self):
        """Starts the servers. One has TLS, and one a reader process."""
        rng = self._history.rng("servers")
        with_tls, with_reader = rng.randrange(3), rng.randrange(3)
        self.members += [Server(self, f"s{n + 1}", n == with_tls, int(n == with_reader)) for n in range(3)]
        first, *others = self.members
        first.start()
        tokens = [self.invite() for _ in others]  # while no election can interfere
        with ThreadPoolExecutor() as threads:
            list(threads.map(lambda server, token: server.start("--join", token), others, tokens))
        self.wait_until_healthy()
        ids = {row["name"]: row["id"] for row in self._history.until(self.rows, "the members are listed")}
        for server in self.members:
            server.id = ids[server.name]

    def wait_until_healthy(self):
        """Waits until all servers vote and have caught up. Returns the leader."""

        def leader():
            rows = self.rows()
            if sum(row["role"] == "voter" and row["health"] == "ok" for row in rows) < len(self.members):
                return None
            names = [row["name"] for row in rows if row["is_leader"]]
            return next((server for server in self.members if server.name in names), None)

        return self._history.until(leader, "the cluster recovers")
