"""Runs a server as a subprocess, for the demo, benchmarks and integration tests.

The constructor returns only after the ready line, or that of a standby, and kills a server that fails to start.
"""

import os
import re
import signal
import subprocess
import sys
import threading
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path
from typing import Any, Final

from rewinddb.model.errors import RewindError

DEADLINE_S: Final = 180.0  # for startup or shutdown, which take seconds unless the machine is busy
COMMAND: Final = [sys.executable, "-m", "rewinddb"]
"""The default command."""

DRIVER_PORT = re.compile(r"Listening for client driver connections on port (\d+)$")
READY = re.compile(r'Server ready, ".*" [0-9a-f-]{36}$')  # the last line of startup
STANDBY: Final = "Standby of "


class StartupFailed(RewindError):
    """The server exited or timed out during startup. The message includes its output."""


class ServerProcess:
    """`rewinddb serve` on free ports. As a context manager, it kills the server on exit.

    `limit` is called in the child before exec, to set resource limits.
    """

    def __init__(
        self,
        data_dir: Path,
        *flags: str,
        deadline_s: float = DEADLINE_S,
        limit: Callable[[], None] | None = None,
        command: Sequence[str] = COMMAND,
        cwd: Path | None = None,
        environment: Mapping[str, str] = os.environ,
    ) -> None:
        self.data_dir = data_dir
        self.environment = dict(environment)
        self.lines: list[str] = []
        self.port = 0
        self._is_standby = False
        self._has_output_ended = False
        self._changed = threading.Condition()
        self._process = subprocess.Popen(
            [*command, "serve", "--data-dir", str(data_dir), *FREE_PORTS, *flags],
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            cwd=cwd,
            env={**environment, "PYTHONUNBUFFERED": "1"},
            preexec_fn=limit,
        )
        self._reader = threading.Thread(target=self._read, name="server output", daemon=True)
        self._reader.start()
        self._wait_until_ready(deadline_s)

    @property
    def pid(self) -> int:
        return self._process.pid

    @property
    def output(self) -> str:
        """All that the server has printed so far."""
        return "\n".join(self.lines)

    @property
    def is_running(self) -> bool:
        return self._process.poll() is None

    def connect(self, **options: Any) -> Any:
        """Opens a connection with the official driver."""
        from rethinkdb import r

        return r.connect(host="127.0.0.1", port=self.port, **options)

    def kill(self) -> None:
        """Sends SIGKILL and waits for the process to exit."""
        if self.is_running:
            self._process.kill()
        self._process.wait()

    def stop(self, how: signal.Signals = signal.SIGTERM, deadline_s: float = DEADLINE_S) -> int:
        """Stops the server; returns its exit code."""
        if self.is_running:
            self._process.send_signal(how)
        return self.wait(deadline_s)

    def wait(self, deadline_s: float = DEADLINE_S) -> int:
        """Waits for the process to exit and returns its exit code."""
        code = self._process.wait(deadline_s)
        self._reader.join(deadline_s)
        return code

    def __enter__(self) -> ServerProcess:
        return self

    def __exit__(self, *exception: object) -> None:
        self.kill()

    def _read(self) -> None:
        assert self._process.stdout is not None
        port = 0
        for line in self._process.stdout:
            with self._changed:
                self.lines.append(line.rstrip("\n"))
                if found := DRIVER_PORT.match(self.lines[-1]):
                    port = int(found[1])
                elif READY.match(self.lines[-1]):
                    self.port = port
                self._is_standby |= line.startswith(STANDBY)
                self._changed.notify_all()
        with self._changed:
            self._has_output_ended = True
            self._changed.notify_all()

    def _wait_until_ready(self, deadline_s: float) -> None:
        with self._changed:
            self._changed.wait_for(
                lambda: self.port or self._is_standby or self._has_output_ended or not self.is_running, deadline_s
            )
        if not self.is_running:
            self._reader.join(5)  # the ready line may still be in the pipe
        if not self.port and not self._is_standby:
            self.kill()
            self._reader.join(5)
            raise StartupFailed(f"The server did not start; it printed:\n{self.output}")


FREE_PORTS = ("--driver-port", "0", "--cluster-port", "0", "--http-port", "0")
