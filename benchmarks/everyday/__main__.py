"""Everyday queries to two servers in turns: python -m benchmarks.everyday [--other HOST:PORT | --other FOLDER].

The first server is this checkout's. The other one is a running server (a RethinkDB, whose database `everyday` is made
anew), or that of another checkout; without `--other` the first is asked alone. One rule: what counts is the time from
the question to the whole answer, the best of some rounds, and only if both answers are equal.
"""

from __future__ import annotations

import gc
import statistics
import sys
import tempfile
import time
from collections.abc import Iterator, Mapping
from contextlib import ExitStack, contextmanager
from math import inf
from pathlib import Path
from typing import Any, NamedTuple

import click
import orjson
from rethinkdb import r

from benchmarks import app_user
from benchmarks.everyday.forms import Anew, AnyOrder
from benchmarks.everyday.queries import FAMILIES
from benchmarks.everyday.rows import load
from integration.raw_driver import CONTINUE, RawDriver, encode
from rewinddb.app.server_process import ServerProcess

DATABASE = "everyday"
PARTIAL = 3  # the type of a response that others follow
ERRORS = 16  # the least type of an error
SHORT_S = 0.005
IN_A_ROW = 20


class WrongAnswer(Exception):
    """An error, or two answers that differ."""


class Cost(NamedTuple):
    """What an answer took, in seconds."""

    wall_s: float
    cpu_s: float


class Asked:
    """One of the servers."""

    def __init__(self, name: str, port: int) -> None:
        self.name = name
        self._pid = 0
        self._port = port
        self._driver: RawDriver | None = None

    def load(self, rows: int) -> None:
        """Makes the tables anew."""
        with r.connect(host="127.0.0.1", port=self._port, db=DATABASE) as conn:
            if DATABASE in r.db_list().run(conn):
                r.db_drop(DATABASE).run(conn)
            r.db_create(DATABASE).run(conn)
            load(conn, rows)
            self._pid = r.db("rethinkdb").table("server_status").nth(0)["process"]["pid"].run(conn)
        self._driver = app_user.driver(self._port)

    def cpu_s(self) -> float:
        """The CPU time of all threads so far."""
        threads = Path(f"/proc/{self._pid}/task").glob("*/schedstat")
        return sum(int(thread.read_text().split()[0]) for thread in threads) / 1e9

    def ask(self, body: bytes, times: int) -> tuple[Cost, list[bytes]]:
        """What the whole answer took on the average of so many times, and its responses."""
        assert self._driver is not None
        cpu_s = self.cpu_s()
        began_s = time.perf_counter()
        for _ in range(times):
            responses = [self._driver.ask(body)]
            while b'"t":%d,' % PARTIAL in responses[-1][:10]:
                responses.append(self._driver.ask(CONTINUE))
        took_s = time.perf_counter() - began_s
        return Cost(took_s / times, (self.cpu_s() - cpu_s) / times), responses


def answer(responses: list[bytes], has_order: bool) -> Any:
    """What the responses say, so that equal answers are equal: streams in no order, numbers to ten digits.

    has_order: whether arrays inside of them are compared in their order.
    """
    rows: list[Any] = []
    for response in responses:
        held = orjson.loads(response)
        if held["t"] >= ERRORS:
            raise WrongAnswer(held["r"][0])
        rows += held["r"]
    return _sorted([_comparable(row, has_order) for row in rows])


def _sorted(values: list[Any]) -> list[Any]:
    return sorted(values, key=lambda value: orjson.dumps(value, option=orjson.OPT_SORT_KEYS))


def _comparable(value: Any, has_order: bool) -> Any:
    if isinstance(value, float):
        return float(f"{value:.10g}")
    if isinstance(value, list):
        items = [_comparable(item, has_order) for item in value]
        return items if has_order else _sorted(items)
    if isinstance(value, dict):
        return {key: _comparable(item, has_order) for key, item in value.items()}
    return value


def measure(servers: list[Asked], query: Any, rounds: int) -> list[Cost]:
    """The least times of each server; raises WrongAnswer. A short query is asked several times in a row, as waking up
    takes a server longer than such an answer."""
    has_order = not isinstance(query, AnyOrder)
    query = query if has_order else query.query
    best = [Cost(inf, inf)] * len(servers)
    times = 1
    for number in range(rounds + 1):
        if isinstance(query, Anew):
            asked = [query.make(number * query.times + at) for at in range(query.times)]
        else:
            asked = [query]
        bodies = [encode(one, db=r.db(DATABASE)) for one in asked]
        answers = []
        is_short = False
        for at, server in enumerate(servers):
            costs, responses = zip(*(server.ask(body, times) for body in bodies), strict=True)
            is_short |= costs[0].wall_s < SHORT_S
            if number:
                best[at] = Cost(*map(min, best[at], map(sum, zip(*costs, strict=True))))
            else:  # the first time shows that the answers are equal; caches are warm afterwards
                answers.append([answer(one, has_order) for one in responses])
        if any(other != answers[0] for other in answers[1:]):
            raise WrongAnswer("the answers differ")
        if is_short and not isinstance(query, Anew):
            times = IN_A_ROW
    return best


@contextmanager
def own_server(name: str, checkout: Path) -> Iterator[Asked]:
    """A server of a checkout, on free ports and with a folder of its own."""
    python = checkout / ".venv/bin/python"
    command = (str(python if python.exists() else sys.executable), "-m", "rewinddb")
    with (
        tempfile.TemporaryDirectory() as folder,
        ServerProcess(Path(folder) / "data", "--log-level", "error", command=command, cwd=checkout) as server,
    ):
        yield Asked(name, server.port)


def compare(servers: list[Asked], queries: Mapping[str, Any], rounds: int) -> list[Cost]:
    """Prints a line for each query; gives the ratios."""
    ratios = []
    for name, query in queries.items():
        try:
            best = measure(servers, query, rounds)
        except WrongAnswer as error:
            click.echo(f"{name:36} {error}")
            continue
        line = "".join(f"{cost.wall_s * 1000:10.2f}{cost.cpu_s * 1000:10.2f}" for cost in best)
        if len(best) > 1:
            ratios.append(Cost(best[0].wall_s / best[1].wall_s, best[0].cpu_s / best[1].cpu_s))
            line += f"{ratios[-1].wall_s:8.2f}{ratios[-1].cpu_s:8.2f}"
        click.echo(f"{name:36}{line}")
    return ratios


def summary(name: str, ratios: list[Cost]) -> str:
    """The medians and the worst of some ratios, as a line of a table."""
    parts = [name, str(len(ratios))]
    for column in zip(*ratios, strict=True):
        parts += [f"{statistics.median(column):.2f}", f"{max(column):.2f}"]
    return f"| {' | '.join(parts)} |"


@click.command()
@click.option("--other", default="", help="HOST:PORT of a running server, or the folder of another checkout.")
@click.option("--rows", default=8000, help="Orders in the table.")
@click.option("--rounds", default=5)
@click.option("--only", default="", help="Parts of the names of queries or of their families, separated by commas.")
def main(other: str, rows: int, rounds: int, only: str) -> None:
    """Prints how many milliseconds each query took, and this server's time by the other's."""
    wanted = only.split(",")
    with ExitStack() as stack:
        servers = [stack.enter_context(own_server("this", Path(__file__).parent.parent))]
        if Path(other).is_dir() and other:
            servers.append(stack.enter_context(own_server("other", Path(other).resolve())))
        elif other:
            servers.append(Asked("other", int(other.rpartition(":")[2])))
        for server in servers:
            server.load(rows)
        gc.disable()
        titles = "".join(f"{server.name:>10}{'CPU':>10}" for server in servers)
        click.echo(f"{'milliseconds':36}{titles}" + "   ratio     CPU" * (len(servers) > 1))
        found: dict[str, list[Cost]] = {}
        for family, queries in FAMILIES.items():
            asked = {
                name: query for name, query in queries.items() if any(part in f"{family}\n{name}" for part in wanted)
            }
            found[family] = compare(servers, asked, rounds)
        found["all"] = [ratio for ratios in found.values() for ratio in ratios]
        if found["all"]:
            click.echo("| queries | number | time: median | worst | CPU: median | worst |")
            for family, ratios in found.items():
                if ratios:
                    click.echo(summary(family, ratios))


if __name__ == "__main__":
    main()
