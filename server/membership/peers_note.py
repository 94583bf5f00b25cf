"""What a data directory remembers about `cluster.peers` from one start to the next (peers.json)."""

from __future__ import annotations

from typing import Any

import msgspec

from rewinddb.server.host.data_folder import DataFolder
from rewinddb.server.membership.first_members import Vote


class Note(msgspec.Struct, frozen=True):
    """The content of peers.json.

    Attributes:
        address: the entry of `cluster.peers` that leads to this server.
        listed: the entries at this and earlier startups, until their members are removed.
        had_flag: whether the last startup had `--as-new-cluster`; None if its version did not record that.
        predecessor: the ID of the lost cluster that this directory was recovered from.
    """

    address: str = ""
    vote: Vote = Vote()
    listed: tuple[str, ...] = ()
    had_flag: bool | None = None
    predecessor: str = ""


def note_in(folder: DataFolder) -> Note:
    """Reads the directory's note, or returns an empty one."""
    text = folder.peers_note
    return msgspec.json.decode(text, type=Note) if text else Note()


def update_note(folder: DataFolder, **changes: Any) -> None:
    """Changes fields of the note durably. Raises OSError."""
    before = note_in(folder)
    after = msgspec.structs.replace(before, **changes)
    if after != before:
        folder.note_peers(msgspec.json.encode(after).decode())
