"""Counts the bytecodes that a server executes for a cached get: python -m benchmarks.bytecodes [--functions].

Unlike a time, the count does not depend on the machine's load. It does depend on the version of Python.
"""

from __future__ import annotations

import json
import sys
import tempfile
from collections import Counter
from pathlib import Path
from types import FrameType
from typing import Any, Final

import click
from rethinkdb import r

from benchmarks import app_user
from benchmarks.closed_loop import encode
from rewinddb.app.server_process import ServerProcess

TRACED_TOKEN: Final = 0x7ACED
REPORT: Final = "bytecodes: "
TABLE: Final = r.table("docs")
SERVER: Final = (sys.executable, "-c", "from benchmarks.bytecodes import serve; serve()")


def serve() -> None:
    """Runs the command line. The server prints the bytecodes, by function, of each query with `TRACED_TOKEN`."""
    from rewinddb.cli.main import main as command_line
    from rewinddb.proxy.connection import Connection

    receive = Connection.data_received
    counts: Counter[str] = Counter()

    def trace(frame: FrameType, event: str, argument: Any) -> Any:
        frame.f_trace_opcodes = True
        counts[frame.f_code.co_qualname] += event == "opcode"
        return trace

    def traced(self: Connection, data: bytes) -> None:
        if int.from_bytes(data[:8], "little") != TRACED_TOKEN:
            receive(self, data)
            return
        counts.clear()
        sys.settrace(trace)
        receive(self, data)
        sys.settrace(None)
        click.echo(REPORT + json.dumps(counts))

    Connection.data_received = traced  # type: ignore[method-assign]
    command_line()


def count_gets() -> dict[str, dict[str, int]]:
    """The bytecodes of each function, from receiving a get to sending its response."""
    with (
        tempfile.TemporaryDirectory() as directory,
        ServerProcess(Path(directory, "data"), command=SERVER, cwd=Path(__file__).parents[1]) as server,
    ):
        with app_user.connect(server.port) as conn:
            r.table_create("docs").run(conn)
            TABLE.insert([{"id": f"key {number}", "text": "x" * 1000} for number in range(10)]).run(conn)
        driver = app_user.driver(server.port)
        for number in range(5):
            driver.ask(encode(TABLE.get(f"key {number}")), 1)
        for _ in range(2):
            driver.ask(encode(TABLE.get("key 9")), TRACED_TOKEN)
        driver.close()
        server.stop()
    first, repeated = (json.loads(line.removeprefix(REPORT)) for line in server.lines if line.startswith(REPORT))
    return {"a repeated get": repeated, "the first get of a row": first}


@click.command(help=__doc__)
@click.option("--functions", "lists_functions", is_flag=True, help="List the count of each function.")
def bytecodes(lists_functions: bool) -> None:
    for name, counts in count_gets().items():
        click.echo(f"Bytecodes of {name}: {sum(counts.values())}")
        for function, count in counts.items() if lists_functions else ():
            click.echo(f"{count:8} {function}")


if __name__ == "__main__":
    bytecodes()
