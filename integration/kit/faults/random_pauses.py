"""Runs a command, and keeps pausing random descendants of it, as a busy machine would. Needs Linux.

python -m integration.kit.faults.random_pauses SEED COMMAND...
"""

import random
import re
import signal
import subprocess
import sys
import time
from contextlib import suppress
from pathlib import Path

import psutil

MAX_PAUSE_S = 1.5
GAP_S = 0.5
EXEMPT = "pausing_server"  # its tests take a stopped process for a signal


def was_stopped_again(pid):
    """Whether a test has sent its own SIGSTOP during the pause. SIGCONT would discard it."""
    pending = re.search(r"ShdPnd:\s*(\w+)", Path(f"/proc/{pid}/status").read_text())[1]
    return int(pending, 16) >> (signal.SIGSTOP - 1) & 1 and psutil.Process(pid).status() == psutil.STATUS_STOPPED


def pause(process, seconds):
    """Returns whether the process could be paused."""
    with suppress(psutil.NoSuchProcess, FileNotFoundError, ProcessLookupError):
        if process.status() != psutil.STATUS_STOPPED and EXEMPT not in " ".join(process.cmdline()):
            process.suspend()
            try:
                time.sleep(seconds)
            finally:
                if not was_stopped_again(process.pid):
                    process.resume()
            return True
    return False


def main(seed, *command):
    rng, pauses, last = random.Random(seed), 0, None
    with subprocess.Popen(command) as running:
        while running.poll() is None:
            if others := [one for one in psutil.Process(running.pid).children(recursive=True) if one != last]:
                last = rng.choice(others)
                pauses += pause(last, rng.uniform(0, MAX_PAUSE_S))
            time.sleep(GAP_S)
    print(f"Paused processes {pauses} times, for up to {MAX_PAUSE_S} s")  # noqa: T201
    return running.returncode


if __name__ == "__main__":
    sys.exit(main(*sys.argv[1:]))
