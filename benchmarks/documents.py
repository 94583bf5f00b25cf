"""CPU time of queries on large and nested documents: python -m benchmarks.documents [--only TEXT].

RethinkDB takes part if the environment variable RETHINKDB names its binary, and both servers must then return equal
results. One client sends the queries, and writes are durable. The ratio is RethinkDB's CPU time divided by RewindDB's.
"""

import tempfile
from collections.abc import Callable
from contextlib import ExitStack, closing
from functools import partial
from itertools import count
from pathlib import Path
from random import Random
from typing import Any, Final

import click
import orjson
from rethinkdb import r

from benchmarks import app_user
from benchmarks.everyday.__main__ import PARTIAL, normalize
from benchmarks.scale.serving import RETHINKDB, REWINDDB, Endpoint, in_turns, products, running
from benchmarks.tables import print_columns, print_row
from integration.kit.raw_driver import CONTINUE, RawDriver, encode

CACHE_MB: Final = 1024
ROWS: Final = 24  # of each table
TEAMS: Final = r.table("teams")
INVOICES: Final = r.table("invoices")
SURVEYS: Final = r.table("surveys")
DRAWINGS: Final = r.table("drawings")
UPLOADS: Final = r.table("uploads")


def invoice(rng: Random) -> dict[str, Any]:
    """8 KB."""
    lines = [{"cents": rng.randrange(9999), "label": rng.randbytes(25).hex(), "units": 1 + n % 4} for n in range(100)]
    return {"lines": lines}


def survey(rng: Random) -> dict[str, Any]:
    """70 KB."""
    return {"answers": {f"person {n}": {"score": rng.randrange(10), "seen": True} for n in range(2000)}}


def drawing(rng: Random) -> dict[str, Any]:
    """400 KB."""
    return {"figures": [{"kind": "line", "points": [rng.random() for _ in range(9)]} for _ in range(2000)]}


def upload(rng: Random) -> dict[str, Any]:
    """180 KB."""
    return {"content": {"$reql_type$": "BINARY", "data": rng.randbytes(90_000).hex()}}


BODIES: Final[dict[str, Callable[[Random], dict[str, Any]]]] = {
    "teams": lambda rng: {"team_name": rng.randbytes(6).hex()},
    "invoices": invoice,
    "surveys": survey,
    "drawings": drawing,
    "uploads": upload,
}

QUERIES: Final[dict[str, Callable[[int], Any]]] = {
    "two fields of a drawing": lambda n: DRAWINGS.get(n % ROWS).pluck("state", "team"),
    "whether a drawing exists": lambda n: DRAWINGS.get(n % ROWS).ne(None),
    "whether a survey has answers": lambda n: SURVEYS.get(n % ROWS).has_fields("answers"),
    "ten figures of a drawing": lambda n: DRAWINGS.get(n % ROWS)["figures"].slice(n, n + 10),
    "an upload without its content": lambda n: UPLOADS.get(n % ROWS).without("content"),
    "a drawing merged with its team": lambda n: DRAWINGS.get(n % ROWS).merge(
        lambda row: {"by": TEAMS.get(row["team"])}
    ),
    "one answer of a survey": lambda n: SURVEYS.get(n % ROWS).do(lambda row: row["answers"]["person 5"]),
    "one figure of each drawing": lambda _: DRAWINGS.map(lambda row: row["figures"][3]),
    "the number of lines of each invoice": lambda _: INVOICES.map(lambda row: row["lines"].count()),
    "the total of each invoice": lambda _: INVOICES.map(lambda row: row["lines"].sum(lambda line: line["cents"])),
    "a filter of drawings by a small field": lambda _: DRAWINGS.filter({"state": "open"}).count(),
    "surveys joined with teams": lambda _: SURVEYS.eq_join("team", TEAMS).zip().pluck("state", "team_name"),
    "each invoice merged with its team": lambda _: INVOICES.merge(lambda row: {"by": TEAMS.get(row["team"])}),
    "the size of each upload": lambda _: UPLOADS.map(lambda row: row["content"].count()),
    "figures as JSON text": lambda n: DRAWINGS.get(n % ROWS)["figures"].limit(100).to_json_string(),
    "a counter in a drawing": lambda n: DRAWINGS.get(n % ROWS).update({"views": r.row["views"] + 1}),
    "a survey's state, with changes": lambda n: SURVEYS.get(n % ROWS).update({"state": n}, return_changes=True),
    "a new answer in a survey": lambda n: SURVEYS.get(n % ROWS).update({"answers": {f"guest {n}": {"score": 1}}}),
}


def fill(server: Endpoint) -> None:
    rng = Random(1)
    with app_user.connect(server.port) as conn:
        for name, body in BODIES.items():
            r.table_create(name).run(conn)
            for key in range(ROWS):
                row = {"id": key, "state": rng.choice(["open", "closed"]), "team": key // 2, "views": 0, **body(rng)}
                r.table(name).insert(r.json(orjson.dumps(row).decode()), durability="soft").run(conn)
    server.wait_until_idle()


def ask(driver: RawDriver, body: bytes) -> list[bytes]:
    responses = [driver.ask(body)]
    while responses[-1].startswith(b'{"t":%d,' % PARTIAL):
        responses.append(driver.ask(CONTINUE))
    return responses


def cpu_ms(server: Endpoint, driver: RawDriver, make: Callable[[int], Any], numbers: count[int]) -> tuple[float]:
    """Runs the next query for each row, and returns the mean."""
    bodies = [encode(make(next(numbers))) for _ in range(ROWS)]
    before_s = server.cpu_s()
    for body in bodies:
        ask(driver, body)
    return (1000 * (server.cpu_s() - before_s) / ROWS,)


@click.command(help=__doc__)
@click.option("--rounds", default=3, show_default=True)
@click.option("--only", default="", help="Measure only the queries whose names contain this text.")
def main(rounds: int, only: str) -> None:
    with tempfile.TemporaryDirectory() as directory, ExitStack() as stack:
        servers = {name: stack.enter_context(running(name, Path(directory, name), CACHE_MB)) for name in products()}
        for server in servers.values():
            fill(server)
        drivers = {name: stack.enter_context(closing(app_user.driver(one.port))) for name, one in servers.items()}
        print_columns("query", *(f"CPU ms: {name}" for name in servers), *(["ratio"] if RETHINKDB in servers else []))
        for title, make in QUERIES.items():
            if only not in title:
                continue
            results = [normalize(ask(driver, encode(make(0))), has_order=True) for driver in drivers.values()]
            if results[0] != results[-1]:
                raise click.ClickException(f"The results of {title!r} differ.")
            measures = {name: partial(cpu_ms, one, drivers[name], make, count(1)) for name, one in servers.items()}
            costs = {name: cost for name, [cost] in in_turns(measures, rounds).items()}
            ratio = [f"{costs[RETHINKDB] / costs[REWINDDB]:.2f}"] if RETHINKDB in costs else []
            print_row(title, *costs.values(), *ratio)


if __name__ == "__main__":
    main()
