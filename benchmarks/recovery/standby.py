"""A standby of the server with indexes: its replay rate and memory, a failover and a switchover. Kills that server."""

import json
import random
import threading
import time
from contextlib import suppress
from typing import Final

import click
import psutil
from rethinkdb.errors import ReqlOpFailedError

from benchmarks import app_user
from benchmarks.closed_loop import cpu_seconds, encode
from benchmarks.load.generator import STAMP, expecting, frames, generate
from benchmarks.recovery.loaded_server import ROWS, SYSTEM, LoadedServer
from benchmarks.recovery.restore import with_indexes
from benchmarks.scale.serving import Endpoint
from benchmarks.timing import MB, rewinddb, run_timed
from rewinddb.app.new_cluster.bootstrap_job import QUIET_S
from rewinddb.app.server_process import COMMAND, ServerProcess
from rewinddb.app.standby.control import read_status
from rewinddb.app.standby.files import StandbyFiles

ROUNDS: Final = 6
MAX_WRITES: Final = 40_000  # per round; each to another row, since a replay merges those to the same one
CONNECTIONS: Final = 64


def wait_until_promoted(standby: ServerProcess) -> None:
    while not standby.port:
        if not standby.is_running:
            raise RuntimeError(f"The standby has exited:\n{standby.output}")
        time.sleep(0.005)


def measure(loaded: LoadedServer) -> None:
    leader, directory = with_indexes(loaded), loaded.work_dir / "standby"
    with ServerProcess(directory, "--bootstrap-vault", leader.vault_uri, "--standby") as standby:
        _measure_replay(loaded, leader, standby)
        leader.server.kill()
        time.sleep(QUIET_S + 1)  # no operator is faster
        start_s = time.monotonic()
        timing, _ = rewinddb(standby, "standby", "promote", "--data-dir", str(directory), remote=False)
        wait_until_promoted(standby)
        with standby.connect() as conn:
            assert ROWS.insert({"id": -1, "owner": -1}).run(conn)["inserted"] == 1
            loaded.report("from `promote` to the first write", f"{time.monotonic() - start_s:.2f} s")
            loaded.report("CPU time of the promotion", f"{timing.cpu_s:.2f} s")
            assert ROWS.get_all(-1, index="owner").count().run(conn) == 1 and ROWS.count().run(conn) == loaded.rows + 1
        new, total_s, pause_s = switch_over(loaded, standby, leader.vault_uri)
        new.kill()
    loaded.report("switchover, from `demote` to the first write", f"{total_s:.2f} s")
    loaded.report("of that, without writes", f"{pause_s:.2f} s")


def switch_over(loaded: LoadedServer, old: ServerProcess, url: str) -> tuple[ServerProcess, float, float]:
    """One client writes without a pause, and moves to a new standby when it is refused.

    Returns that server, the seconds from `demote` to its first write, and the seconds without writes.
    """
    with old.connect() as conn:
        while SYSTEM.table("backups").filter({"state": "successful"}).is_empty().run(conn):
            time.sleep(0.1)
        archived_index = SYSTEM.table("vaults").nth(0)["shipped_index"].run(conn)
    directory, written_s = old.data_dir.with_name(f"after {old.data_dir.name}"), []

    def write() -> None:
        with old.connect() as conn, suppress(ReqlOpFailedError):
            while True:
                ROWS.get(0).update({"n": len(written_s) + 1}).run(conn)
                written_s.append(time.monotonic())

    standby = ServerProcess(directory, "--bootstrap-vault", url, "--standby")
    _wait_for(loaded.cleanup.enter_context(standby), archived_index)
    (writer := threading.Thread(target=write)).start()
    time.sleep(2)
    start_s = time.monotonic()
    run_timed(None, *COMMAND, "demote", "-c", f"127.0.0.1:{old.port}", "--json")
    _, result = run_timed(None, *COMMAND, "standby", "promote", "--data-dir", str(directory), "--json")
    wait_until_promoted(standby)
    with standby.connect() as conn:
        assert ROWS.insert({"owner": -2}).run(conn)["inserted"] == 1
        end_s = time.monotonic()
        writer.join()
        assert json.loads(result)["lossless"] and ROWS.get(0)["n"].run(conn) == len(written_s)
    return standby, end_s - start_s, end_s - written_s[-1]


def _measure_replay(loaded: LoadedServer, leader: LoadedServer, standby: ServerProcess) -> None:
    """The two work in turns. Each update changes two of the four indexes."""
    app_user.connect(leader.server.port).close()
    _wait_for(standby, _archived_index(leader))
    [job] = psutil.Process(standby.pid).children()
    keys = random.Random(0).sample(range(loaded.rows), min(MAX_WRITES, loaded.rows // ROUNDS))
    updates = expecting(frames(encode(ROWS.get(key).update({"city": STAMP})) for key in keys), "replaced", 1)
    written, replayed, memory = [], [], []
    for _ in range(ROUNDS):
        job.suspend()
        try:
            endpoint = Endpoint(leader.server.port, leader.server.pid)
            result = generate("replay", endpoint, updates, count=len(keys), connections=CONNECTIONS)
            log_index = _archived_index(leader)
        finally:
            job.resume()
        start_s, cpu_s = time.monotonic(), cpu_seconds(job.pid)
        _wait_for(standby, log_index)
        written.append((result.wall_s, result.server_cpu_s))
        replayed.append((time.monotonic() - start_s, cpu_seconds(job.pid) - cpu_s))
        memory.append(f"{job.memory_info().rss / MB:.0f}")
    for label, times in (("single updates by the leader", written), ("their replay by the standby", replayed)):
        rate, cpu_rate = (ROUNDS * len(keys) / sum(column) for column in zip(*times, strict=True))
        loaded.report(label, f"{rate:,.0f} per s ({cpu_rate:,.0f} per CPU second)")
    loaded.report("memory after each sixth of them", f"{', '.join(memory)} MB")


def _archived_index(leader: LoadedServer) -> int:
    leader.wait_until_archived()
    return int(leader.run(SYSTEM.table("vaults").nth(0)["shipped_index"]))


def _wait_for(standby: ServerProcess, log_index: int) -> None:
    while (read_status(StandbyFiles(standby.data_dir)).log_index or 0) < log_index:
        if not standby.is_running or "not following" in standby.output or "Traceback" in standby.output:
            raise click.ClickException(f"The standby failed:\n{standby.output}")
        time.sleep(0.02)
