"""How a job that a starting server has spawned gets its request, and ends with that server."""

import os
import signal
import sys
import threading


def request_of_parent() -> bytes:
    """Returns the line that the parent sends, and from then on ends this process group when the parent exits.

    The process must lead its own group. It also ends if the parent was stopped before it had sent the whole line.
    """
    line = sys.stdin.buffer.readline()
    if not line.endswith(b"\n"):
        sys.exit(1)
    threading.Thread(target=_exit_with_parent, daemon=True).start()
    return line


def _exit_with_parent() -> None:
    os.read(0, 1)
    os.killpg(0, signal.SIGKILL)  # includes the worker processes
