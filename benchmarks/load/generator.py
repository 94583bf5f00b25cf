"""Compiles and runs the C programs. A run with an error or an unexpected response has no result."""

import struct
import subprocess
import tempfile
from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from functools import cache
from pathlib import Path
from typing import Final

import click
import msgspec

from benchmarks import app_user
from benchmarks.scale.serving import Endpoint

C_FLAGS: Final = ("-O2", "-D_GNU_SOURCE", "-Wall", "-Wno-format-truncation")
STAMP: Final = "@" * 16
"""In a query, this is replaced by 16 new hexadecimal digits each time the query is sent."""


class Result(msgspec.Struct):
    """`units` is what the rate counts: queries, unless the workload sets another number."""

    units: int
    wall_s: float
    server_cpu_s: float
    client_cpu_s: float = 0.0
    p99_us: float = 0.0
    rows: int = 0

    @property
    def rate(self) -> float:
        return self.units / self.wall_s

    @property
    def cpu_us(self) -> float:
        return self.server_cpu_s / self.units * 1e6

    def times(self, units_per_query: int) -> Result:
        return msgspec.structs.replace(self, units=self.units * units_per_query)


@cache
def _scratch() -> tempfile.TemporaryDirectory[str]:
    """Is removed when the process exits."""
    return tempfile.TemporaryDirectory(prefix="load-")


@cache
def _compile(name: str) -> str:
    """A name that ends with `-tls` is that of the same program with TLS, which needs OpenSSL's headers."""
    program, source = f"{_scratch().name}/{name}", Path(__file__).with_name(f"{name.removesuffix('-tls')}.c")
    tls_flags = ("-DWITH_TLS", "-lssl", "-lcrypto") if name.endswith("-tls") else ()
    try:
        subprocess.run(["cc", *C_FLAGS, "-o", program, source, "-lm", *tls_flags], check=True)
    except (OSError, subprocess.CalledProcessError) as error:
        raise click.ClickException(f"Cannot compile the load generator: {error}") from error
    return program


def frames(bodies: Iterable[bytes]) -> str:
    """Stores encoded queries for the programs, and returns the file's path."""
    with tempfile.NamedTemporaryFile(dir=_scratch().name, delete=False) as file:
        file.writelines(struct.pack("<I", len(body)) + body for body in bodies)
    return file.name


def expecting(path: str, field: str, value: object, weight: int = 1) -> str:
    """An argument of `replay`: queries whose responses must have `"field":value`, and their share of a mix."""
    return f"{path}:{weight}:{field}={value}"


def _command(program: str, server: Endpoint, files: Iterable[str], options: dict[str, object]) -> list[str]:
    login = {"port": server.port, "server_pid": server.pid, "user": app_user.USER, "password": app_user.PASSWORD}
    flags = {f"--{name.replace('_', '-')}": value for name, value in (login | options).items()}
    return [_compile(program), *(flag if value is True else f"{flag}={value}" for flag, value in flags.items()), *files]


def generate(program: str, server: Endpoint, *files: str, **options: object) -> Result:
    """Runs `replay` or `feed`, whose sources list the options."""
    done = subprocess.run(_command(program, server, files, options), capture_output=True, check=False)
    if done.returncode:
        reason = done.stderr.decode(errors="replace") or f"exit status {done.returncode}"
        raise click.ClickException(f"{program} failed on port {server.port}: {reason}")
    return msgspec.json.decode(done.stdout, type=Result)


@contextmanager
def background_load(server: Endpoint, *files: str, **options: object) -> Iterator[None]:
    command = _command("replay", server, files, {"seconds": 3600, **options})
    with subprocess.Popen(command, stdout=subprocess.DEVNULL) as process:
        try:
            yield
        finally:
            process.terminate()
    if process.returncode:
        raise click.ClickException(f"The background load failed on port {server.port}.")
