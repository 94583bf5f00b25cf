"""What a data directory remembers about `cluster.peers` from one start to the next (peers.json)."""

from __future__ import annotations

from typing import Any

import msgspec

from rewinddb.server.cluster.discovery_protocol import AcceptorState
from rewinddb.server.host.data_directory import DataDirectory


class DiscoveryState(msgspec.Struct, frozen=True):
    """The content of peers.json.

    Attributes:
        address: the entry of `cluster.peers` that leads to this server.
        listed: the entries at this and earlier startups, until their members are removed.
        had_flag: whether the last startup had `--as-new-cluster`; None if its version did not record that.
        predecessor: the ID of the lost cluster that this directory was recovered from.
    """

    address: str = ""
    vote: AcceptorState = AcceptorState()
    listed: tuple[str, ...] = ()
    had_flag: bool | None = None
    predecessor: str = ""


def read_discovery_state(directory: DataDirectory) -> DiscoveryState:
    """Reads the directory's note, or returns an empty one."""
    text = directory.peer_state
    return msgspec.json.decode(text, type=DiscoveryState) if text else DiscoveryState()


def update_discovery_state(directory: DataDirectory, **changes: Any) -> None:
    """Changes fields of the note durably. Raises OSError."""
    before = read_discovery_state(directory)
    after = msgspec.structs.replace(before, **changes)
    if after != before:
        directory.store_peer_state(msgspec.json.encode(after).decode())
