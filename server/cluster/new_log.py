"""Initializes the log of a new cluster whose data was restored or branched from another.

The log starts after the copied data, in a later `raft_term`. Its first entry removes the old cluster's members, vaults,
jobs and unfinished restores, so that the two clusters cannot be confused.
"""

from __future__ import annotations

from pathlib import Path
from typing import Final

from rewinddb.app.new_cluster.separation import CLUSTER_LOCAL_COLLECTIONS, separation_effects
from rewinddb.backup.service.restore.writing import drop_effects
from rewinddb.backup.service.untyped_rows import SCHEDULES, VAULTS
from rewinddb.consensus.logstore import LogStore
from rewinddb.consensus.messages import ConfState, Entry, HardState, Snapshot
from rewinddb.model.catalog import Catalog
from rewinddb.model.effect import Effect, Kind, encode
from rewinddb.model.scratch_databases import scratch_databases
from rewinddb.server.cluster.members import delete_foreign_members
from rewinddb.server.host.data_directory import FIRST_MEMBER
from rewinddb.server.system_tables.alert_documents import TARGETS

DROPPED_COLLECTIONS: Final = (VAULTS, *CLUSTER_LOCAL_COLLECTIONS)
DISABLED_COLLECTIONS: Final = (SCHEDULES, TARGETS)


def copy_effects(catalog: Catalog, cluster_id: str, keeps_schedules: bool = True) -> list[Effect]:
    """Returns the effects of the first entry. Schedules and alert targets are disabled if kept, or else deleted."""
    effects = delete_foreign_members(catalog, cluster_id)
    for database in scratch_databases(catalog):
        effects += drop_effects(database)
    for collection in DROPPED_COLLECTIONS if keeps_schedules else (*DROPPED_COLLECTIONS, *DISABLED_COLLECTIONS):
        effects += [(int(Kind.DELETE_SYSTEM), collection, key) for key in catalog.documents(collection)]
    if keeps_schedules:
        for collection in DISABLED_COLLECTIONS:
            for key, document in catalog.documents(collection).items():
                effects.append((int(Kind.PUT_SYSTEM), collection, key, {**document, "enabled": False}))
    return effects


def successor_effects(catalog: Catalog, cluster_id: str, log_index: int, now_ms: int, predecessor: str) -> list[Effect]:
    """Returns the first effects of a cluster that replaces a lost one. Vaults, schedules and alerts stay active."""
    dropped = [effect for database in scratch_databases(catalog) for effect in drop_effects(database)]
    return [*dropped, *separation_effects(catalog, cluster_id, log_index, now_ms, predecessor)]


def create_log(folder: Path, log_index: int, raft_term: int, effects: list[Effect], now_ms: int) -> None:
    """Creates a single-member log for data as of `log_index`, with one entry that holds `effects`.

    The entry has a later raft_term than the restored one, so that no entry of the new cluster shares both index and
    raft_term with one of the old. Raises DiskFull or SyncFailed.
    """
    snapshot = Snapshot(log_index, raft_term, ConfState(voters=(FIRST_MEMBER,)))
    store = LogStore(folder, log_index, installed=snapshot)
    new_term = raft_term + 1
    first = Entry(log_index + 1, new_term, data=encode(effects, now_ms))
    store.append([first], HardState(new_term, FIRST_MEMBER, log_index), None)
    store.close()
    if store.failed is not None:
        raise store.failed
