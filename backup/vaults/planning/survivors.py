"""Compares the log of a member that has survived the loss of its quorum with what its cluster had archived.

The survivor may have been down, or cut off with entries of its own that were never committed. By Raft's log matching
property, it has an archived entry exactly if it has the same Raft term at that index.
"""

from typing import Final

from rewinddb.backup.vaults.format.segment_ranges import outermost
from rewinddb.backup.vaults.format.segment_reader import SegmentReader
from rewinddb.backup.vaults.format.vault import NotInVault, ObjectArchived, Vault
from rewinddb.backup.vaults.format.vault_contents import list_contents
from rewinddb.consensus.messages import EntryKind
from rewinddb.model.erasure import ERASURE_LIST
from rewinddb.model.errors import UnfitArchive
from rewinddb.model.log.effect import decode_stored
from rewinddb.model.log.effect_types import SystemEffect
from rewinddb.model.succession import TermEnds
from rewinddb.model.users import USERS

USER_COLLECTIONS: Final = (USERS.name, ERASURE_LIST.name)  # the other documents also change in an idle cluster


def find_missed_writes(location: Vault, log: TermEnds) -> int | None:
    """Returns the last entry that a survivor shares with its predecessor, if that has archived writes after it.

    Entries that are missing or unreadable count as writes. Raises VaultUnavailable.
    """
    shared = compared = log[0][0]
    try:
        contents, reader = list_contents(location), SegmentReader(location)
        for segment in (one for one in outermost(contents.segments) if one.last_index > compared):
            for index, raft_term, kind, data in (one for one in reader.read(segment).entries if one[0] > compared):
                if raft_term == next((term for end, term in log if index <= end), None):
                    shared = index
                elif index > compared + 1 or (kind == EntryKind.NORMAL and data and _is_write(data)):
                    return shared
                compared = index
    except UnfitArchive, NotInVault, ObjectArchived:
        return shared
    return shared if any(one.log_index > max(compared, log[-1][0]) for one in contents.images) else None


def _is_write(data: bytes) -> bool:
    documents = map(SystemEffect.of, decode_stored(data).effects)
    return any(one is None or one.collection in USER_COLLECTIONS for one in documents)
