"""Peer discovery among three servers with the same command, on hosts with their own names (`named_hosts`)."""

import json
import os
import shutil
import subprocess
import sys
import threading
from concurrent.futures import ThreadPoolExecutor

import pytest

from integration.kit.faults.named_hosts import Hosts
from integration.kit.manifests import of_compose, of_kubernetes
from integration.kit.waiting import wait_until
from rewinddb.app.server_process import COMMAND, ServerProcess, StartupFailed

pytestmark = pytest.mark.needs("networks")

PASSWORD = "correct horse battery staple"
PROBE = """
import sys, urllib.error, urllib.request
try:
    print(urllib.request.urlopen(sys.argv[1]).status)
except urllib.error.HTTPError as error:
    print(error.code)
"""
QUERY = "import sys; from rethinkdb import r; print(eval(sys.argv[1]).run(r.connect(password=sys.argv[2])))"


class Server(ServerProcess):
    """A server whose output can be read during startup."""

    def __init__(self, servers, name, *arguments, **options):
        self.lines = []
        servers[name] = self
        super().__init__(*arguments, **options)


class Peers:
    """The servers of a manifest, each on its machine and its disk."""

    def __init__(self, folder, manifest):
        self.folder = folder
        self.manifest = manifest
        self.names = manifest.names
        self.hosts = Hosts(folder, *self.names)
        self.servers = {}
        self.secrets = folder / "secrets"
        self.secrets.mkdir()
        (folder / "vault").mkdir()
        (self.secrets / "cluster").write_text("a secret that all servers know\n")
        (self.secrets / "password").write_text(f"{PASSWORD}\n")
        manifest.write_settings(self.secrets, folder / "vault")
        self._pool = ThreadPoolExecutor(len(self.names))

    def begin(self, *names):
        """Starts servers concurrently with the same command, without waiting for them."""
        return [self._pool.submit(self._start, name) for name in names]

    def start(self, *names):
        """Starts servers at the same time, and returns once all are ready."""
        for started in self.begin(*names):
            started.result()

    def here(self, text, name=""):
        return self.manifest.here(text, self.folder / name, self.secrets, self.folder / "vault")

    def _start(self, name):
        serve, *words = (self.here(word, name) for word in self.manifest.server)
        assert serve == "serve"
        ports = ("--driver-port", "28015", "--cluster-port", "29015", "--http-port", "8080", "--readers", "0")
        reported = {variable: self.here(value) for variable, value in self.manifest.environment.items()}
        command = (*self.hosts.machines[name].inside, *COMMAND)
        return Server(
            self.servers,
            name,
            self.folder / name,
            *ports,
            *words,
            command=command,
            environment={**os.environ, **reported},
        )

    def lose_disk(self, name):
        self.servers[name].kill()
        shutil.rmtree(self.folder / name)

    def run(self, name, *words):
        """Returns the output of a command on one host."""
        command = (*self.hosts.machines[name].inside, *words)
        return subprocess.run(command, capture_output=True, text=True, check=False).stdout.strip()

    def query(self, name, query):
        """Returns the result of a query on one host, as text."""
        return self.run(name, sys.executable, "-c", QUERY, query, PASSWORD)

    def probe(self, name, kind):
        return self.run(name, sys.executable, "-c", PROBE, f"http://127.0.0.1:8080/health/{kind}")

    def output(self, name):
        """Returns the output of a server, which may not have been started yet."""
        return self.servers[name].output if name in self.servers else ""

    def wait_until_live_and_unready(self, *names):
        def probes():
            return {(self.probe(name, "live"), self.probe(name, "ready")) for name in names}

        wait_until(lambda: probes() == {("200", "503")}, f"{names} live and not ready")

    def members(self, name):
        """Returns the members from `rewinddb status` on one host."""
        reported = self.run(name, *COMMAND, "status", "--json", "--password-file", str(self.secrets / "password"))
        return json.loads(reported or "{}").get("members", [])

    def one_cluster(self):
        """Waits until all three servers are healthy voters of one cluster, and returns them."""

        def check():
            seen = [sorted(self.members(name), key=lambda one: one["name"]) for name in self.names]
            names = [
                [(one["name"], one["role"] in ("leader", "voter"), one["health"]) for one in rows] for rows in seen
            ]
            return names == [[(name.partition(".")[0], True, "ok") for name in self.names]] * 3 and seen[0]

        members = wait_until(check, "one cluster of three voters")
        assert len({one["cluster_id"] for one in members}) == 1
        return members

    def wait_for_first_backup(self, name):
        states = "r.db('rethinkdb').table('backups')['state'].coerce_to('array')"
        wait_until(lambda: "successful" in self.query(name, states), "the first backup")

    def close(self):
        for server in self.servers.values():
            server.kill()
        self._pool.shutdown()
        self.hosts.close()


@pytest.fixture
def peers_of(tmp_path):
    made = []

    def make(manifest):
        made.append(Peers(tmp_path, manifest))
        return made[-1]

    yield make
    for peers in made:
        peers.close()


@pytest.fixture
def peers(peers_of):
    peers = peers_of(of_compose())
    peers.hosts.publish(*peers.names)
    peers.start(*peers.names)
    peers.one_cluster()
    return peers


@pytest.mark.parametrize("manifest", [of_compose, of_kubernetes])
def test_three_servers_with_the_same_command_found_one_cluster(peers_of, manifest):
    """Their names resolve late, and to other addresses at the next start."""
    peers = peers_of(manifest())
    names = first, second, third = peers.names
    begun = peers.begin(*names)
    peers.hosts.publish(first, second)
    wait_until(lambda: f"Waiting for {third}:29015" in peers.output(first), "waiting for the third name")
    peers.wait_until_live_and_unready(first)
    peers.hosts.publish(*names)
    for started in begun:
        started.result()
    before = peers.one_cluster()
    assert [(one["id"], one["address"]) for one in before] == [
        (at, f"{name}:29015") for at, name in enumerate(names, 1)
    ]
    peers.wait_for_first_backup(second)
    assert peers.query(second, "r.table_create('t')") and peers.query(third, "r.table('t').insert({'id': 1})")
    for name in names:
        assert peers.servers[name].stop() == 0, peers.servers[name].output
    for number, name in enumerate(names):
        peers.hosts.move(name, 100 - number)
    peers.hosts.publish(*names)
    peers.start(*names)
    assert [one["server_id"] for one in peers.one_cluster()] == [one["server_id"] for one in before]
    assert peers.query(first, "r.table('t').count()") == "1"


def test_server_with_an_empty_disk_replaces_its_member(peers):
    before = peers.one_cluster()
    peers.query("db2", "r.table_create('t')")
    peers.lose_disk("db1")
    peers.start("db1")
    after = peers.one_cluster()
    assert {one["cluster_id"] for one in after} == {one["cluster_id"] for one in before}
    assert sorted(one["id"] for one in after) == [2, 3, 4]
    assert peers.query("db1", "r.table_list()") == "['t']"


def test_lost_majority_does_not_found_a_new_cluster(peers):
    peers.lose_disk("db1")
    peers.lose_disk("db2")
    peers.servers["db3"].kill()
    begun = peers.begin("db1", "db2")
    wait_until(lambda: "Waiting for db3:29015" in peers.servers["db1"].output, "waiting for the one that has the data")
    begun += peers.begin("db3")
    wait_until(lambda: "no majority" in peers.servers["db1"].output, "the reason")
    peers.wait_until_live_and_unready(*peers.names)
    assert peers.servers["db1"].stop() == 0, peers.servers["db1"].output
    for name in peers.names:
        peers.servers[name].kill()
    with pytest.raises(StartupFailed):
        begun[0].result()


def test_many_starts_with_changing_addresses_keep_one_cluster(peers_of, rounds, rng):
    """Each round changes the addresses and resolves the names one by one. Some rounds start with empty disks."""
    peers = peers_of(of_compose())
    known = ""
    for number in range(rounds):
        if number % 4 == 0:
            known = ""
            for name in (*peers.names, "vault"):
                shutil.rmtree(peers.folder / name, ignore_errors=True)
            (peers.folder / "vault").mkdir()
        for name, last in zip(peers.names, rng.sample(range(2, 255), 3), strict=True):
            peers.hosts.move(name, last)
        peers.hosts.publish()
        begun = peers.begin(*rng.sample(peers.names, 3))
        order = rng.sample(peers.names, 3)
        for count in (1, 2, 3):
            threading.Event().wait(rng.uniform(0, 2))
            peers.hosts.publish(*order[:count])
        for started in begun:
            started.result()
        [cluster] = {one["cluster_id"] for one in peers.one_cluster()}
        assert known in ("", cluster), f"start {number + 1}"
        known = cluster
        for name in peers.names:
            peers.servers[name].kill()


def test_formerly_standalone_servers_report_two_clusters(peers_of):
    peers = peers_of(of_compose())
    peers.hosts.publish(*peers.names)
    for name in ("db1", "db2"):
        with ServerProcess(peers.folder / name / "rewinddb", "--readers", "0") as alone:
            assert alone.stop() == 0
    peers.start("db1", "db2")
    issues = "r.db('rethinkdb').table('current_issues').filter({'type': 'peer_in_other_cluster'})['info']['address']"
    reported = lambda: peers.query("db1", f"{issues}.coerce_to('array')")  # noqa: E731
    wait_until(lambda: reported() == "['db2:29015']", "the issue")
