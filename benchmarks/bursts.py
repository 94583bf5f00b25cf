"""What a burst of requests costs a server: python -m benchmarks.bursts [--only PART]

`logins` sends TLS logins to the leader of three members. `past` reads `history`, and with `at`, on one connection.
`cursors` reads a table through many cursors at once, under a memory limit.
"""

import json
import resource
import tempfile
import time
from collections.abc import Iterator, Sequence
from concurrent.futures import ProcessPoolExecutor
from contextlib import closing
from multiprocessing import get_context
from pathlib import Path
from typing import Any, Final

import click
from rethinkdb import r

from benchmarks import app_user
from benchmarks.tables import print_columns, print_row
from integration.kit.bursts import log_in_at_once, receive, send_at_once, watching
from integration.kit.deployed.deployment import SecureCluster
from integration.kit.raw_driver import encode
from rewinddb.app.server_process import ServerProcess

TABLE: Final = r.table("docs")
ELECTED: Final = "is the leader in term"
LOGINS: Final = 5000
READS: Final = 1000
CURSORS: Final = 817
ROW_BYTES: Final = (300, 1000, 10_000)
CURSOR_LIMIT_MB: Final = 500


def _scram(sock: Any) -> Iterator[None]:
    login = app_user.Login()
    sock.sendall(login.greeting())
    challenge = json.loads((yield from receive(sock, 2))[-1])
    sock.sendall(login.proof(challenge["authentication"]))
    assert json.loads((yield from receive(sock, 1))[0])["success"]


def _logins(directory: Path) -> None:
    print_columns("logins", "succeeded", "seconds", "elections", "longest stall, ms of CPU time")
    # One process answers for all clients, more slowly than the server, and must not look like a silent one.
    (config := directory / "logins.yaml").write_text("limits: {handshake_timeout_ms: 300_000}")
    with closing(
        SecureCluster(directory, "--config", str(config), is_proxied=False, election_timeout_ms=None)
    ) as cluster:
        leader = cluster.grow(3).leader()
        # The crowd has its own process, so that it does not delay the client that measures the stalls.
        with leader.connect() as conn, ProcessPoolExecutor(1, get_context("spawn")) as crowd:
            app_user.create(conn)
            r.table_create("docs").run(conn)
            elections, began_s = cluster.output().count(ELECTED), time.monotonic()
            with watching(leader.process.pid, lambda: TABLE.get(1).run(conn)) as peaks:
                succeeded = crowd.submit(log_in_at_once, leader.driver_port, LOGINS, _scram).result()
                took_s = time.monotonic() - began_s
                time.sleep(1)  # in which the server closes the connections
            elections = cluster.output().count(ELECTED) - elections
        print_row(LOGINS, succeeded, round(took_s), elections, round(1000 * peaks.stall_s))


def _past(directory: Path) -> None:
    print_columns("reads", "answered", "seconds", "processes", "peak MB of all")
    with ServerProcess(directory / "past", "--readers", "0") as server, app_user.connect(server.port) as conn:
        r.table_create("docs").run(conn)
        times = [TABLE.insert({"id": key}).do(lambda _: r.now()).run(conn) for key in range(READS)]
        history = r.db("rethinkdb").table("history")
        for name, bodies in {
            "history": [encode(history.get(["test", "docs", key])["versions"]) for key in range(READS)],
            "at": [encode(TABLE.get(0), at=r.expr(when)) for when in times],
        }.items():
            began_s = time.monotonic()
            with closing(app_user.driver(server.port)) as driver, watching(server.pid) as peaks:
                answered = sum(response.startswith(b'{"t":1,') for response in send_at_once(driver, bodies))
            took_s = round(time.monotonic() - began_s)
            print_row(f"{READS:,} with `{name}`", answered, took_s, 1 + peaks.descendants, peaks.total_bytes >> 20)


def _cursors(directory: Path) -> None:
    print_columns("cursors", "bytes per row", "read to the end", f"peak MB under a limit of {CURSOR_LIMIT_MB}")
    (config := directory / "cursors.yaml").write_text(f"limits: {{memory_bytes: {CURSOR_LIMIT_MB << 20}}}")
    for size in ROW_BYTES:
        flags = "--readers", "0", "--config", str(config)
        with ServerProcess(directory / f"cursors-{size}", *flags) as server, app_user.connect(server.port) as conn:
            r.table_create("docs").run(conn)
            TABLE.insert([{"id": key, "text": "x" * size} for key in range((4 << 20) // size)]).run(conn)
            with closing(app_user.driver(server.port)) as driver, watching(server.pid) as peaks:
                responses = send_at_once(driver, [encode(TABLE)] * CURSORS, continues=True)
            print_row(CURSORS, size, sum(one.startswith(b'{"t":2,') for one in responses), peaks.server_bytes >> 20)


PARTS: Final = {"logins": _logins, "past": _past, "cursors": _cursors}


@click.command(help=__doc__)
@click.option("--only", multiple=True, type=click.Choice(list(PARTS)))
def main(only: Sequence[str]) -> None:
    resource.setrlimit(resource.RLIMIT_NOFILE, (resource.getrlimit(resource.RLIMIT_NOFILE)[1],) * 2)
    for name in only or PARTS:
        with tempfile.TemporaryDirectory() as scratch:
            PARTS[name](Path(scratch))


if __name__ == "__main__":
    main()
