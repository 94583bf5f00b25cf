"""Checks the rows against the log before either is changed, and decides how a server starts if one is damaged.

Invariant: RocksDB opens the rows for writing only after both have passed, because it then deletes every file that its
MANIFEST does not list.
"""

import logging
import re
import shutil
from collections.abc import Callable, Iterator
from contextlib import closing
from functools import partial
from pathlib import Path

from msgspec import Struct

from rewinddb.backup.service.checkpoints.directory import CheckpointDirectory
from rewinddb.backup.service.documents import VAULTS
from rewinddb.consensus.logstore import LogStore, StateBehindLog
from rewinddb.consensus.messages import Snapshot, decode_conf_state
from rewinddb.model.catalog import Catalog
from rewinddb.model.errors import Corrupt, DiskFull, StorageDamaged
from rewinddb.model.storage_findings import LOG
from rewinddb.operating_system.os_calls import sync_path, write_atomically
from rewinddb.operating_system.paths import entries
from rewinddb.server.cluster.members import LEARNER, VOTER, current_members
from rewinddb.server.cluster.snapshot_files import installed_snapshot
from rewinddb.server.host.data_directory import DataDirectory
from rewinddb.server.integrity.check import Check, CheckStorage, Damage, describe_damage
from rewinddb.server.integrity.read_errors import read_until_confirmed
from rewinddb.server.integrity.records import PLACEHOLDER_DIR, DamageRecord, new_generation, repair_command
from rewinddb.storage.checking import SETTINGS, manifest_name, read_replaced_rows, stored_index
from rewinddb.storage.checkpoint_reader import CheckpointReader
from rewinddb.storage.engine import WriteSet
from rewinddb.storage.rocks import RocksEngine, has_database
from rewinddb.wal import inspection
from rewinddb.wal.salvage import plan_salvage

log = logging.getLogger("rewinddb.storage")

OpenLog = Callable[[int, Snapshot | None, Callable[[Iterator[bytes]], object]], LogStore]
"""Takes a `LogStore`'s `applied_index`, `installed` and `check_replay`. Changes nothing if it raises Corrupt."""


class CheckedFiles(Struct, frozen=True):
    """The open log, and the storage directory to open. That is a placeholder if the rows are `unreadable`."""

    store: LogStore
    rows: Path
    record: DamageRecord
    unreadable: StorageDamaged | None = None


def check_files(directory: DataDirectory, checkpoints: CheckpointDirectory, open_log: OpenLog) -> CheckedFiles:
    """Checks the rows and opens the log. Raises RewindError if the server cannot start."""
    try:
        record = DamageRecord(directory)
        shutil.rmtree(directory.path / PLACEHOLDER_DIR, ignore_errors=True)
        try:
            store = read_until_confirmed(partial(_open_log, directory, checkpoints, record, open_log))
        except StorageDamaged as error:
            return _start_without_rows(directory, record, open_log, error)
        record.finish_replacement()
    except OSError as error:
        raise DiskFull(f"Cannot use the data directory {directory.path}: {error}.") from error
    return CheckedFiles(store, directory.rows, record)


def _open_log(
    directory: DataDirectory, checkpoints: CheckpointDirectory, record: DamageRecord, open_log: OpenLog
) -> LogStore:
    applied_index, installed = stored_index(directory.rows), installed_snapshot(directory.rows)
    check_replay = partial(read_replaced_rows, directory.rows)
    try:
        return open_log(applied_index, installed, check_replay)
    except StateBehindLog as error:
        file = manifest_name(directory.rows) if has_database(directory.rows) else ""
        raise StorageDamaged(error.message, "", file) from error
    except Corrupt as error:
        if not applied_index or record.damage or not salvage_log(directory, checkpoints, record, error):
            raise
    return open_log(applied_index, installed, check_replay)


def salvage_log(
    directory: DataDirectory, checkpoints: CheckpointDirectory, record: DamageRecord, error: Corrupt
) -> bool:
    """Returns whether the damage was in the flushed part of the log, which is then set aside."""
    if not inspection.verify(directory.log)["problems"]:
        return False
    with CheckpointReader(directory.rows) as rows:
        salvage = plan_salvage(directory.log, rows.applied_index, partial(_is_membership, directory, rows.catalog))
    if salvage is None:
        return False
    record.finish_replacement()
    named = re.search(r"[0-9a-f-]{25}\.wal", error.message)
    damage = Damage(LOG, directory.log / (named[0] if named else ""), error.message.rstrip("."))
    record.note(damage.as_finding(directory.path))
    kept = new_generation(directory.path, "log")
    record.save()
    checkpoints.set_history_aside(salvage.first_index, kept)
    salvage.carry_out(kept)
    log.error(
        "%s No row depends on that part, so the log now begins at entry %d. The old files are in %s",
        *(error.message, salvage.first_index, kept),
    )
    return True


def restart_log(directory: DataDirectory, checkpoints: CheckpointDirectory, applied_index: int) -> bool:
    """Continues a log that has lost its end after sound rows, and returns whether it could.

    The lost Raft terms may be used again, so no other member, vault or checkpoint may know them.
    """
    state = inspection.scan(directory.log).log_state
    if state.hard_state is None or not state.conf_states:
        return False
    conf = decode_conf_state(payload := state.conf_states[-1].payload)
    with CheckpointReader(directory.rows) as rows:
        if VAULTS.all(rows.catalog) or not _is_membership(directory, rows.catalog, payload):
            return False
    request = CheckStorage(rows=directory.rows, log_index=applied_index, scratch=directory.scratch())
    if [*conf.voters, *conf.learners] != [directory.identity.member_id] or Check(request).finish().rows:
        return False
    kept = new_generation(directory.path, "log")
    for path in entries(directory.log, "0*.wal"):
        write_atomically(kept / path.name, path.read_bytes(), mode=0o640)
    sync_path(kept)
    checkpoints.set_aside(checkpoints.checkpoints())
    checkpoints.set_history_aside(applied_index + 1, kept)
    raft_term = max(state.hard_state.raft_term, state.last_term)
    LogStore(directory.log, applied_index, installed=Snapshot(applied_index, raft_term, conf)).close()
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
    finding = describe_damage(error, directory.rows, directory.scratch()).as_finding(directory.path)
    state = inspection.scan(directory.log).log_state
    committed = 0 if state.hard_state is None else state.hard_state.log_index
    voters = decode_conf_state(state.conf_states[-1].payload).voters if state.conf_states else ()
    is_alone = directory.identity.is_separating or set(voters) <= {directory.identity.member_id}
    if is_alone or not state.first_index - 1 <= committed <= state.last_index:
        raise Corrupt(
            f"The storage in {directory.path} is damaged ({finding}).",
            f"Nothing was changed. To rebuild the rows, run {repair_command(directory.path)}.",
        ) from error
    if record.damage is None:
        record.finish_replacement()
        record.open(finding)
    log.error("found damaged storage: %s. This member serves no queries until it has another's rows", finding)
    with closing(RocksEngine(placeholder := directory.path / PLACEHOLDER_DIR, SETTINGS)) as engine:
        engine.write(WriteSet(), committed)
        engine.flush()
    return CheckedFiles(open_log(committed, None, lambda payloads: None), placeholder, record, error)
