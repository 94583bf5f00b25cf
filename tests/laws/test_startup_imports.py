"""A server does not import the features that it loads on first use. One import in another module would undo that."""

import subprocess
import sys

LATE = (
    "prometheus_client",
    "rewinddb.branches.diff.comparison",
    "rewinddb.history.erasure.eraser",
    "rewinddb.history.erasure.runner",
    "rewinddb.history.queries.undo_targets",
    "rewinddb.history.queries.write_search",
    "rewinddb.history.restore.restore_runner",
    "rewinddb.history.time_travel.cache",
    "rewinddb.history.time_travel.rebuild_jobs",
    "rewinddb.history.undo.undo_runner",
    "rewinddb.migration.cutover.steps",
    "rewinddb.migration.replication.replicator",
    "rewinddb.migration.source_jobs.service",
    "rewinddb.migration.upstream.relayed_connection",
    "rewinddb.server.alerts.delivery",
)
PROGRAM = """
import importlib.util, sys
import rewinddb.app.lifecycle, rewinddb.proxy.web.http
print([name for name in sys.argv[1:] if name in sys.modules])
print([name for name in sys.argv[1:] if importlib.util.find_spec(name) is None])
"""


def test_assembly_imports_no_late_feature():
    output = subprocess.run([sys.executable, "-c", PROGRAM, *LATE], capture_output=True, text=True, check=True).stdout
    imported, unknown = output.splitlines()
    assert (imported, unknown) == ("[]", "[]")
