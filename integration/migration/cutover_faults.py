"""A randomized test of cutovers and rollbacks under faults.

    python -m integration.migration.cutover_faults --runs 100 --seed 1 --servers 3

The source is a real RethinkDB where RETHINKDB names its binary, and otherwise a second RewindDB. Clients write, read
and change the schema and the users, while the test switches the owner and kills, pauses or empties the servers that it
has started. After each run:

- every acknowledged change is on the owning side exactly once, and on the source too while a rollback is possible;
- every client got an answer or an error in time, and without a fault no error except the end of a changefeed;
- nobody has a permission or a password that was refused or revoked.

A seed fixes the steps of a run, not their timing. Consecutive runs share their servers, up to RUNS_PER_WORLD.
"""

import argparse
import os
import random
import re
import signal
import sys
import tempfile
import threading
import time
import traceback
from collections import Counter
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path

from rethinkdb import r
from rethinkdb.errors import ReqlError

from integration.kit.clusters import Cluster, free_port
from integration.kit.cutovers import CUT_OVERS
from integration.kit.rethinkdb_process import BINARY, RethinkDB
from integration.kit.vaults import SYSTEM, add_vault, done
from integration.kit.waiting import wait_until
from integration.migration import cutover_clients as clients
from rewinddb.app.server_process import ServerProcess
from rewinddb.migration.cutover.client_hold import HOLDING_CLIENTS, MAX_HOLD_S

RUNS_PER_WORLD = 20
PASSWORD = "of admin"
RECOVERY_S = 60
SOURCE = SYSTEM.table("sources").get("main")
HERE, THERE = "here", "source"
OWNERS = {"following": THERE, "replaced": HERE}


class SourceServer:
    """One server of the source, which can be started again on its port, also with an empty disk."""

    def __init__(self, folder, join=None):
        self._folder, self._empty_disks = folder, 0
        self._real = RethinkDB(folder, join=join and join._real, cache_mb=64) if BINARY else None
        self.port = self._real.port if self._real else free_port()
        self._process = self._real.process if self._real else self._rewinddb(folder)

    def _rewinddb(self, folder):
        return ServerProcess(folder, "--driver-port", str(self.port), "--readers", "0")

    @property
    def pid(self):
        return self._process.pid

    def kill(self):
        self._process.kill()
        self._process.wait()

    def start(self):
        if self._real:
            self._real.start()
        self._process = self._real.process if self._real else self._rewinddb(self._folder)

    def start_empty(self):
        self._empty_disks += 1
        folder = self._folder.with_name(f"{self._folder.name}_empty{self._empty_disks}")
        self._process = RethinkDB(folder, cache_mb=64, port=self.port).process if BINARY else self._rewinddb(folder)


class World:
    """A source and a RewindDB cluster in front of it. era: odd while a fault lasts. switches: changes of the owner."""

    def __init__(self, folder, servers, stack):
        self.era = self.switches = 0
        self.is_switching = False
        self.owner = THERE
        self.violations, self.steps, self.held_ms = [], [], []
        self.longest_wait_s = 0.0
        self.counts = Counter()
        self.sources, self._clients, self._writers = [], [], []
        self._locked_out = set()
        for number in range(servers if BINARY else 1):
            self.sources.append(SourceServer(folder / f"source{number}", self.sources[0] if number else None))
            stack.callback(self.sources[-1].kill)
        addresses = ",".join(f"127.0.0.1:{server.port}" for server in self.sources)
        (folder / "settings.yaml").write_text(f"driver: {{upstream: {{servers: '{addresses}'}}}}\n")
        (folder / "password").write_text(f"{PASSWORD}\n")
        self.cluster = Cluster(folder, "--config", str(folder / "settings.yaml"), is_proxied=False)
        stack.callback(self.cluster.close)
        self.cluster.grow(servers)
        self.administrator = clients.Administrator()
        with r.connect("127.0.0.1", self.sources[0].port) as conn:
            clients.create_shop(conn, len(self.sources))
            SYSTEM.table("users").get("admin").update({"password": PASSWORD}).run(conn)
        wait_until(lambda: all(self.on_source(server, r.expr(True).run) for server in self.sources), "the password")
        row = {"id": "main", "url": f"rethinkdb://admin@{addresses}", "password_file": str(folder / "password")}
        with self.connect() as conn:
            SYSTEM.table("sources").insert({**row, "full_speed": True}).run(conn)
            add_vault(conn, f"file://{folder}/vault")
            done(conn)

    # -- access

    def connect(self, rng=None, member=None, **login):
        member = member or (rng.choice(self.cluster.members) if rng else self.cluster.any())
        return r.connect("127.0.0.1", member.driver_port, timeout=RECOVERY_S, **(login or {"password": PASSWORD}))

    def ask(self, query, member=None):
        with self.connect(member=member) as conn:
            return query.run(conn)

    def on_source(self, server, work):
        with r.connect("127.0.0.1", server.port, password=PASSWORD) as conn:
            return work(conn)

    def is_calm_since(self, era):
        return self.era == era and era % 2 == 0

    def wait(self, condition, what, deadline_s=RECOVERY_S):
        return wait_until(condition, what, deadline_s)

    # -- one run

    def run(self, seed):
        rng = random.Random(seed)
        self.steps = []
        self._begin(rng)
        try:
            steps = [self._switch, rng.choice((self._switch, self._outage, self._outage, self._quiet))]
            rng.shuffle(steps)
            for step in steps:
                step(random.Random(rng.random()))
                self._check_step()
        finally:
            for client in self._clients:
                client.is_over = True
        self._check_writes()

    def _begin(self, rng):
        self.ask(clients.ROWS.delete())
        journals = [{"id": mode, "keys": []} for mode in ("hard", "soft", "noreply")]
        self.ask(clients.JOURNALS.insert(journals, conflict="replace"))
        self._writers = [clients.Writer(self, rng.random(), journal["id"]) for journal in journals]
        self._feeds = [clients.FeedReader(self, rng.random(), table) for table in (clients.FIXED, clients.ROWS)]
        readers = [kind(self, rng.random()) for kind in (clients.CursorReader, clients.Unauthorized)]
        self._clients = [*self._feeds, *self._writers, *readers]
        for client in self._clients:
            client.start()
        self._await_clients()

    def _await_clients(self):
        before = [(client, client.completed + 1) for client in self._clients]
        is_served = lambda: self.violations or all(client.completed >= count for client, count in before)  # noqa: E731
        try:
            self.wait(is_served, "an answer to every client")
        except AssertionError as error:
            frames = sys._current_frames()
            for client in (client for client, count in before if client.completed < count):
                error.add_note(f"{type(client).__name__}:\n{''.join(traceback.format_stack(frames[client.ident]))}")
            raise

    def _check_step(self):
        self._await_clients()
        has_ended = lambda: self.violations or all(feed.opened_in >= self.switches for feed in self._feeds)  # noqa: E731
        self.wait(has_ended, "the end of the former owner's changefeeds", MAX_HOLD_S)
        assert not self.violations, self.violations
        assert self.longest_wait_s < MAX_HOLD_S, f"a client waited for {self.longest_wait_s:.1f} s without a fault"
        port = self.cluster.any().driver_port
        assert not clients.admits_admin_without_password(port)
        with self.connect() as conn:
            wrong = self.administrator.wrong_facts(conn, port, self._locked_out)
        assert not wrong, wrong

    def check_logs(self):
        output = self.cluster.output()
        assert "Traceback" not in output, output[output.find("Traceback") - 200 :][:3000]

    def _check_writes(self):
        for client in self._clients:
            client.join(RECOVERY_S)
            assert not client.is_alive(), f"{type(client).__name__} hangs"
        assert not self.violations, self.violations
        writes = [write for writer in self._writers for write in writer.writes]
        self.counts["acknowledged writes"] += sum(write.is_required for write in writes)
        with self.connect() as conn:
            wrong = clients.wrong_writes(writes, conn)
        assert not wrong, f"on the owning side ({self.owner}): {wrong}"
        if self.owner == HERE:
            is_replicated = lambda conn: not clients.wrong_writes(writes, conn)  # noqa: E731
            self.wait(lambda: self.on_source(self.sources[-1], is_replicated), "reverse replication")
            direct = self.on_source(self.sources[0], clients.FIXED.insert({"id": "direct"}).run)
            assert direct["errors"], "both sides accept writes"

    # -- steps

    def _quiet(self, rng):
        """Changes without a switch. A table is dropped only here: its copy would block a cutover for a minute."""
        self.steps.append(f"changes ({self.owner})")
        with self._changes(rng, may_drop_tables=self.owner == HERE):
            if self.owner == HERE and BINARY and rng.random() < 0.5:
                self._reconfigure_source(rng)

    def _reconfigure_source(self, rng):
        self.steps.append("reconfigure")
        with self._fault(THERE):  # it interrupts cursors that are still open there
            reconfigure = clients.FIXED.reconfigure(shards=rng.choice((1, 2)), replicas=len(self.sources))
            self.on_source(self.sources[0], reconfigure.run)
            self.wait(lambda: self.on_source(self.sources[0], clients.FIXED.get_write_hook().run), "the write block")

    def _outage(self, rng):
        with self._changes(rng, may_drop_tables=self.owner == HERE):
            if self.owner == HERE and rng.random() < 0.4:
                self._empty_source()
            else:
                side, strike = self._choose_fault(rng)
                with self._fault(side):
                    strike()

    def _empty_source(self):
        self.steps.append("empty source")
        self.counts["emptied"] += 1
        server = self.sources[0]
        with self._fault(THERE):
            server.kill()
            server.start_empty()
            assert not clients.admits_admin_without_password(self.cluster.any().driver_port)
            self._await_writers()
            assert self._attempt("cut_back"), "a rollback to an empty server succeeded"
            self.wait(lambda: not self.ask(SOURCE)["in_step"], "a report of the empty server", MAX_HOLD_S)
            server.kill()
            server.start()

    def _await_writers(self):
        before = [(writer, writer.completed + 1) for writer in self._writers]
        self.wait(lambda: all(writer.completed >= count for writer, count in before), "writes without the source")

    def _switch(self, rng):
        """Changes the owner. A fault may hit the first attempt; then either side may own the data."""
        action, successor = ("cut_over", HERE) if self.owner == THERE else ("cut_back", THERE)
        has_fault = rng.random() < 0.5
        self.steps.append(action)
        self._prepare(action)
        with self._changes(rng, may_drop_tables=False), self._switching():
            if has_fault:
                self._attempt_with_fault(rng, action)
            else:
                self._attempt_without_fault(action, successor)
        ends_s = time.monotonic() + RECOVERY_S
        while not has_fault and self.owner != successor:
            self._prepare(action)
            with self._switching():
                error = self._attempt_without_fault(action, successor)
            assert time.monotonic() < ends_s, f"{action} is refused again and again: {error}"

    def _prepare(self, action):
        """A cutover requires copies that are in sync and were compared."""

        def is_ready():
            source = self.ask(SOURCE)
            is_compared = all(table["compared"] and not table["compared"]["different"] for table in source["tables"])
            if source["in_step"] and not is_compared and source["compare"] is None:
                self.ask(SOURCE.update({"compare": ["*"]}))
            return source["in_step"] and is_compared

        if action == "cut_over":
            self.wait(is_ready, "a copy that is in sync")

    def _attempt(self, action, key=None):
        """The job's error, or ""."""
        key = key or os.urandom(8).hex()
        self._last_job = key
        error = self.ask(CUT_OVERS.insert({"id": key, "action": action, "accept": True, "wait": True})).get(
            "first_error"
        )
        if error:
            self.counts["refused or aborted"] += 1
            self.steps.append(f"[{error[:300]}]")
        return error or ""

    def _attempt_without_fault(self, action, successor):
        error = self._attempt(action)
        assert (self._find_owner() == successor) is not bool(error), f"the job's result is wrong: {error!r}"
        if not error:
            self.held_ms.append(self.ask(CUT_OVERS.get(self._last_job)["held_ms"]))
        return error

    def _attempt_with_fault(self, rng, action):
        side, strike = self._choose_fault(rng)
        is_held, delay_s, key = rng.random() < 0.8, rng.uniform(0, 0.55) ** 2, os.urandom(8).hex()
        self.steps.append(f"{1000 * delay_s:.0f} ms into the {'pause' if is_held else 'job'}")

        def attempt():
            with suppress(ReqlError, OSError):  # its connection may end with the server
                self._attempt(action, key)

        thread = threading.Thread(target=attempt, daemon=True)
        log = self.cluster.members[0].process.lines
        seen = len(log)
        thread.start()
        while is_held and thread.is_alive() and not any(HOLDING_CLIENTS in line for line in log[seen:]):
            time.sleep(0.003)
        time.sleep(delay_s)
        with self._fault(side, may_switch=True):
            strike()
            thread.join(RECOVERY_S)
            assert not thread.is_alive(), "the job hangs"
            self.wait(lambda: self.ask(CUT_OVERS.get(key)["state"].default("")) not in ("queued", "running"), "its end")

    @contextmanager
    def _switching(self):
        before, self.is_switching = self.owner, True
        yield
        self.owner = self._find_owner()
        if self.owner != before:
            self.switches += 1
            self.counts["cutovers" if self.owner == HERE else "rollbacks"] += 1
            for problem in self.ask(CUT_OVERS.get(self._last_job)["problems"]):
                self._locked_out.update(re.findall(r"User (mark\d+) has a password here", problem["message"]))
        self.is_switching = False

    def _find_owner(self):
        return self.wait(lambda: OWNERS.get(self.ask(SOURCE)["state"]), "a decision on the owner")

    @contextmanager
    def _changes(self, rng, may_drop_tables):
        """Changes the schema and the users meanwhile."""
        rng = random.Random(rng.random())

        def change():
            for _ in range(rng.randrange(1, 4)):
                time.sleep(rng.uniform(0, 0.4))
                era = self.era
                try:
                    with self.connect(rng) as conn:
                        self.administrator.change(rng, conn, may_drop_tables)
                    self.counts["schema and user changes"] += 1
                except (ReqlError, OSError) as error:
                    if self.is_calm_since(era):
                        self.violations.append(f"a change of the schema failed without a fault: {error}")

        thread = threading.Thread(target=change, daemon=True)
        thread.start()
        yield
        thread.join(RECOVERY_S)
        assert not thread.is_alive(), "a change of the schema hangs"

    # -- faults

    def _choose_fault(self, rng):
        """The side that it hits, and a function that causes and ends it."""
        side, how, pause_s = rng.choice((HERE, THERE)), rng.choice(("kill", "pause")), rng.uniform(0.2, 2.5)
        servers = self.cluster.members if side == HERE else self.sources
        server = rng.choice((servers[0], *servers))
        if side == HERE and rng.random() < 0.5:
            name = self.ask(SYSTEM.table("members").filter({"is_leader": True})["name"].nth(0))
            server = next(member for member in servers if member.name == name)
        self.steps.append(f"{how} {side} {servers.index(server)}")

        def strike():
            self.counts["killed" if how == "kill" else "paused"] += 1
            if how == "kill":
                self.check_logs()
                server.kill()
                server.start()
                return
            pid = server.process.pid if side == HERE else server.pid
            os.kill(pid, signal.SIGSTOP)
            time.sleep(pause_s)
            os.kill(pid, signal.SIGCONT)

        return side, strike

    @contextmanager
    def _fault(self, side, may_switch=False):
        """Errors are allowed until all servers work again. Soft writes may be lost if their owner is hit."""
        self.era += 1
        yield
        self.wait(self._is_recovered, "recovery")
        if side == self.owner or may_switch:
            for write in [write for writer in self._writers for write in writer.writes if write.mode == "soft"]:
                write.is_required = False
        self.era += 1

    def _is_recovered(self):
        ready = r.db("shop").wait(wait_for="all_replicas_ready", timeout=5)
        probe = clients.JOURNALS.insert({"id": "probe", "keys": [], "era": self.era}, conflict="replace")
        reads = r.expr([table.count() for table in (clients.ROWS, clients.FIXED)])
        for server in self.sources:
            self.on_source(server, ready.do(lambda _: reads).run)
        is_whole = self.ask(SYSTEM.table("members")["health"].coerce_to("array")) == ["ok"] * len(self.cluster.members)
        return is_whole and all(not self.ask(probe, member)["errors"] for member in self.cluster.members)


def run_seeds(folder, seeds, servers, report=lambda line: None):
    """Runs these seeds on one set of servers; the world. A failure shows the steps and the servers' logs."""
    with ExitStack() as stack:
        world = World(folder, servers, stack)
        for seed in seeds:
            began_s = time.monotonic()
            try:
                world.run(seed)
                world.check_logs()
            except BaseException as error:
                error.add_note(f"seed {seed}, after {seeds[0]} on the same servers: {', '.join(world.steps)}")
                error.add_note(
                    "\n".join(line for member in world.cluster.members for line in member.process.lines[-25:])
                )
                raise
            report(f"seed {seed} held in {time.monotonic() - began_s:.1f} s: {', '.join(world.steps)}")
        return world


def main():
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("--runs", type=int, default=10)
    parser.add_argument("--seed", type=int, default=1, help="of the first run")
    parser.add_argument("--servers", type=int, default=1, choices=(1, 3), help="on each side")
    options = parser.parse_args()
    seeds = range(options.seed, options.seed + options.runs)
    report = lambda line: print(line, flush=True)  # noqa: E731, T201
    for first in range(0, len(seeds), RUNS_PER_WORLD):
        with tempfile.TemporaryDirectory(prefix="cutover-") as folder:
            world = run_seeds(Path(folder), seeds[first : first + RUNS_PER_WORLD], options.servers, report)
        report(f"{dict(world.counts)}; without a fault, clients were held for {sorted(world.held_ms)} ms")


if __name__ == "__main__":
    sys.exit(main())
