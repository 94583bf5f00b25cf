"""A small private file system for a server, which tests can fill and free.

It is a tmpfs in its own mount namespace, so commands must be prefixed with `inside` to see it. It needs only the
permission to create a namespace, which some containers deny.
"""

import json
import subprocess
import sys
import time
from pathlib import Path

from integration import ROOT
from rewinddb.app.server_process import COMMAND

FREE = "import os, sys; s = os.statvfs(sys.argv[1]); print(s.f_bavail * s.f_frsize)"


class SmallDisk:
    """Mounted at a directory until `close`. The size is in MiB. Its test has the marker `needs("mounts")`."""

    def __init__(self, directory, megabytes):
        directory.mkdir(parents=True)
        self.folder = directory
        script = 'mount -t tmpfs -o size="$1" none "$2" && echo mounted && exec cat'
        self._holder = subprocess.Popen(
            ["unshare", "-rm", "sh", "-c", script, "sh", f"{megabytes}m", str(directory)],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            text=True,
        )
        assert self._holder.stdout.readline() == "mounted\n"
        pid = str(self._holder.pid)
        self.inside = ("nsenter", "-t", pid, "-U", "-m", "--preserve-credentials", f"--wd={ROOT}", "--")
        self.server = (*self.inside, *COMMAND)
        """The command for a server that sees this file system."""

    def run(self, *command):
        """The command, run in the mount namespace."""
        subprocess.run([*self.inside, *command], check=True)

    @property
    def free_bytes(self):
        return json.loads(subprocess.check_output([*self.inside, sys.executable, "-c", FREE, str(self.folder)]))

    def visible(self, path):
        """The path by which this process reaches a file on the disk."""
        return Path(f"/proc/{self._holder.pid}/root{path}")

    def resize(self, size_bytes):
        self.run("mount", "--options-mode", "ignore", "-o", f"remount,size={size_bytes}", str(self.folder))

    def fill(self, leave_bytes=0):
        """Fills the free space, leaving the given number of bytes (rounded to a megabyte)."""
        name = str(self.folder / "ballast")
        size = ["bs=1MB", f"count={(self.free_bytes - leave_bytes) // 1_000_000}"] if leave_bytes else ["bs=64K"]
        command = ["dd", "if=/dev/zero", f"of={name}", "oflag=append", "conv=notrunc", *size]
        # dd fails with ENOSPC when it fills the disk completely.
        subprocess.run([*self.inside, *command], check=bool(leave_bytes), stderr=subprocess.DEVNULL)

    def fill_steadily(self, leave_bytes):
        """Like `fill`, but also takes the space that compactions give back within seconds."""
        while self.free_bytes > leave_bytes + 2_000_000:
            self.fill(leave_bytes)
            time.sleep(3)

    def free(self):
        """Frees the space used by `fill`."""
        self.run("rm", "-f", str(self.folder / "ballast"))

    def close(self):
        self._holder.stdin.close()
        self._holder.wait()
        self._holder.stdout.close()
