"""Separate clocks for a test's servers and their child processes (`own_clock.c`).

Only the clocks are changed, as on a machine whose clock is wrong.
"""

import atexit
import functools
import os
import shutil
import struct
import subprocess
import tempfile
import time
from pathlib import Path

from rewinddb.app.server_process import ServerProcess

SOURCE = Path(__file__).with_suffix(".c")


@functools.cache
def _library():
    """One for all clocks, so that their servers can be forked from one template."""
    library = Path(tempfile.mkdtemp(), "own_clock.so")
    atexit.register(shutil.rmtree, library.parent)
    subprocess.run(["cc", "-O2", "-Wall", "-shared", "-fPIC", "-o", library, SOURCE], check=True)
    return library


class OwnClock:
    """The clocks of one machine. Their offsets are stored in `folder`."""

    def __init__(self, folder, ahead_s=0.0):
        self._file = folder / f"clock-{time.monotonic_ns()}"
        self._file.write_bytes(struct.pack("dd", ahead_s, 0.0))
        self.environment = {**os.environ, "LD_PRELOAD": str(_library()), "OWN_CLOCK": str(self._file)}

    def set(self, ahead_s, uptime_s=0.0):
        """Sets the offsets of the system clock and of the uptime from this machine's."""
        with self._file.open("r+b") as file:
            file.write(struct.pack("dd", ahead_s, uptime_s))

    def server(self, folder, *flags, **options):
        """Starts a server that uses these clocks."""
        return ServerProcess(folder, *flags, environment=self.environment, **options)
