"""Cost of finding and undoing a bad deployment: python -m benchmarks.bad_deployment.

Compares the undo of many one-row queries with that of one query, and the folded query history with the plain one. The
two sides take turns on one server, and each figure is a median.
"""

from __future__ import annotations

import struct
import tempfile
import time
from collections.abc import Sequence
from functools import partial
from pathlib import Path
from statistics import median
from typing import Any, NamedTuple

import click
from rethinkdb import r
from rethinkdb.ast import ReQLEncoder

from benchmarks.recovery.loaded_server import SYSTEM
from benchmarks.timing import MB, cpu_seconds
from benchmarks.undo import ITEMS, load, with_peak_memory
from integration.kit.client_addresses import ADDRESSES, connect_from
from rewinddb.app.server_process import ServerProcess

FIELDS = ("stock", "views", "likes", "rank", "seen")  # ordinary traffic has a shape for each
BURST = 50  # queries that a host sends before it waits


class Cost(NamedTuple):
    wall_s: float
    cpu_s: float
    peak_bytes: float

    def __str__(self) -> str:
        return f"{self.wall_s:.2f} s (CPU: {self.cpu_s:.2f} s), {self.peak_bytes / MB:.0f} MB"


def measure(server: ServerProcess, query: Any, costs: list[Cost]) -> Any:
    with server.connect() as conn:
        start_cpu_s, start_s = cpu_seconds(server), time.monotonic()
        result, peak = with_peak_memory(server, partial(query.run, conn))
        costs.append(Cost(time.monotonic() - start_s, cpu_seconds(server) - start_cpu_s, peak))
    return result


def print_row(size: int, costs: dict[bool, list[Cost]]) -> None:
    base, other = (Cost(*map(median, zip(*costs[side], strict=True))) for side in (False, True))
    click.echo(
        f"| {size:,} | {base} | {other} | {other.wall_s / base.wall_s:.2f} (CPU: {other.cpu_s / base.cpu_s:.2f}) |"
    )


def listing(since: Any, folds: bool) -> Any:
    return SYSTEM.table("writes").get([since, "latest", {"fold": folds}])["writes"]


def compare_undos(folder: Path, rows: int, rounds: int) -> None:
    """Each undo has a new server, so that neither reads the other's log."""
    costs: dict[bool, list[Cost]] = {False: [], True: []}
    for turn, is_many in enumerate((False, True) * rounds):
        with ServerProcess(folder / f"undo-{rows}-{turn}") as server:
            load(server, rows)
            hosts = [connect_from(address, server) for address in ADDRESSES]
            start = r.now().run(hosts[0])
            for at, selection in enumerate(map(ITEMS.get, range(rows)) if is_many else [ITEMS]):
                selection.update({"price": 0}).run(hosts[at % len(hosts)])
            [line] = listing(start, folds=True).run(hosts[0])
            measure(server, SYSTEM.table("undos").insert({"query": line["query"], "wait": True}), costs[is_many])
            assert line["changed"] == rows and ITEMS.filter({"price": 0}).is_empty().run(hosts[0])
    print_row(rows, costs)


def write_traffic(hosts: Sequence[Any], writes: int) -> None:
    """Sends encoded one-row updates, because the driver would take longer to build them than the server to run them."""
    burst = b""
    for key in range(BURST):
        field = FIELDS[key % len(FIELDS)]
        query = ITEMS.get(key).update({field: r.row[field].default(0) + 1})
        body = ReQLEncoder().encode([1, query, {"noreply": True}]).encode()
        burst += struct.pack("<QI", (1 << 40) + key, len(body)) + body
    for turn in range(writes // BURST):
        host = hosts[turn % len(hosts)]
        host.noreply_wait()
        host._instance._socket.sendall(burst)
    for host in hosts:
        host.noreply_wait()


def compare_lists(folder: Path, writes: int, rounds: int) -> None:
    costs: dict[bool, list[Cost]] = {False: [], True: []}
    with ServerProcess(folder / f"list-{writes}") as server:
        load(server, BURST)
        hosts = [connect_from(address, server) for address in ADDRESSES]
        start = r.now().run(hosts[0])
        write_traffic(hosts, writes)
        for folds in (False, True) * rounds:
            lines = measure(server, listing(start, folds), costs[folds])
            assert sum(line["queries"] for line in lines) == writes // BURST * BURST
            assert (len(lines) == len(FIELDS)) == folds
    print_row(writes, costs)


@click.command(help=__doc__)
@click.option("--rows", multiple=True, default=[1000, 10_000], help="Rows that the deployment writes.")
@click.option("--writes", multiple=True, default=[100_000, 1_000_000], help="Ordinary writes in the log.")
@click.option("--rounds", default=3)
def main(rows: Sequence[int], writes: Sequence[int], rounds: int) -> None:
    with tempfile.TemporaryDirectory() as name:
        click.echo("| Rows to undo | Of one query | Of one query each | Ratio |\n| --- | --- | --- | --- |")
        for size in rows:
            compare_undos(Path(name), size, rounds)
        click.echo("\n| Writes to list | Plain | Folded | Ratio |\n| --- | --- | --- | --- |")
        for size in writes:
            compare_lists(Path(name), size, rounds)


if __name__ == "__main__":
    main()
