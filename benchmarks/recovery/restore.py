"""The recovery time of a table: into a new directory, and into the running server."""

from __future__ import annotations

import shutil
import time
from typing import Final

from rethinkdb import r

from benchmarks.recovery.loaded_server import DB, ROWS, SYSTEM, LoadedServer
from rewinddb.app.server_process import ServerProcess

INDEXES: Final = {
    "city": r.row["city"],
    "price": r.row["price"],
    "owner": r.row["owner"],
    "city_price": [r.row["city"], r.row["price"]],
}


def measure(loaded: LoadedServer) -> None:
    _measure_offline(loaded)
    loaded.report("into the running server, without indexes", _restore_online(loaded, "latest", 0))


def _measure_offline(loaded: LoadedServer) -> None:
    target, directory = _target_with_indexes(loaded), loaded.work_dir / "restored"
    location = ("--vault", loaded.vault_uri, "--data-dir", str(directory))
    timing, result = loaded.command("restore", "--to", target, *location, remote=False)
    start = time.monotonic()
    with ServerProcess(directory) as restored, restored.connect() as conn:
        startup_s = time.monotonic() - start
        assert ROWS.index_status()["ready"].run(conn) == [True] * len(INDEXES)
        assert ROWS.between(r.minval, r.maxval, index="city_price").limit(1000).count().run(conn) == 1000
    shutil.rmtree(directory)
    index_s = result["index_seconds"]
    loaded.report("into a new data directory: rows", f"{timing.wall_s - index_s:.1f} s")
    loaded.report("then building four indexes that the backup lacks", f"{index_s:.1f} s")
    loaded.report("then the server's startup", f"{startup_s:.1f} s")


def measure_online(loaded: LoadedServer) -> None:
    duration = _restore_online(loaded, _target_with_indexes(loaded), len(INDEXES))
    loaded.report("into the running server, with four indexes", duration)


def _restore_online(loaded: LoadedServer, target: str, indexes: int) -> str:
    timing, result = loaded.command("restore", "--to", target, "-i", "bench.rows", "--as", "bench.rows=bench.copy")
    assert result["rows"] == loaded.rows
    assert loaded.run(DB.table("copy").index_status()["ready"]) == [True] * indexes
    loaded.run(DB.table_drop("copy"))
    return f"{timing.wall_s:.1f} s"


def _target_with_indexes(loaded: LoadedServer) -> str:
    """Returns a recovery target at which the table has the indexes. They are dropped before the server builds them."""
    loaded.ensure_backup()
    for name, function in INDEXES.items():
        loaded.run(ROWS.index_create(name, function))
    log_index = loaded.run(SYSTEM.table("members").nth(0)["log"]["applied"])
    for name in INDEXES:
        loaded.run(ROWS.index_drop(name))
    loaded.wait_until_archived()
    return f"index:{log_index}"
