"""`bootstrap.vault`: a server that would found an empty cluster restores the vault's data instead.

The restore runs in a child process (`bootstrap_job`), so that the server answers probes and signals meanwhile and does
not keep the memory. Until the vault was restored or found empty, the server stays unready and tries again.
"""

import asyncio
import os
import shutil
import signal
import subprocess
import sys
from collections.abc import Callable
from contextlib import suppress
from typing import Final

import msgspec

from rewinddb.app.new_cluster.live_cluster import Sighting
from rewinddb.backup.service.declared.bootstrap_access import bootstrap_url
from rewinddb.conf.settings import Settings
from rewinddb.model.backoff import Backoff
from rewinddb.operating_system.paths import exists
from rewinddb.server.host.data_directory import RESTORING_SUFFIX, STAGING, DataDirectory

WORKER_MODULE: Final = "rewinddb.app.new_cluster.bootstrap_job"
INITIAL_BACKOFF_S: Final = 5.0
MAX_BACKOFF_S: Final = 60.0


class BootstrapRequest(msgspec.Struct, frozen=True):
    """The input of the child process."""

    settings: Settings
    staging: str
    sighting: Sighting = Sighting.NONE


class Bootstrapper:
    """Restores into the staging directory of an empty data directory. `DataDirectory.adopt_staged` activates it."""

    def __init__(self, settings: Settings, directory: DataDirectory, say: Callable[[str], None]) -> None:
        """Raises BadSetting."""
        self._url = bootstrap_url(settings.bootstrap)
        self._staging = directory.path / STAGING
        self._request = BootstrapRequest(settings, str(self._staging))
        self._say = say
        self._backoff = Backoff(INITIAL_BACKOFF_S, MAX_BACKOFF_S)
        self._child: subprocess.Popen[bytes] | None = None

    async def attempt(self) -> bool | None:
        """Returns True if data was staged and False if the vault is empty.

        After a failure, backs off and returns None.
        """
        self._say(f"No server has data. Checking for backups in {self._url} ...")
        code = await self.run_child(WORKER_MODULE)
        if code == 0:
            return exists(self._staging)
        if code in tuple(Sighting):
            self._request = msgspec.structs.replace(self._request, sighting=max(self._request.sighting, Sighting(code)))
        else:
            self._say(f"The restore has ended unexpectedly (exit code {code})")
        delay_s = self._backoff.next_delay_s()
        self._say(self._request.sighting.describe_wait(delay_s, "To start with an empty database instead"))
        await asyncio.sleep(delay_s)
        return None

    def close(self) -> None:
        """Kills a running restore and removes any data that was not adopted."""
        if self._child is not None and self._child.poll() is None:
            with suppress(ProcessLookupError):
                os.killpg(self._child.pid, signal.SIGKILL)
            self._child.wait()
        self._discard_staged()

    def _discard_staged(self) -> None:
        for path in (self._staging, self._staging.with_name(STAGING + RESTORING_SUFFIX)):
            with suppress(FileNotFoundError):
                shutil.rmtree(path)

    async def run_child(self, module: str) -> int:
        """Runs a module that stages a data directory, relays its output, and returns its exit code."""
        self._discard_staged()
        pipe = subprocess.PIPE
        child = self._child = subprocess.Popen(
            [sys.executable, "-m", module], stdin=pipe, stdout=pipe, start_new_session=True
        )
        assert child.stdin is not None and child.stdout is not None
        with suppress(BrokenPipeError):  # the exit code reports the failure
            os.write(child.stdin.fileno(), msgspec.json.encode(self._request) + b"\n")
        while line := await asyncio.to_thread(child.stdout.readline):
            self._say(line.decode("utf-8", "replace").rstrip())
        code = await asyncio.to_thread(child.wait)
        child.stdin.close()
        child.stdout.close()
        return code
