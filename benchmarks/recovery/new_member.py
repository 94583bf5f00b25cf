"""How fast a new member copies the database while the leader serves queries, and what that does to their latency."""

from __future__ import annotations

import shutil
import time
from collections.abc import Callable
from typing import Final

from rethinkdb import r

from benchmarks.recovery.latency import GET, KEY, format_latencies, latencies_during
from benchmarks.recovery.loaded_server import POLL_INTERVAL_S, ROWS, SYSTEM, LoadedServer
from benchmarks.timing import MB
from rewinddb.app.server_process import ServerProcess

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
    """Adds a learner, so that the leader's writes do not wait for it, and stops it once it has all rows."""
    _, invitation = loaded.command("member", "invite", "--learner")
    directory, start = loaded.work_dir / "member", time.monotonic()
    target = loaded.run(SYSTEM.table("members").nth(0)["log"]["applied"])
    with ServerProcess(directory, "--join", invitation["token"], "--name", "new", deadline_s=JOIN_TIMEOUT_S) as member:
        with member.connect() as conn:
            own_row = SYSTEM.table("members", read_mode="outdated").filter({"name": "new"}).nth(0)
            while own_row["log"]["applied"].run(conn) < target:
                time.sleep(POLL_INTERVAL_S)
        seconds = time.monotonic() - start
        is_snapshot = "installed a snapshot" in member.output
        size = sum(path.stat().st_size for path in directory.glob("rows-*/*")) if is_snapshot else loaded.size_mb * MB
    copied = f"{size / MB:.0f} MB of {'snapshot' if is_snapshot else 'log'}"
    loaded.report("new member", f"ready after {seconds:.1f} s: {copied}, {size / seconds / (1 << 20):.0f} MiB/s")
