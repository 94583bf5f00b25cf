"""Base backups and restores against `rethinkdb-dump` and `rethinkdb-restore`, gets during a backup, and `undrop`."""

import time
from pathlib import Path
from typing import Final

from rethinkdb import r

from benchmarks.recovery.latency import GET, format_latencies, latencies_during
from benchmarks.recovery.loaded_server import DB, ROWS, LoadedServer
from benchmarks.timing import MB, Timing, run_timed
from integration.kit.driver_tools import driver_tool
from rewinddb.app.worker import INTERACTIVE_NICENESS, NICENESS

SMALL_ROWS: Final = 1000
GETS_ALONE_S: Final = 5.0


def measure(loaded: LoadedServer) -> None:
    dump = loaded.work_dir / "dump.tar.gz"
    _measure_backup(loaded, dump)
    _measure_undrop(loaded)
    _measure_restores(loaded, dump)


def _measure_backup(loaded: LoadedServer, dump: Path) -> None:
    timing, row = loaded.command("backup", "--full")
    stored = row["images"][0]["bytes"]
    loaded.report("full base backup, including read-back", f"{timing}, {stored / MB:.0f} MB stored")
    dumped = _run_tool(loaded, NICENESS, "dump", "-e", "bench.rows", "-f", str(dump))
    loaded.report("rethinkdb-dump", f"{dumped}, {dump.stat().st_size / MB:.0f} MB")
    loaded.report("get", format_latencies(latencies_during(loaded, GET, lambda: time.sleep(GETS_ALONE_S))))
    during = latencies_during(loaded, GET, lambda: loaded.command("backup", "--full"))
    loaded.report("get during a backup", format_latencies(during))


def _measure_undrop(loaded: LoadedServer) -> None:
    small = DB.table("dropped")
    loaded.run(DB.table_create("dropped"))
    loaded.run(small.insert(ROWS.limit(SMALL_ROWS)))
    loaded.wait_until_archived()
    loaded.run(small.update({"is_late": True}))
    loaded.run(DB.table_drop("dropped"))
    timing, _ = loaded.command("undrop", "bench.dropped")
    assert loaded.run(small.filter(r.row["is_late"]).count()) == SMALL_ROWS
    loaded.report("undrop", f"{SMALL_ROWS} rows restored in {timing.wall_s:.2f} s")


def _measure_restores(loaded: LoadedServer, dump: Path) -> None:
    loaded.wait_until_archived()
    rows = loaded.rows
    location = ("--vault", loaded.vault_uri, "--data-dir", str(loaded.work_dir / "new"))
    offline, result = loaded.command("restore", "--to", "latest", *location, remote=False)
    assert result["rows"] >= rows
    loaded.report("restore into a new data directory", str(offline))
    online, _ = loaded.command("restore", "--to", "latest", "-i", "bench.rows", "--as", "bench.rows=bench.copy")
    assert loaded.run(DB.table("copy").count()) == rows
    loaded.report("restore into the running server", str(online))
    loaded.run(DB.table_drop("copy"))
    loaded.run(DB.table_drop("rows"))
    restored = _run_tool(loaded, INTERACTIVE_NICENESS, "restore", str(dump), "-i", "bench.rows")
    assert loaded.run(ROWS.count()) == rows
    loaded.report("rethinkdb-restore", str(restored))


def _run_tool(loaded: LoadedServer, niceness: int, name: str, *arguments: str) -> Timing:
    """Runs one of RethinkDB's tools at the niceness of the worker process that does the same job for the server."""
    address = ("-c", f"127.0.0.1:{loaded.server.port}")
    return run_timed(loaded.server, "nice", "-n", str(niceness), *driver_tool(name), *address, *arguments)[0]
