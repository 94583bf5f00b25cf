"""One measurement of `busy_day_replay`, which the Python of either release runs: FILE restore|backup HISTORY.

Prints the CPU seconds and the peak memory in bytes. A wrong result fails the run.
"""

import gc
import resource
import sys
import time
from itertools import chain
from pathlib import Path
from tempfile import TemporaryDirectory
from unittest import mock

import click

from rewinddb.backup.recovery.backups import incremental, log_changes
from rewinddb.backup.recovery.reading.checkpoints import CHECKPOINTS_DIR, list_checkpoints
from rewinddb.backup.recovery.reading.restore_plan import plan_from_vault
from rewinddb.backup.recovery.restore.rebuild import rebuild
from rewinddb.backup.vault_requests import IncrementalOptions
from rewinddb.backup.vaults.format.manifest import CaptureRequest
from rewinddb.backup.vaults.format.vault import Vault
from rewinddb.backup.vaults.planning.recovery_target import parse_recovery_target
from rewinddb.storage.checkpoint_reader import CheckpointReader
from rewinddb.wal.log_tail import Known


def _rows(state: CheckpointReader) -> list[bytes]:
    return list(chain.from_iterable(block.rows for table in sorted(state.counts) for block in state.blocks(table)))


def measure(task: str, history: Path, scratch: Path) -> tuple[float, int]:
    vault, checkpoints = Vault((history / "vault").as_uri()), history / "data" / CHECKPOINTS_DIR
    source = plan_from_vault(vault, parse_recovery_target("latest", 0)).source
    first, last = source.plan.image.log_index + 1, source.plan.last_index
    [end] = [one for one in list_checkpoints(checkpoints) if one.log_index == last]
    expected, began_s = CheckpointReader(checkpoints / end.name), time.process_time()
    if task == "restore":
        rebuild(source, scratch / "rows", lambda *_: None)
    else:
        request = CaptureRequest("next", source.plan.image.cluster_id, end.raft_term, end.time_ms, "")
        log, log_dir = Known(first, last, [(first - 1, end.raft_term)]), history / "data" / "log"
        options = IncrementalOptions(
            max_incrementals=1, log=log, log_dir=log_dir, checkpoints_dir=checkpoints, scratch=scratch
        )
        with (  # with so few rows, the backup would stop reading the log and become a full one
            mock.patch.object(log_changes, "MIN_LOG_LIMIT_BYTES", sys.maxsize),
            mock.patch.multiple(incremental, SMALL_CHANGE_ROWS=sys.maxsize, SMALL_OBSOLETE_BYTES=sys.maxsize),
        ):
            changes = incremental._find_changes(expected, vault, request, options, scratch, lambda *_: None)
        changed = sum(1 for _ in changes.keys)
    cost = time.process_time() - began_s, resource.getrusage(resource.RUSAGE_SELF).ru_maxrss * 1024
    if task == "restore":
        with CheckpointReader(scratch / "rows") as restored:
            assert (restored.counts, _rows(restored)) == (expected.counts, _rows(expected))
    else:
        assert changed == sum(b'"note"' in row for row in _rows(expected)) + 1  # and one that was deleted
    return cost


if __name__ == "__main__":
    gc.freeze()  # as commands and workers do after their imports
    with TemporaryDirectory() as name:
        click.echo("{} {}".format(*measure(sys.argv[1], Path(sys.argv[2]), Path(name))))
