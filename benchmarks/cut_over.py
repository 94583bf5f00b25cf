"""How long clients wait while RewindDB takes a server's place, and on the way back: python -m benchmarks.cut_over
[--rows N] [--tables N] [--turns N] [--servers N].

16 clients insert rows and count through the port all the while. At the end each acknowledged write is looked for on
both sides. The source is a RewindDB, or a RethinkDB where the environment variable RETHINKDB names its binary.

One rule: a run in which a client saw an error, or a write was lost, prints no figures.
"""

from __future__ import annotations

import tempfile
import time
from pathlib import Path
from typing import Any

import click

from integration.cutover_kit import Front, Writers, compare, cut_over, make_shop, prepared
from integration.replication_kit import SHOP, Rewind
from integration.rethinkdb_process import BINARY, RethinkDB

ROW = {"name": "lorem ipsum dolor sit amet " * 8, "tags": ["a", "b"], "sub": {"x": 1.5, "y": None}}


@click.command()
@click.option("--rows", default=100_000, help="In a table that is there from the beginning.")
@click.option("--tables", default=3, help="All tables, of which the clients write to two.")
@click.option("--turns", default=10, help="How often there and back.")
@click.option("--servers", default=1, help="Of a real RethinkDB's cluster; each has a replica of every table.")
def main(rows: int, tables: int, turns: int, servers: int) -> None:
    """Prints a line for each switch."""
    with tempfile.TemporaryDirectory() as scratch:
        folder = Path(scratch)
        source: Any = (RethinkDB if BINARY else Rewind)(folder / "source")
        others = [RethinkDB(folder / f"source{number}", join=source) for number in range(1, servers)]
        try:
            with Front(folder / "front", source) as front, source.connect() as there, front.connect() as conn:
                make_shop(there)
                old = [f"old{number}" for number in range(tables - 2)]
                for name in old:
                    SHOP.table_create(name).run(there)
                for _ in range(rows // 5000):
                    SHOP.table(old[0]).insert([ROW] * 5000, durability="soft").run(there)
                if others:
                    SHOP.reconfigure(shards=1, replicas=servers).run(there)
                    SHOP.wait().run(there)
                names = [f"shop.{table}" for table in ("rows", "counters", *old)]
                prepared(conn, source, folder, *names)
                switch(front, there, conn, turns, names)
        finally:
            for each in (*others, source):
                each.kill()


def switch(front: Front, there: Any, conn: Any, turns: int, names: list[str]) -> None:
    """There and back under load."""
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
                f"{action}: clients waited {held_ms} ms, the longest answer took "
                f"{writers.longest_s * 1000:.0f} ms, {writes} inserts meanwhile"
            )
            click.echo(lines[-1], err=True)
    writers.stop()
    writers.check(there)
    writers.check(conn)
    click.echo("\n".join(lines))


if __name__ == "__main__":
    main()
