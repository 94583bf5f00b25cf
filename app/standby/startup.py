"""The server process of a standby, from its start until it has the data directory of an ordinary server."""

import asyncio
import gc
import signal
from collections.abc import Callable
from contextlib import closing
from functools import partial
from importlib import import_module
from typing import Any, Final

from twisted.internet.protocol import Factory

from rewinddb.app.new_cluster.bootstrap import Bootstrapper
from rewinddb.app.standby.control import read_status
from rewinddb.app.standby.files import StandbyFiles
from rewinddb.app.standby.ports import DriverRefusal, StandbyPages
from rewinddb.conf.settings import Settings
from rewinddb.server.cluster.startup_ports import StartupPorts
from rewinddb.server.host.data_directory import DataDirectory
from rewinddb.server.host.tls import reload_certificates

JOB_MODULE: Final = "rewinddb.app.standby.job"
RESTART_DELAY_S: Final = 5.0


def follow_until_promoted(
    settings: Settings, directory: DataDirectory, loop: asyncio.AbstractEventLoop, say: Callable[[str], None]
) -> None:
    """Raises StartupInterrupted or RewindError."""
    from twisted.internet import reactor

    files, ports = StandbyFiles(directory.path), StartupPorts(settings, loop, reactor, say)
    drivers: Any = Factory()
    drivers.protocol, drivers.noisy = partial(DriverRefusal, reactor), False

    async def supervise() -> None:
        say(f"Standby of {settings.bootstrap.vault}. It serves no queries until `rewinddb standby promote`")
        while code := await ports.deferred(bootstrapper.run_child(JOB_MODULE)):
            say(f"The process that follows the vault ended (exit code {code}), and restarts in {RESTART_DELAY_S:.0f} s")
            await ports.sleep(RESTART_DELAY_S)

    with closing(Bootstrapper(settings, directory, say)) as bootstrapper:
        files.create()
        import_module("rewinddb.app.lifecycle")  # most of a server's startup time, which the promotion then saves
        gc.freeze()
        gc.enable()
        loop.add_signal_handler(signal.SIGHUP, reload_certificates)
        ports.run(supervise(), driver_factory=drivers, pages=partial(StandbyPages, partial(read_status, files)))
        directory.adopt_staged()
