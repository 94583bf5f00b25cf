"""The process from which the server forks the children of short jobs: `fork_server` applied to `worker`.

Its only argument is the file descriptor of the control socket.
"""

from __future__ import annotations

import os
import signal
import socket
import sys
from importlib import import_module
from typing import Final

from rewinddb.app import worker
from rewinddb.server.jobs.fork_server import ForkServer

FORKED_JOBS: Final = tuple(kind for kind in worker.JOBS if kind not in ("ship", "follow", "write_back"))
"""The other jobs run for as long as the server does, and would keep this process in memory."""

LATE_IMPORTS: Final = {
    "open_table": ("rewinddb.backup.service.time_travel.indexes",),
    "rebuild_moment": ("rewinddb.backup.service.time_travel.indexes",),
    "look": ("fsspec.core", "fsspec.implementations.chained", "cryptography.hazmat.primitives.poly1305"),
}
"""Modules that jobs import on first use. Without this, every child would import them again.

Every vault is listed (`look`) when it is added and when the server starts, so its entry serves all jobs on vaults.
"""


def preload(selector: int) -> None:
    """Imports the modules of the job at that position in FORKED_JOBS."""
    kind = FORKED_JOBS[selector]
    for module in (worker.JOBS[kind], *LATE_IMPORTS.get(kind, ())):
        import_module(module)


if __name__ == "__main__":
    for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
        signal.signal(number, signal.SIG_IGN)  # sent to the whole process group; the server stops this process
    ForkServer(socket.socket(fileno=int(sys.argv[1])), preload, worker.main).serve()
    os._exit(0)
