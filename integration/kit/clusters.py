"""A cluster of real servers for tests, with fault injection.

Every server advertises the address of a proxy in front of its cluster port. The proxy reads the member IDs from the
handshake, so each direction between two servers can be partitioned separately. Its bytes are then delayed, not lost.
"""

import asyncio
import functools
import itertools
import os
import random
import resource
import secrets
import signal
import socket
import ssl
import struct
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from pathlib import Path

import msgspec
import psutil
import yaml
from rethinkdb import errors, r

from integration import DEADLINE_S
from integration.kit.faults.small_disk import SmallDisk
from integration.kit.server_watch import expect_exit, expect_traceback
from integration.kit.waiting import wait_until
from rewinddb.app.server_process import COMMAND, ServerProcess, StartupFailed
from rewinddb.backup.recovery.reading.checkpoints import CHECKPOINTS_DIR, list_checkpoints
from rewinddb.server.cluster.join_protocol import SECRET_BYTES, Invitation, encode_token, invitation_key

READER = "rewinddb.app.reader"
DISK_FULL = "No space left|File too large"
LONG_ELECTION_MS = 3000
"""An election timeout that a busy machine does not exceed. A failover must still fit into `LEADER_WAIT_S`."""
PORTS = range(10_000, 20_000)  # below the ephemeral ports and those of branches
PORT_RANGES = range(20_000, 28_000, 125)  # the first port of each; a test has up to 100 branches


def reset_on_close(connected):
    """Makes closing a socket send a TCP reset."""
    connected.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))


class LinkProxies:
    """The proxies of a cluster, on their own thread. Their faults are given by (from, to) pairs of member IDs.

    Attributes:
        cut: The bytes in that direction are held back.
        firewalled: So are all bytes of the connections that are opened in that direction.
        delays_s: How long the bytes in that direction take.
    """

    def __init__(self):
        self.cut, self.firewalled, self.delays_s = set(), set(), {}
        self.server_tls = self.client_tls = None  # the members' own certificate lets a proxy read a TLS handshake
        self._connections = {}  # (source, target): the writers of both ends
        self._loop = asyncio.new_event_loop()
        self._servers = []
        self._thread = threading.Thread(target=self._loop.run_forever, name="wires", daemon=True)
        self._thread.start()

    def use_tls(self, certificate, key, ca_file):
        self.server_tls, self.client_tls = map(ssl.SSLContext, (ssl.PROTOCOL_TLS_SERVER, ssl.PROTOCOL_TLS_CLIENT))
        for context in (self.server_tls, self.client_tls):
            context.load_cert_chain(certificate, key)
            context.load_verify_locations(ca_file)

    def add(self, port):
        """Starts a proxy for a cluster port on loopback, and returns its port."""

        async def begin():
            server = await asyncio.start_server(
                lambda reader, writer: self._forward(port, reader, writer), "127.0.0.1", 0, ssl=self.server_tls
            )
            self._servers.append(server)
            return server.sockets[0].getsockname()[1]

        return asyncio.run_coroutine_threadsafe(begin(), self._loop).result(DEADLINE_S)

    def snap(self, source, target):
        """Resets the connection from one member to another."""

        def close():
            for writer in self._connections.pop((source, target)):
                writer.transport.abort()

        self._loop.call_soon_threadsafe(close)

    def reset(self, member):
        """Sends a TCP reset on every connection to or from a member, and discards the bytes held back."""

        async def reset():
            for pair in [pair for pair in self._connections if pair and member in pair]:
                for writer in self._connections.pop(pair):
                    if not writer.transport.is_closing():
                        reset_on_close(writer.get_extra_info("socket"))
                        writer.transport.abort()
            await asyncio.sleep(0)  # transports close in the next iteration

        asyncio.run_coroutine_threadsafe(reset(), self._loop).result(DEADLINE_S)

    def close(self):
        async def end():
            for server in self._servers:
                server.close()
            for task in asyncio.all_tasks() - {asyncio.current_task()}:
                task.cancel()

        asyncio.run_coroutine_threadsafe(end(), self._loop).result(DEADLINE_S)
        self._loop.call_soon_threadsafe(self._loop.stop)
        self._thread.join(10)

    async def _forward(self, port, reader, writer):
        try:
            first = await reader.readexactly(4)
            pair = None
            if first != b"RDBJ" and first[0] != 0x16:  # neither a join request nor TLS
                head = await reader.readexactly(17)
                payload = await reader.readexactly(int.from_bytes(first, "little"))
                hello = msgspec.msgpack.decode(payload)
                pair = (hello[5], hello[6])
                first += head + payload
            back, forth = await asyncio.open_connection("127.0.0.1", port, ssl=self.client_tls)
            forth.write(first)
            self._connections[pair] = (writer, forth)
            await asyncio.gather(
                self._pump(reader, forth, pair, pair), self._pump(back, writer, pair and pair[::-1], pair)
            )
        except OSError, asyncio.IncompleteReadError:
            return
        finally:
            writer.close()

    async def _pump(self, reader, writer, pair, opened):
        """Forwards the bytes of the direction `pair`, on a connection that was opened in the direction `opened`."""

        async def write_late(earlier, delay_s, data):
            await asyncio.gather(earlier, asyncio.sleep(delay_s))
            if not writer.is_closing():
                writer.write(data)

        late = asyncio.gather()
        try:
            while data := await reader.read(1 << 16):
                while pair in self.cut or opened in self.firewalled:
                    await asyncio.sleep(0.02)
                if pair in self.delays_s or not late.done():
                    late = asyncio.ensure_future(write_late(late, self.delays_s.get(pair, 0), data))
                else:
                    writer.write(data)
                await writer.drain()
            await late
        except OSError:
            return
        finally:
            writer.close()


@functools.cache
def _own_ports(pool):
    """Cycles through the ports that no other xdist worker uses, in random order."""
    worker = int(os.environ.get("PYTEST_XDIST_WORKER", "gw0").removeprefix("gw"))
    ports = list(pool[worker :: int(os.environ.get("PYTEST_XDIST_WORKER_COUNT", "1"))])
    secrets.SystemRandom().shuffle(ports)
    return itertools.cycle(ports)


def free_port():
    """Returns a port that is free, and that no other test takes before its server starts or while it restarts."""
    while True:
        port = next(_own_ports(PORTS))
        with socket.socket() as probe:
            try:
                probe.bind(("127.0.0.1", port))
            except OSError:
                continue
            return port


def free_port_range():
    """Returns a value for `branches.first_port` whose following ports no other test takes."""
    return next(_own_ports(PORT_RANGES))


def branch_port_flags(folder):
    """Returns the flags that give a server's branches ports of their own."""
    file = folder / "branch-ports.yaml"
    file.write_text(yaml.safe_dump({"branches": {"first_port": free_port_range()}}))
    return "--config", str(file)


class Member:
    """One server of a cluster across its restarts, optionally on its own `SmallDisk`."""

    def __init__(self, cluster, name, disk=None):
        self.cluster = cluster
        self.name = name
        self.disk = disk
        self.folder = cluster.folder / name if disk is None else disk.folder / "data"
        self.cluster_port = free_port()
        self.proxy_port = cluster.proxies.add(self.cluster_port) if cluster.is_proxied else self.cluster_port
        self.id = 0
        self.process = None
        self.is_paused = False
        self.driver_port = free_port()

    def start(self, *flags, command=None, **options):
        command = command or next(self.cluster.commands)
        options["command"] = command if self.disk is None else (*self.disk.inside, *command)
        self.process = ServerProcess(
            self.folder,
            "--name",
            self.name,
            "--cluster-port",
            str(self.cluster_port),
            "--advertise",
            f"127.0.0.1:{self.proxy_port}",
            *(("--http-port", "0") if self.cluster.has_web else ("--no-http",)),
            "--driver-port",
            str(self.driver_port),
            *self._with_default_settings([*self.cluster.flags, *flags]),
            **options,
        )
        return self

    def start_refused(self):
        """Starts a server that the others refuse, before or after it is ready. Returns its output."""
        try:
            self.start()
        except StartupFailed as error:
            return str(error)
        assert self.process.wait() == 1, self.process.output
        return self.process.output

    def _with_default_settings(self, flags):
        """Replaces the settings file in `flags`, if any, by one that also has the cluster's default settings."""
        if not (defaults := self.cluster.default_settings(self)):
            return flags
        settings = {}
        while "--config" in flags:  # the last one applies
            at = flags.index("--config")
            settings = yaml.safe_load(Path(flags[at + 1]).read_text())
            flags = flags[:at] + flags[at + 2 :]
        for section, values in defaults.items():
            settings[section] = values | settings.get(section, {})
        self.cluster.folder.mkdir(parents=True, exist_ok=True)
        file = self.cluster.folder / f"{self.name}.yaml"
        file.write_text(yaml.safe_dump(settings))
        return [*flags, "--config", str(file)]

    @property
    def is_up(self):
        return self.process is not None and self.process.is_running and not self.is_paused

    def connect(self, timeout_s=60, **login):
        return r.connect(host="127.0.0.1", port=self.driver_port, timeout=timeout_s, **(self.cluster.login | login))

    def first_indexes(self, directory="log"):
        """The first log index of each WAL segment, in order."""
        return sorted(int(path.stem[-16:], 16) for path in self.folder.glob(f"{directory}/[0-9a-f]*-*.wal"))

    def checkpoint_indexes(self):
        return [checkpoint.log_index for checkpoint in list_checkpoints(self.folder / CHECKPOINTS_DIR)]

    def kill(self):
        self.resume()
        self.process.kill()

    def pause(self):
        self.is_paused = True
        os.kill(self.process.pid, signal.SIGSTOP)

    def resume(self):
        if self.is_paused:
            self.is_paused = False
            os.kill(self.process.pid, signal.SIGCONT)

    def fill_disk(self):
        """Fills the member's disk or, if it has none of its own, limits the size of its files."""
        if self.disk is not None:
            self.disk.fill()
        elif self.process.is_running:
            resource.prlimit(self.process.pid, resource.RLIMIT_FSIZE, (4096, resource.RLIM_INFINITY))

    def free_disk(self):
        """Reverts `fill_disk`."""
        if self.disk is not None:
            self.disk.free()
        elif self.process.is_running:
            resource.prlimit(self.process.pid, resource.RLIMIT_FSIZE, (resource.RLIM_INFINITY,) * 2)


class Cluster:
    """Servers that join by invitation.

    Args:
        disk_megabytes: If set, each server gets its own disk of this size.
        is_proxied: Links go through proxies, which use this process's CPU time.
        has_web: Each server has an HTTP port.
        commands: The commands that start servers, used in rotation.
        election_timeout_ms: Applies unless a settings file has its own. Tests of elections pass None, for the default.
    """

    def __init__(
        self,
        folder: Path,
        *flags,
        disk_megabytes=0,
        is_proxied=True,
        has_web=False,
        commands=(COMMAND,),
        election_timeout_ms=LONG_ELECTION_MS,
    ):
        self.election_timeout_ms = election_timeout_ms
        self.folder = folder
        self.login = {}  # the arguments of `r.connect` that every member needs
        self.flags = flags
        self.disk_megabytes = disk_megabytes
        self.is_proxied = is_proxied
        self.has_web = has_web
        self.commands = itertools.cycle(commands)
        self.proxies = LinkProxies()
        self.members = []
        self.removed = []

    def default_settings(self, member):
        """The settings that apply unless a member's own file has others."""
        return {"cluster": {"election_timeout_ms": self.election_timeout_ms}} if self.election_timeout_ms else {}

    def grow(self, count, *flags, **options):
        """Adds servers until there are that many, and waits until all vote."""
        while len(self.members) < count:
            self.add(*flags, **options)
        self.wait_for_voters(count)
        return self

    def restart(self, **options):
        """Stops the servers that run, starts all at once, and waits until all vote."""
        with ThreadPoolExecutor(len(self.members)) as pool:
            running = [member.process for member in self.members if member.is_up]
            assert not any(pool.map(lambda process: process.stop(), running)), self.output()
            list(pool.map(lambda member: member.start(**options), self.members))
        self.wait_for_voters(len(self.members))

    def next_name(self):
        return f"s{len(self.members) + len(self.removed) + 1}"

    def add(self, *flags, name="", **options):
        name = name or self.next_name()
        disk = SmallDisk(self.folder / f"disk of {name}", self.disk_megabytes) if self.disk_megabytes else None
        member = Member(self, name, disk)
        join = ("--join", self.invite()) if self.members else ()
        self.members.append(member)
        member.start(*join, *flags, **options)
        member.id = wait_until(lambda: self.row_of(member.name), "the new member's row")["id"]
        return member

    def invite(self, learner=False):
        """Returns a join token, like `rewinddb member invite`."""
        secret, name = secrets.token_bytes(SECRET_BYTES), secrets.token_hex(8)
        with self.any().connect() as conn:
            rows = wait_until(lambda: self.rows(conn), "a member's address")
            row = {"id": name, "key": invitation_key(secret).hex(), "learner": learner}
            answer = r.db("rethinkdb").table("invitations").insert(row).run(conn)
            assert answer["inserted"] == 1, answer
        addresses = tuple(row["address"] for row in rows)
        return encode_token(Invitation(addresses, rows[0]["cluster_id"], name, secret))

    def any(self):
        return next(member for member in self.members if member.is_up)

    def rows(self, conn=None, read_mode="single"):
        """The table `members` as a server sees it."""
        query = r.db("rethinkdb").table("members", read_mode=read_mode).order_by("id")
        if conn is not None:
            return list(query.run(conn))
        with self.any().connect() as own:
            return list(query.run(own))

    def row_of(self, name):
        return next((row for row in self.rows() if row["name"] == name), None)

    def wait_for_voters(self, count):
        wait_until(
            lambda: sum(row["role"] == "voter" and row["health"] == "ok" for row in self.rows()) == count,
            f"{count} voters",
            pause_s=0.2,  # each poll logs in
        )

    def leader(self, deadline_s=DEADLINE_S):
        """Waits for a leader and returns it."""

        def find_leader():
            for member in self.members:
                if member.is_up:
                    with member.connect() as conn:
                        leading = [row["id"] for row in self.rows(conn) if row["is_leader"]]
                    return next((one for one in self.members if one.id in leading and one.is_up), None)
            return None

        return wait_until(find_leader, "a leader", deadline_s)

    def followers(self):
        leader = self.leader()
        return [member for member in self.members if member is not leader and member.is_up]

    def make_leader(self, member):
        """Transfers leadership, like `rewinddb member transfer`."""
        row = r.db("rethinkdb").table("members").get(member.id)
        with member.connect() as conn:
            wait_until(
                lambda: row["is_leader"].run(conn) or row.update({"is_leader": True}).run(conn) is None,
                f"{member.name} as the leader",
            )

    def isolate(self, member):
        """Partitions a member from all others."""
        others = [other.id for other in self.members if other is not member]
        self.proxies.cut |= {(member.id, other) for other in others} | {(other, member.id) for other in others}

    def successor_of(self, leader):
        """Waits for the member that replaces a leader which is cut off."""
        others = {member.id: member for member in self.members if member is not leader}
        with next(iter(others.values())).connect() as conn:

            def successors():
                rows = self.rows(conn, "outdated")
                return [others[row["id"]] for row in rows if row["is_leader"] and row["id"] in others]

            return wait_until(successors, "an election")[0]

    def heal(self):
        self.proxies.cut = set()

    def close(self):
        for member in (*self.members, *self.removed):
            if member.process is not None:
                member.kill()
            if member.disk is not None and self.disk_megabytes:
                member.disk.close()
        self.proxies.close()

    def output(self):
        """Returns the output of all servers."""
        return "\n".join(f"== {m.name}\n{m.process.output}" for m in self.members if m.process is not None)


class Faults:
    """Injects faults that leave a majority intact: kills, pauses, partitions, full disks and leadership transfers."""

    def __init__(self, cluster, rng: random.Random):
        self.cluster = cluster
        self.rng = rng
        self.done = []
        self.ended_by_full_disks = 0

    def __str__(self):
        counts = ", ".join(f"{self.done.count(name)} {name}" for name in sorted(set(self.done)))
        return f"{len(self.done)} faults: {counts}; {self.ended_by_full_disks} servers ended by full disks"

    def one(self, kind=None):
        """Injects one fault, by default a random one, and recovers from it."""
        kinds = (self.kill, self.kill_reader, self.pause, self.isolate, self.cut_one_way, self.transfer, self.stop)
        kind = kind or self.rng.choice((*kinds, self.fill_disk, self.freeze))
        self.done.append(kind.__name__)
        kind()

    def _victim(self):
        up = [member for member in self.cluster.members if member.is_up]
        if self.rng.random() < 0.6:
            return self.cluster.leader()
        return self.rng.choice(up)

    def _sleep(self, low, high):
        threading.Event().wait(self.rng.uniform(low, high))

    def kill(self):
        member = self._victim()
        member.kill()
        self._sleep(0.2, 2.0)
        member.start()

    def kill_reader(self):
        """Kills one reader process, if there is any."""
        servers = [psutil.Process(member.process.pid) for member in self.cluster.members if member.is_up]
        with suppress(psutil.NoSuchProcess):  # it may exit meanwhile
            readers = [child for server in servers for child in server.children() if READER in child.cmdline()]
            if readers:
                self.rng.choice(readers).kill()
        self._sleep(0.2, 2.0)

    def stop(self):
        member = self._victim()
        assert member.process.stop() == 0, member.process.output
        self._sleep(0.0, 1.0)
        member.start()

    def pause(self):
        member = self._victim()
        member.pause()
        self._sleep(0.2, 3.0)
        member.resume()

    def isolate(self):
        self.cluster.isolate(self._victim())
        self._sleep(0.5, 3.0)
        self.cluster.heal()

    def depose(self):
        """Partitions the leader until it has a successor, so that its last entries are lost."""
        leader = self.cluster.leader()
        self.cluster.isolate(leader)
        self.cluster.successor_of(leader)
        self.cluster.heal()

    def freeze(self):
        """Stops the leader's host for longer than an election. It returns before its links do."""
        leader = self.cluster.leader()
        self.cluster.isolate(leader)
        leader.pause()
        self._sleep(2.5, 4.0)
        leader.resume()
        self._sleep(0.3, 1.0)
        self.cluster.heal()

    def cut_one_way(self):
        member = self._victim()
        other = self.rng.choice([one for one in self.cluster.members if one is not member])
        self.cluster.proxies.cut = {(member.id, other.id)}
        self._sleep(0.5, 2.5)
        self.cluster.heal()

    def fill_disk(self):
        """Fills a server's disk for a while. The server exits if it runs out of space."""
        member = self._victim()
        expect_exit(DISK_FULL)
        expect_traceback(DISK_FULL)
        member.fill_disk()
        self._sleep(0.5, 4.0)
        member.free_disk()
        applied = self._applied(member)
        wait_until(lambda: not member.process.is_running or self._applied(member) > applied, "an exit or progress")
        if not member.process.is_running:
            assert member.process.wait() == 1, member.process.output
            assert "space" in member.process.output or "File too large" in member.process.output
            self.ended_by_full_disks += 1
            member.start()

    def _applied(self, member):
        """Returns a server's applied index, or -1 if it does not respond."""
        try:
            with member.connect() as conn:
                row = r.db("rethinkdb").table("members", read_mode="outdated").get(member.id)
                return row["log"]["applied"].run(conn)
        except errors.ReqlError, errors.ReqlDriverError, OSError:
            return -1

    def transfer(self):
        successor = self.rng.choice(self.cluster.followers())
        with successor.connect() as conn:
            r.db("rethinkdb").table("members").get(successor.id).update({"is_leader": True}).run(conn)
