"""Latency of long queries for one client, with and without reader processes (server/readers).

    python -m benchmarks.long_queries --kit DIRECTORY [--readers 1] [--turns 5] [--docs 50000] [--only WORD ...]

--kit is the directory of the load generator `replay` and its Python modules `dataset` and `workloads`. The two servers
are measured alternately, with one ratio per round, and must return the same results. Each process is pinned to a core,
because the kernel may put two on one core when the machine has other load.
"""

from __future__ import annotations

import argparse
import statistics
import subprocess
import sys
import tempfile
from itertools import count
from pathlib import Path
from typing import Any, Final

import psutil
from rethinkdb import r

from benchmarks import app_user
from integration.readers_kit import wait_for_readers
from rewinddb.app.server_process import ServerProcess

DOCS: Final = r.table("docs")
OLD: Final = DOCS.filter(r.row["age"] > 30)
QUERIES: Final[dict[str, Any]] = {
    "filter, count": OLD.filter(r.row["city"] == "Oslo").count(),
    "group, count": DOCS.group("city").count(),
    "reduce": DOCS["age"].reduce(lambda one, other: one + other),
    "map_reduce": DOCS.map(lambda row: {"n": 1, "ages": row["age"], "most": row["visits"]}).reduce(
        lambda one, other: {
            "n": one["n"] + other["n"],
            "ages": one["ages"] + other["ages"],
            "most": r.max([one["most"], other["most"]]),
        }
    ),
    "group, map, reduce": DOCS.group("city").map(lambda row: row["age"]).reduce(lambda one, other: one + other),
    "group, ungroup, sort": DOCS.group("city").sum("age").ungroup().order_by(r.desc("reduction")).limit(5),
    "concat_map, group, count": DOCS.concat_map(lambda row: row["tags"]).group(lambda tag: tag).count(),
    "between by index, sum": DOCS.between("C", "P", index="city").sum("age"),
    "between by index, filter, count": DOCS.between("C", "P", index="city").filter(r.row["age"] > 30).count(),
    "get_all by index, sum": DOCS.get_all("Oslo", "Rome", "Paris", "London", "Berlin", index="city").sum("age"),
    "order_by index, map, sum": DOCS.order_by(index="created").map(r.row["age"]).sum(),
    "sort, limit 10": DOCS.order_by("age").limit(10),
    "filter, merge, pluck, sort, limit 10": OLD.merge({"double": r.row["age"] * 2})
    .pluck("id", "double", "city")
    .order_by(r.desc("double"), "city")
    .limit(10),
    "sort, limit 5000": DOCS.order_by("age").limit(5000),
    "pluck, sort": DOCS.pluck("id", "age", "city").order_by("age", "city"),
    "sort": DOCS.order_by("age", "city"),
    "filter with few hits": DOCS.filter((r.row["age"] == 30) & (r.row["visits"] == 0) & (r.row["city"] == "Oslo")),
    "filter with no hits": DOCS.filter(r.row["visits"] == 7),
    "filter, limit 10": DOCS.filter((r.row["age"] == 30) & (r.row["city"] == "Oslo")).limit(10),
    "filter, coerce_to array": DOCS.filter((r.row["age"] == 30) & (r.row["city"] == "Oslo")).coerce_to("array"),
}


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--kit", type=Path, required=True)
    parser.add_argument("--readers", type=int, default=1)
    parser.add_argument("--turns", type=int, default=5)
    parser.add_argument("--docs", type=int, default=50_000)
    parser.add_argument(
        "--only", nargs="*", default=[""], help="run only queries whose names contain one of these words"
    )
    options = parser.parse_args()
    subprocess.run(["make", "-s", "-C", str(options.kit)], check=True)
    sys.path.insert(0, str(options.kit))
    import dataset
    import workloads

    cache = ("--cache-bytes", str(1 << 30))
    with tempfile.TemporaryDirectory(prefix="long-queries-") as directory:
        path = Path(directory)
        with (
            ServerProcess(path / "alone", *cache) as single,
            ServerProcess(path / "readers", *cache, "--readers", str(options.readers)) as parallel,
        ):
            readers = [row["pid"] for row in wait_for_readers(parallel, options.readers)]
            for pid, core in ((single.pid, 0), *zip([parallel.pid, *readers], count(), strict=False)):
                psutil.Process(pid).cpu_affinity([core])
            data = dataset.Dataset(options.docs, directory)
            targets = [
                workloads.Target(f"127.0.0.1:{one.port}:{one.pid}", 1, app_user.USER) for one in (single, parallel)
            ]
            for target in targets:
                workloads.need_indexes(target, data)
            _print_row("", "alone, ms", "readers, ms", "ratio", "min .. max", "CPU ms, alone", "readers")
            for name, query in QUERIES.items():
                if any(word in name for word in options.only):
                    one, other = (target.ask(query) for target in targets)
                    if one != other:
                        raise AssertionError(f"{name}: the results differ: {one!r:.500} and {other!r:.500}")
                    frames = data.frames(name.replace(" ", "-"), lambda: [dataset.encode(query)])  # noqa: B023
                    _report(name, [_run_round(targets, frames) for _ in range(options.turns)])


def _run_round(targets: list[Any], frames: Any) -> list[dict[str, Any]]:
    return [target.replay(frames, connections=1, count=4, drain=True) for target in targets]


def _report(name: str, rounds: list[list[dict[str, Any]]]) -> None:
    """Prints the medians of a query, and the median and range of the per-round ratios."""
    ratios = [parallel["rate"] / single["rate"] for single, parallel in rounds]
    times = [1000 / statistics.median(pair[at]["rate"] for pair in rounds) for at in (0, 1)]
    costs = [statistics.median(pair[at]["server_cpu_us_per_unit"] for pair in rounds) / 1000 for at in (0, 1)]
    spread = f"{min(ratios):.2f} .. {max(ratios):.2f}"
    cells = [[f"{value:.0f}" for value in values] for values in (times, costs)]
    _print_row(name, *cells[0], f"{statistics.median(ratios):.2f}", spread, *cells[1])


def _print_row(name: str, *cells: str) -> None:
    print(name.ljust(38), *(cell.rjust(14) for cell in cells), flush=True)  # noqa: T201


if __name__ == "__main__":
    main()
