"""The cost of proofs, of an undrop through the proxy, and of a move to a sharded RethinkDB.

    RETHINKDB=BINARY python -m benchmarks.scale_out [--only proofs,rate,undrop,move] [--sizes MB,MB]

The cluster has two servers, and each table two shards.
"""

from __future__ import annotations

import os
import sys
import tempfile
import time
import uuid
from collections.abc import Callable, Sequence
from contextlib import ExitStack, closing
from pathlib import Path
from statistics import median
from typing import Any, Final

import click
from rethinkdb import r

from benchmarks.closed_loop import cpu_seconds
from benchmarks.tables import print_columns, print_row
from benchmarks.timing import MB, Timing, rewinddb, run_timed
from integration.kit.proxied_source import Proxy, now, rethinkdb_cluster
from integration.kit.replication import SHOP, status, tables
from integration.kit.rethinkdb_process import BINARY
from integration.kit.vaults import done
from integration.kit.waiting import wait_until
from rewinddb.app.server_process import ServerProcess
from rewinddb.backup.service.checkpoints.policy import MIN_INTERVAL_S

ORDERS: Final = SHOP.table("orders")
ROW: Final = {"name": "lorem ipsum dolor sit amet " * 10, "tags": ["a", "b"], "sub": {"x": 1.5, "y": None}}
MOVED_ROW_BYTES: Final = 10_000
CHANGED_ROWS: Final = 1000


class Bench:
    def __init__(self, folder: Path, nodes: Sequence[Any], rounds: int) -> None:
        self.folder, self.nodes, self.rounds = folder, nodes, rounds
        self.there, self.address = nodes[0].connect(), f"127.0.0.1:{nodes[0].port}"
        r.db_create("shop").run(self.there)

    def proofs(self, count: int, seconds: float) -> None:
        for number in range(count):
            self._create(f"t{number}", 50)
        with self._proxy() as proxy:
            wait_until(lambda: status(proxy.conn)["in_step"], pause_s=1)

            def percent() -> float:
                before = self._source_cpu_s()
                time.sleep(seconds)
                return 100 * (self._source_cpu_s() - before) / seconds

            self._print_median(f"source's CPU with {count} tables, % of a core", percent)

            def backup_s() -> float:
                return float(done(proxy.conn)["seconds"])

            backup_s()
            self._print_median(f"backup of {count} small tables, s", backup_s)

    def rate(self, rows: int) -> None:
        self._create("orders", rows)
        with self._proxy() as proxy:
            proxy.proved_time("shop.orders")
            cpu_us = []

            def rows_per_s() -> float:
                expected = tables(proxy.conn)["shop.orders"]["changes"] + rows
                began_s, cpu_s = time.monotonic(), cpu_seconds(proxy.server.pid) + self._source_cpu_s()
                ORDERS.update({"at": began_s}, durability="soft").run(self.there)
                wait_until(lambda: tables(proxy.conn)["shop.orders"]["changes"] == expected, pause_s=0.05)
                cpu_us.append(1e6 * (cpu_seconds(proxy.server.pid) + self._source_cpu_s() - cpu_s) / rows)
                return rows / (time.monotonic() - began_s)

            self._print_median("updated and replicated rows per s", rows_per_s)
            print_row("CPU of both sides per row, µs", median(cpu_us), "", "")
        SHOP.table_drop("orders").run(self.there)

    def undrop(self, rows: int) -> None:
        """`rethinkdb restore` writes to a database that is not replicated."""
        self._create("orders", rows)
        tools, archive, ours, theirs = Path(sys.executable).parent, self.folder / f"{rows}.tar.gz", [], []
        r.db_create("plain").run(self.there)
        ORDERS.config().update({"db": "plain"}).run(self.there)
        run_timed(None, str(tools / "rethinkdb-dump"), "-c", self.address, "-e", "plain.orders", "-f", str(archive))
        r.db("plain").table("orders").config().update({"db": "shop"}).run(self.there)
        restore = (str(tools / "rethinkdb-restore"), str(archive), "-c", self.address, "--shards", "2")
        with self._proxy() as proxy:
            for _ in range(self.rounds):
                proxy.proved_time("shop.orders")
                SHOP.table_drop("orders").run(self.there)
                ours.append(self._timed(rewinddb, proxy.server, "undrop", "shop.orders")[0])
                theirs.append(self._timed(run_timed, None, *restore)[0])
                assert ORDERS.count().run(self.there) == r.db("plain").table("orders").count().run(self.there) == rows
                r.db("plain").table_drop("orders").run(self.there)
        _print_timings(f"undrop of {rows:,} rows", ours, theirs, "`rethinkdb restore`")
        r.expr([r.db_drop("plain"), SHOP.table_drop("orders")]).run(self.there)

    def move(self, sizes: Sequence[int]) -> None:
        """Both tables get their first pass, and then second passes in turns."""
        with ExitStack() as stack:
            passes = [
                self._first_pass(stack.enter_context(ServerProcess(self.folder / f"old{mb}")), mb) for mb in sizes
            ]
            small, large = zip(*([second() for second in passes] for _ in range(self.rounds)), strict=True)
        _print_timings(f"write stop of a move of {sizes[1]} MB", large, small, f"{sizes[0]} MB")
        for megabytes in sizes:
            SHOP.table_drop(f"moved{megabytes}").run(self.there)

    def _first_pass(self, server: ServerProcess, megabytes: int) -> Callable[[], Timing]:
        name, conn = f"moved{megabytes}", server.connect()
        keys = [str(uuid.uuid4()) for _ in range(megabytes * MB // MOVED_ROW_BYTES)]
        self._create(name, 0)
        r.db_create("shop").run(conn)
        SHOP.table_create(name).run(conn)
        for at in range(0, len(keys), 100):
            rows = [{"id": key, "text": os.urandom(MOVED_ROW_BYTES // 2).hex()} for key in keys[at : at + 100]]
            SHOP.table(name).insert(rows).run(conn)
        time.sleep(MIN_INTERVAL_S + 2)  # until a checkpoint has the rows, as on a server that did not get all just now
        restore, since = ("restore", "-i", "shop", "--into", f"rethinkdb://{self.address}"), now()
        rewinddb(server, *restore, "--to", since)

        def second_pass() -> Timing:
            nonlocal since
            SHOP.table(name).get_all(r.args(keys[:CHANGED_ROWS])).update({"at": since}).run(conn)
            timing, report = self._timed(rewinddb, server, *restore, "--since", since, "--to", "latest")
            assert (report["tables"][0]["changed"], report["conflicts"]) == (len(keys[:CHANGED_ROWS]), [])
            since = now()
            return timing

        return second_pass

    def _create(self, name: str, rows: int) -> None:
        SHOP.table_create(name, shards=2).run(self.there)
        SHOP.table(name).wait().run(self.there)
        SHOP.table(name).insert(r.range(rows).map(lambda _: ROW), durability="soft").run(self.there)

    def _proxy(self) -> closing[Any]:
        folder = self.folder / uuid.uuid4().hex
        return closing(Proxy(folder, self.nodes[0], url=f"rethinkdb://{self.address}", only=["shop"]))

    def _source_cpu_s(self) -> float:
        return sum(cpu_seconds(node.process.pid) for node in self.nodes)

    def _timed(self, run: Callable[..., tuple[Timing, Any]], *arguments: Any) -> tuple[Timing, Any]:
        """Adds the source's CPU time to that of a command."""
        before_s = self._source_cpu_s()
        timing, output = run(*arguments)
        return Timing(timing.wall_s, timing.cpu_s + self._source_cpu_s() - before_s), output

    def _print_median(self, name: str, measure: Callable[[], float]) -> None:
        print_row(name, median(measure() for _ in range(self.rounds)), "", "")


def _print_timings(name: str, results: Sequence[Timing], baselines: Sequence[Timing], baseline: str) -> None:
    for at, unit in enumerate(("s", "CPU s of all processes")):
        print_row(f"{name}, {unit}", *(median(one[at] for one in side) for side in (results, baselines)), baseline)


@click.command()
@click.option("--only", default="rate,undrop,move,proofs", help="The measurements to run.")
@click.option("--tables", "count", default=100, help="Tables for the cost of proofs.")
@click.option("--seconds", default=10.0, help="Duration of each measurement of that cost.")
@click.option("--rows", default=50_000, help="Rows to undrop, and a fifth of them; two fifths are replicated.")
@click.option("--sizes", default="50,500", help="Two sizes of the moved table, in MB.")
@click.option("--rounds", default=3, help="Turns of each side.")
def main(only: str, count: int, seconds: float, rows: int, sizes: str, rounds: int) -> None:
    """Prints a table."""
    if not BINARY:
        click.echo("Not measured: this needs RethinkDB.")
        return
    with tempfile.TemporaryDirectory() as scratch, rethinkdb_cluster(Path(scratch), 2) as nodes:
        bench = Bench(Path(scratch), nodes, rounds)
        print_columns("measurement", "result", "baseline", "the baseline is")
        if "rate" in only:
            bench.rate(2 * rows // 5)
        for size in (rows // 5, rows) if "undrop" in only else ():
            bench.undrop(size)
        if "move" in only:
            bench.move(list(map(int, sizes.split(","))))
        if "proofs" in only:
            bench.proofs(count, seconds)


if __name__ == "__main__":
    main()
