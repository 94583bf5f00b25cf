"""What readers bring (server/readers): one server against the same with readers, in turns, asked by clients in C.

    python -m benchmarks.readers --kit ../shared/bench [--readers 1] [--turns 7] [--seconds 5] [--docs 100000]
        [--only updates "p99 of gets"]

--kit: a folder with the load generator `replay` and its Python modules `dataset` and `workloads`. The ratios are taken
turn by turn; on a machine that does other work as well, look at the processor time first. "at most": the ratio at which
servers and clients together would take all processors.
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
"""The rate with one reader, divided by that without."""


class Load:
    """The workloads, on any server. kit: the module `workloads`."""

    def __init__(self, kit: Any, data: Any) -> None:
        self._kit = kit
        self._data = data
        self._gets = kit.gets(data)
        scan = r.table("docs").filter((r.row["age"] > 30) & (r.row["city"] == "Oslo")).count()
        self._scan = data.frames("filter_scan", lambda: [kit.encode(scan)])
        self.kinds: dict[str, Callable[[Any], Result]] = {
            "gets": lambda target: kit.ycsb(target, self._gets),
            "gets, 16 at a time": lambda target: kit.ycsb(target, self._gets, depth=16),
            "scans": lambda target: target.replay(self._scan, connections=2 * SCANNERS, per_op=data.count),
            "one scan at a time": lambda target: target.replay(self._scan, connections=1, per_op=data.count),
            "updates": lambda target: kit.ycsb(target, kit.updates(data, 1)),
            "p99 of gets": lambda target: target.replay(self._gets, **kit.LIGHT_LOAD),
            "p99 of gets beside scans": self._beside_scans,
        }

    def _beside_scans(self, target: Any) -> Result:
        scanning = subprocess.Popen(
            target.command("replay", self._scan, connections=SCANNERS, seconds=3600), stdout=subprocess.DEVNULL
        )
        try:
            found: Result = target.replay(self._gets, **self._kit.LIGHT_LOAD)
            return found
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
    parser.add_argument("--only", nargs="+", metavar="WORKLOAD", help="run these and no others")
    options = parser.parse_args()
    subprocess.run(["make", "-s", "-C", str(options.kit)], check=True)
    sys.path.insert(0, str(options.kit))
    import dataset
    import workloads

    cache = ("--cache-bytes", str(options.cache_bytes))
    with tempfile.TemporaryDirectory(prefix="readers-") as folder:
        path = Path(folder)
        with (
            ServerProcess(path / "alone", *cache) as alone,
            ServerProcess(path / "readers", *cache, "--readers", str(options.readers)) as beside,
        ):
            wait_for_readers(beside, options.readers)
            data = dataset.Dataset(options.docs, folder)
            targets = [
                workloads.Target(f"127.0.0.1:{one.port}:{one.pid}", options.seconds, app_user.USER)
                for one in (alone, beside)
            ]
            for target in targets:
                workloads.need_docs(target, data)
            kinds = Load(workloads, data).kinds
            names = options.only or list(kinds)
            _say("", "alone", "readers", "ratio", "min .. max", "at most", "CPU us, alone", "readers", "goal")
            for name in names:
                run = kinds[name]
                _compare(name, [[_measured(run, target) for target in targets] for _ in range(options.turns)])


def _measured(run: Callable[[Any], Result], target: Any) -> Result:
    """A workload's result, with the processor time that the clients took."""
    before = resource.getrusage(resource.RUSAGE_CHILDREN)
    found = run(target)
    after = resource.getrusage(resource.RUSAGE_CHILDREN)
    found["client_cpu_s"] = after.ru_utime + after.ru_stime - before.ru_utime - before.ru_stime
    return found


def _compare(name: str, turns: list[list[Result]]) -> None:
    """One line: the medians of a workload, and the ratio of each turn's two runs."""
    figure = "p99_us" if name.startswith("p99") else "rate"
    ratios = [beside[figure] / alone[figure] for alone, beside in turns]
    alone, beside = (statistics.median(turn[at][figure] for turn in turns) for at in (0, 1))
    costs = [statistics.median(turn[at]["server_cpu_us_per_unit"] for turn in turns) for at in (0, 1)]
    spread = f"{min(ratios):.2f} .. {max(ratios):.2f}"
    ratio, goal = f"{statistics.median(ratios):.2f}", str(GOALS.get(name, ""))
    at_most = ""
    if figure == "rate":
        client_us = statistics.median(turn[1]["client_cpu_s"] * 1e6 / turn[1]["units"] for turn in turns)
        at_most = f"{(os.cpu_count() or 1) * 1e6 / (costs[1] + client_us) / alone:.2f}"
    _say(name, f"{alone:,.0f}", f"{beside:,.0f}", ratio, spread, at_most, *(f"{cost:.1f}" for cost in costs), goal)


def _say(name: str, *cells: str) -> None:
    print(name.ljust(26), *(cell.rjust(14) for cell in cells), flush=True)  # noqa: T201


if __name__ == "__main__":
    main()
