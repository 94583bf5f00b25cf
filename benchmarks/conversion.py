"""The conversion of RethinkDB's data directory, compared with a dump that is piped into a restore.

    RETHINKDB=BINARY python -m benchmarks.conversion [--megabytes N]... [--rounds N]

RethinkDB is filled with rows of about 1 KB, without secondary indexes, which both methods would build alike. The
conversion is timed from the start of `rewinddb serve` until it is ready. The pipe is timed between running servers,
with an uncompressed archive. CPU time includes all processes, and memory is that of the largest one.
"""

import random
import shutil
import subprocess
import tempfile
import threading
import time
from pathlib import Path
from typing import Any, Final

import click
import psutil
from rethinkdb import r

from benchmarks.tables import print_columns, print_row
from benchmarks.timing import MB, Timing, cpu_seconds
from integration.kit.rethinkdb_process import BINARY, RethinkDB
from rewinddb.app.server_process import COMMAND, ServerProcess
from rewinddb.dump.driver_client import run_with_rows
from rewinddb.model.values import datum as d

ROW_BYTES: Final = 1000
BATCH_ROWS: Final = 1000
CACHE_MB: Final = 1024
SAMPLE_INTERVAL_S: Final = 0.5
DEADLINE_S: Final = 3600


def fill(source: Any, rows: int) -> None:
    rng = random.Random(0)
    words = [rng.randbytes(rng.randint(1, 4)).hex() for _ in range(2000)]
    texts = [" ".join(rng.choices(words, k=200))[: ROW_BYTES - 200] for _ in range(10_000)]

    def row(number: int) -> bytes:
        address = {"city": rng.choice(words), "zip": rng.randrange(100_000)}
        fields = {"name": f"user {number}", "score": rng.random(), "is_active": number % 3 == 0, "address": address}
        return d.dumps({"id": f"{number:024}", **fields, "tags": rng.choices(words, k=3), "text": rng.choice(texts)})

    with source.connect() as conn:
        r.table_create("users", durability="soft").run(conn)
        for first in range(0, rows, BATCH_ROWS):
            run_with_rows(conn, r.table("users").insert, list(map(row, range(first, min(first + BATCH_ROWS, rows)))))


def check_count(server: ServerProcess, rows: int) -> None:
    with server.connect() as conn:
        if (found := r.table("users").count().run(conn)) != rows:
            raise click.ClickException(f"{found} of {rows} rows arrived")


def pipe(source: Any, directory: Path, rows: int) -> Timing:
    process = psutil.Process(source.process.pid)
    with ServerProcess(directory) as server:
        began_s, began_cpu_s = time.monotonic(), cpu_seconds(server) + sum(process.cpu_times()[:2])
        dump = [*COMMAND, "dump", "-c", f"127.0.0.1:{source.port}", "--compress", "none", "-f", "-"]
        with subprocess.Popen(dump, stdout=subprocess.PIPE, stderr=subprocess.DEVNULL) as dumping:
            restore = [*COMMAND, "restore", "-c", f"127.0.0.1:{server.port}", "-"]
            subprocess.run(restore, stdin=dumping.stdout, capture_output=True, check=True)
        timing = Timing(time.monotonic() - began_s, cpu_seconds(server) + sum(process.cpu_times()[:2]) - began_cpu_s)
        check_count(server, rows)
    shutil.rmtree(directory)
    return timing


def convert(directory: Path, rows: int) -> tuple[Timing, int]:
    """Also returns the peak memory."""
    peaks, is_done = [0], threading.Event()

    def sample() -> None:
        while not is_done.wait(SAMPLE_INTERVAL_S):
            for server in psutil.Process().children():
                try:
                    peaks.extend(child.memory_info().rss for child in server.children(recursive=True))
                except psutil.NoSuchProcess:
                    continue

    sampler = threading.Thread(target=sample, daemon=True)
    sampler.start()
    began_s, began_cpu_s = time.monotonic(), cpu_seconds(None)
    with ServerProcess(directory, "--readers", "0", deadline_s=DEADLINE_S) as server:
        timing = Timing(time.monotonic() - began_s, cpu_seconds(server) - began_cpu_s)
        is_done.set()
        sampler.join()
        check_count(server, rows)
    shutil.rmtree(directory / "rewinddb")
    return timing, max(peaks)


@click.command()
@click.option("--megabytes", multiple=True, type=int, default=(50, 500), help="Of rows; may be repeated.")
@click.option("--rounds", default=1, help="The fastest round of each method is shown.")
def main(megabytes: tuple[int, ...], rounds: int) -> None:
    """Prints a line for each size."""
    if not BINARY:
        click.echo("Not measured: RETHINKDB does not name RethinkDB's binary.")
        return
    print_columns("rows, MB", "conversion", "`dump` piped into `restore`", "ratio", "ratio of CPU", "memory, MB")
    for size in megabytes:
        rows, pipes, conversions = size * MB // ROW_BYTES, [], []
        with tempfile.TemporaryDirectory() as name:
            for turn in range(rounds):
                source: Any = RethinkDB(Path(name) / "old", cache_mb=CACHE_MB)
                try:
                    if not turn:
                        fill(source, rows)
                    with source.connect() as conn:
                        r.table("users").wait().run(conn)
                        r.table("users").sync().run(conn)
                    pipes.append(pipe(source, Path(name) / "new", rows))
                finally:
                    source.stop()
                conversions.append(convert(Path(name) / "old", rows))
        (ours, peak_bytes), theirs = min(conversions), min(pipes)
        ratios = f"{theirs.wall_s / ours.wall_s:.2f}", f"{theirs.cpu_s / ours.cpu_s:.2f}"
        print_row(str(size), str(ours), str(theirs), *ratios, str(peak_bytes // MB))


if __name__ == "__main__":
    main()
