"""Cost of branches: python -m benchmarks.branches [--rows N] [--changes N] [--keep DIRECTORY].

One server with rows of about 200 bytes. Wall time is measured by a driver that inserts into `rethinkdb.branches`; CPU
time is that of the server and its children. Point gets run at a fixed rate, as in `mixed_load`. Compare each phase with
the idle phases of the same run.
"""

import random
import tempfile
import time
from collections.abc import Iterator
from contextlib import contextmanager
from functools import partial
from pathlib import Path
from typing import Any

import click
from rethinkdb import r
from rethinkdb.ast import ReQLEncoder

from benchmarks.closed_loop import cpu_seconds
from benchmarks.mixed_load import TABLE, FixedRateGets, background_process
from benchmarks.tables import print_columns, print_row
from integration.kit.clusters import free_port_range
from rewinddb.app.server_process import ServerProcess

BATCH = 5000
PAUSE_S = 1.0  # between two branches, while gets are measured
BRANCHES = r.db("rethinkdb").table("branches")
MASK = [
    TABLE.update({"email": r.row["id"].coerce_to("string") + "@example.org"}),
    TABLE.update({"name": "somebody"}),
]


def make_row(number: int, rng: random.Random) -> dict[str, Any]:
    person = {"name": f"Person {number}", "email": f"person.{number}@example.com", "city": f"city {number % 50}"}
    return {"id": number, **person, "notes": rng.randbytes(40).hex()}


def load(server: ServerProcess, rows: int) -> None:
    rng = random.Random(1)
    with server.connect() as conn:
        r.table_create("docs").run(conn)
        for first in range(0, rows, BATCH):
            batch = [make_row(number, rng) for number in range(first, min(first + BATCH, rows))]
            TABLE.insert(batch).run(conn, durability="soft")
        TABLE.sync().run(conn)


def update_rows(port: int, rows: int, changes: int) -> None:
    """Updates random rows, 200 at a time."""
    rng = random.Random(2)
    with r.connect(port=port) as conn:
        for _ in range(0, changes, 200):
            keys = [rng.randrange(rows) for _ in range(200)]
            TABLE.get_all(*keys).update({"city": f"city {rng.randrange(1000)}"}).run(conn, durability="soft")
        TABLE.sync().run(conn)


@contextmanager
def measured(label: str, server: ServerProcess) -> Iterator[None]:
    start_s, start_cpu_s = time.perf_counter(), cpu_seconds(server.pid)
    yield
    timing = f"{time.perf_counter() - start_s:.2f} s ({cpu_seconds(server.pid) - start_cpu_s:.2f} s)"
    print_row(label, timing)


def create_branch(conn: Any, name: str, **fields: Any) -> dict[str, Any]:
    result = BRANCHES.insert({"name": name, **fields}, return_changes="always").run(conn)
    if result["errors"]:
        raise click.ClickException(result["first_error"])
    branch: dict[str, Any] = result["changes"][0]["new_val"]
    return branch


def create_and_drop(fields: dict[str, Any], port: int, stop: Any) -> None:
    """Creates and drops branches until `stop` is set."""
    with r.connect(port=port) as conn:
        number = 0
        while not stop.is_set():
            number += 1
            create_branch(conn, f"again-{number}", **fields)
            BRANCHES.get(f"again-{number}").delete().run(conn)
            stop.wait(PAUSE_S)


def measure_gets(
    name: str, server: ServerProcess, gets: FixedRateGets, seconds: float, fields: dict[str, Any] | None
) -> None:
    def measure_latency() -> None:
        times = sorted(gets.run(lambda elapsed_s: elapsed_s >= seconds))
        print_row(name, f"p50 {times[len(times) // 2]:.2f}, p99 {times[-len(times) // 100]:.2f} ms")

    if fields is None:
        measure_latency()
        return
    with background_process(server, partial(create_and_drop, fields)):
        measure_latency()


@click.command()
@click.option("--rows", default=1_000_000, show_default=True)
@click.option(
    "--changes", default=100_000, show_default=True, help="Rows to change between the two historical branches."
)
@click.option("--seconds", default=20.0, show_default=True, help="How long gets are measured in each phase.")
@click.option("--rate", default=500, show_default=True, help="Gets per second.")
@click.option("--keep", type=click.Path(path_type=Path), help="Keep the server's data here, for another run.")
def main(rows: int, changes: int, seconds: float, rate: int, keep: Path | None) -> None:
    """Measures current, historical and masked branches, and the latency of gets while branches are created."""
    with tempfile.TemporaryDirectory() as name:
        directory = keep or Path(name)
        is_new = not (directory / "data").exists()
        config = Path(name) / "settings.yaml"
        config.write_text(f"branches: {{first_port: {free_port_range()}}}\n")
        with ServerProcess(directory / "data", "--no-http", "--config", str(config)) as server:
            print_columns("operation", "cost")
            if is_new:
                load(server, rows)
            measure(server, rows, changes, seconds, rate)


def measure_diffs(server: ServerProcess, conn: Any, rows: int, changes: int) -> None:
    port, diffs = create_branch(conn, "changed")["port"], r.db("rethinkdb").table("branch_diffs")
    diffs.get("changed").run(conn)  # the first worker of a kind imports its modules
    for count in (changes // 100, changes):
        update_rows(port, rows, count)
        with measured(f"diff after {count:,} changes", server):
            assert diffs.get("changed").run(conn)["has_changes"]
    with measured("the same with another branch", server):
        assert diffs.get(["first", "changed"]).run(conn)["has_changes"]
    BRANCHES.get("changed").delete().run(conn)


def measure(server: ServerProcess, rows: int, changes: int, seconds: float, rate: int) -> None:
    with server.connect() as conn:
        BRANCHES.delete().run(conn)  # left over from an interrupted run
        before = r.now().run(conn)
        for name in ("first", "second"):
            with measured(f"{name} branch at the current time", server):
                branch = create_branch(conn, name)
            with measured("connect to it, and get a row", server):
                branch_conn = r.connect(port=branch["port"], password=branch.get("password", ""))
                assert TABLE.get(rows - 1).run(branch_conn)
            if name != "first":
                BRANCHES.get(name).delete().run(conn)
        measure_diffs(server, conn, rows, changes)
        update_rows(server.port, rows, changes)
        after = r.now().run(conn)
        update_rows(server.port, rows, 200)
        for name, target in (("before", before), ("after", after)):
            with measured(f"branch as of {name} {changes:,} changes", server):
                create_branch(conn, name, at=target)
        with measured("branch with all rows masked", server):
            masked = create_branch(conn, "masked", prepare=ReQLEncoder().encode([["", query] for query in MASK]))
        with measured("branch of the masked branch", server):
            create_branch(conn, "more", **{"from": masked["name"]})
        with measured("diff of masked and unmasked", server):
            r.db("rethinkdb").table("branch_diffs").get(["first", "masked"]).run(conn)
        for listed in BRANCHES.get_all("first", "masked").order_by("name").run(conn):
            sizes = f"{listed['own_bytes'] / 1e6:.1f} MB exclusive, {listed['shared_bytes'] / 1e6:.1f} MB shared"
            print_row(f"disk space of the branch `{listed['name']}`", sizes)
        BRANCHES.delete().run(conn)
    gets = FixedRateGets(server.port, rows, rate)
    gets.run(lambda elapsed_s: elapsed_s >= 2.0)
    measure_gets("gets alone", server, gets, seconds, None)
    measure_gets("gets during current branching", server, gets, seconds, {})
    measure_gets("gets during historical branching", server, gets, seconds, {"at": after})


if __name__ == "__main__":
    main()
