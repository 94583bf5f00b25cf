"""What branches cost: python -m benchmarks.branches [--rows N] [--changes N] [--keep FOLDER]

One server with rows of about 200 bytes. Times are those of a driver that inserts into `rethinkdb.branches`; processor
time is that of the server and its children. Gets go on at a fixed rate meanwhile, as in `mixed_load`. One rule: a phase
is compared with the quiet one of the same run.
"""

from __future__ import annotations

import random
import tempfile
import time
from collections.abc import Iterator
from contextlib import contextmanager
from functools import partial
from pathlib import Path
from typing import Any

import click
import psutil
from rethinkdb import r
from rethinkdb.ast import ReQLEncoder

from benchmarks.mixed_load import TABLE, Gets, process
from rewinddb.app.server_process import ServerProcess

BATCH = 5000
PAUSE_S = 1.0  # between two branches, while gets are measured
FIRST_PORT = 28500
BRANCHES = r.db("rethinkdb").table("branches")
MASK = [
    TABLE.update({"email": r.row["id"].coerce_to("string") + "@example.org"}),
    TABLE.update({"name": "somebody"}),
]


def row(number: int, dice: random.Random) -> dict[str, Any]:
    person = {"name": f"Person {number}", "email": f"person.{number}@example.com", "city": f"city {number % 50}"}
    return {"id": number, **person, "notes": dice.randbytes(40).hex()}


def load(server: ServerProcess, rows: int) -> None:
    dice = random.Random(1)
    with server.connect() as conn:
        r.table_create("docs").run(conn)
        for first in range(0, rows, BATCH):
            batch = [row(number, dice) for number in range(first, min(first + BATCH, rows))]
            TABLE.insert(batch).run(conn, durability="soft")
        TABLE.sync().run(conn)


def change(server: ServerProcess, rows: int, changes: int) -> None:
    """Updates rows in any order, 200 at a time."""
    dice = random.Random(2)
    with server.connect() as conn:
        for _ in range(0, changes, 200):
            keys = [dice.randrange(rows) for _ in range(200)]
            TABLE.get_all(*keys).update({"city": f"city {dice.randrange(1000)}"}).run(conn, durability="soft")
        TABLE.sync().run(conn)


def cpu_s(pid: int) -> float:
    """What a process and its children have used, those that have ended among them."""
    parent = psutil.Process(pid)
    found = 0.0
    for one in (parent, *parent.children(recursive=True)):
        times = one.cpu_times()
        found += times.user + times.system + times.children_user + times.children_system
    return found


@contextmanager
def measured(what: str, server: ServerProcess) -> Iterator[None]:
    began_s, began_cpu_s = time.perf_counter(), cpu_s(server.pid)
    yield
    took = f"{time.perf_counter() - began_s:7.2f} s, {cpu_s(server.pid) - began_cpu_s:6.2f} s of processor time"
    click.echo(f"{what:36} {took}")


def make(conn: Any, name: str, **asked: Any) -> dict[str, Any]:
    answer = BRANCHES.insert({"name": name, **asked}, return_changes="always").run(conn)
    if answer["errors"]:
        raise click.ClickException(answer["first_error"])
    made: dict[str, Any] = answer["changes"][0]["new_val"]
    return made


def again_and_again(asked: dict[str, Any], port: int, over: Any) -> None:
    """Makes branches and drops them."""
    with r.connect(port=port) as conn:
        number = 0
        while not over.is_set():
            number += 1
            make(conn, f"again-{number}", **asked)
            BRANCHES.get(f"again-{number}").delete().run(conn)
            over.wait(PAUSE_S)


def gets_beside(name: str, server: ServerProcess, gets: Gets, seconds: float, asked: dict[str, Any] | None) -> None:
    def ask() -> None:
        times = sorted(gets.run(lambda spent: spent >= seconds))
        click.echo(
            f"{name:36} {len(times)} gets, p50 {times[len(times) // 2]:.2f}, p99 {times[-len(times) // 100]:.2f} ms"
        )

    if asked is None:
        ask()
        return
    with process(server, partial(again_and_again, asked)):
        ask()


@click.command()
@click.option("--rows", default=1_000_000, show_default=True)
@click.option("--changes", default=100_000, show_default=True, help="Rows that are changed after the past moment.")
@click.option("--seconds", default=20.0, show_default=True, help="How long gets are measured in each phase.")
@click.option("--rate", default=500, show_default=True, help="Gets per second.")
@click.option("--keep", type=click.Path(path_type=Path), help="Keep the server's data here, for another run.")
def main(rows: int, changes: int, seconds: float, rate: int, keep: Path | None) -> None:
    """Measures branches of now and of a past moment, with masked rows, and what gets take meanwhile."""
    with tempfile.TemporaryDirectory() as name:
        folder = keep or Path(name)
        is_new = not (folder / "data").exists()
        config = Path(name) / "settings.yaml"
        config.write_text(f"branches: {{first_port: {FIRST_PORT}}}\n")
        with ServerProcess(folder / "data", "--no-http", "--config", str(config)) as server:
            if is_new:
                with measured(f"load {rows:,} rows", server):
                    load(server, rows)
            measure(server, rows, changes, seconds, rate)


def measure(server: ServerProcess, rows: int, changes: int, seconds: float, rate: int) -> None:
    with server.connect() as conn:
        BRANCHES.delete().run(conn)  # of a run that was ended
        before = r.now().run(conn)
        for name in ("first", "second", "third"):
            with measured(f"{name} branch of now", server):
                made = make(conn, name)
            with measured("    connect to it, and get a row", server):
                inside = r.connect(port=made["port"], password=made.get("password", ""))
                assert TABLE.get(rows - 1).run(inside)
            if name != "first":
                BRANCHES.get(name).delete().run(conn)
        with measured(f"change {changes:,} rows", server):
            change(server, rows, changes)
        after = r.now().run(conn)
        change(server, rows, 200)
        for name, moment in (("before", before), ("after", after)):
            with measured(f"branch of the moment {name} that", server):
                make(conn, name, at=moment)
        with measured("branch with all rows masked", server):
            masked = make(conn, "masked", prepare=ReQLEncoder().encode([["", query] for query in MASK]))
        with measured("branch of that one", server):
            make(conn, "more", **{"from": masked["name"]})
        for one in BRANCHES.order_by("name").run(conn):
            sizes = f"{one['own_bytes'] / 1e6:.1f} MB of its own, {one['shared_bytes'] / 1e6:.1f} MB shared"
            click.echo(f"{one['name']:36} {sizes}")
        BRANCHES.delete().run(conn)
    gets = Gets(server.port, rows, rate)
    gets.run(lambda spent: spent >= 2.0)
    gets_beside("gets alone", server, gets, seconds, None)
    gets_beside("gets while branches of now are made", server, gets, seconds, {})
    gets_beside("gets alone", server, gets, seconds, None)
    gets_beside("gets while one of then is made", server, gets, seconds, {"at": after})
    gets_beside("gets alone", server, gets, seconds, None)


if __name__ == "__main__":
    main()
