"""What a data directory remembers about its place in the cluster from one start to the next (peers.json)."""

from typing import Any

import msgspec

from rewinddb.conf.settings import Settings
from rewinddb.model.succession import TermEnds
from rewinddb.server.cluster.discovery_protocol import AcceptorState
from rewinddb.server.cluster.join import advertised_address
from rewinddb.server.host.data_directory import DataDirectory


class Residence(msgspec.Struct, frozen=True):
    """Where a member runs. A copy of its files has another `directory`, and a clone of its disk another `host`.

    Attributes:
        directory: `DataDirectory.number`.
        host: the host that it advertises.
    """

    directory: int
    host: str


class DiscoveryState(msgspec.Struct, frozen=True):
    """The content of peers.json.

    Attributes:
        address: the entry of `cluster.peers` that leads to this server.
        listed: the entries at this and earlier startups, until their members are removed.
        had_flag: whether the last startup had `--as-new-cluster`; None if its version did not record that.
        predecessor: the ID of the lost cluster that this directory was recovered from.
        survivor_log: where its log ended then.
        residence: where this member was last in contact with a leader; None if its version did not record that.
    """

    address: str = ""
    vote: AcceptorState = AcceptorState()
    listed: tuple[str, ...] = ()
    had_flag: bool | None = None
    predecessor: str = ""
    residence: Residence | None = None
    survivor_log: TermEnds = ()


def current_residence(settings: Settings, directory: DataDirectory) -> Residence:
    return Residence(directory.number, advertised_address(settings, 1).rpartition(":")[0])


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
