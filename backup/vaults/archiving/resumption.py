"""Checks that a server's WAL continues the log in a vault, before the archiver adds to it.

A server that was started from an old copy of its data directory has the right cluster ID, but other entries at the same
indexes. Archiving those would mix two histories, so the two logs are compared where they overlap.
"""

from collections.abc import Iterable

from rewinddb.backup.vaults.archiving.compaction import HistoryMismatch
from rewinddb.backup.vaults.archiving.lease import AS_NEW_CLUSTER_HINT
from rewinddb.backup.vaults.format.entries import LogEntry
from rewinddb.backup.vaults.format.log import Entries, Log
from rewinddb.backup.vaults.format.log_comparison import Comparison, compare_logs
from rewinddb.backup.vaults.format.manifest import SliceName
from rewinddb.backup.vaults.format.row_filter import RowFilter
from rewinddb.backup.vaults.format.segment_ranges import IndexRanges
from rewinddb.backup.vaults.format.vault import Vault
from rewinddb.backup.vaults.format.vault_contents import read_segment
from rewinddb.consensus.messages import EntryKind
from rewinddb.wal.log_tail import EntriesGone, Known, LogTail
from rewinddb.wal.record import FIRST_ENTRY_KIND


class ArchivedLog(Log):
    """Reads the vault's side of the comparison, up to the segment `last`. Raises UnfitArchive if that is damaged."""

    def __init__(self, vault: Vault, segments: Iterable[SliceName], last: SliceName) -> None:
        earlier = (one for one in segments if one.last_index < last.last_index)
        super().__init__([*earlier, last])
        self.vault = vault
        self._segment, self._content = last, read_segment(vault, last)
        self.cluster_id = self._content.cluster_id

    def scan(self, requested: IndexRanges, only: RowFilter | None, until_ms: int | None) -> Entries:
        for step in (step for first, last in requested for step in self.steps(first, last)):
            if step.segment != self._segment:
                self._segment, self._content = step.segment, read_segment(self.vault, step.segment)
            offset = step.segment.first_index
            for index, term, kind, data in self._content.entries[
                step.first_index - offset : step.last_index + 1 - offset
            ]:
                yield LogEntry(index, term, 0, data if kind == EntryKind.NORMAL else b"")


class WalLog(Log):
    """Reads the server's side of the comparison. Reading raises EntriesGone or OSError."""

    def __init__(self, tail: LogTail, known: Known) -> None:
        super().__init__([SliceName(known.first_index, known.last_index, 0, 0)])
        self._tail = tail
        self.known = known

    def scan(self, requested: IndexRanges, only: RowFilter | None, until_ms: int | None) -> Entries:
        for index in (index for first, last in requested for index in range(first, last + 1)):
            if not (records := self._tail.read(index, self.known._replace(last_index=index), 1)):
                raise EntriesGone(f"Entry {index} is gone from the log.")
            kind, term, _, data = records[0]
            yield LogEntry(index, term, 0, data if kind == FIRST_ENTRY_KIND else b"")


def check_continues(archived: ArchivedLog, wal: WalLog, cluster_id: str, is_last_writer: bool) -> None:
    """Raises HistoryMismatch unless the WAL continues the archived log.

    If the logs share no change that could be compared, only the cluster that last held the vault's lease may continue.
    """
    last, url = archived.ranges.last, archived.vault.url
    is_possible = archived.cluster_id == cluster_id and last <= wal.known.last_index
    result, log_index = compare_logs(archived, wal, last) if is_possible else Comparison("different", last)
    hint = f"Give this server a new vault, or restore from this one into a new data directory. {AS_NEW_CLUSTER_HINT}"
    if result == "different":
        raise HistoryMismatch(
            f"The vault {url} holds entry {log_index} of the log, which this server does not have: the server's data "
            "are older than the vault, or of another history.",
            hint,
        )
    if result == "unknown" and not is_last_writer:
        raise HistoryMismatch(
            f"The log in the vault {url} ends with entry {last}, and this server's begins with entry "
            f"{wal.known.first_index}. They share no change, so the server's data may be of another history.",
            hint,
        )
