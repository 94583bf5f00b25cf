"""Keeps every dropped table that has a row, and releases all on request.

To request that, create the file `release-tables` beside the data directory. The leader deletes it when none is left.
"""

import sys
from pathlib import Path


def release_on_request(module):
    plain_keeping, plain_tick = module.KeptTables._own_keeping, module.KeptTables.tick

    def request():
        if "--data-dir" not in sys.orig_argv:
            return None  # a branch
        file = Path(sys.orig_argv[sys.orig_argv.index("--data-dir") + 1]).with_name("release-tables")
        return file if file.exists() else None

    def tick(self):
        documents = self.server.documents
        if documents.is_leader() and not documents.catalog().kept and (file := request()):
            file.unlink()
        plain_tick(self)

    module.KeptTables._own_keeping = lambda self: module.Keeping(0, "was asked") if request() else plain_keeping(self)
    module.KeptTables.tick = tick


CONSTANTS = {"rewinddb.backup.service.kept_tables": {"MIN_ROWS": 1}}
CHANGES = {"rewinddb.backup.service.kept_tables": release_on_request}
