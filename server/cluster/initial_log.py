"""The initial log entries and member documents of a cluster that several servers found together.

Invariant: all founders write identical entries, so these count as committed before any leader is elected.
"""

from collections.abc import Iterator

from rewinddb.consensus.logstore import LogStore
from rewinddb.consensus.messages import (
    ChangeKind,
    ConfChange,
    ConfState,
    Entry,
    EntryKind,
    HardState,
    MemberChange,
    encode_conf_change,
)
from rewinddb.model.log.effect import Effect
from rewinddb.server.cluster.discovery import founding_proposal
from rewinddb.server.cluster.members import Member
from rewinddb.server.host.data_directory import FIRST_MEMBER, DataDirectory


def write_initial_entries(directory: DataDirectory) -> None:
    """Starts a founder's log with the entries that add the other founders as voters.

    Servers that join later replay the log from its start, and initially know only the first member.
    """
    proposal = founding_proposal(directory)
    if proposal is None:
        return
    store = LogStore(directory.log)
    ids = range(FIRST_MEMBER + 1, len(proposal.members) + 1)
    try:
        if not store.initial_state()[1].voters:
            store.bootstrap(ConfState(voters=(FIRST_MEMBER, *ids)))
        if store.initial_state()[0].commit < len(ids):  # written last, so the entries may exist already
            changes = [encode_conf_change(ConfChange((MemberChange(ChangeKind.ADD_VOTER, member),))) for member in ids]
            entries = [Entry(index, 1, EntryKind.CONF_CHANGE_V2, data) for index, data in enumerate(changes, 1)]
            store.append(entries[store.last_index() :], HardState(1, 0, len(ids)), None)
    finally:
        store.close()
    if store.failed is not None:
        raise store.failed


def founding_member_effects(directory: DataDirectory, now_ms: int) -> Iterator[Effect]:
    """Yields the founders' member documents, or nothing if a single server founded the cluster."""
    proposal = founding_proposal(directory)
    if proposal is None:
        return
    for number, founder in enumerate(proposal.members, FIRST_MEMBER):
        yield Member(
            number, proposal.cluster_id, founder.server_id, founder.name, founder.address, joined_ms=now_ms
        ).effect()
