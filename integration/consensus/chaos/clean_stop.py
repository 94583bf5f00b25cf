"""The end of a run: all servers are stopped under load, and the vault is compared with the acknowledged writes."""

import itertools
import os
import re
import signal
import threading

from integration.consensus.chaos import clients
from integration.consensus.chaos.history import Actor, require
from integration.consensus.chaos.schema import NOTES
from integration.kit.vaults import restored_server

MAX_ATTEMPTS = 3
ARCHIVED = "after a clean stop, the vault has every acknowledged write"
NEW_LEADER = re.compile(r"member \d+ is the leader$", re.MULTILINE)
"""Each member logs this once for each election. The winner also logs "member 3 is the leader in term 12"."""


def stop_and_restore(history, cluster):
    """A busy machine can depose a leader, which may lose soft writes. The stop is then repeated."""
    rng, acknowledged = history.rng("clean stop"), {"hard": set(), "soft": set()}
    for attempt in itertools.count(1):
        cluster.wait_until_healthy()
        outputs = _stop_under_load(history, cluster, rng, acknowledged, attempt)
        if not was_disturbed(outputs):
            break
        history.note("  an unplanned election or step-down has disturbed the stop")
        require(attempt < MAX_ATTEMPTS, ARCHIVED, outputs)
        acknowledged["soft"].clear()
        for server in cluster.members:
            server.start()
    history.note("the vault is restored")
    with restored_server(cluster.aging.vault_directory, cluster.folder / "restored") as conn:
        missing = (acknowledged["hard"] | acknowledged["soft"]) - set(NOTES["id"].run(conn))
        require(not missing, ARCHIVED, sorted(missing))
        clients.check_stored(cluster.records, lambda table: list(table.run(conn)))


def _stop_under_load(history, cluster, rng, acknowledged, attempt):
    """Returns what each server has printed meanwhile."""
    members, is_together = rng.sample(cluster.members, len(cluster.members)), rng.random() < 0.5
    history.note(f"clean stop of {[server.name for server in members]}, {'together' if is_together else 'one by one'}")
    printed, written = [len(server.process.lines) for server in members], len(acknowledged["soft"])

    def write(server, durability):
        actor = Actor(history, cluster, f"{durability}_{server.name}_{attempt}", server)

        def insert():
            key = actor.new_name("note")
            if actor.run(NOTES.insert({"id": key}, durability=durability))["inserted"]:
                acknowledged[durability].add(key)

        while server.process.is_running and not history.has_failed.wait(0.002):
            if not history.attempt("a write during a clean stop", insert):
                history.has_failed.wait(0.1)
        actor.close()

    threads = [
        threading.Thread(target=write, args=one, daemon=True) for one in itertools.product(members, acknowledged)
    ]
    for thread in threads:
        thread.start()
    history.until(lambda: len(acknowledged["soft"]) > written + 30, "clients write")
    for server in members:
        server.is_meant_to_run = False
        os.kill(server.process.pid, signal.SIGTERM)
        if not is_together:
            server.process.wait()
    codes = [server.process.wait() for server in members]
    require(not any(codes), "a planned stop succeeds", codes)
    for thread in threads:
        thread.join()
    return ["\n".join(server.process.lines[start:]) for server, start in zip(members, printed, strict=True)]


def was_disturbed(outputs):
    """Whether the servers' output shows an election that no transfer explains, or a vault that was left behind."""
    elections = max(len(NEW_LEADER.findall(output)) for output in outputs)
    transfers = sum(output.count("transferring leadership") for output in outputs)
    return elections > transfers or any(re.search(r"warning .* may lack", output) for output in outputs)
