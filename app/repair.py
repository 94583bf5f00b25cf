"""`rewinddb repair`: gives a stopped server with damaged rows a sound copy of them, without losing a write.

It starts from a checkpoint, a vault or what is readable of the rows, and replays the server's own log.

Invariant: a sound log and the identity are only read. The new rows replace the old ones by one rename, after they have
passed the full check at an entry from which the log continues. The next start applies the rest.
"""

import shutil
import time
from collections.abc import Callable, Collection, Generator, Iterator
from contextlib import closing, suppress
from dataclasses import dataclass, replace
from functools import partial
from itertools import takewhile
from pathlib import Path

from rewinddb.app.repair_advice import RepairAdvice
from rewinddb.app.salvage import UnreadableTables, can_start, create_replacement, salvage
from rewinddb.app.storage_startup import restart_log, salvage_log
from rewinddb.app.upgrades.runner import migrate
from rewinddb.backup.images.image_loading import Progress
from rewinddb.backup.recovery.reading.checkpoints import EMPTY_STATE, Checkpoint
from rewinddb.backup.recovery.reading.history import local_history, vault_history
from rewinddb.backup.recovery.reading.local_log import LocalLog, LocalLogInfo
from rewinddb.backup.recovery.reading.restore_plan import RestorePlan, plan_from_history, retry_with_older_image
from rewinddb.backup.recovery.restore.index_build import build_indexes, rebuild_with_indexes
from rewinddb.backup.recovery.restore.rebuild import RebuildResult, rebuild, scratch_directory
from rewinddb.backup.service.checkpoints.directory import CheckpointDirectory
from rewinddb.backup.service.documents import VAULTS
from rewinddb.backup.vaults.format.access import VaultAccess, open_vault, parse_access
from rewinddb.backup.vaults.format.entries import LogEntry
from rewinddb.backup.vaults.format.plan import LATEST, NoBaseImage
from rewinddb.backup.vaults.planning.recovery_target import parse_recovery_target
from rewinddb.backup.vaults.planning.successors import base_url
from rewinddb.backup.vaults.planning.url_resolution import resolve_url
from rewinddb.consensus.messages import decode_conf_state
from rewinddb.model.errors import BadSetting, Corrupt, DiskFull, RewindError, StorageDamaged, ToolFailed
from rewinddb.model.storage_findings import DIVERGENT, MISCOUNTED, UNREADABLE, Finding
from rewinddb.model.text.formatting import format_size
from rewinddb.model.undecodable import UNDECODABLE
from rewinddb.operating_system.os_calls import monotonic_seconds, sync_path
from rewinddb.operating_system.paths import entries, exists
from rewinddb.reql import terms as _terms  # noqa: F401  (registers the terms of index functions)
from rewinddb.reql.compilation.index_functions import index_function
from rewinddb.server.cluster.discovery_state import read_discovery_state
from rewinddb.server.cluster.snapshot_files import installed_snapshot
from rewinddb.server.data.disk_space import measure, spare_bytes
from rewinddb.server.host.data_directory import REPAIRING, DataDirectory
from rewinddb.server.host.leftovers import DAMAGED_DIR, delete_leftovers
from rewinddb.server.integrity.check import Check, CheckStorage, Damage
from rewinddb.server.integrity.read_errors import RETRY_S, ReadErrors
from rewinddb.server.integrity.records import DamageRecord
from rewinddb.storage.checking import stored_index
from rewinddb.storage.checkpoint_reader import CheckpointReader
from rewinddb.storage.salvage import readable_state
from rewinddb.wal.inspection import scan


@dataclass(frozen=True, slots=True)
class Repaired:
    """The report of a successful repair.

    The rows are as of `log_index`, the log ends at `last_index`, and the damaged files are in `kept`.
    """

    finding: Finding
    source: str
    rows: int
    log_index: int
    last_index: int
    kept: Path


def repair(
    data_dir: Path, vault: VaultAccess | None, progress: Progress, warn: Callable[[str], None]
) -> Repaired | None:
    """Repairs the rows, or returns None if they are sound. `vault` replaces the server's own. Raises RewindError."""
    if not exists(data_dir / "identity.json"):
        raise BadSetting(f"{data_dir} is not a data directory: it has no identity.json.")
    try:
        with closing(DataDirectory(data_dir)) as directory:
            migrate(directory)
            if not any(directory.log.iterdir()):
                raise ToolFailed(
                    f"{directory.log} is empty, and a repair needs the server's log.",
                    "A standby repairs itself. Restore any other server with `rewinddb restore --data-dir`.",
                )
            if change := _repair_log(directory):
                warn(f"{change} The old files are in {directory.path / DAMAGED_DIR}.")
            return _Repair(directory, progress, warn).run(vault, is_log_changed=bool(change))
    except OSError as error:
        raise ToolFailed(f"The repair of {data_dir} failed: {error}.", "It can be run again.") from error


def _repair_log(directory: DataDirectory) -> str:
    """Discards damaged log that the flushed rows cover. Returns what was changed, if anything. Raises Corrupt."""
    try:
        applied_index = stored_index(directory.rows)
    except StorageDamaged:
        return ""
    checkpoints = CheckpointDirectory(directory)
    try:
        last_index = scan(directory.log).log_state.last_index
    except Corrupt as error:
        if not applied_index or not salvage_log(directory, checkpoints, DamageRecord(directory), error):
            raise
        return "The damaged start of the log was set aside."
    if applied_index <= last_index:
        return ""
    if not restart_log(directory, checkpoints, applied_index):
        raise Corrupt(
            f"The log lacks the entries {last_index + 1} to {applied_index}, which the rows have.",
            "Nothing was changed. Replace this member, or restore a single server with `rewinddb restore --data-dir`.",
        )
    return f"The log had lost its end, and now continues after the rows' entry {applied_index}. Later writes are lost."


def _has_peers(directory: DataDirectory) -> bool:
    """Whether the server is known to have run with `cluster.peers`. A damaged record must not stop its repair."""
    try:
        return bool(read_discovery_state(directory).listed)
    except (OSError, *UNDECODABLE):
        return False


class _Repair:
    """One run of the command, which confirms the damage and tries each source until one yields sound rows."""

    def __init__(self, directory: DataDirectory, progress: Progress, warn: Callable[[str], None]) -> None:
        self._directory = directory
        self._progress = progress
        self._warn = warn
        self._record = DamageRecord(directory)
        opened = scan(directory.log)
        self._state = state = opened.log_state
        self._checkpoints = kept = CheckpointDirectory(directory)
        kept.record_terms(state.terms.runs(state.first_index - 1, state.last_index))
        first_index = state.first_index
        if opened.segments and opened.segments[0].first_index == first_index:
            first_index = kept.first_index_before(opened.segments[0])
        self._log = LocalLogInfo(
            directory.log,
            first_index,
            state.last_index,
            tuple(kept.terms),
            time.time_ns() // 1_000_000,
            erasures=(),  # their own entries delete the rows
            cluster_id=directory.identity.cluster_id,
            checkpoints_folder=kept.path,
        )
        # Another leader may still replace the entries after this one.
        self._committed = max(state.first_index - 1, 0 if state.hard_state is None else state.hard_state.log_index)
        conf = decode_conf_state(state.conf_states[-1].payload) if state.conf_states else None
        self._is_alone = conf is not None and {*conf.voters, *conf.voters_outgoing} == {directory.identity.member_id}
        self._advice = RepairAdvice(
            data_dir=directory.path,
            is_alone=self._is_alone,
            has_peers=_has_peers(directory),
            last_index=state.last_index,
            last_term=state.last_term,
        )
        self._replacement = self._advice.replacement

    def run(self, vault: VaultAccess | None, is_log_changed: bool) -> Repaired | None:
        """Repairs the rows, or returns None if they are sound. Without a source, raises ToolFailed with advice."""
        directory = self._directory
        if not spare_bytes(directory.path):
            self._delete_leftovers()
        self._record.finish_replacement()
        with suppress(StorageDamaged):
            self._committed = max(self._committed, stored_index(directory.rows))
        if (finding := self._find_damage()) is None:
            return None
        failures = []
        advice = "Dropping that table also ends the damage." if finding.kind == MISCOUNTED else ""
        for source, build in self._sources(finding, vault):
            with scratch_directory(directory.path / REPAIRING) as scratch:
                try:
                    rebuilt = self._build(build, rows := scratch / "rows")
                    self._check(rows, rebuilt.log_index)
                except DiskFull as error:
                    raise DiskFull(
                        f"There is no room to rebuild the rows from {source}: {error.message}",
                        "The rows and the log are unchanged. Free disk space, and run the command again.",
                    ) from error
                except RewindError as error:
                    failures.append(f"{source} cannot be used: {error.message}")
                    if isinstance(error, UnreadableTables):
                        advice = self._continue_without(error, rows)
                    continue
                self._replace(finding, rows, rebuilt.log_index)
            for failure in failures:
                self._warn(failure)
            if exists(self._replacement):
                self._warn(
                    f"Delete or move {self._replacement}. This server does not use it, and a purge waits for it."
                )
            kept = directory.path / DAMAGED_DIR
            return Repaired(finding, source, rebuilt.rows, rebuilt.log_index, self._state.last_index, kept)
        first = self._log.first_index
        missing = f"The log begins at entry {first}, and no source covers all of the entries 1 to {first - 1}."
        raise ToolFailed(
            "\n".join([f"The rows are damaged ({finding}).", *failures, *([missing] if first > 1 else [])]),
            f"The rows {'' if is_log_changed else 'and the log '}are unchanged. If another vault has the missing data, "
            f"name it with --vault URL.\n{advice or self._advice_without_tables()}",
        )

    def _find_damage(self) -> Finding | None:
        """Checks the rows, and withdraws a recorded finding that no longer applies."""
        known = self._record.damage
        if known is not None and known.kind == DIVERGENT:  # only other members can tell
            return known
        damage = (known and self._examine(Path(known.file).name)) or self._examine()
        if damage is None and known is not None:
            self._record.close(known)
            self._record.save()
            self._warn(f"The recorded damage ({known}) is no longer there.")
        return None if damage is None else damage.as_finding(self._directory.path)

    def _examine(self, *only_files: str) -> Damage | None:
        """Looks for damage in the named files of the rows, or in all. It waits out a brief I/O error."""
        rows, errors = self._directory.rows, ReadErrors(monotonic_seconds)
        try:
            installed_snapshot(rows)
        except StorageDamaged as error:
            return Damage.of(error, rows)
        scratch, log_index, files = self._directory.scratch(), self._state.first_index - 1, only_files or None
        request = CheckStorage(rows=rows, log_index=log_index, scratch=scratch, is_live=True, only_files=files)
        while (result := Check(request).finish()).rows and not only_files and errors.take_unconfirmed(result):
            time.sleep(RETRY_S)
        return result.rows

    def _build(self, build: Callable[[Path], RebuildResult], rows: Path) -> RebuildResult:
        """Runs a rebuild, and repeats it if it lacks the space that the files of an earlier repair take."""
        try:
            return build(rows)
        except DiskFull:
            if not self._delete_leftovers():
                raise
        shutil.rmtree(rows.parent, ignore_errors=True)
        return build(rows)

    def _delete_leftovers(self) -> bool:
        for path in (deleted := delete_leftovers(self._directory.path)):
            self._warn(f"Deleted {path}, because disk space is short.")
        return bool(deleted)

    def _check(self, rows: Path, log_index: int) -> None:
        if not self._committed <= log_index <= self._state.last_index:
            raise Corrupt(f"It leads to entry {log_index} instead of {self._committed}.")
        if damage := Check(CheckStorage(rows=rows, log_index=log_index, scratch=rows.parent)).finish().rows:
            raise Corrupt(f"{damage}.")

    def _replace(self, finding: Finding, rows: Path, log_index: int) -> None:
        """Puts the rebuilt rows in the place of the damaged ones.

        After a crash, the next start or repair completes this or finds the old rows.
        """
        directory, record = self._directory, self._record
        record.open(finding)
        record.save()
        self._checkpoints.set_aside(self._checkpoints.sharing(finding))
        for path in (*rows.iterdir(), rows):
            sync_path(path)
        rows = rows.rename(directory.new_rows(log_index))
        sync_path(directory.path)
        directory.use_rows(rows.name)
        record.finish_replacement()

    # -- without a complete source

    def _continue_without(self, lost: UnreadableTables, rows: Path) -> str:
        """Returns the steps to a server with the other tables, and saves them if this one cannot start."""
        if self._can_start():
            return self._advice.drop_tables(lost.names)
        if self._has_replacement():
            return self._advice.use_earlier_copy()
        for notice in create_replacement(
            rows, lost.table_ids, self._entries_after, self._state, self._progress, self._replacement
        ):
            self._warn(notice)
        return self._advice.use_new_copy(lost.names)

    def _advice_without_tables(self) -> str:
        if self._has_replacement():
            return self._advice.use_earlier_copy()
        return self._advice.start_empty(self._can_start())

    def _can_start(self) -> bool:
        return can_start(self._directory.rows, self._entries_after, self._state)

    def _has_replacement(self) -> bool:
        """Whether a new data directory exists already. It is never overwritten, since a server may have used it."""
        return exists(self._replacement / "identity.json")

    # -- sources

    def _sources(
        self, finding: Finding, vault: VaultAccess | None
    ) -> Iterator[tuple[str, Callable[[Path], RebuildResult]]]:
        """Yields the name and the rebuild of each source, fastest first."""
        damaged, log = self._checkpoints.sharing(finding), self._log
        usable = [
            one
            for one in reversed(self._checkpoints.checkpoints())
            if log.first_index - 1 <= one.log_index <= log.last_index and log.known.term(one.log_index) == one.raft_term
        ]
        for one in usable:
            if one not in damaged:
                yield f"the checkpoint {one.name}", partial(self._from_checkpoint, one)
        if log.first_index == 1:
            yield "the server's log", partial(self._from_checkpoint, EMPTY_STATE)
        if not (vaults := self._own_vaults() if vault is None else [vault]):
            self._warn("No vault was tried, because no readable file of the data directory names one.")
        for access in vaults:
            yield f"the vault {access.url}", partial(self._from_vault, access)
        if finding.kind == UNREADABLE:
            yield "the damaged storage", partial(self._from_damaged, usable)

    def _from_damaged(self, checkpoints: list[Checkpoint], rows: Path) -> RebuildResult:
        directory, log = self._directory, self._log
        paths = [self._checkpoints.path / one.name for one in checkpoints]
        with readable_state(directory.rows, paths, log.first_index, directory.scratch()) as damaged:
            return salvage(damaged, self._committed_after, log.last_index, self._progress, rows)

    def _entries_after(self, log_index: int) -> Generator[LogEntry]:
        for path in entries(self._directory.log, "0*.wal"):  # the rows must not get ahead of the durable log
            sync_path(path)
        if log_index < self._log.last_index:
            yield from LocalLog(self._log).read(log_index + 1, self._log.last_index)

    def _committed_after(self, log_index: int) -> Iterator[LogEntry]:
        """Yields the committed entries. Nobody can replace a single server's later writes, so they count too."""
        with closing(self._entries_after(log_index)) as entries:
            # An entry without a payload may change the membership, which only a server can apply.
            yield from takewhile(
                lambda one: one.log_index <= self._committed or (self._is_alone and one.payload), entries
            )

    def _own_vaults(self) -> list[VaultAccess]:
        if self._record.vaults:
            return list(map(parse_access, self._record.vaults))
        with suppress(StorageDamaged), CheckpointReader(self._directory.rows) as rows:  # damage.json may be lost
            return [one.access for one in VAULTS.all(rows.catalog).values()]
        return []

    def _from_checkpoint(self, checkpoint: Checkpoint, rows: Path) -> RebuildResult:
        checkpoints = () if checkpoint == EMPTY_STATE else (checkpoint,)
        log = replace(self._log, first_index=checkpoint.log_index + 1, checkpoints=checkpoints)
        target = parse_recovery_target(f"index:{max(self._committed, checkpoint.log_index)}", log.now_ms)
        source = plan_from_history(local_history(log), target).source
        rebuilt = rebuild(source, rows, self._progress, index_functions=index_function)
        build_indexes(rows, self._progress)
        return rebuilt

    def _from_vault(self, access: VaultAccess, rows: Path) -> RebuildResult:
        log, vault = self._log, open_vault(access)
        if (label := vault.label()) is not None and label["cluster_id"] != log.cluster_id:
            own = replace(access, url=f"{base_url(access.url)}/cluster={log.cluster_id}")
            vault = open_vault(resolve_url(own, parse_recovery_target(LATEST, log.now_ms), None, log.now_ms).access)

        def plan(without: Collection[str]) -> RestorePlan:
            history = vault_history(vault, without=without, with_later_erasures=False)
            indexes = [one.log_index for one in history.contents.images if one.log_index <= log.last_index]
            if not indexes:
                raise NoBaseImage("It has no usable base backup.")
            if log.cluster_id not in history.cluster_ids[-1:]:
                raise NoBaseImage("It belongs to another cluster.")
            target = parse_recovery_target(f"index:{max(self._committed, *indexes)}", log.now_ms)
            return plan_from_history(history.with_local_log(log), target)

        def build(planned: RestorePlan) -> RebuildResult:
            if (missing := planned.stored_bytes - measure(self._directory.path).free_bytes) > 0:
                raise DiskFull(f"It takes at least {format_size(missing)} more.")
            return rebuild_with_indexes(planned.source, rows, self._progress)[0]

        return retry_with_older_image(plan, build, self._warn)[1]
