"""Counts the bytecodes that a server executes for a query: python -m benchmarks.bytecodes [--baseline OTHER/src].

Unlike a time, the count does not depend on the machine's load, so it shows differences that are smaller than the noise.
It depends on the version of Python, and omits the work of C code and of other threads.
"""

import json
import os
import sys
import tempfile
from collections import Counter
from collections.abc import Callable
from pathlib import Path
from types import FrameType
from typing import Any, Final

import click
from rethinkdb import r

from benchmarks import app_user
from benchmarks.closed_loop import encode
from benchmarks.tables import print_columns, print_row
from integration import ROOT
from rewinddb.app.server_process import ServerProcess

TRACED_TOKEN: Final = 0x7ACED
REPORT: Final = "bytecodes: "
REPEATS: Final = 60
OTHER_ROWS: Final = 2000  # writes to a table of this size are counted for the reports of destructive queries
TABLE: Final = r.table("docs")
SERVER: Final = (sys.executable, "-c", "from benchmarks.bytecodes import serve; serve()")
QUERIES: Final[dict[str, Callable[[str], Any]]] = {
    "a durable insert": lambda key: TABLE.insert({"id": key, "n": 0, "text": "x" * 1000}),
    "the first get of a row": TABLE.get,
    "a repeated get": lambda _: TABLE.get("key 0"),
    "a durable update": lambda key: TABLE.get(key).update({"n": r.row["n"] + 1}),
    "an update of a range": lambda key: TABLE.between(key, f"{key}!").update({"n": r.row["n"] + 1}),
    "a durable delete": lambda key: TABLE.get(key).delete(),
    "a soft insert": lambda key: TABLE.insert({"id": key, "n": 0}, durability="soft"),
    "creating a table": lambda key: r.table_create(key.replace(" ", "_")),
    "dropping a small table": lambda key: r.table_drop(key.replace(" ", "_")),
}


def serve() -> None:
    """Runs the command line. The server prints the bytecodes from each query with `TRACED_TOKEN` to the next query."""
    from rewinddb.cli.main import main as command_line
    from rewinddb.proxy.connection import Connection
    from rewinddb.server.host.loop_lag import LoopLag

    LoopLag.start = lambda self: None  # on a slow machine, its timer would fire during every traced write
    receive = Connection.data_received
    counts: Counter[str] = Counter()

    def trace(frame: FrameType, event: str, argument: Any) -> Any:
        if frame.f_code is traced.__code__:
            return None
        frame.f_trace, frame.f_trace_opcodes = trace, True
        counts[frame.f_code.co_qualname] += event == "opcode"
        return trace

    def traced(self: Connection, data: bytes) -> None:
        sys.settrace(None)
        if counts:
            click.echo(REPORT + json.dumps(counts))
            counts.clear()
        if int.from_bytes(data[:8], "little") == TRACED_TOKEN:
            sys.settrace(trace)
        receive(self, data)

    Connection.data_received = traced  # type: ignore[method-assign]
    command_line()


def count(source: Path) -> dict[str, Counter[str]]:
    """The bytecodes of each query by function. The lowest count is that of a warm run in which no timer fired."""
    environment = os.environ | {"PYTHONPATH": str(source.resolve())}
    with (
        tempfile.TemporaryDirectory() as directory,
        ServerProcess(
            Path(directory, "data"), "--readers=0", command=SERVER, cwd=ROOT, environment=environment
        ) as server,
    ):
        with app_user.connect(server.port) as conn:
            r.table_create("docs").run(conn)
            TABLE.insert(r.range(OTHER_ROWS).map({"id": r.row})).run(conn)
        driver = app_user.driver(server.port)
        for name, make in QUERIES.items():
            for number in range(REPEATS):
                if name == "dropping a small table":
                    driver.ask(encode(r.table(f"key_{number}").insert({})))
                response = driver.ask(encode(make(f"key {number}")), TRACED_TOKEN)
                assert response.startswith(b'{"t":1,') and b"first_error" not in response, response
        driver.ask(encode(r.expr(1)))
        driver.close()
        server.stop()
    runs = (Counter(json.loads(line.removeprefix(REPORT))) for line in server.lines if line.startswith(REPORT))
    return {name: min([next(runs) for _ in range(REPEATS)], key=Counter.total) for name in QUERIES}


@click.command(help=__doc__)
@click.option("--baseline", type=click.Path(path_type=Path), help="The directory src/ of a checkout to compare with.")
@click.option("--functions", "lists_functions", is_flag=True, help="List the count of each function.")
def main(baseline: Path | None, lists_functions: bool) -> None:
    if baseline and not (baseline / "rewinddb").is_dir():
        raise click.BadParameter(f"{baseline} has no package `rewinddb`.", param_hint="--baseline")
    builds = {"bytecodes": count(ROOT / "src")} | ({"baseline": count(baseline)} if baseline else {})
    print_columns("query", *builds)
    for name in QUERIES:
        counts = [build[name] for build in builds.values()]
        print_row(name, *(one.total() for one in counts))
        for function in sum(counts, Counter()) if lists_functions else ():
            print_row(f"`{function}`", *(one[function] for one in counts))


if __name__ == "__main__":
    main()
