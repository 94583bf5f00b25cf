"""CPU time of previews and undos beside an earlier release: python -m benchmarks.undo_releases PROGRAM.

The log has one-row updates of five shapes. In their middle, a small query and one of a tenth of their number overwrite
rows, each with another value. Both versions take turns on copies of one data directory, and each figure is a median.
"""

from __future__ import annotations

import shutil
import sys
import tempfile
from collections import defaultdict
from collections.abc import Mapping, Sequence
from pathlib import Path
from statistics import median

import click
from rethinkdb import r

from benchmarks.bad_deployment import BURST, Cost, listing, measure, write_traffic
from benchmarks.recovery.loaded_server import SYSTEM
from benchmarks.undo import FEW_ROWS, ITEMS, load
from integration.kit.client_addresses import ADDRESSES, connect_from
from rewinddb.app.server_process import ServerProcess

SELECTIONS = {"price": f"a query of {FEW_ROWS:,} rows", "name": "a query of 10 %", "views": "a shape of 20 %"}


def write_history(server: ServerProcess, writes: int) -> dict[str, str]:
    """Returns the query IDs by the field that they wrote."""
    load(server, max(writes // 10, BURST + FEW_ROWS))
    hosts = [connect_from(address, server) for address in ADDRESSES]
    start = r.now().run(hosts[0])
    write_traffic(hosts, writes // 2)
    ITEMS.between(BURST, BURST + FEW_ROWS).update({"price": r.row["id"] + 1000}).run(hosts[0])
    ITEMS.between(BURST, r.maxval).update({"name": r.row["id"]}).run(hosts[0])
    write_traffic(hosts, writes // 2)
    lines = listing(start, folds=True).run(hosts[0])
    return {field: line["query"] for field in SELECTIONS for line in lines if f"{field}:" in line["text"]}


def measure_undos(server: ServerProcess, queries: Mapping[str, str], costs: Mapping[str, list[Cost]]) -> None:
    for field, query in queries.items():
        for action in ("preview", "undo"):
            request = {"query": query, "only_fields": [field], "dry_run": action == "preview", "wait": True}
            job = SYSTEM.table("undos").insert(request, return_changes="always")["changes"][0]["new_val"]
            row = measure(server, job, costs[f"{action} of {SELECTIONS[field]}"])
            assert row["changed"] == row["rows"] > 0, row


def compare(folder: Path, program: str, writes: int, rounds: int, fields: Sequence[str]) -> None:
    with ServerProcess(folder / "history", command=[program]) as server:
        queries = write_history(server, writes)
        server.stop()
    sides = [
        (command, defaultdict[str, list[Cost]](list)) for command in ([program], [sys.executable, "-m", "rewinddb"])
    ]
    for command, costs in sides * rounds:
        shutil.copytree(folder / "history", folder / "copy")
        with ServerProcess(folder / "copy", "--readers", "0", command=command) as server:
            warm_up = {"query": queries["price"], "dry_run": True, "wait": True}
            measure(server, SYSTEM.table("undos").insert(warm_up), [])
            measure_undos(server, {field: queries[field] for field in fields}, costs)
        shutil.rmtree(folder / "copy")
    for label in sides[0][1]:
        old, new = (median(cost.cpu_s for cost in costs[label]) for _, costs in sides)
        click.echo(f"| {writes:,} | {label} | {old:.2f} | {new:.2f} | {new / old:.2f} |")


@click.command(help=__doc__)
@click.argument("program", type=click.Path(exists=True))
@click.option("--writes", multiple=True, default=[100_000, 1_000_000], help="Ordinary writes in the log.")
@click.option("--rounds", default=3)
@click.option("--field", "fields", type=click.Choice(list(SELECTIONS)), multiple=True, default=list(SELECTIONS))
def main(program: str, writes: Sequence[int], rounds: int, fields: Sequence[str]) -> None:
    click.echo("| Writes | Operation | Earlier release, s | This one, s | Ratio |\n| --- | --- | --- | --- | --- |")
    for size in writes:
        with tempfile.TemporaryDirectory() as name:
            compare(Path(name), program, size, rounds, fields)


if __name__ == "__main__":
    main()
