"""Entry point of the child processes that run backup jobs, so that the server never blocks on them.

The protocol is JSON lines. The job is the first line of standard input, never an argument, because command lines are
public. Progress and the result go to standard output. The process exits when standard input closes, so it does not
outlive the server.

    in    {"job": "capture", ...}
    out   {"event": "progress", "what": ..., "rows": ..., "bytes": ...}
          {"event": "done", "result": {...}}
    or    {"event": "failed", ...} with the fields of `RewindError.as_plain`
"""

from __future__ import annotations

import os
import shutil
import signal
import subprocess
import sys
import traceback
from collections.abc import Callable, Mapping
from importlib import import_module
from typing import Any, Final

from rewinddb.model.errors import RewindError
from rewinddb.server.jobs.pipe import ServerPipe

NICENESS: Final = 10
INTERACTIVE_NICENESS: Final = 4  # for interactive jobs that a user waits for
LOW_LATENCY_NICENESS: Final = 1  # for light, latency-sensitive jobs

JOBS: Final = {
    "ship": "rewinddb.backup.vaults.archive_job",
    "capture": "rewinddb.backup.vault_jobs",
    "look": "rewinddb.backup.vault_jobs",
    "see": "rewinddb.backup.vault_jobs",
    "expire": "rewinddb.backup.vault_jobs",
    "delete": "rewinddb.backup.vault_jobs",
    "hold": "rewinddb.backup.vault_jobs",
    "release": "rewinddb.backup.vault_jobs",
    "verify": "rewinddb.backup.vault_jobs",
    "drill": "rewinddb.backup.vault_jobs",
    "synthesise": "rewinddb.backup.vault_jobs",
    "sync": "rewinddb.backup.vault_jobs",
    "bring_back": "rewinddb.backup.recovery.restore_jobs",
    "find_versions": "rewinddb.backup.recovery.restore_jobs",
    "compare_moments": "rewinddb.backup.recovery.restore_jobs",
    "read_changes": "rewinddb.backup.recovery.row_histories",
    "survey_moment": "rewinddb.backup.recovery.past_jobs",
    "find_activity": "rewinddb.backup.recovery.activity",
    "find_writes": "rewinddb.backup.recovery.write_search",
    "follow": "rewinddb.migration.replication.worker.main",
    "write_back": "rewinddb.migration.cutover.worker.reverse_replication",
    "open_table": "rewinddb.backup.service.time_travel.rebuild_jobs",  # in server/, since it builds indexes
    "rebuild_moment": "rewinddb.backup.service.time_travel.rebuild_jobs",
    "prepare_branch": "rewinddb.branches.prepare.job",
}


NICENESS_OF: Final = {
    "ship": LOW_LATENCY_NICENESS,
    "follow": LOW_LATENCY_NICENESS,
    "write_back": LOW_LATENCY_NICENESS,
    "read_changes": LOW_LATENCY_NICENESS,  # bad rows stay visible until they are undone
    "bring_back": INTERACTIVE_NICENESS,
    "find_versions": INTERACTIVE_NICENESS,
    "compare_moments": INTERACTIVE_NICENESS,
    "survey_moment": INTERACTIVE_NICENESS,
    "open_table": INTERACTIVE_NICENESS,
    "rebuild_moment": INTERACTIVE_NICENESS,
    "prepare_branch": INTERACTIVE_NICENESS,
    "find_activity": INTERACTIVE_NICENESS,
    "find_writes": INTERACTIVE_NICENESS,
}


Job = Callable[[Mapping[str, Any], ServerPipe], dict[str, Any]]


def main() -> int:
    """Runs the job on standard input and returns the exit code, 0 on success."""
    for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
        signal.signal(number, signal.SIG_IGN)  # sent to the whole process group or unit; the server stops its children
    pipe = ServerPipe()
    kind = str(pipe.job.get("job"))
    _lower_priority(NICENESS_OF.get(kind, NICENESS))
    try:
        if kind not in JOBS:
            raise RewindError(f"There is no job {kind!r}.")
        work: Job = getattr(import_module(JOBS[kind]), kind)
        result = work(pipe.job, pipe)
    except RewindError as error:
        pipe.send_event("failed", **error.as_plain())
        return 1
    except Exception as error:  # damaged data can cause any exception
        traceback.print_exc()
        pipe.send_event(
            "failed", **{**RewindError(f"{type(error).__name__}: {error}").as_plain(), "is_of_source": True}
        )
        return 1
    pipe.send_event("done", result=result)
    return 0


def _lower_priority(niceness: int) -> None:
    """Lowers this process's CPU and I/O priority below the server's."""
    os.nice(niceness)
    if niceness == NICENESS and hasattr(os, "SCHED_BATCH"):  # so that a wakeup does not preempt a query
        os.sched_setscheduler(0, os.SCHED_BATCH, os.sched_param(0))
    ionice = shutil.which("ionice")
    if ionice:
        subprocess.run([ionice, "-c", "2", "-n", "7", "-p", str(os.getpid())], check=False, capture_output=True)


if __name__ == "__main__":
    code = main()
    sys.stdout.flush()
    os._exit(code)  # the stdin reader thread would block a normal exit
