"""Makes all figures of the README and docs/: RETHINKDB=BINARY python -m benchmarks.figures --kit FOLDER

For a machine that does nothing else; it takes some hours. All is asked by an ordinary user. RETHINKDB: the binary of
a RethinkDB 2.4.4. --kit: a folder with the load generator in C, `bench.py`. One rule: a figure of a page is printed
under the page's name and heading, so that it can be put into its place.
"""

from __future__ import annotations

import json
import statistics
import subprocess
import sys
import tempfile
from pathlib import Path
from typing import Any, Final, NamedTuple

import click

from benchmarks import app_user
from integration.rethinkdb_process import BINARY, RethinkDB
from rewinddb.app.server_process import ServerProcess

CACHE_MB: Final = 4096

# As the first table of docs/performance.md names them: the kit's workload, and what one unit is.
WORKLOADS: Final = {
    "connect": ("connect (SCRAM)", "handshake"),
    "connect_v0_4": ("connect (the older handshake)", "handshake"),
    "load_batch": ("batches of 200 inserts, hard", "document"),
    "load_batch_soft": ("batches of 200 inserts, soft", "document"),
    "insert_1_latency": ("single inserts, one client", "insert"),
    "insert_1_throughput": ("single inserts, 64 clients", "insert"),
    "index_build": ("build four indexes", "document"),
    "ycsb_c": ("point gets, 64 clients", "get"),
    "ycsb_c_pipelined": ("point gets, 64 clients, 16 at a time", "get"),
    "get_1": ("point gets, one client", "get"),
    "ycsb_b": ("95 gets to 5 updates", "operation"),
    "ycsb_a": ("half gets, half updates", "operation"),
    "ycsb_f": ("half gets, half read-modify-write", "operation"),
    "ycsb_e": ("ranges of 50 rows", "query"),
    "hot_counter": ("64 clients update one row", "update"),
    "sindex_get_all": ("`get_all` by an index, 10 rows", "query"),
    "sindex_between": ("`between` by an index, 20 rows", "query"),
    "sindex_compound": ("compound index, 17 rows", "query"),
    "filter_scan": ("`filter` over a table", "row"),
    "map_sum": ("`map` and `sum` over a table", "row"),
    "group_count": ("`group` and `count`", "row"),
    "group_sum": ("`group` and `sum`", "row"),
    "order_by_limit": ("`order_by` and `limit` without an index", "row"),
    "eq_join": ("`eq_join`", "row"),
    "full_read": ("read a whole table", "row"),
    "distinct_index": ("`distinct` of an index, 50 values", "query"),
    "changefeed": ("changefeed, 50 subscribers, one writer", "event"),
    "dump": ("`rethinkdb-dump`", "row"),
    "restore": ("`rethinkdb-restore`", "row"),
}


class Figures(NamedTuple):
    """What a benchmark prints, and where that stands. words: of `python -m benchmarks.…`; KIT is the kit's folder."""

    places: str
    words: str


PARTS: Final = {
    "beside": Figures("docs/performance.md, the first table; README.md, Speed", ""),
    "everyday": Figures("docs/performance.md, Everyday queries", "everyday --other RETHINKDB --rows 4000 --rounds 2"),
    "mixed_load": Figures("docs/performance.md, Gets beside other work", "mixed_load"),
    "readers": Figures("docs/performance.md, Readers", "readers --kit KIT --turns 5 --seconds 2 --docs 50000"),
    "long_queries": Figures("docs/performance.md, Readers, long queries", "long_queries --kit KIT"),
    "start_and_memory": Figures("docs/performance.md, Memory and start", "start_and_memory"),
    "backup": Figures("docs/performance.md, Backups; README.md, Recovery", "backup"),
    "undo": Figures("docs/undo.md, What it costs", "undo"),
    "growth": Figures("docs/performance.md, Growth, and docs/growth.svg", "growth --most 10000000"),
    "first_copy": Figures("docs/from-rethinkdb.md, the first copy", "first_copy --rows 60000"),
    "upstream": Figures("docs/in-front-of-rethinkdb.md, Latency", "upstream --rounds 60"),
    "branches": Figures("docs/branches.md, What it costs", "branches"),
    "cluster": Figures("docs/cluster.md, when another server leads", "cluster"),
}


def beside(kit: Path, folder: Path, rethinkdb: RethinkDB) -> None:
    """Prints the table of all workloads, asked of both servers in turns, and the ratios of their rates."""
    out = folder / "pair.json"
    with ServerProcess(folder / "rewinddb", "--no-http") as own:
        command = [sys.executable, str(kit / "bench.py"), "pair", "--json", str(out), "--user", app_user.USER]
        addresses = [f"127.0.0.1:{rethinkdb.port}:{rethinkdb.process.pid}", f"127.0.0.1:{own.port}:{own.pid}"]
        options = ["--docs", "50000", "--seconds", "2", "--repeat", "2"]
        subprocess.run([*command, "--a", addresses[0], "--b", addresses[1], *options], check=True, stdout=sys.stderr)
    _tell(json.loads(out.read_text()))


def _tell(found: dict[str, Any]) -> None:
    """The kit's result as a table: `a` is RethinkDB."""
    click.echo("| workload | unit | RewindDB, CPU µs | RethinkDB, CPU µs | RewindDB per s | RethinkDB per s | ratio |")
    click.echo(f"|{' --- |' * 7}")
    for workload, (name, unit) in WORKLOADS.items():
        (cpu, rate), (other_cpu, other_rate) = (
            _means(found[side]["workloads"][workload]["runs"], workload) for side in ("b", "a")
        )
        costs = f"{cpu:,.1f} | {other_cpu:,.1f} | {rate:,.0f} | {other_rate:,.0f} | {rate / other_rate:.2f}"
        click.echo(f"| {name} | {unit} | {costs} |")


def _means(runs: list[dict[str, Any]], workload: str) -> tuple[float, float]:
    """(CPU microseconds per unit, units per second)."""
    if any("failed" in run for run in runs):
        raise click.ClickException(f"{workload}: {runs}")
    return statistics.fmean(run["server_cpu_us_per_unit"] for run in runs), statistics.fmean(
        run["rate"] for run in runs
    )


@click.command()
@click.option("--kit", type=click.Path(path_type=Path, exists=True, file_okay=False), required=True)
@click.option("--only", default=",".join(PARTS), help="Which parts, separated by commas.")
def main(kit: Path, only: str) -> None:
    """Prints every figure under the place where it stands."""
    if not BINARY:
        raise click.UsageError("The environment variable RETHINKDB has to name RethinkDB's binary.")
    for part in only.split(","):
        places, words = PARTS[part]
        click.echo(f"\n== {places}")
        with tempfile.TemporaryDirectory(prefix="figures-") as name:
            folder = Path(name)
            if words and "RETHINKDB" not in words:
                _run(words.replace("KIT", str(kit.resolve())))
                continue
            rethinkdb = RethinkDB(folder / "rethinkdb", cache_mb=CACHE_MB)
            try:
                if words:
                    _run(words.replace("RETHINKDB", f"127.0.0.1:{rethinkdb.port}"))
                else:
                    beside(kit.resolve(), folder, rethinkdb)
            finally:
                rethinkdb.kill()


def _run(words: str) -> None:
    click.echo(f"   python -m benchmarks.{words}")
    subprocess.run([sys.executable, "-m", *f"benchmarks.{words}".split()], check=True)


if __name__ == "__main__":
    main()
