"""Waits for the log that a running cluster adds to its vault after a restore was planned.

The proof that a replica was complete at a recovery target is logged some time after that target (`proved_states`).
Without this wait, a restore of a recent target would be refused only because the proof was not archived yet.
"""

from collections.abc import Iterator
from time import sleep
from typing import Final

from rewinddb.backup.recovery.reading.log_entries import VaultLog
from rewinddb.backup.vaults.format.log import Log
from rewinddb.backup.vaults.format.vault import Vault
from rewinddb.backup.vaults.format.vault_contents import VaultContents, is_truncated, list_marks, list_segments
from rewinddb.backup.vaults.inheritance.stopped import QUIET_S
from rewinddb.operating_system.os_calls import wall_seconds

POLL_S: Final = 1.0
MAX_POLLS: Final = 180  # in case the cluster's clock was set back
MAX_CLOCK_ERROR_MS: Final = 900_000  # nobody is writing a log that ended longer ago


def follow_log(vault: Vault, cluster_id: str, listed: VaultContents, log_index: int, until_ms: int) -> Iterator[Log]:
    """Polls a cluster's location, and yields the log whenever it has grown beyond `log_index`.

    Ends when the log has reached `until_ms` or has stopped growing. Raises VaultUnavailable.
    """
    segments, marks, quiet_s = listed.segments[-1:], listed.marks[-1:], 0.0
    for _ in range(MAX_POLLS):
        end_ms = max([0, *(one.last_ms for one in segments), *(one.time_ms for one in marks)])
        if quiet_s >= QUIET_S or not 1000 * wall_seconds() - MAX_CLOCK_ERROR_MS < end_ms < until_ms:
            return
        sleep(POLL_S)
        before, marks = (segments, marks), list_marks(vault, marks[0] if marks else None)[-1:]
        tail = list_segments(vault, segments[0].first_index if segments else 0) or list_segments(vault)
        segments = tail[-1:]
        quiet_s = quiet_s + POLL_S if (segments, marks) == before else 0.0
        added = VaultLog(vault, cluster_id, [one for one in tail if not is_truncated(one)])
        if (reach := added.ranges.reach(log_index)) > log_index:
            log_index = reach
            yield added
