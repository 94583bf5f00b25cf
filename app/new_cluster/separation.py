"""`rewinddb serve --as-new-cluster`: turns a data directory into a new single-member cluster.

It is meant for a copy of a running server, and for the last member of a cluster that has permanently lost its quorum.
The whole log is kept, including entries not known to be committed, since they may have been acknowledged.

The directory gets new IDs before anything else changes, and every step can be repeated after a crash:

1. identity.json gets new IDs and a new secret, so that no member of the old cluster can connect.
2. Entries that remove all other members from the Raft configuration are appended to the log without consensus.
3. Once this server leads, the old cluster's members and jobs are deleted and the vaults get new locations. A base
   backup is queued, without which the log archived there could not be restored.
"""

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Final

from msgspec import UNSET, Struct, UnsetType

from rewinddb.backup.service.documents import BACKUPS, VAULTS, ExpectedLabel, VaultDocument, parse_backup
from rewinddb.backup.vaults.format.locations import local_directory
from rewinddb.backup.vaults.planning.lineage import ID_DIGITS
from rewinddb.backup.vaults.planning.successors import cluster_location
from rewinddb.consensus.confchange import state_after
from rewinddb.consensus.logstore import LogStore
from rewinddb.consensus.messages import (
    ChangeKind,
    ConfChange,
    ConfState,
    Entry,
    EntryKind,
    HardState,
    MemberChange,
    decode_conf_change,
    encode_conf_change,
)
from rewinddb.migration.replication.documents import stop_replication_effects
from rewinddb.migration.replication.resumption import ending_effects
from rewinddb.model.catalog import Catalog
from rewinddb.model.documents import put_effect, replace, to_datum
from rewinddb.model.kept_tables import release_effects
from rewinddb.model.log.effect import Effect, time_of
from rewinddb.model.log.effect_types import DeleteSystem
from rewinddb.model.log.stretches import inheriting_effects
from rewinddb.model.scratch_databases import scratch_databases
from rewinddb.model.succession import Ancestry, Succession, TermEnds, succession_of
from rewinddb.model.table_definition import pause_effects
from rewinddb.model.text.formatting import format_time
from rewinddb.server.alerts.documents import ALERTS
from rewinddb.server.cluster.discovery_state import DiscoveryState, update_discovery_state
from rewinddb.server.cluster.members import delete_foreign_members
from rewinddb.server.cluster.new_log import CLUSTER_LOCAL_COLLECTIONS
from rewinddb.server.cluster.snapshot_files import installed_snapshot
from rewinddb.server.host.data_directory import DataDirectory
from rewinddb.server.jobs.documents import Timestamp
from rewinddb.server.jobs.queue import job_collections
from rewinddb.server.system_tables.db_config import drop_effects
from rewinddb.storage.checking import stored_index

READ_BYTES: Final = 8 << 20

FIRST_BACKUP: Final = "new cluster"  # `requested_by` and `schedule` of its first backup


def separate(
    directory: DataDirectory, say: Callable[[str], None], is_recovery: bool = False, is_flag_new: bool = False
) -> None:
    """Turns a directory into a new cluster, unless that was done before. Raises Corrupt, DiskFull or SyncFailed.

    With `is_recovery`, the old cluster is known to have lost its quorum. The new one is then its successor, and is
    created even if the directory was separated before. So is a copy if the last start is known to have been without
    the flag (`is_flag_new`), as on a staging server that was bootstrapped from a vault.
    """
    if not is_recovery and (directory.is_new or (directory.is_own_cluster and not is_flag_new)):
        directory.confirm()
        return
    end = read_log_state(directory)  # refuses damaged storage while `rewinddb repair` can still use the vaults
    before = directory.identity
    update_discovery_state(directory, predecessor=before.cluster_id if is_recovery else "", survivor_log=end.terms)
    directory.separate(before.name if is_recovery else "")
    last_index, last_ms, others = remove_other_members(directory)
    say(
        f"This data directory now belongs to a new cluster, {directory.identity.cluster_id}, with this server as its "
        "only member"
    )
    when = f" of {format_time(last_ms)}" if last_ms else ""
    say(f"It holds everything up to entry {last_index} of the log{when}")
    if is_recovery:
        say(f"It is the successor of the cluster {before.cluster_id}: the URLs of its vaults lead to the new backups")
        say("If a vault has later writes, `rewinddb status` fails and says how to rescue them")
    else:
        say(
            f"It is a copy: the URLs of its vaults still lead to the cluster {before.cluster_id}. To verify or restore "
            f"its own backups, use --vault URL/cluster={directory.identity.cluster_id[:ID_DIGITS]}"
        )
    if others:
        names = " and ".join([", ".join(map(str, others[:-1])), str(others[-1])] if others[1:] else [str(others[0])])
        say(
            f"Writes that the cluster {before.cluster_id} acknowledged after that are lost. Never start its other "
            f"members ({names}) for the same applications again: they do not replicate this cluster"
        )


class LogEnd(Struct, frozen=True):
    """The end of a log. `conf` includes unapplied changes; `last_ms` is the last timestamp, or 0."""

    conf: ConfState
    raft_term: int
    last_index: int
    last_ms: int
    terms: TermEnds


def read_log_state(directory: DataDirectory) -> LogEnd:
    """Reads the end of a stopped server's log. Raises Corrupt."""
    with _opened_log(directory) as (_, state):
        return state


@contextmanager
def _opened_log(directory: DataDirectory) -> Iterator[tuple[LogStore, LogEnd]]:
    applied_index = stored_index(directory.rows)
    store = LogStore(directory.log, applied_index, installed=installed_snapshot(directory.rows))
    try:
        last_index, last_ms = store.last_index(), 0
        changes = []
        for entry in _entries(store, max(min(applied_index, last_index - 100), store.first_index() - 1)):
            if entry.kind is EntryKind.NORMAL:
                last_ms = time_of(entry.data) if entry.data else last_ms
            elif entry.index > applied_index:
                changes.append(decode_conf_change(entry.data))
        conf = state_after(store.initial_state()[1], changes)
        committed = min(max(applied_index, store.initial_state()[0].commit, store.first_index() - 1), last_index)
        ends = {store.term(index): index for index in range(committed + 1, last_index + 1)}
        terms = ((committed, store.term(committed)), *((index, term) for term, index in ends.items()))
        yield store, LogEnd(conf, store.term(last_index), last_index, last_ms, terms)
    finally:
        store.close()
    if store.failed is not None:
        raise store.failed


def remove_other_members(directory: DataDirectory) -> tuple[int, int, list[int]]:
    """Appends entries that remove all other members from the Raft configuration.

    Returns the previous last index, its timestamp or 0, and the removed members.
    """
    with _opened_log(directory) as (store, state):
        hard_state, conf, last_index = store.initial_state()[0], state.conf, state.last_index
        me, raft_term = directory.identity.member_id, hard_state.raft_term + 1
        steps = [
            Entry(last_index + number, raft_term, EntryKind.CONF_CHANGE_V2, encode_conf_change(change))
            for number, change in enumerate(changes_to_single_member(me, conf), 1)
        ]
        if steps:
            store.append(steps, HardState(raft_term, me, steps[-1].index), None)
    members = {*conf.voters, *conf.voters_outgoing, *conf.learners, *conf.learners_next}
    return last_index, state.last_ms, sorted(members - {me})


def changes_to_single_member(me: int, conf: ConfState) -> Iterator[ConfChange]:
    """Yields the configuration changes that leave `me` as the only member."""
    if conf.voters_outgoing:
        yield ConfChange()
        conf = state_after(conf, [ConfChange()])
    if me not in conf.voters:
        yield ConfChange((MemberChange(ChangeKind.ADD_VOTER, me),))
    for member in sorted({*conf.voters, *conf.learners} - {me}):
        yield ConfChange((MemberChange(ChangeKind.REMOVE, member),))


def _entries(store: LogStore, after: int) -> Iterator[Entry]:
    while after < store.last_index():
        found = store.entries(after + 1, store.last_index() + 1, READ_BYTES)
        yield from found
        after = found[-1].index


def separation_effects(
    catalog: Catalog,
    cluster_id: str,
    log_index: int,
    now_ms: int,
    predecessor: str = "",
    keeps_source: bool = False,
    claimed_url: str = "",
) -> list[Effect]:
    """Returns the effects of the new cluster's first entry. They can be repeated after a crash.

    `predecessor` is the ID of the lost cluster that this one succeeds. Its open alerts are resolved at their targets.
    Without one, the directory is a copy, in which row expiry is paused. Live replication ends, unless the new cluster
    `keeps_source`. `claimed_url` is a location that already has the new cluster's label.
    """
    effects = [*delete_foreign_members(catalog, cluster_id), *release_effects(catalog)]
    if not predecessor:
        effects += pause_effects(catalog.tables.values())
    for collection in (*CLUSTER_LOCAL_COLLECTIONS, *job_collections(catalog)):
        if collection == ALERTS.name and predecessor:
            for key, alert in ALERTS.all(catalog).items():
                resolved = replace(alert, cluster_id=alert.cluster_id or predecessor, until_ms=alert.until_ms or now_ms)
                effects.append(ALERTS.put(catalog, key, resolved))
        else:
            effects += [DeleteSystem(collection, key) for key in catalog.documents(collection)]
    if keeps_source:
        replication = set(stop_replication_effects(catalog))
        effects = [one for one in effects if not DeleteSystem.includes(one) or one not in replication]
    elif predecessor:
        effects += ending_effects(catalog, cluster_id, now_ms)
    vaults = VAULTS.all(catalog)
    for key, vault in vaults.items():
        url = cluster_location(vault.url, cluster_id, predecessor)
        if url != vault.url:
            # With this cluster's client options, a remote URL may lead to another store than with the standby's.
            claimed = url == claimed_url and local_directory(url) is not None
            moved = replace(
                vault, url=url, claimed=claimed, label=None, missing=None, since_index=log_index, noted_index=log_index
            )
            moved = replace(moved, expected=_expected_label(vault) if predecessor else UNSET)
            if vault.added_s > now_ms / 1000:  # by the old cluster's clock; listings before that time would not count
                moved = replace(moved, added=Timestamp.at(now_ms))
            effects.append(VAULTS.put(catalog, key, moved))
    if active := sorted(vault.name for vault in vaults.values() if not vault.pause):
        job, _ = parse_backup(cluster_id, {"vaults": active}, catalog, now_ms, FIRST_BACKUP)
        # As the job of a schedule, it is repeated if a change of leader interrupts it. It is stored whole, not with
        # `BACKUPS.put`, because the effects above delete any job that an earlier attempt stored under this key.
        effects.append(put_effect(BACKUPS.name, cluster_id, to_datum(replace(job, schedule=FIRST_BACKUP))))
    return effects


def _expected_label(vault: VaultDocument) -> ExpectedLabel | UnsetType:
    """Returns the label that identifies a vault. One on what may be an empty mount point does not."""
    if vault.expected is not UNSET and not vault.expected.is_waived:
        return ExpectedLabel(label=vault.expected.label)
    return UNSET if vault.label is None else ExpectedLabel(label=vault.label)


def successor_effects(
    catalog: Catalog,
    successor: Succession,
    log_index: int,
    now_ms: int,
    is_latest: bool = True,
    keeps_source: bool = False,
    claimed_url: str = "",
    *,
    erased_index: int,
) -> list[Effect]:
    """Returns the first effects of a cluster that replaces another. Vaults, schedules and alerts stay active.

    Unless it `is_latest`, the cluster returns to an earlier state, and row expiry is paused as after any restore.
    `erased_index` is the last erasure that the rows reflect. One after `log_index` has removed rows without an entry
    that a feed could replay, so the predecessor's positions are refused.
    """
    assert successor.ancestry is not None
    dropped = [effect for database in scratch_databases(catalog) for effect in drop_effects(database)]
    paused = [] if is_latest else pause_effects(catalog.tables.values())
    separated = separation_effects(
        catalog, successor.cluster_id, log_index, now_ms, successor.predecessor, keeps_source, claimed_url
    )
    stretches = inheriting_effects(catalog, successor.predecessor, successor.cluster_id, log_index)
    return [*paused, *dropped, *separated, *(stretches if erased_index <= log_index else ()), successor.put(catalog)]


def recovery_effects(catalog: Catalog, cluster_id: str, state: DiscoveryState) -> list[Effect]:
    """Returns the effects that keep a survivor in its family. They can be repeated after a crash.

    Its log may differ from the one in the vault, so its end is recorded in place of a fork.
    """
    if not state.predecessor or succession_of(catalog, cluster_id).ancestry is not None:
        return []
    lost = succession_of(catalog, state.predecessor)
    ancestry = Ancestry(family=lost.family, predecessor=lost.cluster_id, survivor_log=state.survivor_log)
    return [Succession(cluster_id=cluster_id, ancestry=ancestry, number=lost.number).put(catalog)]
