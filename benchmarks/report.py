"""Measures the figures of the manual and writes them into its pages: `make bench`.

Without NAMES, it runs every part. Each part is written as soon as it has been measured, and leaves the others as they
are. RethinkDB is measured too if RETHINKDB names its binary.
"""

import os
import platform
import re
import shlex
import shutil
import subprocess
import sys
import time
from collections.abc import Sequence
from pathlib import Path
from typing import Final, NamedTuple

import click
import psutil

from benchmarks import headlines
from benchmarks.scale.serving import RETHINKDB
from benchmarks.tables import read_rows
from integration import ROOT
from integration.kit.rethinkdb_process import BINARY
from rewinddb.source_commit import source_commit

README: Final = "README.md"
QUERIES: Final = "docs/performance.md"
BACKUPS: Final = "docs/backup-performance.md"
SHORT_OUTPUT: Final = ROOT / "build/bench"
BUSY_CORES: Final = 0.5
BRIEFLY: Final = "--seconds 0.2 --rounds 1"


class Part(NamedTuple):
    """A benchmark that prints Markdown, and the page that shows it.

    Attributes:
        command: What follows `python -m benchmarks.`.
        short: More options, for a run that only shows that the benchmark works.
    """

    page: str
    command: str
    short: str


PARTS: Final = {
    "deployed": Part(QUERIES, "deployed --rounds 3", f"--rows 1000 {BRIEFLY}"),
    "throughput": Part(QUERIES, "throughput --seconds 0.5", f"--rows 2000 {BRIEFLY}"),
    "beyond_cache": Part(
        QUERIES,
        "scale disk --data-mb 640 --cache-mb 64 --latency-ms 2 --seconds 1",
        f"--data-mb 80 --cache-mb 8 {BRIEFLY}",
    ),
    "other_databases": Part(QUERIES, "other_databases", "--rows 2000 --rounds 1"),
    "scans": Part(QUERIES, "scans", "--rows 3000 --rounds 1"),
    "filters": Part(QUERIES, "filters --common --rows 5000 --rows 50000 --rounds 9", "--rounds 1"),
    "documents": Part(QUERIES, "documents", "--rounds 1"),
    "chat": Part(QUERIES, "scale chat --seconds 30", "--users 100 --seconds 3"),
    "rolling_restart": Part(QUERIES, "rolling_restart", "--rate 20"),
    "python_client": Part(QUERIES, "python_client", "--rounds 1"),
    "slow_failures": Part(QUERIES, "slow_failures", "--only-failover"),
    "readers": Part(QUERIES, "readers --seconds 1 --rounds 3", "--rows 2000 --seconds 0.5 --rounds 1"),
    "mixed_load": Part(QUERIES, "mixed_load --rows 50000 --seconds 3", "--rows 2000 --seconds 0.5"),
    "memory": Part(QUERIES, "start_and_memory --rows 300000 --cache-mb 256", "--rows 10000"),
    "container": Part(QUERIES, "container", "--megabytes 5"),
    "conversion": Part(QUERIES, "conversion", "--megabytes 10"),
    "busy_day": Part(BACKUPS, "busy_day --entries 2880000", "--entries 200000"),
    "recovery": Part(
        BACKUPS, "recovery --sizes 50,500 --only backups,past,restore,online,requests,standby", "--sizes 10"
    ),
    "large_table": Part(
        BACKUPS, "large_table --rows 100000,1000000 --only undrop,replace,database,vault", "--rows 2000,4000"
    ),
    "large_undo": Part(BACKUPS, "large_table --rows 100000,1000000 --only undo", "--rows 2000,4000"),
    "branches": Part(BACKUPS, "branches --rows 200000 --seconds 3", "--rows 10000 --changes 1000 --seconds 1"),
    "archiving": Part(BACKUPS, "archiving costs", "--scale 0.05"),
}


def replace_block(page: str, name: str, content: str) -> str:
    """Replaces the text between `<!-- bench: NAME -->` and `<!-- end -->`."""
    pattern = rf"(?<=<!-- bench: {name} -->)(?:(?!<!-- bench).)*?(?=<!-- end -->)"
    changed, count = re.subn(pattern, lambda _: content, page, flags=re.DOTALL)
    if count != 1:
        raise click.ClickException(f"The page must have one block `<!-- bench: {name} -->`, but has {count}.")
    return changed


def _write(path: Path, name: str, content: str) -> None:
    path.write_text(replace_block(path.read_text(encoding="utf-8"), name, content), encoding="utf-8")


def write_headlines(root: Path) -> None:
    """Derives the README's figures from the manual's tables."""

    def rows_of(name: str) -> headlines.Rows:
        page = (root / PARTS[name].page).read_text(encoding="utf-8")
        return read_rows(page.partition(f"<!-- bench: {name} -->")[2].partition("<!-- end -->")[0])

    _write(root / README, "headlines", f"\n\n{headlines.summary(rows_of)}\n\n")


def _machine() -> str:
    """Describes this machine, and says so if something else is using it."""
    model = re.search(r"^model name\s*: (.+)$", Path("/proc/cpuinfo").read_text(), re.MULTILINE)
    state = "**busy**" if sum(psutil.cpu_percent(1, percpu=True)) > 100 * BUSY_CORES else "idle"
    return f"{os.cpu_count()} {state} cores ({model[1] if model else platform.machine()})"


def _measure(command: str, commit: str) -> str:
    """Returns a benchmark's output, followed by how it was measured. The manual names its usual setup only once."""
    usual = " ".join((ROOT / QUERIES).read_text(encoding="utf-8").partition("\n## ")[0].split())

    def unless_usual(word: str, part: str) -> str:
        return "" if re.search(rf" {re.escape(part)}[ .]", usual) else f" {word} {part}"

    method = f"Measured at commit {commit}{unless_usual('on', _machine())}"
    method += unless_usual("with", f"Python {platform.python_version()}")
    output, arguments = "", [sys.executable, "-m", *shlex.split(f"benchmarks.{command}")]
    environment = os.environ | {"REWINDDB_PREVIOUS": ""}  # the manual has no comparisons with earlier releases
    with subprocess.Popen(arguments, stdout=subprocess.PIPE, encoding="utf-8", cwd=ROOT, env=environment) as process:
        assert process.stdout is not None
        for line in process.stdout:
            click.echo(line, nl=False)
            output += line
    if process.returncode or not output:
        raise click.ClickException(f"`python -m benchmarks.{command}` failed, so its figures were not written.")
    if BINARY and RETHINKDB in output:
        version = subprocess.check_output([BINARY, "--version"], text=True).split()[1]
        method += unless_usual("beside", f"{RETHINKDB} {version}")
    click.echo(f"\n{method}.")
    return f"{output.strip()}\n\n{method}:\n`python -m benchmarks.{command}`."


@click.command(help=__doc__)
@click.argument("names", nargs=-1, type=click.Choice(list(PARTS)))
@click.option(
    "--short", "is_short", is_flag=True, help="Use little data, and write copies of the pages to build/bench/."
)
def main(names: Sequence[str], is_short: bool) -> None:
    if BINARY and not shutil.which(BINARY):
        raise click.UsageError(f"RETHINKDB names {BINARY}, which is not an executable.")
    root, commit = SHORT_OUTPUT if is_short else ROOT, source_commit()
    if is_short:
        (root / "docs").mkdir(parents=True, exist_ok=True)
        for page in (README, QUERIES, BACKUPS):
            shutil.copy(ROOT / page, root / page)
    for name in names or PARTS:
        part, start_s = PARTS[name], time.monotonic()
        click.echo(f"\n== {name}\n")
        results = _measure(f"{part.command} {part.short}".strip() if is_short else part.command, commit)
        _write(root / part.page, name, f"\n\n{results}\n\n")
        write_headlines(root)
        if name == "throughput":
            headlines.draw_chart(read_rows(results), root / headlines.CHART)
        click.echo(f"Wrote {(root / part.page).relative_to(ROOT)} after {time.monotonic() - start_s:.0f} s.")


if __name__ == "__main__":
    main()
