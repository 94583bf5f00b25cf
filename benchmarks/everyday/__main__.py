"""Compares typical queries on two servers: python -m benchmarks.everyday [--other HOST:PORT | --other DIRECTORY].

The first server is started from this checkout. The other is a server running on this machine (such as a RethinkDB; its
database `everyday` is dropped and recreated), or is started from another checkout. Without `--other`, only the first is
measured. The result is the time from request to complete response in the best of several rounds, and is reported only
if both servers return equal results.
"""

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
from benchmarks.everyday.queries import FAMILIES
from benchmarks.everyday.rows import load
from benchmarks.everyday.wrappers import AnyOrder, Varying
from integration.kit.raw_driver import CONTINUE, RawDriver, encode
from rewinddb.app.server_process import ServerProcess

DATABASE = "everyday"
PARTIAL = 3  # response type SUCCESS_PARTIAL
MIN_ERROR_TYPE = 16  # the lowest response type of an error
SHORT_S = 0.005
SHORT_REPEATS = 20


class WrongResult(Exception):
    """A query failed, or the servers' results differ."""


class Cost(NamedTuple):
    """Wall time and server CPU time of a query, in seconds."""

    wall_s: float
    cpu_s: float


class Server:
    """A server under test."""

    def __init__(self, name: str, port: int) -> None:
        self.name = name
        self._pid = 0
        self._port = port
        self._driver: RawDriver | None = None

    def load(self, rows: int) -> None:
        """Recreates the tables."""
        with r.connect(host="127.0.0.1", port=self._port, db=DATABASE) as conn:
            if DATABASE in r.db_list().run(conn):
                r.db_drop(DATABASE).run(conn)
            r.db_create(DATABASE).run(conn)
            load(conn, rows)
            self._pid = r.db("rethinkdb").table("server_status").nth(0)["process"]["pid"].run(conn)
        self._driver = app_user.driver(self._port)

    def cpu_s(self) -> float:
        """Returns the CPU time of all the server's threads."""
        threads = Path(f"/proc/{self._pid}/task").glob("*/schedstat")
        return sum(int(thread.read_text().split()[0]) for thread in threads) / 1e9

    def run(self, body: bytes, times: int) -> tuple[Cost, list[bytes]]:
        """Runs a query `times` times and returns its mean cost and the last responses."""
        assert self._driver is not None
        cpu_s = self.cpu_s()
        start_s = time.perf_counter()
        for _ in range(times):
            responses = [self._driver.ask(body)]
            while b'"t":%d,' % PARTIAL in responses[-1][:10]:
                responses.append(self._driver.ask(CONTINUE))
        elapsed_s = time.perf_counter() - start_s
        return Cost(elapsed_s / times, (self.cpu_s() - cpu_s) / times), responses


def normalize(responses: list[bytes], has_order: bool) -> Any:
    """Returns a result in comparable form: streams are sorted, and numbers rounded to ten digits.

    Args:
        has_order: Whether the order of nested arrays is significant.
    """
    rows: list[Any] = []
    for response in responses:
        decoded = orjson.loads(response)
        if decoded["t"] >= MIN_ERROR_TYPE:
            raise WrongResult(decoded["r"][0])
        rows += decoded["r"]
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


def measure(servers: list[Server], query: Any, rounds: int) -> list[Cost]:
    """Returns the best times of each server. Raises WrongResult.

    A short query is repeated back to back, because waking an idle server takes longer than the query itself.
    """
    has_order = not isinstance(query, AnyOrder)
    query = query if has_order else query.query
    best = [Cost(inf, inf)] * len(servers)
    times = 1
    for number in range(rounds + 1):
        if isinstance(query, Varying):
            selected = [query.make(number * query.times + at) for at in range(query.times)]
        else:
            selected = [query]
        bodies = [encode(one, db=r.db(DATABASE)) for one in selected]
        results = []
        is_short = False
        for at, server in enumerate(servers):
            costs, responses = zip(*(server.run(body, times) for body in bodies), strict=True)
            is_short |= costs[0].wall_s < SHORT_S
            if number:
                best[at] = Cost(*map(min, best[at], map(sum, zip(*costs, strict=True)), strict=True))
            else:  # the first round compares the results and warms the caches
                results.append([normalize(one, has_order) for one in responses])
        if any(other != results[0] for other in results[1:]):
            raise WrongResult("the results differ")
        if is_short and not isinstance(query, Varying):
            times = SHORT_REPEATS
    return best


@contextmanager
def start_server(name: str, checkout: Path) -> Iterator[Server]:
    """Starts a checkout's server on free ports, in a temporary directory."""
    python = checkout / ".venv/bin/python"
    command = (str(python if python.exists() else sys.executable), "-m", "rewinddb")
    with (
        tempfile.TemporaryDirectory() as directory,
        ServerProcess(Path(directory) / "data", "--log-level", "error", command=command, cwd=checkout) as server,
    ):
        yield Server(name, server.port)


def compare(servers: list[Server], queries: Mapping[str, Any], rounds: int) -> list[Cost]:
    """Prints a line for each query and returns the ratios."""
    ratios = []
    for name, query in queries.items():
        try:
            best = measure(servers, query, rounds)
        except WrongResult as error:
            click.echo(f"{name:36} {error}")
            continue
        line = "".join(f"{cost.wall_s * 1000:10.2f}{cost.cpu_s * 1000:10.2f}" for cost in best)
        if len(best) > 1:
            ratios.append(Cost(best[0].wall_s / best[1].wall_s, best[0].cpu_s / best[1].cpu_s))
            line += f"{ratios[-1].wall_s:8.2f}{ratios[-1].cpu_s:8.2f}"
        click.echo(f"{name:36}{line}")
    return ratios


def summary(name: str, ratios: list[Cost]) -> str:
    """Formats the median and worst ratios as a table row."""
    parts = [name, str(len(ratios))]
    for column in zip(*ratios, strict=True):
        parts += [f"{statistics.median(column):.2f}", f"{max(column):.2f}"]
    return f"| {' | '.join(parts)} |"


@click.command()
@click.option("--other", default="", help="The port of a server on this machine, or the directory of another checkout.")
@click.option("--rows", default=8000, help="Orders in the table.")
@click.option("--rounds", default=5)
@click.option("--only", default="", help="Parts of the names of queries or of their families, separated by commas.")
def main(other: str, rows: int, rounds: int, only: str) -> None:
    """Prints each query's time in milliseconds, and the ratio of this server's time to the other's."""
    filters = only.split(",")
    with ExitStack() as stack:
        servers = [stack.enter_context(start_server("this", Path(__file__).parents[2]))]
        if Path(other).is_dir() and other:
            servers.append(stack.enter_context(start_server("other", Path(other).resolve())))
        elif other:
            servers.append(Server("other", int(other.removeprefix("127.0.0.1:"))))
        for server in servers:
            server.load(rows)
        gc.disable()
        titles = "".join(f"{server.name:>10}{'CPU':>10}" for server in servers)
        click.echo(f"{'milliseconds':36}{titles}" + "   ratio     CPU" * (len(servers) > 1))
        by_family: dict[str, list[Cost]] = {}
        for family, queries in FAMILIES.items():
            selected = {
                name: query for name, query in queries.items() if any(part in f"{family}\n{name}" for part in filters)
            }
            by_family[family] = compare(servers, selected, rounds)
        by_family["all"] = [ratio for ratios in by_family.values() for ratio in ratios]
        if by_family["all"]:
            click.echo("| queries | number | time: median | worst | CPU: median | worst |")
            for family, ratios in by_family.items():
                if ratios:
                    click.echo(summary(family, ratios))


if __name__ == "__main__":
    main()
