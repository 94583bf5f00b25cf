"""CPU time of a write beside an earlier release, over all processes: python -m benchmarks.busy_day_writes PROGRAM.

Both servers have a vault, and get each burst of writes in turn, so that other load affects them alike.
"""

from __future__ import annotations

import random
import tempfile
import time
from collections.abc import Sequence
from contextlib import ExitStack, closing
from pathlib import Path
from typing import Final

import click
from rethinkdb import r

from benchmarks.busy_day_history import NOTE_BYTES, RATE, ROWS
from benchmarks.closed_loop import cpu_seconds
from benchmarks.tables import print_columns, print_row
from integration.kit.raw_driver import HEADER, RawDriver, encode
from integration.kit.vaults import add_vault, done
from rewinddb.app.server_process import COMMAND, ServerProcess

LOADS: Final = ((1, RATE), (30, 30 * RATE))  # writes in a burst, and in a second
SECONDS: Final = 130  # enough for the archiver to merge and summarize its segments
UPDATES: Final = [
    encode(r.table("orders").get("#").update({"note": "@", field: 1}), durability="soft")
    for field in ("status", "total", "tax", "seen")
]


def _write(drivers: list[RawDriver], burst: int, rate: int, seconds: float) -> int:
    """Returns the number of writes, which is lower on a busy machine."""
    rng, began_s, written = random.Random(), time.monotonic(), 0
    while time.monotonic() < began_s + seconds:
        written += burst
        time.sleep(max(began_s + written / rate - time.monotonic(), 0))
        bodies = (
            one.replace(b'"#"', b"%d" % rng.randrange(ROWS)).replace(b"@", rng.randbytes(NOTE_BYTES).hex().encode())
            for one in rng.choices(UPDATES, k=burst)
        )
        frames = b"".join(HEADER.pack(token, len(body)) + body for token, body in enumerate(bodies))
        for driver in rng.sample(drivers, len(drivers)):
            driver.socket.sendall(frames)
            responses: list[tuple[int, bytes]] = []
            while len(responses) < burst:
                responses += driver.receive()
            assert all(b'"replaced":1' in body for _, body in responses), responses
    return written


def compare(earlier: Sequence[str], seconds: float) -> None:
    print_columns("CPU µs of a write", "0.7.0", "Now", "Ratio")
    with tempfile.TemporaryDirectory() as name, ExitStack() as stack:
        servers = []
        for folder, command in ((Path(name, "old"), earlier), (Path(name, "new"), COMMAND)):
            servers.append(stack.enter_context(ServerProcess(folder / "data", "--readers", "0", command=command)))
            with servers[-1].connect() as conn:
                r.table_create("orders").run(conn)
                r.table("orders").insert(r.range(ROWS).map({"id": r.row})).run(conn)
                add_vault(conn, (folder / "vault").as_uri())
                done(conn)
        drivers = [stack.enter_context(closing(RawDriver(server.port))) for server in servers]
        _write(drivers, *LOADS[-1], 5)  # compiles the queries, and starts each kind of worker
        for burst, rate in LOADS:
            before = [cpu_seconds(server.pid) for server in servers]
            written = _write(drivers, burst, rate, seconds)
            old, new = (
                1e6 * (cpu_seconds(one.pid) - began) / written for one, began in zip(servers, before, strict=True)
            )
            print_row(f"{written / seconds:,.0f} a second, {burst} at a time", old, new, new / old)


@click.command(help=__doc__)
@click.argument("program")
def main(program: str) -> None:
    compare([program], SECONDS)


if __name__ == "__main__":
    main()
