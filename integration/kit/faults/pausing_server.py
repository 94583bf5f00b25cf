"""Runs a server that stops itself with SIGSTOP after a chosen log entry of a job, before anything reacts to that entry.

    python -m integration.kit.faults.pausing_server ORDER serve ...

The file ORDER holds [table, job ID, n]. Entry 0 is the one that inserts the job. The server stops after entry n or the
job's last one, and first renames the file to `last` or `earlier` to say which.

If n is "effect", it stops after the entry that reports success. If it is "vault", it stops once
the job's base backup is complete, before the job records that. "unreported" also loses the worker's result, as if
the worker were still running until it is killed.
"""

import json
import os
import signal
import sys
from pathlib import Path

from twisted.python.failure import Failure

from rewinddb.app import daemon
from rewinddb.cli.main import main


def pause_as_ordered(order):
    from rewinddb.app.assembly import Assembly
    from rewinddb.backup.service.images.local_capture import VaultCapture

    applied, on_captured, inserted_at = Assembly._applied, VaultCapture._on_captured, {}

    def pause(name):
        order.rename(order.with_name(name))
        os.kill(os.getpid(), signal.SIGSTOP)

    def pause_after(server, log_index):
        if order.exists():
            table, job_id, entry = json.loads(order.read_text())
            job = server.machine.catalog.documents(table).get(job_id)
            if job is not None and entry not in ("vault", "unreported"):
                first = inserted_at.setdefault(job_id, log_index)
                is_due = job["state"] == "successful" if entry == "effect" else log_index >= first + entry
                if is_due or job["finished"]:
                    pause("last" if job["finished"] else "earlier")
        applied(server, log_index)

    def pause_before_outcome(capture, captured):
        entry = json.loads(order.read_text())[2] if order.exists() else None
        if entry in ("vault", "unreported"):
            pause("earlier")
        if entry == "unreported":
            capture.worker.kill = lambda reason: capture._on_failed(Failure(RuntimeError(reason)))
        else:
            on_captured(capture, captured)

    Assembly._applied, VaultCapture._on_captured = pause_after, pause_before_outcome


if __name__ == "__main__":
    order, install = Path(sys.argv.pop(1)), daemon.install_reactor

    def install_and_alter():
        loop = install()
        pause_as_ordered(order)  # must follow, since it imports the reactor
        return loop

    daemon.install_reactor = install_and_alter
    main()
