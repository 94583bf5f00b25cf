"""Runs a command and prints its duration and CPU time: python .ci/timed.py NAME COMMAND...

Unlike `time`, it also counts the descendants that lose their parent, such as the workers of a killed server.
"""

import ctypes
import os
import resource
import signal
import sys
import time

PR_SET_CHILD_SUBREAPER = 36


def main(name, *command):
    if sys.platform == "linux":
        ctypes.CDLL(None).prctl(PR_SET_CHILD_SUBREAPER, 1, 0, 0, 0)
    started_s = time.monotonic()
    ignored_by_python = (signal.SIGPIPE, signal.SIGXFSZ)
    child, ended = os.posix_spawnp(command[0], command, os.environ, setsigdef=ignored_by_python), None
    while ended != child:
        ended, status = os.wait()
    usage = resource.getrusage(resource.RUSAGE_CHILDREN)
    cpu_s, duration_s = usage.ru_utime + usage.ru_stime, time.monotonic() - started_s
    sys.stdout.write(f"TIME {name}: {duration_s:.0f} s, {cpu_s:.0f} CPU seconds\n")
    return int(status != 0)


if __name__ == "__main__":
    sys.exit(main(*sys.argv[1:]))
