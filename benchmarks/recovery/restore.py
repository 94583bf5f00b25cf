"""The recovery time of a table, with and without indexes: into a new directory, and into the running server."""

import json
import shutil
import time
from collections.abc import Sequence
from typing import Final

from rethinkdb import r

from benchmarks.recovery.loaded_server import DB, ROWS, SYSTEM, LoadedServer
from benchmarks.timing import MB, Timing, run_timed
from rewinddb.app.server_process import COMMAND, ServerProcess

INDEXES: Final = {
    "city": r.row["city"],
    "price": r.row["price"],
    "owner": r.row["owner"],
    "city_price": [r.row["city"], r.row["price"]],
}
CHANGED_ONE_IN: Final = 100  # of the rows, in the incremental backup and again in the log
REPEATED_MB: Final = 1000  # up to this size, each side of a ratio is the best of three


def measure(loaded: LoadedServer) -> None:
    indexed = with_indexes(loaded)
    bare, reused = _compare(loaded, indexed)
    loaded.report("into a new data directory, without indexes", str(bare))
    loaded.report("with four indexes", str(reused))
    loaded.report("with ÷ without, CPU", f"{reused.cpu_s / bare.cpu_s:.2f}")
    _measure_directory(loaded, indexed, reused)
    if loaded.baseline is not None:
        earlier = _restore(indexed, [loaded.baseline])
        loaded.report("with four indexes, by the baseline", str(earlier))
        loaded.report("this build ÷ the baseline", f"{reused.wall_s / earlier.wall_s:.2f}")
    for one in (loaded, indexed):
        _change_rows(one, 1)
        assert one.command("backup")[1]["images"][0]["kind"] == "incremental"
        _change_rows(one, CHANGED_ONE_IN // 2)
    bare, reused = _compare(loaded, indexed)
    loaded.report("with four indexes, an incremental backup and log", str(reused))
    loaded.report("the same, with ÷ without, CPU", f"{reused.cpu_s / bare.cpu_s:.2f}")
    shutil.rmtree(indexed.work_dir / "restored")


def measure_online(loaded: LoadedServer) -> None:
    for one, count, label in ((with_indexes(loaded), len(INDEXES), "with four"), (loaded, 0, "without")):
        timing, result = one.command("restore", "--to", "latest", "-i", "bench.rows", "--as", "bench.rows=bench.copy")
        assert result["rows"] == one.rows
        assert one.run(DB.table("copy").index_status()["ready"]) == [True] * count
        one.run(DB.table_drop("copy"))
        loaded.report(f"into the running server, {label} indexes", f"{timing.wall_s:.1f} s")


def with_indexes(loaded: LoadedServer) -> LoadedServer:
    """Returns a second server whose table has the indexes. Both then have a new full backup.

    A restore builds them, which is faster than the server. The first server drops them at once.
    """
    if loaded.indexed is None:
        loaded.report("full backup without indexes", _back_up(loaded))
        for name, function in INDEXES.items():
            loaded.run(ROWS.index_create(name, function))
        log_index = loaded.run(SYSTEM.table("members").nth(0)["log"]["applied"])
        for name in INDEXES:
            loaded.run(ROWS.index_drop(name))
        loaded.report("restore that rebuilds four indexes", str(_restore(loaded, to=f"index:{log_index}")))
        (work_dir := loaded.work_dir / "indexed").mkdir()
        server = loaded.cleanup.enter_context(ServerProcess((loaded.work_dir / "restored").rename(work_dir / "data")))
        loaded.indexed = LoadedServer(server, work_dir, loaded.size_mb)
        loaded.indexed.command("vault", "add", "main", loaded.indexed.vault_uri)
        loaded.report("full backup with four indexes", _back_up(loaded.indexed))
    return loaded.indexed


def _back_up(loaded: LoadedServer) -> str:
    timing, row = loaded.command("backup", "--full")
    return f"{row['images'][0]['bytes'] / MB:,.0f} MB in {timing}"


def _change_rows(loaded: LoadedServer, offset: int) -> None:
    keys = r.range(loaded.rows // CHANGED_ONE_IN).map(lambda number: number * CHANGED_ONE_IN + offset)
    loaded.run(keys.for_each(lambda key: ROWS.get(key).update({"price": -offset}, durability="soft")))


def _compare(bare: LoadedServer, indexed: LoadedServer) -> tuple[Timing, Timing]:
    without, with_all = [], []
    for _ in range(3 if bare.size_mb <= REPEATED_MB else 1):
        without.append(_restore(bare))
        shutil.rmtree(bare.work_dir / "restored")
        with_all.append(_restore(indexed))
    return min(without, key=lambda one: one.cpu_s), min(with_all, key=lambda one: one.cpu_s)


def _restore(loaded: LoadedServer, program: Sequence[str] = COMMAND, to: str = "latest") -> Timing:
    loaded.wait_until_archived()
    shutil.rmtree(directory := loaded.work_dir / "restored", ignore_errors=True)
    location = ("--vault", loaded.vault_uri, "--data-dir", str(directory))
    timing, text = run_timed(None, *program, "restore", "--to", to, *location, "--json")
    assert json.loads(text)["rows"] >= loaded.rows and not json.loads(text)["warnings"]
    return timing


def _measure_directory(loaded: LoadedServer, indexed: LoadedServer, restore: Timing) -> None:
    directory, copy = indexed.work_dir / "restored", indexed.work_dir / "copy"
    script = 'cp -r --reflink=never "$0" "$1" && sync "$1"/rows/*'
    copied, _ = run_timed(None, "sh", "-c", script, str(directory), str(copy))
    shutil.rmtree(copy)
    ratios = f"{restore.wall_s / copied.wall_s:.0f} (CPU: {restore.cpu_s / copied.cpu_s:.0f})"
    loaded.report("with four indexes ÷ copying and syncing the directory", ratios)
    start = time.monotonic()
    with ServerProcess(directory) as restored, restored.connect() as conn:
        loaded.report("then the server's startup", f"{time.monotonic() - start:.1f} s")
        assert ROWS.index_status()["ready"].run(conn) == [True] * len(INDEXES)
        assert ROWS.between(r.minval, r.maxval, index="city_price").limit(1000).count().run(conn) == 1000
