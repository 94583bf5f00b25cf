"""How fast a new member copies the database while the leader serves queries, and what that does to their latency."""

import shutil
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor, wait
from typing import Final

from rethinkdb import r

from benchmarks.recovery.latency import GET, KEY, format_latencies, latencies_during
from benchmarks.recovery.loaded_server import POLL_INTERVAL_S, ROWS, SYSTEM, LoadedServer
from benchmarks.timing import MB
from rewinddb.app.server_process import ServerProcess

MIB: Final = 1 << 20
ALONE_S: Final = 2.0
JOIN_TIMEOUT_S: Final = 3600.0
UPDATE: Final = ROWS.get(KEY).update({"price": r.row["price"] + 1})


def measure(loaded: LoadedServer) -> None:
    _report_latencies(loaded, "on the leader", lambda: time.sleep(ALONE_S))
    _report_latencies(loaded, "during the copy", lambda: _join(loaded))
    loaded.run(SYSTEM.table("members").filter({"name": "new"}).delete())
    shutil.rmtree(loaded.work_dir / "member")


def _report_latencies(loaded: LoadedServer, when: str, work: Callable[[], None]) -> None:
    def with_gets() -> None:
        loaded.report(f"get {when}", format_latencies(latencies_during(loaded, GET, work)))

    loaded.report(f"update {when}", format_latencies(latencies_during(loaded, UPDATE, with_gets)))


def _join(loaded: LoadedServer) -> None:
    """Adds a learner, so that the leader's writes do not wait for it, and stops it once it is ready."""
    _, invitation = loaded.command("member", "invite", "--learner")
    flags = ("--join", invitation["token"], "--name", "new")
    start = time.monotonic()
    sent: list[tuple[float, int]] = []  # (time, bytes of the snapshot)
    with ThreadPoolExecutor(1) as thread, loaded.server.connect() as conn:
        starting = thread.submit(ServerProcess, loaded.work_dir / "member", *flags, deadline_s=JOIN_TIMEOUT_S)
        while not wait([starting], POLL_INTERVAL_S).done:
            for snapshot in SYSTEM.table("members")["snapshot"].run(conn):
                if not sent or snapshot["sent_bytes"] > sent[-1][1]:
                    sent.append((time.monotonic(), snapshot["sent_bytes"]))
    with starting.result():
        ready_s = time.monotonic() - start
    if len(sent) < 2:
        copied = f"{loaded.size_mb * MB / MIB / ready_s:.0f} MiB/s of rows, from the log or a small snapshot"
    else:
        rate = (sent[-1][1] - sent[0][1]) / (sent[-1][0] - sent[0][0])
        copied = f"a snapshot of {snapshot['bytes'] / MB:.0f} MB at {rate / MIB:.0f} MiB/s"
    loaded.report("new member", f"ready after {ready_s:.1f} s: {copied}")
