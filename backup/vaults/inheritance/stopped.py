"""Decides from a vault whether another cluster has stopped writing.

A successor needs to know this before it deletes that cluster's backups or copies a claim that would fence it. A cluster
has stopped if its archived log ends with its demotion or replacement. Otherwise its location is watched for QUIET_S,
within which a running cluster always writes. Neither test compares the clocks of two machines.
"""

import time
from collections.abc import Callable, Iterable, Sequence
from contextlib import suppress
from typing import Final

from rewinddb.backup.vaults.archiving.lease_tokens import RENEW_INTERVAL_S, WRITERS
from rewinddb.backup.vaults.format.access import VaultMissing
from rewinddb.backup.vaults.format.manifest import SliceName
from rewinddb.backup.vaults.format.segment_ranges import outermost
from rewinddb.backup.vaults.format.segment_reader import SegmentReader
from rewinddb.backup.vaults.format.vault import LABEL, Vault
from rewinddb.backup.vaults.format.vault_contents import LOG, MARKS, list_segments
from rewinddb.backup.vaults.planning.lineage import ClusterArchive
from rewinddb.consensus.messages import EntryKind
from rewinddb.model.errors import UnfitArchive
from rewinddb.model.log.effect import decode_stored
from rewinddb.model.log.effect_types import PutSystem, SystemEffect
from rewinddb.model.succession import SUCCESSION, Succession

QUIET_S: Final = RENEW_INTERVAL_S + 5  # a running cluster writes into its vault more often than this
WAIT_STEPS: Final = 15
MAX_ENTRIES_AFTER_STOP: Final = 100  # a demoted or replaced cluster archives only a few more

Progress = Callable[[str, int, int], None]


def final_state(vault: Vault, cluster_id: str, segments: Iterable[SliceName], last_index: int) -> Succession | None:
    """Returns a cluster's state if its log ends with its demotion or replacement, and no later change."""
    reader, index = SegmentReader(vault), last_index
    for segment in reversed(outermost(segments)):
        if segment.last_index < index or index <= last_index - MAX_ENTRIES_AFTER_STOP:  # a gap may hide a change
            break
        for _, _, kind, data in reversed(reader.read(segment).entries):
            for effect in reversed(decode_stored(data).effects if data and kind == EntryKind.NORMAL else ()):
                if not SystemEffect.includes(effect):
                    return None
                if (put := PutSystem.of(effect)) is not None and put.collection == SUCCESSION.name:
                    state = SUCCESSION.decode(put.document)
                    return state if state.cluster_id == cluster_id and not state.is_current else None
        index = segment.first_index - 1
    return None


def read_final_state(vault: Vault, archive: ClusterArchive) -> Succession | None:
    """Returns the `final_state` of a cluster in the same vault. A log that cannot be decoded shows none."""
    segments = list_segments(location := vault.at(archive.url))
    last_index = max([archive.last_index, *(one.last_index for one in segments)])
    with suppress(UnfitArchive):
        return final_state(location, archive.cluster_id, segments, last_index)
    return None


def find_writers(vault: Vault, archives: Sequence[ClusterArchive], progress: Progress) -> list[ClusterArchive]:
    """Returns those of the clusters that still write. Takes QUIET_S, unless each has a `final_state`."""
    watched = [one for one in archives if read_final_state(vault, one) is None]
    before = [_signs_of_life(vault, one) for one in watched]
    for step in range(WAIT_STEPS) if watched else ():
        progress("log", step, WAIT_STEPS)
        time.sleep(QUIET_S / WAIT_STEPS)
    return [one for one, signs in zip(watched, before, strict=True) if _signs_of_life(vault, one) != signs]


def _signs_of_life(vault: Vault, archive: ClusterArchive) -> list[str]:
    """Lists the objects that a running cluster keeps adding: lease tokens, idle marks and log segments."""
    location = vault.at(archive.url)
    names = [name for directory in (WRITERS, MARKS, LOG) for name, _ in location.names(directory)]
    if archive.has_label and not location.exists(LABEL):  # an empty mount point never changes
        raise VaultMissing(location)
    return names
