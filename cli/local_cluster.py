"""`make cluster`: runs the three servers of conf/cluster-1.yaml to conf/cluster-3.yaml locally, until Ctrl-C.

It runs the same commands as a user would: `rewinddb serve`, `rewinddb member invite` and `rewinddb serve --join`.
"""

import json
import signal
import subprocess
import sys
import threading
from pathlib import Path
from typing import Final

import click

from rewinddb import conf
from rewinddb.app.server_process import READY
from rewinddb.cli.options import environment_without_login
from rewinddb.conf.settings import load, resolve_data_dir
from rewinddb.model.errors import RewindError
from rewinddb.operating_system.paths import exists

SERVER_COUNT: Final = 3
START_TIMEOUT_S: Final = 90.0
STOP_TIMEOUT_S: Final = 30.0


def _config(number: int) -> Path:
    """The settings of one of the three servers."""
    return Path(conf.__file__).with_name(f"cluster-{number}.yaml")


class LocalServer:
    """A server process whose output is printed with its number as a prefix."""

    def __init__(self, number: int, *flags: str) -> None:
        self.number = number
        self.config = _config(number)
        self._is_ready = False
        self._changed = threading.Event()
        command = [sys.executable, "-m", "rewinddb", "serve", "--config", str(self.config), *flags]
        # A new session keeps Ctrl-C from the servers, so that this program can stop them one at a time.
        self.process: subprocess.Popen[str] = subprocess.Popen(
            command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, start_new_session=True
        )
        self._reader = threading.Thread(target=self._show, daemon=True)
        self._reader.start()

    def _show(self) -> None:
        assert self.process.stdout is not None
        for line in self.process.stdout:
            click.echo(f"{self.number} | {line.rstrip()}")
            if READY.match(line.rstrip()):
                self._is_ready = True
                self._changed.set()
        self._changed.set()

    def wait_until_ready(self) -> None:
        """Returns once drivers can connect. Raises RewindError."""
        self._changed.wait(START_TIMEOUT_S)
        if not self._is_ready:
            raise RewindError(f"Server {self.number} did not start; see its output above.")

    def stop(self) -> None:
        if self.process.poll() is None:
            self.process.send_signal(signal.SIGTERM)
        try:
            self.process.wait(STOP_TIMEOUT_S)
        except subprocess.TimeoutExpired:
            self.process.kill()
        self._reader.join(STOP_TIMEOUT_S)


def is_member(config: Path) -> bool:
    """Whether a server's data directory already belongs to a cluster."""
    identity = resolve_data_dir(load(config).server.data_dir) / "identity.json"
    return exists(identity) and bool(json.loads(identity.read_text("utf-8")).get("is_begun"))


def invite(port: int) -> str:
    """Returns a join token from the server on that driver port. Raises RewindError."""
    command = [sys.executable, "-m", "rewinddb", "member", "invite", "--json", "-c", f"127.0.0.1:{port}"]
    done = subprocess.run(command, env=environment_without_login(), capture_output=True, text=True, check=False)
    if done.returncode:
        raise RewindError(f"Cannot create an invitation: {done.stderr.strip()}")
    return str(json.loads(done.stdout)["token"])


def main() -> None:
    """Starts the servers, waits for Ctrl-C, stops them."""
    servers: list[LocalServer] = []
    stop = threading.Event()
    for signal_number in (signal.SIGINT, signal.SIGTERM):
        signal.signal(signal_number, lambda *_: stop.set())
    try:
        first_port = load(_config(1)).driver.port
        for number in range(1, SERVER_COUNT + 1):
            config = _config(number)
            flags = [] if number == 1 or is_member(config) else ["--join", invite(first_port)]
            servers.append(LocalServer(number, *flags))
            if number == 1 or flags:
                servers[-1].wait_until_ready()
        click.secho(
            f"\nA cluster of {SERVER_COUNT} servers. Drivers may connect to any of them; "
            f"`rewinddb status` shows the cluster; Ctrl-C stops it.\n",
            bold=True,
        )
        stop.wait()
    except RewindError as error:
        click.echo(f"Error: {error}", err=True)
        sys.exit(1)
    finally:
        for server in reversed(servers):
            server.stop()


if __name__ == "__main__":
    main()
