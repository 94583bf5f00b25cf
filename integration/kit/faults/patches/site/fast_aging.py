"""Lets a test expire checkpoints and hang vaults.

The file `expired-index` beside the data directory holds a log index. The server takes a checkpoint there, and treats
earlier ones as older than `checkpoints.keep_ms`.

While `NAME.hangs` exists beside the vault directory NAME, every access blocks, as on a lost network file system.
"""

import sys
import time
from pathlib import Path

CONSTANTS = {
    "rewinddb.backup.service.archiver": {"RECORD_INTERVAL_ENTRIES": 10},  # until then, followers retain the log
    "rewinddb.backup.service.checkpoints.lifecycle": {"MEASURE_INTERVAL_S": 0.5},
    "rewinddb.backup.service.checkpoints.policy": {"MIN_INTERVAL_S": 0.5},
    "rewinddb.server.cluster.snapshots": {"OUTGOING_TTL_S": 5.0},  # until then, its sender retains the log
}


def expire_on_request(policy):
    plain_is_due, plain_select = policy.is_due, policy.select_retained

    def expired_index():
        if "--data-dir" not in sys.orig_argv:
            return 0  # a worker or a branch
        file = Path(sys.orig_argv[sys.orig_argv.index("--data-dir") + 1]).with_name("expired-index")
        return int(file.read_text() or 0) if file.exists() else 0

    def is_due(newest, now, elapsed_s):
        is_requested = newest is not None and newest.position.entries < expired_index() <= now.entries
        return is_requested or plain_is_due(newest, now, elapsed_s)

    def select_retained(checkpoints, now_ms, keep_ms, *limits):
        index = expired_index()
        times_ms = [one.checkpoint.time_ms for one in checkpoints if 0 < index <= one.checkpoint.log_index]
        return plain_select(checkpoints, now_ms, now_ms - times_ms[0] if times_ms else keep_ms, *limits)

    policy.is_due, policy.select_retained = is_due, select_retained


def hang_on_request(directory):
    def hanging(access):
        def call(store, *arguments, **options):
            while Path(f"{store._root}.hangs").exists():
                time.sleep(0.05)
            return access(store, *arguments, **options)

        return call

    for name in ("read", "size", "write", "sync", "delete", "files", "directories"):
        setattr(directory.DirectoryStore, name, hanging(getattr(directory.DirectoryStore, name)))


CHANGES = {
    "rewinddb.backup.service.checkpoints.policy": expire_on_request,
    "rewinddb.backup.stores.directory": hang_on_request,
}
