"""Cluster throughput, failover and catch-up: python -m benchmarks.cluster [--members N] [--rounds N].

Uses the official driver and real servers on this machine to measure writes and reads per second with one member and
with several; the time from `kill -9` of the leader to the next acknowledged write; and point gets while a lagging
member catches up, from a snapshot and from the log. All servers and clients share this machine's cores, so only ratios
carry over to other machines.
"""

import random
import tempfile
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import click
from rethinkdb import errors, r

from benchmarks import app_user
from integration.kit.clusters import Cluster
from integration.kit.waiting import wait_until

THREADS = 16
SECONDS = 4.0
ROW = "x" * 200
BATCH = [{"row": ROW}] * 200


def per_second(port: int, query: Callable[[int], Any]) -> float:
    """Returns the operations per second of THREADS closed-loop clients."""
    counts = [0] * THREADS
    ended = threading.Event()

    def work(number: int) -> None:
        with app_user.connect(port) as conn:
            while not ended.is_set():
                query(number * 1_000_000 + counts[number]).run(conn)
                counts[number] += 1

    threads = [threading.Thread(target=work, args=(number,)) for number in range(THREADS)]
    start = time.monotonic()
    for thread in threads:
        thread.start()
    ended.wait(SECONDS)
    ended.set()
    for thread in threads:
        thread.join()
    return sum(counts) / (time.monotonic() - start)


def measure_throughput(cluster: Cluster) -> None:
    """Measures writes, reads and batches through the leader and, if there is one, through a follower."""
    leader = cluster.leader()
    table = r.table("load")
    with leader.connect() as conn:
        r.table_create("load").run(conn)
        table.insert([{"id": n, "row": ROW} for n in range(1000)]).run(conn)
    servers = [("leader", leader), *(("follower", member) for member in cluster.followers()[:1])]
    for name, member in servers:
        writes = per_second(member.driver_port, lambda n: table.insert({"id": f"{n}-{time.time_ns()}", "row": ROW}))
        reads = per_second(member.driver_port, lambda n: table.get(n % 1000))
        batches = per_second(member.driver_port, lambda n: table.insert(BATCH)) * len(BATCH)
        click.echo(f"  {name:9} {writes:8.0f} inserts/s {reads:8.0f} gets/s {batches:8.0f} rows/s in batches of 200")


def measure_failover(cluster: Cluster, rounds: int) -> list[float]:
    """Returns, per round, the seconds from `kill -9` of the leader to the next acknowledged write."""
    durations = []
    for round_number in range(rounds):
        leader = cluster.leader()
        other = next(member for member in cluster.members if member is not leader)
        with other.connect() as conn:
            leader.kill()
            start = time.monotonic()
            while True:
                try:
                    r.table("load").insert({"id": f"failover-{round_number}-{time.time_ns()}"}).run(conn)
                    break
                except errors.ReqlOpIndeterminateError:
                    continue
            durations.append(time.monotonic() - start)
        leader.start()
        cluster.wait_for_voters(len(cluster.members))
    return durations


def measure_catch_up(cluster: Cluster, megabytes: int, by_snapshot: bool) -> None:
    """Measures point gets on the leader before and while a lagging member catches up."""
    lagging, rng = cluster.followers()[0], random.Random(1)
    lagging.kill()
    leader = cluster.leader()
    with leader.connect() as conn:
        r.table_create("big").run(conn)
        for batch in range(megabytes):
            rows = [{"id": batch * 1000 + n, "row": rng.randbytes(500).hex()} for n in range(1000)]
            r.table("big").insert(rows, durability="soft").run(conn)
        r.table("big").sync().run(conn)
        target = member_row(leader)["log"]["applied"]
        if by_snapshot:
            wait_until(lambda: len(list((leader.folder / "log").glob("*.wal"))) < 12, "a shorter log")
        before = measure_gets(conn, lambda: False, megabytes * 1000, 5.0)
        lagging.start()
        start = time.monotonic()
        stop = threading.Event()
        poller = threading.Thread(target=set_when, args=(stop, lambda: member_row(lagging)["log"]["applied"] >= target))
        poller.start()
        during = measure_gets(conn, stop.is_set, megabytes * 1000, 600.0)
        elapsed_s = time.monotonic() - start
        poller.join()
    was_snapshot = "installed a snapshot" in lagging.process.output
    assert was_snapshot == by_snapshot, lagging.process.output
    click.echo(f"  {megabytes} MB behind, {'from a snapshot' if by_snapshot else 'from the log'}: {elapsed_s:.1f} s")
    click.echo(f"    idle:            p50 {before[0]:.2f} ms, p99 {before[1]:.2f} ms")
    click.echo(f"    during catch-up: p50 {during[0]:.2f} ms, p99 {during[1]:.2f} ms")


def member_row(member: Any) -> Any:
    """Returns a member's own row of `rethinkdb.members`, without asking the leader."""
    with member.connect() as conn:
        return r.db("rethinkdb").table("members", read_mode="outdated").get(member.id).run(conn)


def set_when(stop: threading.Event, condition: Callable[[], bool]) -> None:
    """Polls `condition` and sets `stop` once it holds."""
    while not condition():
        stop.wait(0.3)
    stop.set()


def measure_gets(conn: Any, should_stop: Callable[[], bool], rows: int, seconds: float) -> tuple[float, float]:
    """Returns the median and p99 latency in ms of point gets, run for `seconds` or until `should_stop()`."""
    times = []
    deadline = time.monotonic() + seconds
    while time.monotonic() < deadline and not should_stop():
        start = time.perf_counter()
        r.table("big").get(int(start * 1e6) % rows).run(conn)
        times.append((time.perf_counter() - start) * 1000)
    times.sort()
    return times[len(times) // 2], times[len(times) * 99 // 100]


@click.command()
@click.option("--members", default=3, help="Number of servers in the cluster.")
@click.option("--rounds", default=5, help="Number of times to kill the leader.")
@click.option("--megabytes", default=300, help="How far behind a member is before it catches up.")
def main(members: int, rounds: int, megabytes: int) -> None:
    """Measures one server and a cluster."""
    with tempfile.TemporaryDirectory() as name:
        directory = Path(name)
        with running_cluster(directory / "1", 1) as cluster:
            click.echo(f"1 member, {THREADS} clients:")
            measure_throughput(cluster)
        with running_cluster(directory / "several", members) as cluster:
            click.echo(f"{members} members, {THREADS} clients:")
            measure_throughput(cluster)
            elapsed_s = sorted(measure_failover(cluster, rounds))
            click.echo(
                f"  {rounds} failovers: median {elapsed_s[len(elapsed_s) // 2]:.2f} s, max {elapsed_s[-1]:.2f} s"
            )
        for by_snapshot in (True, False):
            retained = 16 << 20 if by_snapshot else 4 << 30
            with running_cluster(directory / f"late {by_snapshot}", members, retained) as cluster:
                measure_catch_up(cluster, megabytes, by_snapshot)


@contextmanager
def running_cluster(directory: Path, count: int, catch_up_bytes: int = 1 << 30) -> Iterator[Cluster]:
    """Starts a cluster of `count` servers that retain `catch_up_bytes` of log for a lagging member."""
    directory.mkdir()
    settings = directory / "settings.yaml"
    settings.write_text(
        "storage: {cache_bytes: 268_435_456, flush_interval_ms: 2000}\n"
        f"log: {{segment_bytes: 8_388_608, retain_bytes: 0, catch_up_bytes: {catch_up_bytes}}}\n"
    )
    cluster = Cluster(directory, "--config", str(settings), is_proxied=False, election_timeout_ms=None)
    try:
        yield cluster.grow(count)
    finally:
        cluster.close()


if __name__ == "__main__":
    main()
