"""Runs one seed: starts the cluster, the clients and the faults, checks the cluster at rest, and stops it."""

import threading
import traceback

from rethinkdb import r

from integration.consensus.chaos import administrator, clients, logins, past
from integration.consensus.chaos.clean_stop import stop_and_restore
from integration.consensus.chaos.faults import KINDS, Faults
from integration.consensus.chaos.history import Actor, History, Stopped, Violation, dropping, require
from integration.consensus.chaos.schema import GROUPS, SYSTEM, create_tables, succeed_if
from integration.consensus.chaos.servers import Servers
from integration.kit.every_query import ask_every_leader
from integration.kit.server_watch import tracebacks
from rewinddb.app.server_process import COMMAND

PATIENCE_S = 180


def run_seed(seed, folder, command=COMMAND, rounds=1, kinds=KINDS, patience_s=PATIENCE_S, keeps_going=False, only=""):
    """Returns the run's `History`. The servers' output is written to `folder`.

    `only` selects the clients whose names begin with it.
    """
    history = History(seed, patience_s, keeps_going)
    cluster = Servers(folder, command, history)
    threading.Thread(target=_watch_servers, args=(history, cluster), daemon=True).start()
    # A thread, because a request that hangs cannot be interrupted.
    steps = threading.Thread(target=_run, args=(history, cluster, rounds, kinds, only), name="faults", daemon=True)
    steps.start()
    try:
        while steps.is_alive() and not history.has_failed.is_set():
            steps.join(0.2)
            if history.seconds_since_event() > 3 * patience_s:
                history.fail("no request waits forever: the faults make no progress")
                break
        _check_servers(history, cluster)
    finally:
        history.stop()
        steps.join(10)  # it may be starting a server
        cluster.close()
        for server in (*cluster.removed, *cluster.members):
            (folder / f"{server.name}.log").write_text(server.output)
            if found := tracebacks(server.output.splitlines()):
                history.violations.append(f"no server logs a traceback: {server.name}\n{found[0]}")
            if found := [line for line in server.output.splitlines() if "found damaged storage" in line]:
                history.violations.append(f"no check finds damage: {server.name}\n{found[0]}")
    return history


def report(history):
    """Describes a failed run."""
    return "\n".join([f"Seed {history.seed} fails.", *history.events, *history.violations])


def _watch_servers(history, cluster):
    while not history.has_failed.wait(0.2):
        _check_servers(history, cluster)


def _check_servers(history, cluster):
    for server in cluster.members:
        process = server.process
        if process is not None and not process.is_running and server.is_meant_to_run and server.process is process:
            history.fail(f"no server exits: {server.name}\n" + "\n".join(process.lines[-40:]))
            history.stop()


def _run(history, cluster, rounds, kinds, only):
    try:
        founder = Actor(history, cluster, "founder")
        cluster.found(lambda: create_tables(founder))
        history.note("the clients start")
        faults = Faults(history, cluster, "faults")
        actors = [founder, faults, *_start_actors(history, cluster, only)]
        faults.run_rounds(rounds, kinds)
        history.note(f"the faults are over; yet to succeed: {history.missing()}")
        history.end_faults()
        _wait_for_every_action(history)
        history.join()
        for server in cluster.members:
            history.until(lambda server=server: founder.is_caught_up(server), f"{server.name} catches up")
        for actor in actors:
            actor.close()
        history.note("the clients have ended")
        for server in cluster.members:
            history.until(lambda server=server: _check_at_rest(cluster, server), f"{server.name} comes to rest")
        ask_every_leader(cluster, GROUPS)
        stop_and_restore(history, cluster)
    except Stopped:
        pass
    except Violation as violation:
        history.fail(str(violation))
    except Exception:
        history.fail(traceback.format_exc())


def _start_actors(history, cluster, only):
    def start(name, actions, pause_s, home=None):
        actor = Actor(history, cluster, name, home)
        return actor.start(actions, pause_s) if name.startswith(only) else actor

    for server in cluster.members:
        yield start(f"client_{server.name}", clients.SHORT_ACTIONS, 0.12, server)
        yield start(f"logins_{server.name}", logins.ACTIONS, 1.0, server)
        yield start(f"feeds_{server.name}", [clients.feed_across_a_fault], 0.1, server)
        yield start(f"cursors_{server.name}", [clients.cursor_across_a_fault], 0.1, server)
        yield start(f"noreply_{server.name}", [clients.noreply_writes_across_a_fault], 0.1, server)
    yield start("schema", administrator.SCHEMA_ACTIONS, 0.8)
    yield start("jobs", [*administrator.JOB_ACTIONS, past.erase], 1.0)
    yield start("validation", [clients.change_gauge_schema], 1.0)
    yield start("subscriber", [past.resumed_feed, past.feed_resumed_after_a_fault], 0.5)
    yield start("clerk", [past.undo_by_user_across_faults], 0.5)


def _wait_for_every_action(history):
    def describe():
        missing = {name: history.last_errors.get(name.split(" on ")[0]) for name in history.missing()}
        return f"every action and fault succeeds once; these did not, with their last errors: {missing}"

    try:
        history.until(lambda: not history.missing(), describe)
    except Violation as violation:
        history.join()  # an action that hangs is the likelier cause
        raise violation


def _check_at_rest(cluster, server):
    """Checks a server's own copy of the data. Raises Unavailable while something remains of the clients."""
    with dropping(server.connect()) as connection:
        local = lambda table: list(table.run(connection, read_mode="outdated"))  # noqa: E731
        clients.check_stored(cluster.records, local)
        restored = cluster.records.cancelled_restores.intersection(r.table_list().run(connection))
        require(not restored, "a cancelled restore creates no table", restored)
        queries = [job["info"] for job in local(SYSTEM.table("jobs")) if job["type"] == "query"]
        succeed_if(len(queries) <= 1, f"no cursor or subscription remains: {queries}")
        storage = server.own_row()["storage"].run(connection)
        succeed_if(storage["scrubbed"] and storage["compared"], f"the storage has been checked: {storage}")
        connections = local(SYSTEM.table("connections"))
        succeed_if(len(connections) == 1, f"no connection remains: {connections}")
        scratch = [name for name in r.db_list().run(connection) if name not in ("rethinkdb", "test", "aging")]
        succeed_if(not scratch, f"no database of a restore remains: {scratch}")
    return True
