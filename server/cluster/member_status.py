"""The status report that each member sends to the others every second, outside Raft.

It serves monitoring, the leader's choice of a successor, and clean stops. Raft's safety never depends on it, and a
report older than STATUS_TTL_S counts as unknown.
"""

from collections.abc import Callable
from typing import Final

import msgspec

from rewinddb.model.clocks import MonotonicClock
from rewinddb.model.storage_findings import StorageStatus
from rewinddb.server.cluster.control_messages import KIND_BYTES, Control
from rewinddb.server.cluster.link_delays import LinkDelays, Probe, RoundTrips
from rewinddb.server.cluster.progress import Progress
from rewinddb.server.data.disk_usage import DiskUsage
from rewinddb.server.host.log_clock import nearest_offset

STATUS_TTL_S: Final = 5.0


class MemberStatus(msgspec.Struct, array_like=True):
    """One member's state. Fields are only ever added at the end, with a default."""

    applied_index: int = 0
    commit_index: int = 0
    last_index: int = 0
    stall_ms: float = 0.0
    free_bytes: int = 0
    is_disk_nearly_full: bool = False
    """Also if writes fail for lack of space, whatever the file system reports as free."""
    indexes_waiting: int = 0
    connected: list[int] = []
    silent_ms: int = 0
    """Time since the last message from the leader; 0 on the leader."""
    address: str = ""
    """The member's current address. Its document can be updated only after a majority has reconnected."""
    clock_ms: int = 0
    """Its wall clock."""
    sync_ms: float = 0.0
    """The longest WAL fsync in the last minute."""
    is_stopping: bool = False
    storage: StorageStatus | None = None
    """None on a branch, which does not check its storage."""
    slow_seconds: int = 0
    """The seconds of the last minute with a long stall or fsync."""
    is_disk_full: bool = False
    """It would refuse writes as the leader. As a follower it uses its reserve for them."""
    progress: Progress = Progress()
    round_trips: dict[int, RoundTrips] = {}
    """To each other member."""
    unlinked_s: int = 0
    """For how long it has heard the leader without a connection on which to answer."""
    recent_elections: int = 0
    """See `elections`."""
    disk: DiskUsage | None = None
    probe: Probe | None = None
    """Set only in a message."""
    is_ready: bool = True
    """It would pass the readiness probe if it had not withdrawn."""

    @property
    def is_damaged(self) -> bool:
        return self.storage is not None and self.storage.is_damaged


_encoder: Final = msgspec.msgpack.Encoder()
_decoder: Final = msgspec.msgpack.Decoder(MemberStatus)


def encode_status(status: MemberStatus) -> bytes:
    return Control.STATUS + _encoder.encode(status)


class MemberStatuses:
    def __init__(self, member_id: int, seconds: MonotonicClock, now_ms: Callable[[], int]) -> None:
        """`seconds` is a monotonic clock, `now_ms` the wall clock."""
        self.delays = LinkDelays(member_id, seconds)
        self._seconds = seconds
        self._now_ms = now_ms
        self._received: dict[int, tuple[float, MemberStatus]] = {}
        self._ahead_ms: dict[int, int] = {}
        self.heard_ms: dict[int, int] = {}  # the wall clock at the last report of each

    def on_status(self, member: int, message: bytes) -> MemberStatus:
        """Records a Control.STATUS message. Raises msgspec.DecodeError."""
        status = _decoder.decode(message[KIND_BYTES:])
        self._received[member] = (self._seconds(), status)
        self.heard_ms[member] = self._now_ms()
        if status.probe is not None:
            self.delays.on_probe(member, status.probe)
        self._ahead_ms[member] = round(
            nearest_offset(status.clock_ms - self._now_ms(), 1000 * self.delays.last_s(member))
        )
        return status

    def ahead_ms(self, member: int) -> int:
        """Returns how far a member's wall clock was ahead of this server's at its last report; negative if behind."""
        return self._ahead_ms.get(member, 0)

    def of(self, member: int, fresh_s: float = STATUS_TTL_S) -> MemberStatus | None:
        """Returns a member's status if it is at most `fresh_s` old, or else None."""
        received = self._received.get(member)
        return received[1] if received is not None and self._seconds() - received[0] <= fresh_s else None
