"""What it costs that writes act on the current row and can be repeated: python -m benchmarks.safe_writes.

`keys` compares writes with and without an idempotency key. `selections OTHER/src` compares writes of every row with
those of another checkout, alone and beside steady writes of the same rows.
"""

import secrets
import tempfile
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, nullcontext
from functools import partial
from itertools import count
from pathlib import Path
from typing import Any, Final

import click
import psutil
from rethinkdb import r

from benchmarks import app_user
from benchmarks.closed_loop import encode, run
from benchmarks.compare_checkouts import make_row
from benchmarks.one_state import TABLE, in_turns, loaded, writing
from benchmarks.tables import print_columns, print_row
from rewinddb.app.server_process import ServerProcess

ROWS: Final = 2000
KEY_LIFETIME_S: Final = 90  # what the Python client asks for
_numbers: Final = count(ROWS)


def insert(number: int) -> Any:
    return TABLE.insert(make_row(number))


def update(number: int) -> Any:
    return TABLE.get(number % ROWS).update({"price": number})


def requests(make: Callable[[int], Any], *, has_keys: bool) -> Iterator[bytes]:
    for number in _numbers:
        options = {"idempotency_key": secrets.token_hex(16), "idempotency_deadline": int(time.time()) + KEY_LIFETIME_S}
        yield encode(make(number), **(options if has_keys else {}))


def started(directory: Path, stack: ExitStack) -> ServerProcess:
    server = stack.enter_context(ServerProcess(directory, "--readers", "0", "--cache-bytes", str(256 << 20)))
    with server.connect() as conn:
        app_user.create(conn)
        r.table_create("docs").run(conn)
        TABLE.insert([make_row(number) for number in range(ROWS)]).run(conn)
    return server


def write_cost_us(
    server: ServerProcess, make: Callable[[int], Any], clients: int, writes: int, has_keys: bool
) -> float:
    return run(server.port, server.pid, requests(make, has_keys=has_keys), clients, 0, writes).cpu_us


def selection_cost_us(server: ServerProcess, kind: str, rows: int, has_writers: bool) -> float:
    """Per row. It includes the CPU time of the other writes, which have the same rate for both checkouts."""
    query = TABLE.update({"price": r.row["price"] + 1}) if kind == "update" else TABLE.delete()
    with server.connect() as conn:
        before = TABLE.coerce_to("array").run(conn, array_limit=rows)
        with writing(server, rows) if has_writers else nullcontext():
            cost = run(server.port, server.pid, [encode(query)], 1, 0, 1)
        if kind == "delete":
            TABLE.insert(before).run(conn, array_limit=rows)
    return cost.cpu_us / rows


@click.group(help=__doc__)
def main() -> None:
    pass


@main.command()
@click.option("--pairs", default=9, help="Measurements of each server.")
@click.option("--writes", default=2000, help="In a measurement of one client; 64 clients make five times as many.")
@click.option("--total", default=2_000_000, help="Updates before the memory is read; 0 omits that.")
def keys(pairs: int, writes: int, total: int) -> None:
    with tempfile.TemporaryDirectory() as directory, ExitStack() as stack:
        servers = {has_keys: started(Path(directory, str(has_keys)), stack) for has_keys in (False, True)}
        print_columns("", "without a key", "with a key", "ratio")
        for make in (insert, update):
            for clients, amount in ((1, writes), (64, 5 * writes)):
                costs = [partial(write_cost_us, one, make, clients, amount, keyed) for keyed, one in servers.items()]
                print_row(f"{make.__name__} by {clients}, CPU µs", *in_turns(costs, pairs))
        if total:
            for has_keys, server in servers.items():
                write_cost_us(server, update, 64, total, has_keys)
            plain, keyed = (psutil.Process(server.pid).memory_info().rss / 1e6 for server in servers.values())
            print_row(f"memory after {total:,} updates, MB", plain, keyed, keyed / plain)


@main.command()
@click.argument("other", type=click.Path(exists=True, path_type=Path))
@click.option("--rows", default=20_000)
@click.option("--pairs", default=7, help="Measurements of each server.")
def selections(other: Path, rows: int, pairs: int) -> None:
    with tempfile.TemporaryDirectory() as directory, ExitStack() as stack:
        sources = {"other": other, "this": None}
        servers = [stack.enter_context(loaded(Path(directory, name), one, rows)) for name, one in sources.items()]
        print_columns("CPU time per row", "other, µs", "this, µs", "ratio")
        for kind in ("update", "delete"):
            for has_writers in (False, True):
                costs = [partial(selection_cost_us, server, kind, rows, has_writers) for server in servers]
                print_row(kind + ", beside writes" * has_writers, *in_turns(costs, pairs))


if __name__ == "__main__":
    main()
