"""A disk whose syncs can be delayed or hung, for the processes started with it. Needs Linux and `cc`."""

import struct
import subprocess
from pathlib import Path

HANGING = 0xFFFFFFFF
STATE = struct.Struct("II1024s")


class SlowSyncs:
    def __init__(self, directory, name):
        library, self._file = directory / "slow_syncs.so", directory / f"{name}.syncs"
        if not library.exists():
            source = Path(__file__).with_suffix(".c")
            subprocess.run(["cc", "-O2", "-shared", "-fPIC", "-o", library, source, "-ldl", "-lpthread"], check=True)
        self._file.write_bytes(bytes(STATE.size))
        self.environment = {"LD_PRELOAD": str(library), "SLOW_SYNCS_FILE": str(self._file)}

    def delay(self, prefix, seconds):
        """Delays the syncs of the files whose paths begin with `prefix`."""
        self._write(prefix, round(seconds * 1e6))

    def hang(self, prefix, blocks_writes=False):
        self._write(prefix, HANGING, blocks_writes)

    def heal(self):
        self._write("", 0)

    def _write(self, prefix, microseconds, blocks_writes=False):
        with self._file.open("r+b") as file:  # not truncated, because the servers have mapped it
            file.write(STATE.pack(microseconds, blocks_writes, str(prefix).encode()))
