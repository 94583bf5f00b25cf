"""Checks the rows against the log before either is changed, and decides how a server starts if one is damaged.

Invariant: RocksDB opens the rows for writing only after both have passed, because it then deletes every file that its
MANIFEST does not list.
"""

from __future__ import annotations

import logging
import re
import shutil
from collections.abc import Callable
from contextlib import closing
from dataclasses import dataclass
from functools import partial
from pathlib import Path

from rewinddb.backup.service.checkpoints.directory import CheckpointDirectory
from rewinddb.consensus.logstore import LogStore, StateBehindLog
from rewinddb.consensus.messages import Snapshot, decode_conf_state
from rewinddb.model.catalog import Catalog
from rewinddb.model.errors import Corrupt, DiskFull, StorageDamaged
from rewinddb.model.storage_findings import LOG
from rewinddb.server.cluster.members import LEARNER, VOTER, current_members
from rewinddb.server.cluster.snapshot_files import installed_snapshot
from rewinddb.server.host.data_directory import DataDirectory
from rewinddb.server.integrity.check import Damage
from rewinddb.server.integrity.records import PLACEHOLDER_DIR, DamageRecord, new_generation, repair_command
from rewinddb.storage.checking import SETTINGS, manifest_name, stored_index
from rewinddb.storage.checkpoint_reader import CheckpointReader
from rewinddb.storage.engine import WriteSet
from rewinddb.storage.rocks import RocksEngine, has_database
from rewinddb.wal import inspection
from rewinddb.wal.salvage import plan_salvage

log = logging.getLogger("rewinddb.storage")

OpenLog = Callable[[int, Snapshot | None], LogStore]
"""Opens the log for rows at an applied index, which may come from a snapshot. Changes nothing if it raises Corrupt."""


@dataclass(frozen=True, slots=True)
class CheckedFiles:
    """The open log, and the storage directory to open. That is a placeholder if the rows are `unreadable`."""

    store: LogStore
    rows: Path
    record: DamageRecord
    unreadable: StorageDamaged | None = None


def check_files(directory: DataDirectory, checkpoints: CheckpointDirectory, open_log: OpenLog) -> CheckedFiles:
    """Raises RewindError if the server cannot start."""
    try:
        record = DamageRecord.read(directory)
        shutil.rmtree(directory.path / PLACEHOLDER_DIR, ignore_errors=True)
        try:
            store = _open_log(directory, checkpoints, record, open_log)
        except StorageDamaged as error:
            return _start_without_rows(directory, record, open_log, error)
        record.finish_replacement(directory)
    except OSError as error:
        raise DiskFull(f"Cannot use the data directory {directory.path}: {error}.") from error
    return CheckedFiles(store, directory.rows, record)


def _open_log(
    directory: DataDirectory, checkpoints: CheckpointDirectory, record: DamageRecord, open_log: OpenLog
) -> LogStore:
    try:
        applied_index = stored_index(directory.rows)
    except StorageDamaged:
        applied_index = stored_index(directory.rows)  # a finding takes two reads
    installed = installed_snapshot(directory.rows)
    try:
        return open_log(applied_index, installed)
    except StateBehindLog as error:
        file = manifest_name(directory.rows) if has_database(directory.rows) else ""
        raise StorageDamaged(error.message, "", file) from error
    except Corrupt as error:
        if not applied_index or not _salvage_log(directory, checkpoints, record, error):
            raise
    return open_log(applied_index, installed)


def _salvage_log(
    directory: DataDirectory, checkpoints: CheckpointDirectory, record: DamageRecord, error: Corrupt
) -> bool:
    """Returns whether the damage was in the flushed part of the log, which is then set aside."""
    if record.damage_of(directory) is not None or not inspection.verify(directory.log)["problems"]:
        return False
    with CheckpointReader(directory.rows) as rows:
        salvage = plan_salvage(directory.log, rows.applied_index, partial(_is_membership, directory, rows.catalog))
    if salvage is None:
        return False
    record.finish_replacement(directory)
    named = re.search(r"[0-9a-f-]{25}\.wal", error.message)
    damage = Damage(LOG, directory.log / (named[0] if named else ""), error.message.rstrip("."))
    record.finding, kept = damage.as_finding(directory.path), new_generation(directory.path, "log")
    record.write(directory)
    checkpoints.set_history_aside(salvage.first_index, kept)
    salvage.carry_out(kept)
    log.error(
        "%s No row depends on that part, so the log now begins at entry %d. The old files are in %s",
        *(error.message, salvage.first_index, kept),
    )
    return True


def _is_membership(directory: DataDirectory, catalog: Catalog, payload: bytes) -> bool:
    """A leader changes the Raft configuration only toward the members' documents, so none is lost if they agree."""
    conf, identity = decode_conf_state(payload), directory.identity
    wanted = {one.member_id: one.wanted for one in current_members(catalog, identity.cluster_id).values()}
    roles = dict.fromkeys(conf.voters, VOTER) | dict.fromkeys(conf.learners, LEARNER)
    return not conf.voters_outgoing and roles == (wanted or {identity.member_id: VOTER})


def _start_without_rows(
    directory: DataDirectory, record: DamageRecord, open_log: OpenLog, error: StorageDamaged
) -> CheckedFiles:
    """A member needs only its log to vote, to append and to be refilled. Any other server refuses to start."""
    finding = Damage.of(error, directory.rows).as_finding(directory.path)
    state = inspection.scan(directory.log).log_state
    committed = 0 if state.hard_state is None else state.hard_state.log_index
    voters = decode_conf_state(state.conf_states[-1].payload).voters if state.conf_states else ()
    is_alone = directory.identity.is_separating or set(voters) <= {directory.identity.member_id}
    if is_alone or not state.first_index - 1 <= committed <= state.last_index:
        raise Corrupt(
            f"The storage in {directory.path} is damaged ({finding}).",
            f"Nothing was changed. To rebuild the rows, run {repair_command(directory.path)}.",
        ) from error
    if record.damage_of(directory) is None:
        record.finish_replacement(directory)
        record.finding, record.is_open = finding, True
    log.error("found damaged storage: %s. This member serves no queries until it has another's rows", finding)
    with closing(RocksEngine(placeholder := directory.path / PLACEHOLDER_DIR, SETTINGS)) as engine:
        engine.write(WriteSet(), committed)
        engine.flush()
    return CheckedFiles(open_log(committed, None), placeholder, record, error)
