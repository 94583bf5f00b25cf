"""Runs a server that stops itself with SIGSTOP after a chosen log entry of a job, before anything reacts to that entry.

    python -m integration.pausing_server ORDER serve ...

The file ORDER holds [table, job ID, n]. Entry 0 is the one that inserts the job. The server stops after entry n or the
job's last one, and first renames the file to `last` or `earlier` to say which.
"""

import json
import os
import signal
import sys
from pathlib import Path

from rewinddb.app import daemon
from rewinddb.cli.main import main


def pause_as_ordered(order):
    from rewinddb.app.assembly import Assembly

    applied, inserted_at = Assembly._applied, {}

    def pause_after(server, log_index):
        if order.exists():
            table, job_id, entry = json.loads(order.read_text())
            job = server.machine.catalog.documents(table).get(job_id)
            if job is not None and (log_index >= inserted_at.setdefault(job_id, log_index) + entry or job["finished"]):
                order.rename(order.with_name("last" if job["finished"] else "earlier"))
                os.kill(os.getpid(), signal.SIGSTOP)
        applied(server, log_index)

    Assembly._applied = pause_after


if __name__ == "__main__":
    order, install = Path(sys.argv.pop(1)), daemon.install_reactor

    def install_and_alter():
        loop = install()
        pause_as_ordered(order)  # must follow, since it imports the reactor
        return loop

    daemon.install_reactor = install_and_alter
    main()
