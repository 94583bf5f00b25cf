"""Separate clocks for a test's servers and their child processes (`own_clock.c`).

Only the clocks are changed, as on a machine whose clock is wrong.
"""

import os
import struct
import subprocess
import time
from pathlib import Path

from rewinddb.app.server_process import ServerProcess

SOURCE = Path(__file__).with_suffix(".c")


class OwnClock:
    """The clocks of one machine. The preloaded library and its offset file are stored in `folder`."""

    def __init__(self, folder, ahead_s=0.0):
        library = folder / "own_clock.so"
        if not library.exists():
            subprocess.run(["cc", "-O2", "-Wall", "-shared", "-fPIC", "-o", library, SOURCE], check=True)
        self._file = folder / f"clock-{time.monotonic_ns()}"
        self._file.write_bytes(struct.pack("dd", ahead_s, 0.0))
        self.environment = {**os.environ, "LD_PRELOAD": str(library), "OWN_CLOCK": str(self._file)}

    def set(self, ahead_s, uptime_s=0.0):
        """Sets the offsets of the system clock and of the uptime from this machine's."""
        with self._file.open("r+b") as file:
            file.write(struct.pack("dd", ahead_s, uptime_s))

    def server(self, folder, *flags, **options):
        """Starts a server that uses these clocks."""
        return ServerProcess(folder, *flags, environment=self.environment, **options)
