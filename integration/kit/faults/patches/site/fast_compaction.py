"""A server compacts its vaults within seconds, and its workers can be crashed.

A file `crash-after` in a vault's directory holds a number. The archiver exits after so many writes and deletions of its
maintenance thread, and removes the file. With a file `crash-job`, a backup, consolidation or expiry does the same.
"""

import os
import threading
from pathlib import Path

CONSTANTS = {
    "rewinddb.backup.service.archiver": {"RESTART_DELAY_S": 0.5},
    "rewinddb.backup.vaults.archiving.compaction": {"REMOVAL_DELAY_S": 2.0},
    "rewinddb.backup.vaults.archiving.compaction_plan": {"MIN_MERGE_SEGMENTS": 3},
    "rewinddb.backup.vaults.archiving.maintenance": {"ROUND_INTERVAL_S": 0.5},
    "rewinddb.backup.vaults.archiving.segment_listing": {
        "REFRESH_INTERVAL_S": 0.0,
        "UNRANGED_INTERVAL_PER_SEGMENT_S": 0.0,
    },
}


JOB_DIRECTORIES = ("images", "checks", "holds", "expired")
COUNTING = threading.Lock()  # blocks are uploaded by several threads


def crash_file(path, is_deletion):
    """The file that counts this change of a vault, if it exists."""
    for vault in Path(path).parents:
        directory = Path(path).relative_to(vault).parts[0]
        if threading.current_thread().name.startswith("maintenance"):
            file = vault / "crash-after"
        elif directory in JOB_DIRECTORIES or (directory == "log" and is_deletion):
            file = vault / "crash-job"
        else:
            continue
        if file.exists():
            return file
    return None


def crashing(change):
    def counted(store, path, *more):
        change(store, path, *more)
        with COUNTING:
            if file := crash_file(path, change.__name__ == "delete"):
                if (left := int(file.read_text()) - 1) == 0:
                    file.unlink()
                    os._exit(9)
                file.write_text(str(left))

    return counted


def crash_on_request(directory):
    store = directory.DirectoryStore
    store.write, store.delete = crashing(store.write), crashing(store.delete)


CHANGES = {"rewinddb.backup.stores.directory": crash_on_request}
