"""Entry point of the worker processes that do a server's heavy work. `server/jobs/messages` describes the protocol.

Without arguments, the process runs the job on its standard input. With the file descriptor of a control socket, it is
the fork server, which forks one worker per job. A job's module is imported only when it is needed.
"""

import errno
import gc
import json
import os
import shutil
import signal
import socket
import subprocess
import sys
import threading
import traceback
from collections.abc import Callable
from importlib import import_module
from queue import SimpleQueue
from typing import Any, Final

from rewinddb.model.errors import RewindError
from rewinddb.operating_system.fast_imports import gc_paused_for_imports
from rewinddb.server.host.heap import release_free_memory_regularly
from rewinddb.server.jobs.activity import report_activity_regularly
from rewinddb.server.jobs.fork_server import ForkServer
from rewinddb.server.jobs.messages import Done, Failed, encode_line, from_wire
from rewinddb.server.jobs.pipe import Handler, run_handler
from rewinddb.wal.files import NO_SPACE

EXIT_ORPHANED: Final = 3  # exit code when standard input closes

NICENESS: Final = 10
INTERACTIVE_NICENESS: Final = 4  # for interactive jobs that a user waits for
LOW_LATENCY_NICENESS: Final = 1  # for light, latency-sensitive jobs

HANDLERS: Final = {
    "backup.vaults.archiving.archive_job": ("ship",),
    "backup.vault_jobs": (
        "capture", "look", "find_deleted", "probe", "confirm_image", "check_access", "expire", "delete", "hold",
        "verify", "drill", "synthesise", "consolidate", "sync",
    ),
    "backup.service.declared.vault_jobs": ("find_other_owner", "try_bootstrap"),
    "backup.service.succession.vault_jobs": (
        "read_fencing_claim", "list_relatives", "inspect_family", "write_claims", "store_claim",
    ),
    "history.queries.restore_jobs": ("read_tables", "find_versions", "diff_targets"),
    "history.queries.unselected_writes": ("count_older_writes",),
    "history.queries.row_histories": ("read_row_histories",),
    "history.queries.activity": ("find_activity",),
    "history.queries.write_search": ("find_writes",),
    "backup.recovery.restore.index_jobs": ("write_index_files",),
    "backup.service.checkpoints.key_filters": ("update_filters",),
    "history.time_travel.rebuild_jobs": ("read_catalog", "find_rows", "rebuild_table", "rebuild_all"),
    "history.time_travel.log_jobs": ("copy_log",),
    "history.erasure.past_tables": ("find_tables",),
    "history.erasure.key_versions": ("find_keys", "count_versions"),
    "history.erasure.vault_jobs": ("store_erasures", "purge_vault", "find_other_clusters"),
    "migration.replication.worker.main": ("follow",),
    "migration.cutover.worker.reverse_replication": ("write_back",),
    "migration.source_jobs.worker.restore": ("judge_replicas", "restore_to_source"),
    "migration.source_jobs.worker.undo": ("undo_at_source",),
    "migration.source_jobs.worker.deletion": ("delete_at_source",),
    "branches.prepare.job": ("prepare_branch",),
    "branches.diff.job": ("diff_branches",),
    "server.integrity.check": ("check_storage",),
}  # fmt: skip
"""The handlers in each module. A handler is named after the tag of its request."""
JOBS: Final = {tag: f"rewinddb.{module}" for module, tags in HANDLERS.items() for tag in tags}

LOG_SEARCHES: Final = ("update_filters", "find_writes", "find_activity", "read_row_histories", "count_older_writes")
LOW_LATENCY_JOBS: Final = (
    "ship", "find_other_owner", "try_bootstrap", "probe", "read_fencing_claim", "inspect_family", "write_claims",
    "follow", "write_back",
    "read_row_histories", "count_older_writes", "undo_at_source",  # bad rows stay visible until they are undone
)  # fmt: skip
INTERACTIVE_JOBS: Final = (
    "delete_at_source", "judge_replicas", "restore_to_source", "read_tables", "write_index_files", "find_versions",
    "diff_targets", "copy_log", "find_rows", "read_catalog", "rebuild_table", "rebuild_all", "prepare_branch",
    "diff_branches", "find_tables", "find_activity", "find_writes",
)  # fmt: skip
NICENESS_OF: Final = dict.fromkeys(LOW_LATENCY_JOBS, LOW_LATENCY_NICENESS)
NICENESS_OF.update(dict.fromkeys(INTERACTIVE_JOBS, INTERACTIVE_NICENESS))

LAZY_IMPORTS: Final = {
    "rebuild_table": ("rewinddb.backup.recovery.restore.index_build",),
    "rebuild_all": ("rewinddb.backup.recovery.restore.index_build",),
    "look": ("fsspec.core", "cryptography.hazmat.primitives.poly1305"),
}
"""Modules that jobs import on first use. The fork server imports them, so that each worker need not do so again.

Every vault is listed (`look`) when it is added and when the server starts, so that entry serves all jobs on vaults.
"""


def load_handler(kind: str) -> Handler:
    if kind not in JOBS:
        raise RewindError(f"There is no job {kind!r}.")
    with gc_paused_for_imports():
        module = import_module(JOBS[kind])
    handler: Handler = getattr(module, kind)
    return handler


def run_job(request: dict[str, Any], send: Callable[[object], None], commands: SimpleQueue[Any]) -> int:
    """Runs a request, sends its outcome, and returns the exit code. For the arguments, see `WorkerPipe`."""
    try:
        send(Done(run_handler(load_handler(str(request.get("job"))), request, send, commands)))
    except RewindError as error:
        send(from_wire(error.as_plain(), Failed))
    except Exception as error:  # damaged data can cause any exception
        is_disk_full = isinstance(error, OSError) and error.errno in NO_SPACE  # neither a bug nor damage
        if not is_disk_full and not (isinstance(error, OSError) and error.errno == errno.EIO):
            traceback.print_exc()
        send(Failed(f"{type(error).__name__}: {error}", kind=RewindError.__name__, is_of_source=not is_disk_full))
    else:
        return 0
    return 1


def _run_job_on_stdio() -> int:
    lock = threading.Lock()
    commands: SimpleQueue[Any] = SimpleQueue()

    def send(message: object) -> None:
        line = encode_line(message)
        with lock:
            sys.stdout.buffer.write(line)
            sys.stdout.buffer.flush()

    def receive() -> None:
        for line in sys.stdin.buffer:
            commands.put(json.loads(line))
        os._exit(EXIT_ORPHANED)

    request = json.loads(sys.stdin.buffer.readline() or b"{}")
    threading.Thread(target=receive, name="commands", daemon=True).start()
    report_activity_regularly(send)
    _lower_priority(NICENESS_OF.get(request.get("job"), NICENESS))
    if request.get("job") in LOG_SEARCHES:
        gc.set_threshold(100_000)  # they keep many small objects, none of them in cycles
    return run_job(request, send, commands)


def _preload(kind: str) -> None:
    tag, _, scheme = kind.partition(" ")
    load_handler(tag)
    with gc_paused_for_imports():
        for module in LAZY_IMPORTS.get(tag, ()):
            import_module(module)
        if scheme:
            from rewinddb.backup.stores.factory import import_client

            try:
                import_client(f"{scheme}://")
            except Exception as error:  # the job repeats the import, and reports its error to the user
                sys.stderr.write(f"The client of {scheme}:// vaults cannot be imported: {error!r}\n")


def _lower_priority(niceness: int) -> None:
    """Lowers this process's CPU and I/O priority below the server's."""
    os.nice(niceness)
    if niceness == NICENESS and hasattr(os, "SCHED_BATCH"):  # so that a wakeup does not preempt a query
        os.sched_setscheduler(0, os.SCHED_BATCH, os.sched_param(0))
    ionice = shutil.which("ionice")
    if ionice:
        subprocess.run([ionice, "-c", "2", "-n", "7", "-p", str(os.getpid())], check=False, capture_output=True)


if __name__ == "__main__":
    for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
        signal.signal(number, signal.SIG_IGN)  # sent to the whole process group or unit; the server stops its workers
    code = 0
    if len(sys.argv) > 1:
        ForkServer(socket.socket(fileno=int(sys.argv[1])), _preload, _run_job_on_stdio).serve()
    else:
        release_free_memory_regularly()
        code = _run_job_on_stdio()
    os._exit(code)  # the stdin reader thread would block a normal exit
