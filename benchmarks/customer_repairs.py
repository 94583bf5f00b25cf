"""Cost of repairing a few rows of a large table: python -m benchmarks.customer_repairs [--baseline OTHER/src].

The table has 100 tenants, whose rows are spread evenly over its keys. The figures are the CPU time of the server and
its workers until they are idle again. Alternatives are measured in turns, and medians are reported.
"""

import os
import statistics
import tempfile
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from functools import partial
from pathlib import Path
from typing import Any, Final

import click
from rethinkdb import r

from benchmarks.tables import print_columns, print_row
from benchmarks.timing import cpu_seconds
from integration.kit.vaults import done, job, moment
from rewinddb.app.server_process import ServerProcess

TENANTS: Final = 100
TASKS: Final = r.table("tasks")
IDLE_CPU_S: Final = 0.05  # per second


@contextmanager
def loaded(directory: Path, source: Path | None, rows: int) -> Iterator[ServerProcess]:
    environment = {**os.environ, "PYTHONPATH": str(source.resolve())} if source else os.environ
    with ServerProcess(directory, "--readers", "0", cwd=directory.parent, environment=environment) as server:
        with server.connect() as conn:
            r.table_create("tasks").run(conn)
            TASKS.index_create("tenant").run(conn)
            TASKS.index_wait().run(conn)
            row = {"id": r.row, "tenant": r.expr("t").add((r.row % TENANTS).coerce_to("string")), "n": 0}
            TASKS.insert(r.range(rows).map(row | {"text": "x" * 200})).run(conn)
        yield server


def wait_until_idle(server: ServerProcess) -> float:
    """Returns the CPU time at the start of the first idle second."""
    while True:
        before = cpu_seconds(server)
        time.sleep(1)
        if cpu_seconds(server) - before < IDLE_CPU_S:
            return before


def cost_s(server: ServerProcess, work: Callable[[], object]) -> float:
    wait_until_idle(server)
    before = cpu_seconds(server)
    work()
    return wait_until_idle(server) - before


def restore_s(server: ServerProcess, rows: int, written: int, **selection: Any) -> float:
    """Changes rows all over the table, a hundred with each query, and restores those of the selection."""
    conn, step = server.connect(), rows // written
    target, total = moment(conn), TASKS.filter({"tenant": "t7"}).sum("n") if selection else TASKS.sum("n")
    expected = total.run(conn)
    for first in range(0, written, 100):
        keys = [n * step + n // TENANTS % step for n in range(first, first + 100)]
        TASKS.get_all(*keys).update({"n": r.row["n"] + 1}).run(conn, durability="soft")
    assert total.run(conn) != expected

    def restore() -> None:
        done(conn, "restores", to=target, table="test.tasks", replace=True, **selection)
        TASKS.index_wait().run(conn)

    spent_s = cost_s(server, restore)
    assert total.run(conn) == expected
    return spent_s


def erasure_s(server: ServerProcess, tenant: int) -> tuple[float, float, float]:
    """Also returns the cost of one scan of the history, and that of one scan of a past state.

    The first is the search for a tenant that never existed, which is refused once it has read every version.
    """
    conn, own = server.connect(), {"tenant": f"t{tenant}"}
    search_s = cost_s(server, partial(job, conn, "erasures", table="test.tasks", where={"tenant": "nobody"}))
    scan_s = cost_s(server, partial(TASKS.filter(own).count().run, conn, at=moment(conn)))
    spent_s = cost_s(server, partial(done, conn, "erasures", table="test.tasks", where=own))
    assert TASKS.get_all(f"t{tenant}", index="tenant").is_empty().run(conn)
    return spent_s, search_s, scan_s


@click.command(help=__doc__)
@click.option("--rows", default=1_000_000)
@click.option("--rounds", default=3)
@click.option("--baseline", type=click.Path(exists=True, path_type=Path), help="src/ of the previous release.")
def main(rows: int, rounds: int, baseline: Path | None) -> None:
    with tempfile.TemporaryDirectory() as folder, ExitStack() as stack:
        server = stack.enter_context(loaded(Path(folder, "this"), None, rows))
        servers = [server, *([stack.enter_context(loaded(Path(folder, "other"), baseline, rows))] if baseline else ())]
        print_columns("operation", "CPU time, s", "compared with, s")
        small = [[restore_s(one, rows, rows // 1000) for one in servers] for _ in range(rounds)]
        print_row("restore in place; the baseline", *map(statistics.median, zip(*small, strict=True)))
        tenant = [restore_s(server, rows, rows // 10, where={"tenant": "t7"}) for _ in range(rounds)]
        print_row("restore of one tenant", statistics.median(tenant))
        erased = [erasure_s(server, number) for number in range(rounds)]
        erased_s, search_s, scan_s = map(statistics.median, zip(*erased, strict=True))
        print_row("erasure of one tenant; a scan of the history", erased_s, search_s)
        print_row("erasure of one tenant; a scan of one past state", erased_s, scan_s)


if __name__ == "__main__":
    main()
