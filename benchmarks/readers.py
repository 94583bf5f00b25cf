"""Throughput and latency with and without reader processes (server/readers), measured by C clients.

    python -m benchmarks.readers --kit DIRECTORY [--readers 1] [--turns 7] [--seconds 5] [--docs 100000]
        [--only updates "p99 of gets"]

--kit is the directory of the load generator `replay` and its Python modules `dataset` and `workloads`. The two servers
are measured alternately, with one ratio per round. On a machine with other load, rely on the CPU times. "CPU bound" is
the ratio at which server and clients together would saturate all cores.
"""

from __future__ import annotations

import argparse
import os
import resource
import statistics
import subprocess
import sys
import tempfile
from collections.abc import Callable
from pathlib import Path
from typing import Any, Final

from rethinkdb import r

from benchmarks import app_user
from integration.readers_kit import wait_for_readers
from rewinddb.app.server_process import ServerProcess

Result = dict[str, Any]
SCANNERS: Final = 4
GOALS: Final = {"gets": 1.6, "gets, 16 at a time": 1.6, "scans": 1.6, "one scan at a time": 1.5, "updates": 0.95}
"""Target ratios of the rate with one reader to the rate without."""


class Workloads:
    """The workloads by name. `kit` is the load generator's module `workloads`."""

    def __init__(self, kit: Any, data: Any) -> None:
        self._kit = kit
        self._data = data
        self._gets = kit.gets(data)
        scan = r.table("docs").filter((r.row["age"] > 30) & (r.row["city"] == "Oslo")).count()
        self._scan = data.frames("filter_scan", lambda: [kit.encode(scan)])
        self.by_name: dict[str, Callable[[Any], Result]] = {
            "gets": lambda target: kit.ycsb(target, self._gets),
            "gets, 16 at a time": lambda target: kit.ycsb(target, self._gets, depth=16),
            "scans": lambda target: target.replay(self._scan, connections=2 * SCANNERS, per_op=data.count),
            "one scan at a time": lambda target: target.replay(self._scan, connections=1, per_op=data.count),
            "updates": lambda target: kit.ycsb(target, kit.updates(data, 1)),
            "p99 of gets": lambda target: target.replay(self._gets, **kit.LIGHT_LOAD),
            "p99 of gets during scans": self._gets_during_scans,
        }

    def _gets_during_scans(self, target: Any) -> Result:
        scanning = subprocess.Popen(
            target.command("replay", self._scan, connections=SCANNERS, seconds=3600), stdout=subprocess.DEVNULL
        )
        try:
            result: Result = target.replay(self._gets, **self._kit.LIGHT_LOAD)
            return result
        finally:
            scanning.terminate()
            scanning.wait()


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--kit", type=Path, required=True)
    parser.add_argument("--readers", type=int, default=1)
    parser.add_argument("--turns", type=int, default=7)
    parser.add_argument("--seconds", type=float, default=5.0)
    parser.add_argument("--docs", type=int, default=100_000)
    parser.add_argument("--cache-bytes", type=int, default=2 << 30)
    parser.add_argument("--only", nargs="+", metavar="WORKLOAD", help="run only these workloads")
    options = parser.parse_args()
    subprocess.run(["make", "-s", "-C", str(options.kit)], check=True)
    sys.path.insert(0, str(options.kit))
    import dataset
    import workloads

    cache = ("--cache-bytes", str(options.cache_bytes))
    with tempfile.TemporaryDirectory(prefix="readers-") as directory:
        path = Path(directory)
        with (
            ServerProcess(path / "alone", *cache) as single,
            ServerProcess(path / "readers", *cache, "--readers", str(options.readers)) as parallel,
        ):
            wait_for_readers(parallel, options.readers)
            data = dataset.Dataset(options.docs, directory)
            targets = [
                workloads.Target(f"127.0.0.1:{one.port}:{one.pid}", options.seconds, app_user.USER)
                for one in (single, parallel)
            ]
            for target in targets:
                workloads.need_docs(target, data)
            by_name = Workloads(workloads, data).by_name
            names = options.only or list(by_name)
            _print_row("", "alone", "readers", "ratio", "min .. max", "CPU bound", "CPU us, alone", "readers", "goal")
            for name in names:
                run = by_name[name]
                _report(name, [[_measure(run, target) for target in targets] for _ in range(options.turns)])


def _measure(run: Callable[[Any], Result], target: Any) -> Result:
    """Runs a workload and adds the clients' CPU time to its result."""
    before = resource.getrusage(resource.RUSAGE_CHILDREN)
    result = run(target)
    after = resource.getrusage(resource.RUSAGE_CHILDREN)
    result["client_cpu_s"] = after.ru_utime + after.ru_stime - before.ru_utime - before.ru_stime
    return result


def _report(name: str, rounds: list[list[Result]]) -> None:
    """Prints the medians of a workload, and the median and range of the per-round ratios."""
    metric = "p99_us" if name.startswith("p99") else "rate"
    ratios = [parallel[metric] / single[metric] for single, parallel in rounds]
    single, parallel = (statistics.median(pair[at][metric] for pair in rounds) for at in (0, 1))
    costs = [statistics.median(pair[at]["server_cpu_us_per_unit"] for pair in rounds) for at in (0, 1)]
    spread = f"{min(ratios):.2f} .. {max(ratios):.2f}"
    ratio, goal = f"{statistics.median(ratios):.2f}", str(GOALS.get(name, ""))
    cpu_bound = ""
    if metric == "rate":
        client_us = statistics.median(pair[1]["client_cpu_s"] * 1e6 / pair[1]["units"] for pair in rounds)
        cpu_bound = f"{(os.cpu_count() or 1) * 1e6 / (costs[1] + client_us) / single:.2f}"
    _print_row(
        name, f"{single:,.0f}", f"{parallel:,.0f}", ratio, spread, cpu_bound, *(f"{cost:.1f}" for cost in costs), goal
    )


def _print_row(name: str, *cells: str) -> None:
    print(name.ljust(26), *(cell.rjust(14) for cell in cells), flush=True)  # noqa: T201


if __name__ == "__main__":
    main()
