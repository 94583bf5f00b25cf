"""A disk whose reads can be delayed, paused or failed, for the processes started with it. Needs Linux and `cc`."""

import struct
import subprocess
from pathlib import Path

PAUSED = 0xFFFFFFFF
FAILING = PAUSED - 1


class SlowDisk:
    def __init__(self, directory):
        library, self._file = directory / "slow_disk.so", directory / "latency"
        source = Path(__file__).with_suffix(".c")
        subprocess.run(["cc", "-O2", "-shared", "-fPIC", "-o", library, source, "-ldl"], check=True)
        self._file.write_bytes(struct.pack("I", 0))
        self.environment = {"LD_PRELOAD": str(library), "SLOW_READS_FILE": str(self._file)}

    def set_latency(self, milliseconds):
        self._write(round(milliseconds * 1000))

    def pause(self):
        """Blocks all reads until the next `set_latency`."""
        self._write(PAUSED)

    def fail(self):
        """Fails the reads of rows and log with EIO until the next `set_latency`."""
        self._write(FAILING)

    def _write(self, microseconds):
        with self._file.open("r+b") as file:  # not truncated, because the servers have mapped it
            file.write(struct.pack("I", microseconds))
