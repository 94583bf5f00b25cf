"""Client pause during cutover and rollback.

    python -m benchmarks.cutover [--rows N] [--tables N] [--turns N] [--servers N]

16 clients insert rows and increment counters through the proxy throughout. At the end, every acknowledged write must
exist on both sides; a run with a client error or a lost write prints no results. The source is RethinkDB if the
environment variable RETHINKDB names its binary, and another RewindDB otherwise.
"""

import tempfile
import time
from pathlib import Path
from typing import Any

import click

from integration.kit.cutovers import Front, Writers, compare, cut_over, make_shop, prepared
from integration.kit.replication import SHOP, Rewind
from integration.kit.rethinkdb_process import BINARY, RethinkDB

ROW = {"name": "lorem ipsum dolor sit amet " * 8, "tags": ["a", "b"], "sub": {"x": 1.5, "y": None}}


@click.command()
@click.option("--rows", default=100_000, help="Rows to preload into one table.")
@click.option("--tables", default=3, help="Number of tables; the clients write to two of them.")
@click.option("--turns", default=10, help="Number of cutovers, each followed by a rollback.")
@click.option("--servers", default=1, help="Size of the RethinkDB cluster; each server has a replica of every table.")
def main(rows: int, tables: int, turns: int, servers: int) -> None:
    """Prints a line for each cutover and rollback."""
    with tempfile.TemporaryDirectory() as scratch:
        directory = Path(scratch)
        source: Any = (RethinkDB if BINARY else Rewind)(directory / "source")
        others = [RethinkDB(directory / f"source{number}", join=source) for number in range(1, servers)]
        try:
            with Front(directory / "front", source) as front, source.connect() as source_conn, front.connect() as conn:
                make_shop(source_conn)
                idle_tables = [f"old{number}" for number in range(tables - 2)]
                for name in idle_tables:
                    SHOP.table_create(name).run(source_conn)
                for _ in range(rows // 5000):
                    SHOP.table(idle_tables[0]).insert([ROW] * 5000, durability="soft").run(source_conn)
                if others:
                    SHOP.reconfigure(shards=1, replicas=servers).run(source_conn)
                    SHOP.wait().run(source_conn)
                names = [f"shop.{table}" for table in ("rows", "counters", *idle_tables)]
                prepared(conn, source, directory, *names)
                measure_pauses(front, source_conn, conn, turns, names)
        finally:
            for server in (*others, source):
                server.kill()


def measure_pauses(front: Front, source_conn: Any, conn: Any, turns: int, names: list[str]) -> None:
    """Cuts over and rolls back repeatedly under load."""
    writers = Writers(front.port)
    lines = []
    for _ in range(turns):
        for action in ("cut_over", "cut_back"):
            time.sleep(2)
            if action == "cut_over":
                compare(conn, *names)
            writers.longest_s, before = 0.0, sum(map(len, writers.inserted))
            held_ms = cut_over(conn, action=action)["held_ms"]
            time.sleep(1)
            writes = sum(map(len, writers.inserted)) - before
            lines.append(
                f"{action}: clients waited {held_ms} ms, the slowest response took "
                f"{writers.longest_s * 1000:.0f} ms, {writes} inserts meanwhile"
            )
            click.echo(lines[-1], err=True)
    writers.stop()
    writers.check(source_conn)
    writers.check(conn)
    click.echo("\n".join(lines))


if __name__ == "__main__":
    main()
