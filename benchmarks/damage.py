"""What it costs to find and to repair damaged storage: python -m benchmarks.damage [--sizes MB,MB].

Each repair takes turns with the operation that it resembles. Times are medians.
"""

from __future__ import annotations

import itertools
import random
import shutil
import statistics
import tempfile
import time
from collections import defaultdict
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, closing, contextmanager, suppress
from pathlib import Path
from typing import Any, Final

import click
import psutil
from rethinkdb import r
from rethinkdb.errors import ReqlAvailabilityError

from benchmarks import app_user
from benchmarks.recovery.latency import GET, KEY, PAUSE_S, format_latencies
from benchmarks.recovery.loaded_server import POLL_INTERVAL_S, ROWS, SYSTEM, LoadedServer, loaded_server
from benchmarks.recovery.standby import switch_over
from benchmarks.tables import print_columns, print_row
from benchmarks.timing import MB, run_timed
from integration.kit.damage import flip_bit, largest_file, rows_directory
from integration.kit.raw_driver import encode
from rewinddb.app.server_process import COMMAND, ServerProcess

TITLE: Final = "Damaged storage"
TURN_S: Final = 0.125
MAX_TURNS: Final = 320
SETTLE_S: Final = 5.0
TIMEOUT_S: Final = 180.0
MEMBERS: Final = SYSTEM.table("members", read_mode="outdated")

Times = Iterator[tuple[str, float]]


def _wait_for(find: Callable[[], Any]) -> Any:
    end_s = time.monotonic() + TIMEOUT_S
    while not (found := find()):
        if time.monotonic() > end_s:
            raise click.ClickException(f"{find.__qualname__} did not hold within {TIMEOUT_S:.0f} s.")
        time.sleep(POLL_INTERVAL_S)
    return found


def _start(loaded: LoadedServer, directory: Path, *flags: str) -> ServerProcess:
    return loaded.cleanup.enter_context(ServerProcess(directory, "--readers", "0", *flags, deadline_s=TIMEOUT_S))


def _find_scrub(server: ServerProcess) -> psutil.Process | None:
    for child in psutil.Process(server.pid).children(recursive=True):
        with suppress(psutil.NoSuchProcess):
            if any(Path(file.path).parent.name.startswith("made-check-") for file in child.open_files()):
                return child
    return None


def _measure_scrub(loaded: LoadedServer) -> None:
    latencies: dict[bool, list[float]] = {False: [], True: []}
    with closing(app_user.driver(loaded.server.port)) as driver:
        scrub, query = _wait_for(lambda: _find_scrub(loaded.server)), encode(GET)
        start_cpu_s, cpu_s, running_s, memory = sum(scrub.cpu_times()[:2]), 0.0, 0.0, 0
        with suppress(psutil.NoSuchProcess):
            for is_running in itertools.islice(itertools.cycle(latencies), MAX_TURNS):
                (scrub.resume if is_running else scrub.suspend)()
                turn_s = time.monotonic()
                while (start_s := time.monotonic()) < turn_s + TURN_S:
                    response = driver.ask(query.replace(b"%d" % KEY, b"%d" % random.randrange(loaded.rows)))
                    latencies[is_running].append((time.monotonic() - start_s) * 1000)
                    assert response.startswith(b'{"t":1,'), response
                    time.sleep(PAUSE_S)
                cpu_s, memory = sum(scrub.cpu_times()[:2]) - start_cpu_s, max(memory, scrub.memory_info().rss)
                running_s += is_running * (time.monotonic() - turn_s)
    loaded.report("scrub", f"{100 * cpu_s / running_s:.1f} % of a core, {memory / MB:.0f} MB")
    loaded.report("get without it", format_latencies(latencies[False]))
    loaded.report("get during it", format_latencies(latencies[True]))


def _time_repair(loaded: LoadedServer) -> Times:
    restored, data_dir = loaded.work_dir / "restored", loaded.server.data_dir
    location = ("--vault", loaded.vault_uri, "--data-dir", str(restored))
    yield "`restore --data-dir`", run_timed(None, *COMMAND, "restore", "--to", "latest", *location)[0].wall_s
    flip_bit(largest_file(rows_directory(data_dir)))
    timing, text = run_timed(None, *COMMAND, "repair", "--data-dir", str(data_dir))
    assert "from the vault" in text, text
    yield "`repair`", timing.wall_s
    shutil.rmtree(restored)
    shutil.rmtree(data_dir / "damaged")


def _time_refill(loaded: LoadedServer, servers: list[ServerProcess]) -> Times:
    """Adds a member, and damages the leader."""
    token, start_s = loaded.command("member", "invite")[1]["token"], time.monotonic()
    name = f"member{len(servers)}"
    servers.append(_start(loaded, loaded.work_dir / name, "--join", token, "--name", name))
    yield "adding a member", time.monotonic() - start_s
    with ExitStack() as stack:
        connections = [stack.enter_context(server.connect()) for server in servers]
        _wait_for(lambda: MEMBERS.filter({"role": "learner"}).is_empty().run(connections[0]))
        leader_id = MEMBERS.filter({"is_leader": True}).nth(0)["server_id"].run(connections[0])
        [(leader, conn)] = [one for one in zip(servers, connections, strict=True) if one[1].server()["id"] == leader_id]
        row = MEMBERS.filter({"server_id": leader_id}).nth(0)
        flip_bit(largest_file(rows_directory(leader.data_dir)))
        with suppress(ReqlAvailabilityError):
            ROWS.count(r.row["owner"] < 0).run(conn)
        _wait_for(lambda: not row["is_leader"].run(conn))
        found_s = row["storage"]["finding"]["time"].to_epoch_time().run(conn)
        yielded_s = time.time()
        _wait_for(lambda: row["health"].run(conn) == "ok")
        yield "refill of a damaged leader", time.time() - found_s
        yield "of that, until it has stepped down", yielded_s - found_s


def _cpu_seconds(servers: Sequence[ServerProcess]) -> float:
    """Includes their workers, whether these still run or not."""
    total = 0.0
    for parent in (psutil.Process(server.pid) for server in servers):
        for process in (parent, *parent.children(recursive=True)):
            with suppress(psutil.NoSuchProcess):
                total += sum(process.cpu_times()[:4])
    return total


@contextmanager
def _refills(folder: Path, size_mb: int, label: str, program: Sequence[str]) -> Iterator[Callable[[], Times]]:
    """Yields a turn that damages one of two members, and measures the CPU time of both until it is refilled."""
    with loaded_server(folder, size_mb, program) as loaded:
        (settings := loaded.work_dir / "no-scrub.yaml").write_text("storage: {scrub_bytes_per_second: 0}")

        def start(directory: Path, *flags: str) -> ServerProcess:
            flags = ("--readers", "0", "--config", str(settings), *flags)
            return loaded.cleanup.enter_context(ServerProcess(directory, *flags, command=program, deadline_s=TIMEOUT_S))

        loaded.server.stop()
        loaded.server = start(loaded.server.data_dir)
        member = start(loaded.work_dir / "second", "--join", loaded.command("member", "invite")[1]["token"])
        member.stop()  # which flushes its rows
        member = start(member.data_dir)

        def turn() -> Times:
            time.sleep(SETTLE_S)
            with member.connect() as conn:
                flip_bit(largest_file(damaged := rows_directory(member.data_dir)))
                with suppress(ReqlAvailabilityError):
                    ROWS.count(r.row["owner"] < 0).run(conn, read_mode="outdated")
            start_s = _cpu_seconds([loaded.server, member])
            _wait_for(lambda: not damaged.exists())
            yield label, _cpu_seconds([loaded.server, member]) - start_s

        yield turn


def measure_refills(folder: Path, size_mb: int, rounds: int, baseline: str | None) -> dict[str, str]:
    programs = {
        "a refill's CPU time": COMMAND,
        **({"its CPU time in the previous release": [baseline]} if baseline else {}),
    }
    with ExitStack() as stack:
        turns = [
            stack.enter_context(_refills(folder / f"refills-{at}", size_mb, *one))
            for at, one in enumerate(programs.items())
        ]
        return _medians(turns, rounds)


def _medians(turns: Sequence[Callable[[], Times]], rounds: int) -> dict[str, str]:
    times = defaultdict(list)
    for label, seconds in (one for _ in range(rounds) for turn in turns for one in turn()):
        times[label].append(seconds)
    return {label: f"{statistics.median(samples):.2f} s" for label, samples in times.items()}


def _time_switchover(loaded: LoadedServer, label: str, program: Sequence[str]) -> Times:
    old = loaded.server
    loaded.server, _, pause_s = switch_over(loaded, old, loaded.vault_uri, program)
    old.kill()
    yield label, pause_s


def _measure(folder: Path, size_mb: int, rounds: int, baseline: str | None) -> dict[str, str]:
    def report(*turns: Callable[[], Times]) -> None:
        for label, figure in _medians(turns, rounds).items():
            loaded.report(label, figure)

    with loaded_server(folder / "current", size_mb) as loaded:
        loaded.title = TITLE
        loaded.ensure_backup()
        with ExitStack() as stack:
            turns = [lambda: _time_switchover(loaded, "a switchover's pause", COMMAND)]
            if baseline:
                other = stack.enter_context(loaded_server(folder / "baseline", size_mb, [baseline]))
                other.ensure_backup()
                turns.append(lambda: _time_switchover(other, "that of the previous release", [baseline]))
            report(*turns)
        loaded.command("backup")
        loaded.server.stop()
        report(lambda: _time_repair(loaded))
        loaded.server = _start(loaded, loaded.server.data_dir)
        _measure_scrub(loaded)
        loaded.server.stop()  # its cache would hide the damage from a query
        loaded.server = _start(loaded, loaded.server.data_dir)
        servers = [loaded.server]
        report(lambda: _time_refill(loaded, servers))
        return loaded.figures[TITLE]


@click.command(help=__doc__)
@click.option("--sizes", default="50,500", show_default=True, help="Comma-separated sizes in MB, of at least 50.")
@click.option("--rounds", type=click.IntRange(1, 4), default=3, show_default=True, help="Turns of each operation.")
@click.option(
    "--baseline",
    type=click.Path(exists=True),
    envvar="REWINDDB_PREVIOUS",
    show_envvar=True,
    help="Another build's `rewinddb`, whose switchover and refill are also measured.",
)
def main(sizes: str, rounds: int, baseline: str | None) -> None:
    if not all(size.isdecimal() and int(size) >= 50 for size in sizes.split(",")):
        raise click.BadParameter("expected whole numbers of MB from 50 on, such as 50,500.", param_hint="--sizes")
    columns = {}
    for size_mb in map(int, sizes.split(",")):
        with tempfile.TemporaryDirectory() as name:
            columns[f"{size_mb:,} MB"] = figures = _measure(Path(name), size_mb, rounds, baseline)
            figures |= measure_refills(Path(name), size_mb, rounds, baseline)
    print_columns(TITLE, *columns)
    for label in figures:
        print_row(label, *(column[label] for column in columns.values()))


if __name__ == "__main__":
    main()
