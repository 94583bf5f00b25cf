"""How soon a cluster recovers from a slow failure, and reports it: python -m benchmarks.slow_failures

The servers have default settings, and a client writes ten times a second throughout.
"""

import statistics
import tempfile
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager, suppress
from pathlib import Path
from typing import Any, Final

import click
from rethinkdb import r
from rethinkdb.errors import ReqlError

from benchmarks.tables import print_columns, print_row
from integration.kit.degraded import BULK, ROWS, DegradableCluster, DegradableMember
from integration.kit.waiting import wait_until
from rewinddb.app.server_process import COMMAND

LIMIT_S: Final = 120
SETTLING_S: Final = 3.0  # in which a new server stores its name, and learns of the alert target
FAILOVERS: Final = 9
SMALL_ROW: Final = ROWS.insert({})


class Writer:
    """Starts a write every 0.1 s, each on its own connection, so that one which hangs does not delay the next."""

    def __init__(self, member: DegradableMember, query: Any = SMALL_ROW, pause_s: float = 0.1) -> None:
        self.ends_s = [time.monotonic()]
        self._is_over = threading.Event()
        threading.Thread(target=self._run, args=(member, query, pause_s), daemon=True).start()

    def _run(self, member: DegradableMember, query: Any, pause_s: float) -> None:
        while not self._is_over.wait(pause_s):
            threading.Thread(target=self._write, args=(member, query), daemon=True).start()

    def _write(self, member: DegradableMember, query: Any) -> None:
        with suppress(ReqlError), member.connect() as conn:
            if query.run(conn)["inserted"]:
                self.ends_s.append(time.monotonic())

    def longest_gap_s(self) -> float:
        return max(later - earlier for earlier, later in zip(self.ends_s, self.ends_s[1:], strict=False))

    def wait_for_write(self) -> None:
        now_s = time.monotonic()
        wait_until(lambda: self.ends_s[-1] > now_s, "a write", LIMIT_S)

    def close(self) -> None:
        self._is_over.set()


def seconds_until(condition: Callable[[], object], began_s: float) -> float:
    wait_until(condition, "the result", LIMIT_S)
    return time.monotonic() - began_s


@contextmanager
def _cluster(size: int, command: tuple[str, ...]) -> Iterator[DegradableCluster]:
    with (
        tempfile.TemporaryDirectory() as directory,
        closing(DegradableCluster(Path(directory), size, {}, command=command)) as cluster,
    ):
        time.sleep(SETTLING_S)
        yield cluster


def hanging_disk(size: int, command: tuple[str, ...]) -> None:
    with _cluster(size, command) as cluster:
        leader, client = cluster.leader(), cluster.members[-1]
        with closing(Writer(client)) as writer, cluster.hanging_syncs(leader):
            began_s = time.monotonic()
            label = f"the leader's disk hangs, {size} server{'s' * (size > 1)}"
            print_row(
                f"{label}: `status` fails", seconds_until(lambda: "its disk" in client.status()[1].lower(), began_s)
            )
            print_row(f"{label}: the alert arrives", seconds_until(cluster.alerts, began_s))
            if size > 1:
                print_row(f"{label}: writes resume", writer.longest_gap_s())


def hanging_engine(command: tuple[str, ...]) -> None:
    with _cluster(3, command) as cluster:
        leader, client = cluster.leader(), cluster.members[-1]
        load = BULK.insert(r.range(200).map(lambda _: {"text": "x" * 10_000}))
        with closing(Writer(client)) as writer, cluster.hanging_flushes(leader):
            with closing(Writer(client, load)):
                wait_until(lambda: time.monotonic() - writer.ends_s[-1] > 1, "full memtables", LIMIT_S)
            writer.wait_for_write()
            print_row("the leader's storage engine hangs: writes resume", writer.longest_gap_s())


def slow_election(command: tuple[str, ...]) -> None:
    with _cluster(3, command) as cluster:
        leader = cluster.leader()
        with cluster.slow_syncs(*cluster.members):
            leader.kill()
            began_s = time.monotonic()
            cluster.successor_of(leader)
            print_row("all syncs take 2 s: a leader is elected", time.monotonic() - began_s)


def failover(command: tuple[str, ...]) -> None:
    gaps_s = []
    with _cluster(3, command) as cluster:
        for _ in range(FAILOVERS):
            leader = cluster.leader()
            with closing(Writer(cluster.followers()[0], pause_s=0.05)) as writer:
                writer.wait_for_write()
                leader.kill()
                time.sleep(0.1)
                writer.wait_for_write()
            gaps_s.append(writer.longest_gap_s())
            leader.start()
            cluster.wait_for_voters(3)
    print_row(f"the leader is killed: writes resume, median of {FAILOVERS}", statistics.median(gaps_s))


@click.command(help=__doc__)
@click.option("--program", help="The `rewinddb` executable to measure.")
@click.option("--only-failover", is_flag=True, help="Measure only the failover after a kill.")
def main(program: str | None, only_failover: bool) -> None:
    command = (program,) if program else tuple(COMMAND)
    print_columns("Failure and outcome", "Seconds")
    failover(command)
    if not only_failover:
        hanging_disk(3, command)
        hanging_disk(1, command)
        hanging_engine(command)
        slow_election(command)


if __name__ == "__main__":
    main()
