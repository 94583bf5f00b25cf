"""Not a patch: runs `bootstrap_job` as an imported module, because patches do not reach a main module."""

import os
import sys

from rewinddb.app.new_cluster import bootstrap_job

if __name__ == "__main__":
    bootstrap_job.QUIET_S = float(os.environ.get("BOOTSTRAP_QUIET_S", bootstrap_job.QUIET_S))
    sys.exit(bootstrap_job.main())
