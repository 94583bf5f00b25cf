"""Runs commands beside a server and measures their wall time and CPU time."""

import json
import resource
import subprocess
import sys
import time
from typing import Any, Final, NamedTuple

import click

from benchmarks import closed_loop
from rewinddb.app.server_process import ServerProcess

MB: Final = 1_000_000


class Timing(NamedTuple):
    """Wall time, and the total CPU time of the command, the server and their children."""

    wall_s: float
    cpu_s: float

    def __str__(self) -> str:
        return f"{self.wall_s:.1f} s (CPU: {self.cpu_s:.1f} s)"


def cpu_seconds(server: ServerProcess | None) -> float:
    """Returns the CPU time of the server, its running and ended descendants, and all commands run so far."""
    commands = resource.getrusage(resource.RUSAGE_CHILDREN)
    return commands.ru_utime + commands.ru_stime + (closed_loop.cpu_seconds(server.pid) if server else 0)


def run_timed(server: ServerProcess | None, *command: str) -> tuple[Timing, str]:
    """Runs a command and returns its timing and standard output."""
    start, start_cpu = time.monotonic(), cpu_seconds(server)
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    timing = Timing(time.monotonic() - start, cpu_seconds(server) - start_cpu)
    if done.returncode:
        raise click.ClickException(f"{' '.join(command)} failed:\n{done.stdout}{done.stderr}")
    return timing, done.stdout


def rewinddb(server: ServerProcess, *arguments: str, remote: bool = True) -> tuple[Timing, Any]:
    """Runs a subcommand and returns its timing and JSON output."""
    address = ("-c", f"127.0.0.1:{server.port}") if remote else ()
    timing, text = run_timed(server, sys.executable, "-m", "rewinddb", *arguments, *address, "--json")
    return timing, json.loads(text)
