"""A source cluster, and a RewindDB that is its proxy and replicates it over a link that can be slowed down."""

import os
import shutil
import socket
import sys
import threading
import time
import uuid
from contextlib import ExitStack, contextmanager, suppress

from rethinkdb import r

from integration import ROOT
from integration.kit.cli import run_cli
from integration.kit.clusters import free_port
from integration.kit.faults.proving_server import SOUND
from integration.kit.replication import follow, tables
from integration.kit.rethinkdb_process import RethinkDB
from integration.kit.vaults import SYSTEM, add_vault
from integration.kit.waiting import wait_until
from rewinddb.app.server_process import ServerProcess
from rewinddb.model.text.formatting import format_time


@contextmanager
def rethinkdb_cluster(folder, size):
    """Yields the servers, which are named n0, n1 and so on."""
    with ExitStack() as stack:
        nodes = []
        for number in range(size):
            nodes.append(RethinkDB(folder / f"n{number}", join=nodes[0] if nodes else None))
            stack.callback(nodes[-1].kill)
        with nodes[0].connect() as conn:
            wait_until(lambda: SYSTEM.table("server_status").count().run(conn) == size)
        yield nodes


def now():
    """The present as a recovery target, in a millisecond of its own."""
    time.sleep(0.002)
    text = format_time(time.time_ns() // 1_000_000)
    time.sleep(0.002)
    return text


class SlowLink:
    """Forwards to a local port.

    Attributes:
        rate: The bytes per second that each connection receives, or None for no limit.
        on_request: Called with what a client has just sent.
    """

    def __init__(self, port):
        self.rate, self.on_request, self._target = None, lambda data: None, port
        self._listener = socket.create_server(("127.0.0.1", 0))
        self.port = self._listener.getsockname()[1]
        threading.Thread(target=self._accept, daemon=True).start()

    def close(self):
        with suppress(OSError):
            self._listener.shutdown(socket.SHUT_RDWR)
        self._listener.close()

    def _accept(self):
        with suppress(OSError):
            while True:
                threading.Thread(target=self._serve, args=self._listener.accept()[:1], daemon=True).start()

    def _serve(self, client):
        with suppress(OSError), client, socket.create_connection(("127.0.0.1", self._target)) as server:
            held = threading.Lock()  # so that no response passes while `on_request` runs
            responses = threading.Thread(target=self._forward, args=(server, client, held, False), daemon=True)
            responses.start()
            self._forward(client, server, held, is_request=True)
            responses.join()

    def _forward(self, source, sink, held, is_request):
        with suppress(OSError):
            sink.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            while data := source.recv(2048 if self.rate and not is_request else 1 << 20):
                began_s = time.monotonic()
                while not is_request and (rate := self.rate) and time.monotonic() - began_s < len(data) / rate:
                    time.sleep(0.005)
                with held:
                    sink.sendall(data)
                    if is_request:
                        self.on_request(data)
        with suppress(OSError):
            sink.shutdown(socket.SHUT_RDWR)


class Proxy:
    """Has the vault `main`. `conn` is a connection to it, which `restart` replaces."""

    def __init__(self, folder, source, how=SOUND, upstream=None, **replication):
        folder.mkdir()
        self.port, self.link, self.vault = free_port(), SlowLink(source.port), (folder / "vault").as_uri()
        self.url, self._folder, self._how = f"rethinkdb://127.0.0.1:{self.link.port}", folder, how
        (folder / "proxy.yaml").write_text(
            f"driver: {{upstream: {{servers: '127.0.0.1:{(upstream or source).port}'}}}}"
        )
        self._start()
        add_vault(self.conn, self.vault)
        follow(self.conn, self.link, full_speed=True, **replication)

    def _start(self, *flags):
        self.server = ServerProcess(
            self._folder / "data",
            *("--config", str(self._folder / "proxy.yaml"), "--driver-port", str(self.port), *flags),
            command=(sys.executable, "-m", "integration.kit.faults.proving_server", self._how),
            environment={**os.environ, "PYTHONPATH": str(ROOT)},
        )
        self.conn = self.server.connect()

    @contextmanager
    def under_a_new_leader(self):
        """Adds a second member, and transfers leadership to it."""
        token, members = self.cli("member", "invite", "-q").strip(), SYSTEM.table("members")
        flags = "--config", str(self._folder / "proxy.yaml"), "--name", "second", "--join", token
        with ServerProcess(self._folder / "second", *flags):
            wait_until(lambda: members.filter({"role": "voter"}).count().run(self.conn) == 2, "a second voter")
            self.cli("member", "transfer-leadership", "second")
            yield

    def restart(self):
        self.conn.close(noreply_wait=False)
        self.server.kill()
        self._start()

    def rebuild(self):
        """Replaces the server with one that is bootstrapped from its vault."""
        self.conn.close(noreply_wait=False)
        self.server.stop()
        shutil.rmtree(self._folder / "data")
        self._start("--bootstrap-vault", self.vault)

    def close(self):
        self.conn.close(noreply_wait=False)
        self.server.kill()
        self.link.close()

    def cli(self, *arguments, expect=0):
        result = run_cli(*arguments, "-c", f"127.0.0.1:{self.port}", expect=expect)
        return result.stdout + result.stderr

    def is_proved(self, *names):
        """Whether these tables have all acknowledged writes, by a timely proof."""
        states = SYSTEM.table("replica_states").get(["latest", list(names)])["tables"].run(self.conn)
        return [state["verdict"]["gap"] for state in states] == [None] * len(names)

    def proved_time(self, *names):
        """Returns a proved time at which these tables have all writes so far."""
        wait_until(lambda: all(tables(self.conn).get(name, {}).get("state") == "in step" for name in names))
        wait_until(lambda: self.is_proved(*names))
        moment = now()
        self.is_proved(*names)
        return moment

    def start_job(self, table, /, **row):
        """Returns a function that waits for the job's last row, also across a restart."""
        key = str(uuid.uuid4())
        result = SYSTEM.table(table).insert({"id": key, **row}).run(self.conn)
        assert result["inserted"] == 1, result
        finished = SYSTEM.table(table).get(key).do(lambda job: r.branch(job["finished"], job, None))
        return lambda: wait_until(lambda: finished.run(self.conn), pause_s=0.1)
