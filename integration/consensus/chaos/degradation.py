"""Runs one seed of slow and partial failures, on one server or on three.

Unlike the crashes of `faults`, these are also checked for what the cluster reports:

- No acknowledged write is lost.
- Writes resume on the sound members while they are a majority, and the victim is then not ready.
- Some member is ready whenever writes commit.
- Each long stall makes `status` fail and sends an alert, with the true cause.
- Nothing is reported of a member that has no fault, nor under loads and delays that are ordinary.
"""

import itertools
import re
import time
import traceback
from contextlib import ExitStack, contextmanager
from typing import NamedTuple

from rethinkdb import r

from integration.consensus.chaos.history import History, Stopped, Violation, dropping, require
from integration.kit.degraded import BULK, ROWS, SMALL_MEMTABLES, DegradableCluster
from integration.kit.server_watch import tracebacks
from integration.kit.vaults import done, moment

SETTINGS = SMALL_MEMTABLES | {"alerts": {"begin_after_ms": 3000, "end_after_ms": 1000}}
LOAD_S = 8
MAX_UNREADY_S = 10  # readiness follows the members' reports, and a probe may wait for a stalled one


class Fault(NamedTuple):
    """`cause` is what the victim reports of itself, and `words` what `status` on a sound member must say."""

    cause: str | None
    words: str
    needs_cluster: bool = False


FAULTS = {
    "hanging_syncs": Fault("disk", "disk has not completed a sync"),
    "slow_syncs": Fault("disk", "disk was slow"),
    "hanging_flushes": Fault("storage engine", "storage engine has accepted no write"),
    "blocked_writes": Fault(None, "unreachable|has not answered"),
    "paused": Fault(None, "unreachable|has not answered"),
    "starved": Fault("CPU", "starved of CPU time", needs_cluster=True),
    "slow_links": Fault("link", r"link to .* is slow", needs_cluster=True),
    "unable_to_dial": Fault("link", "unreachable", needs_cluster=True),
}
KINDS = (*FAULTS, "ordinary_load")


def run_seed(seed, folder, kinds=KINDS, count=3, patience_s=90):
    """Injects `count` of the kinds. Every third seed has a single server. Returns the run's `History`."""
    history = History(seed, patience_s)
    size = 1 if seed % 3 == 0 else 3
    kinds = [kind for kind in kinds if size > 1 or kind not in FAULTS or not FAULTS[kind].needs_cluster]
    # The default election timeout is tested by the benchmark, on idle cores.
    cluster = DegradableCluster(folder, size, SETTINGS, election_timeout_ms=2000)
    try:
        Run(history, cluster).run(history.rng("faults").sample(kinds, min(count, len(kinds))))
    except Stopped:
        pass
    except Exception as error:
        history.fail(str(error) if isinstance(error, Violation) else traceback.format_exc())
    finally:
        history.stop()
        cluster.close()
        for member in cluster.members:
            (folder / f"{member.name}.log").write_text(member.process.output)
            history.violations += [f"no server logs a traceback: {one}" for one in tracebacks(member.process.lines)]
    return history


class Run:
    def __init__(self, history, cluster):
        self.history = history
        self.cluster = cluster
        self.rng = history.rng("victims")
        self.keys = itertools.count()
        self.acknowledged = []
        self.unready = None  # since when no member was ready, and the number of acknowledged writes by then
        self.allowed = {}  # the causes that a member may report now

    def run(self, kinds):
        history, cluster = self.history, self.cluster
        for member in cluster.members:
            self._repeat(f"writes on {member.name}", lambda member=member: self.write(member), 0.2)
            self._repeat(f"reports of {member.name}", lambda member=member: self._check_reports(member), 0.5)
        self._repeat("readiness", self._check_readiness, 0.5)
        history.until(lambda: len(self.acknowledged) >= 10 * len(cluster.members), "the clients write")
        for kind in kinds:
            history.note(kind)
            self._ordinary_load() if kind == "ordinary_load" else self._inject(kind)
        history.join()
        for member in cluster.members:
            with dropping(member.connect()) as conn:
                lost = set(self.acknowledged) - set(ROWS["id"].run(conn))
            require(not lost, "no acknowledged write is lost", sorted(lost))
        wrong = [one for one in cluster.alerts() if one["type"] == "clock_leap"]
        require(not wrong, "no fault is blamed on the clock", wrong)

    def _repeat(self, name, step, pause_s):
        def attempt():
            self.history.attempt(name, step)
            return pause_s

        self.history.repeat(name, attempt)

    def write(self, member):
        key = next(self.keys)
        with dropping(member.connect(timeout_s=2 * self.history.patience_s)) as conn:
            result = ROWS.insert({"id": key, "note": None if key % 3 else "text"}).run(conn)
        self.acknowledged += [key] * result["inserted"]
        return result["inserted"]

    def _check_reports(self, member):
        before = self.allowed.get(member, set())
        causes = member.stall_causes()
        wrong = causes - before - self.allowed.get(member, set())
        require(not wrong, "a member reports only the fault that it has", f"{member.name}: {wrong}")

    def _check_readiness(self):
        now_s, written = time.monotonic(), len(self.acknowledged)
        if any(member.is_ready() for member in self.cluster.members):
            self.unready = None
        elif self.unready is None or written == self.unready[1]:
            self.unready = now_s, written
        else:
            require(now_s - self.unready[0] < MAX_UNREADY_S, "some member is ready whenever writes commit")
            self.unready = self.unready[0], written

    def _inject(self, kind):
        history, cluster, fault = self.history, self.cluster, FAULTS[kind]
        victim = cluster.leader() if self.rng.random() < 0.6 else self.rng.choice(cluster.members)
        sound = [member for member in cluster.members if member is not victim]
        history.note(f"  on {victim.name}; {cluster.leader().name} leads")
        earlier = len(cluster.alerts())
        self.allowed = {victim: {"disk" if kind == "blocked_writes" else fault.cause}}  # once its event loop runs again
        with ExitStack() as stack:
            if kind == "hanging_flushes":
                stack.enter_context(self._bulk_load(sound[0] if sound else victim, until=victim.stall_causes))
            stack.enter_context(getattr(cluster, kind)(victim))
            history.until(lambda: self._is_reported(fault, (sound or [victim])[0]), f"status names the cause of {kind}")
            history.note("  status fails")
            if sound:
                history.until(lambda: cluster.successor_of(victim), "a sound member leads")
                for member in sound:
                    history.until(lambda member=member: self.write(member), f"writes resume on {member.name}")
                    history.until(member.is_ready, f"{member.name} is ready")
                history.until(lambda: not victim.is_ready(), "the victim is not ready")
            elif fault.cause:
                require(victim.is_ready(), "a single server keeps serving reads")
            if sound or kind != "paused":
                history.until(lambda: self._is_alerted(kind, cluster.alerts()[earlier:]), "the alert arrives")
                history.note("  the alert arrives")
        self._wait_until_calm()

    def _is_reported(self, fault, member):
        code, output = member.status()
        return code == 1 and re.search(fault.words, output)

    def _is_alerted(self, kind, alerts):
        if kind in ("paused", "unable_to_dial"):
            # The alert of the previous fault stays open if the tables were not available for long enough to resolve it.
            fired, resolved = (
                [one for one in self.cluster.alerts(status) if one["type"] == "table_availability"]
                for status in ("firing", "resolved")
            )
            return len(fired) > len(resolved)
        words = "main thread is blocked" if kind == "blocked_writes" else FAULTS[kind].words
        return any(one["type"] == "member_stalled" and re.search(words, one["description"]) for one in alerts)

    def _wait_until_calm(self):
        cluster = self.cluster

        def are_resolved():
            last = {one["id"]: one for document in cluster.webhook.documents for one in document["alarms"]}
            return all(one["status"] == "resolved" for one in last.values() if one["type"] == "member_stalled")

        for member in cluster.members:
            self.history.until(lambda member=member: self.write(member), f"writes resume on {member.name}")
            self.history.until(lambda member=member: member.status()[0] == 0, f"{member.name} is healthy again")
            self.history.until(member.is_ready, f"{member.name} is ready again")
        self.history.until(are_resolved, "the alert is resolved")
        self.allowed = {}

    @contextmanager
    def _bulk_load(self, member, until=lambda: False):
        is_over = False

        def load():
            if not is_over and not until():
                with dropping(member.connect()) as conn:
                    BULK.insert(r.range(200).map(lambda n: {"n": n, "text": "x" * 10_000})).run(conn)

        self._repeat("a bulk load", load, 0.05)
        try:
            yield
        finally:
            is_over = True

    def _ordinary_load(self):
        """A bulk load, an index build, a large undo, a new member and a rolling restart, on slowish disks and links."""
        history, cluster = self.history, self.cluster
        leader = cluster.leader()
        elections = leader.metric("elections_total")
        with cluster.slow_syncs(*cluster.members, seconds=0.05), cluster.slow_links(*cluster.members, seconds=0.1):
            with self._bulk_load(self.rng.choice(cluster.members)):
                history.sleep(LOAD_S)
            with dropping(leader.connect()) as conn:
                BULK.index_create(f"n{next(self.keys)}", r.row["n"]).run(conn)
                before = moment(conn)
                BULK.update({"text": "wrong"}).run(conn)
                BULK.index_wait().run(conn)
                done(conn, "undos", user="admin", since=r.iso8601(before), tables=["test.bulk"])
            if len(cluster.members) > 1:
                added = cluster.add()
                self._repeat("reports of the new member", lambda: self._check_reports(added), 0.5)
                cluster.wait_for_voters(len(cluster.members))
                with dropping(leader.connect()) as conn:
                    r.db("rethinkdb").table("members").get(added.id).delete().run(conn)
                cluster.members = cluster.members[:-1]
                cluster.removed.append(added)
            require(leader.metric("elections_total") == elections, "ordinary load does not move the leader")
            for member in cluster.members:
                require(member.process.stop() == 0, "a planned stop succeeds")
                member.start()
                history.until(member.is_ready, f"{member.name} is ready after its restart")
        self._wait_until_calm()
