"""Converts RethinkDB's data directory in a child process, while this one answers probes and refuses drivers."""

import asyncio
import os
import signal
import subprocess
import sys
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from functools import partial
from pathlib import Path
from typing import Any, Final

import msgspec
from twisted.internet.protocol import Factory

from rewinddb.app.conversion.job import Message
from rewinddb.app.standby.ports import DriverRefusal
from rewinddb.conf.settings import Settings
from rewinddb.model.errors import RewindError
from rewinddb.proxy.web.probes import ProbesOnly
from rewinddb.server.cluster.startup_ports import StartupInterrupted, StartupPorts
from rewinddb.server.host.event_loop import install_reactor

JOB_MODULE: Final = "rewinddb.app.conversion.job"
CONVERTING: Final = "The server is converting RethinkDB's data directory. It serves queries when that is done."


class ConversionPages(ProbesOnly):
    """RethinkDB has no probes, so its deployments check `/`. A failure there would restart the conversion forever."""

    def render(self, request: Any) -> bytes:
        if request.path.removeprefix(self._path) not in (b"", b"/") or request.method not in (b"GET", b"HEAD"):
            return super().render(request)
        request.setHeader("content-type", "text/plain; charset=utf-8")
        request.setHeader("cache-control", "no-store")
        return f"{CONVERTING}\n".encode()


def convert_at_startup(settings: Settings, directory: Path, say: Callable[[str], None]) -> None:
    """Raises RewindError, or SystemExit after SIGTERM or SIGINT."""
    loop = install_reactor()
    from twisted.internet import reactor

    ports = StartupPorts(settings, loop, reactor, say)
    drivers: Any = Factory()
    drivers.protocol, drivers.noisy = partial(DriverRefusal, reactor, CONVERTING), False

    async def convert(cleanup: ExitStack) -> None:
        probes = f", and probes are answered on port {ports.numbers['http']}" if settings.http.enabled else ""
        child = cleanup.enter_context(_job(directory, settings))
        say(f"Until that is done, drivers are refused on port {ports.numbers['driver']}{probes}")
        await ports.deferred(_relay(child, directory, say))

    unless = ", unless bootstrap.vault has backups" if settings.bootstrap.vault else ""
    say(f"{directory} is a RethinkDB data directory, which is converted once{unless}")
    try:
        with ExitStack() as cleanup:  # a cancelled task may never run again
            ports.run(convert(cleanup), driver_factory=drivers, pages=ConversionPages, announce=False)
    except StartupInterrupted:
        say("Server got a signal during the conversion, which the next start repeats; shutting down...")
        sys.exit(0)


@contextmanager
def _job(directory: Path, settings: Settings) -> Iterator[subprocess.Popen[bytes]]:
    """Starts the child process, and kills it with its workers unless it has ended with the block."""
    command, pipe = [sys.executable, "-m", JOB_MODULE, str(directory)], subprocess.PIPE
    with subprocess.Popen(command, stdin=pipe, stdout=pipe, start_new_session=True) as child:
        try:
            assert child.stdin is not None
            with suppress(BrokenPipeError):  # the exit code reports the failure
                os.write(child.stdin.fileno(), msgspec.json.encode((settings.bootstrap, settings.backup)) + b"\n")
            yield child
        finally:
            if child.poll() is None:
                with suppress(ProcessLookupError):
                    os.killpg(child.pid, signal.SIGKILL)


async def _relay(child: subprocess.Popen[bytes], directory: Path, say: Callable[[str], None]) -> None:
    assert child.stdout is not None
    while (line := await asyncio.to_thread(child.stdout.readline)).endswith(b"\n"):
        message = msgspec.json.decode(line, type=Message)
        if message.is_error:
            raise RewindError(message.text, message.hint)
        say(message.text)
    if code := await asyncio.to_thread(child.wait):
        raise RewindError(
            f"The process that converts {directory} has ended unexpectedly (exit code {code}).",
            "RethinkDB's files are unchanged. Check the machine's memory, and start the server again.",
        )
