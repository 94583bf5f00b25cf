"""Initializes the log of a new cluster whose data was restored or branched from another.

The log starts after the copied data, in a later `raft_term`. Its first entry removes the old cluster's members, vaults,
jobs and unfinished restores, so that the two clusters cannot be confused.
"""

from pathlib import Path
from typing import Final

from rewinddb.consensus.logstore import LogStore
from rewinddb.consensus.messages import ConfState, Entry, HardState, Snapshot
from rewinddb.model.catalog import Catalog
from rewinddb.model.kept_tables import release_effects
from rewinddb.model.log.effect import Effect, encode
from rewinddb.model.log.effect_types import DeleteSystem, PutSystem
from rewinddb.model.scratch_databases import scratch_databases
from rewinddb.model.table_definition import pause_effects
from rewinddb.server.cluster.members import delete_foreign_members
from rewinddb.server.host.data_directory import FIRST_MEMBER
from rewinddb.server.host.log_time import CLOCK_FILE, start_clock
from rewinddb.server.jobs.queue import job_collections
from rewinddb.server.system_tables.db_config import drop_effects
from rewinddb.server.system_tables.server_info import SERVERS
from rewinddb.storage.machine import BARRIER_COLLECTION

# The packages that own most of these collections are above this one. A test checks that the names agree.
CLUSTER_LOCAL_COLLECTIONS: Final = (
    "purges",
    "promised_images",
    SERVERS.name,
    "sources",
    "followed_tables",
    "followed_users",
    "copy_states",
    "ownership",
    "copy_comparisons",
    "copy_gaps",
    "copy_placements",
    "source_accounts",
    "ended_replication",
    "alerts",
    "destructive_queries",
    "open_write_runs",
    "protected_history",
    BARRIER_COLLECTION,
)
"""Collections of system documents that are meaningless outside the old cluster, besides those of jobs."""
DROPPED_COLLECTIONS: Final = ("vaults", *CLUSTER_LOCAL_COLLECTIONS)
DISABLED_COLLECTIONS: Final = ("backup_schedules", "alert_targets")


def copy_effects(catalog: Catalog, cluster_id: str, keeps_schedules: bool = True) -> list[Effect]:
    """Returns the effects of the first entry. Schedules and alert targets are disabled if kept, or else deleted.

    Row expiry is paused, since it would at once delete the rows whose time has passed since the copied state.
    """
    effects = [*delete_foreign_members(catalog, cluster_id), *pause_effects(catalog.tables.values())]
    effects += release_effects(catalog)
    for database in scratch_databases(catalog):
        effects += drop_effects(database)
    for collection in (
        *DROPPED_COLLECTIONS,
        *job_collections(catalog),
        *(() if keeps_schedules else DISABLED_COLLECTIONS),
    ):
        effects += [DeleteSystem(collection, key) for key in catalog.documents(collection)]
    if keeps_schedules:
        for collection in DISABLED_COLLECTIONS:
            for key, document in catalog.documents(collection).items():
                effects.append(PutSystem(collection, key, {**document, "enabled": False}))
    return effects


def create_log(directory: Path, log_index: int, raft_term: int, effects: list[Effect], now_ms: int) -> None:
    """Creates a single-member log for data as of `log_index`, with one entry that holds `effects`.

    The entry has a later raft_term than the restored one, so that no entry of the new cluster shares both index and
    raft_term with one of the old. Raises DiskFull or SyncFailed.
    """
    snapshot = Snapshot(log_index, raft_term, ConfState(voters=(FIRST_MEMBER,)))
    store = LogStore(directory, log_index, installed=snapshot)
    new_term = raft_term + 1
    first = Entry(log_index + 1, new_term, data=encode(effects, now_ms))
    store.append([first], HardState(new_term, FIRST_MEMBER, log_index), None)
    store.close()
    if store.failed is not None:
        raise store.failed
    start_clock(directory.with_name(CLOCK_FILE), first.index + 1, now_ms)
