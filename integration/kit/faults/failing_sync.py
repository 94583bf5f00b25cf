"""Runs `rewinddb`, but every WAL sync fails once the trigger file exists.

python -m integration.kit.faults.failing_sync TRIGGER serve ...
"""

import errno
import os
import sys
from pathlib import Path

from rewinddb.wal.async_sync import AioSyncer
from rewinddb.wal.files import OsFiles


def fail_when(trigger):
    sync, on_result = OsFiles.datasync, AioSyncer._on_result

    def datasync(self, handle):
        if trigger.exists():
            raise OSError(errno.EIO, os.strerror(errno.EIO))
        sync(self, handle)

    def failing_on_result(self, result):
        # A negative errno, as from the kernel and from caio since 1.0.
        on_result(self, -errno.EIO if trigger.exists() else result)

    OsFiles.datasync, AioSyncer._on_result = datasync, failing_on_result


if __name__ == "__main__":
    fail_when(Path(sys.argv.pop(1)))
    from rewinddb.cli.main import main

    main()
