"""The cost of reading one state, alone and beside steady writes: python -m benchmarks.one_state OTHER/src.

Prints the CPU time of both checkouts for each kind of read, and then how much faster readers make one scan. The writes
change the rows and the index that are read. Their cost is measured beside an open cursor that keeps its state.
"""

import os
import statistics
import tempfile
import time
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, ExitStack, contextmanager, nullcontext
from functools import partial
from pathlib import Path
from typing import Any, Final

import click
from rethinkdb import r

from benchmarks import app_user
from benchmarks.closed_loop import encode, run
from benchmarks.load.generator import background_load, frames
from benchmarks.scale.serving import Endpoint
from benchmarks.tables import print_columns, print_row
from integration.kit.readers import wait_for_readers
from rewinddb.app.server_process import ServerProcess

WRITES_PER_S: Final = 1000
TABLE: Final = r.table("docs")
LONG_SCAN: Final = TABLE.sum(lambda row: r.range(row["owner"] % 5 + 10).map(lambda n: n * n % 7).sum())


def reads(rows: int) -> dict[str, Any]:
    return {
        "table scan": TABLE.sum("price"),
        "index range, count": TABLE.between(0, rows, index="due").count(),
        "index range, sum": TABLE.between(0, rows, index="due").sum("price"),
        "20 rows of an index": TABLE.between(rows // 2, rows, index="due").limit(20),
        "eq_join": TABLE.eq_join("due", TABLE).count(),
        "500 index lookups": r.range(500).sum(lambda n: TABLE.get_all(n, index="owner").count()),
        "eq_join by an index": TABLE.limit(2000).eq_join("owner", TABLE, index="owner").count(),
        "cursor": TABLE,
    }


def updates(rows: int) -> list[bytes]:
    return [encode(TABLE.get(n * 7919 % rows).update({"due": (r.row["due"] + 31) % rows})) for n in range(5000)]


@contextmanager
def loaded(directory: Path, source: Path | None, rows: int, readers: int = 0) -> Iterator[ServerProcess]:
    environment = {**os.environ, "PYTHONPATH": str(source.resolve())} if source else os.environ
    flags = ("--readers", str(readers), "--cache-bytes", str(2 << 30))
    with ServerProcess(directory, *flags, cwd=directory.parent, environment=environment) as server:
        with server.connect() as conn:
            app_user.create(conn)
            r.table_create("docs").run(conn)
            row = {"id": r.row, "due": r.row * 31 % rows, "owner": r.row % (rows // 10), "price": r.row % 100}
            TABLE.insert(r.range(rows).map({**row, "text": "x" * 100})).run(conn)
            r.expr([TABLE.index_create("due"), TABLE.index_create("owner"), TABLE.index_wait()]).run(conn)
        if readers:
            wait_for_readers(server, readers)
        yield server


def writing(server: ServerProcess, rows: int) -> AbstractContextManager[object]:
    return background_load(Endpoint(server.port, server.pid), frames(updates(rows)), connections=16, rate=WRITES_PER_S)


def in_turns(measures: list[Callable[[], float]], pairs: int) -> list[float]:
    """Returns the median of each measure, and the median of the ratios of the second to the first."""
    found: list[list[float]] = [[], []]
    for pair in range(pairs + 1):
        for at in (0, 1) if pair % 2 else (1, 0):
            found[at].append(measures[at]())
    first, second = (values[1:] for values in found)  # the first pair warms up
    return [*map(statistics.median, (first, second, map(float.__truediv__, second, first, strict=True)))]  # type: ignore[arg-type]


def read_cost_us(server: ServerProcess, query: Any, rows: int, seconds: float, has_writes: bool) -> float:
    """Includes the CPU time of the writes, which have the same rate for both checkouts."""
    with writing(server, rows) if has_writes else nullcontext():
        return run(server.port, server.pid, [encode(query)], 1, seconds).cpu_us


def write_cost_us(server: ServerProcess, rows: int, seconds: float) -> float:
    with server.connect() as conn:
        cursor = TABLE.run(conn, max_batch_rows=10)
        cost = run(server.port, server.pid, updates(rows), 16, seconds)
        cursor.close()
    return cost.cpu_us


def scan_s(server: ServerProcess, rows: int, seconds: float) -> float:
    with writing(server, rows), server.connect() as conn:
        began_s, count = time.monotonic(), 0
        while (spent_s := time.monotonic() - began_s) < seconds:
            LONG_SCAN.run(conn)
            count += 1
    return spent_s / count


@click.command(help=__doc__)
@click.argument("other", type=click.Path(exists=True, path_type=Path))
@click.option("--rows", default=20_000)
@click.option("--pairs", default=7, help="Measurements of each server.")
@click.option("--seconds", default=0.5, help="Duration of each measurement.")
@click.option("--readers", default=2, help="For the parallel scan; 0 omits it.")
def main(other: Path, rows: int, pairs: int, seconds: float, readers: int) -> None:
    with tempfile.TemporaryDirectory() as directory, ExitStack() as stack:
        sources = {"other": other, "this": None}
        servers = [stack.enter_context(loaded(Path(directory, name), one, rows)) for name, one in sources.items()]
        print_columns("CPU time", "other, µs", "this, µs", "ratio")
        for has_writes in (False, True):
            for name, query in reads(rows).items():
                costs = [partial(read_cost_us, server, query, rows, seconds, has_writes) for server in servers]
                print_row(name + ", beside writes" * has_writes, *in_turns(costs, pairs))
        print_row("a write", *in_turns([partial(write_cost_us, server, rows, seconds) for server in servers], pairs))
        print_columns("a scan beside writes", "with readers, s", "alone, s", "times as fast")
        for (name, source), alone in zip(sources.items(), servers, strict=True) if readers else ():
            with loaded(Path(directory, f"{name} with readers"), source, rows, readers) as parallel:
                print_row(
                    name, *in_turns([partial(scan_s, one, rows, 4 * seconds) for one in (parallel, alone)], pairs)
                )


if __name__ == "__main__":
    main()
