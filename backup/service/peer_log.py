"""Fetches log entries from other members, for a vault that is behind the start of the leader's log.

Every member retains the log that a required vault lacks, but one that was sent a snapshot has never had it. Only
applied entries are served, so all members return the same ones.
"""

import logging
from collections.abc import Callable
from dataclasses import dataclass
from itertools import count
from typing import Final

import msgspec

from rewinddb.consensus.logstore import LogStore
from rewinddb.model.clocks import MonotonicClock
from rewinddb.model.errors import RewindError
from rewinddb.server.cluster.cluster import Cluster
from rewinddb.server.cluster.control_messages import KIND_BYTES, Control
from rewinddb.server.jobs.sleeper import Sleeper
from rewinddb.wal.record import FIRST_ENTRY_KIND

log = logging.getLogger("rewinddb.backup")

FETCH_BYTES: Final = 2 << 20
MEMBER_TIMEOUT_S: Final = 5.0  # then the next member is tried; a late response still counts
FETCH_TIMEOUT_S: Final = 30.0  # for members that are down, or of a release that does not respond
POLL_S: Final = 0.02


@dataclass(eq=False, repr=False)
class PeerLog:
    """Both sides of the exchange. `last_index` returns the last entry that is applied and synced here."""

    cluster: Cluster
    store: LogStore
    last_index: Callable[[], int]
    sleeper: Sleeper
    seconds: MonotonicClock

    def __post_init__(self) -> None:
        self._request_ids = count()
        self._responses: dict[tuple[int, int], dict[int, bytes]] = {}  # (request ID, first index) -> member -> records
        self._last_source = 0
        self.cluster.add_handler(Control.FETCH_LOG, self._on_request)
        self.cluster.add_handler(Control.FETCHED_LOG, self._on_response)

    @property
    def is_standalone(self) -> bool:
        """Whether this server has never had a peer, and therefore never received a snapshot."""
        return self.cluster.is_standalone

    async def fetch(self, first: int, last: int) -> bytes:
        """Returns some entries from `first` on, or b"" if no member has sent them within FETCH_TIMEOUT_S."""
        key, until_s = (next(self._request_ids), first), self.seconds() + FETCH_TIMEOUT_S
        responses = self._responses[key] = {self.cluster.member_id: b""}
        try:
            while (pending := self.cluster.members.keys() - responses.keys()) and self.seconds() < until_s:
                for member in sorted(pending, key=lambda one: (one != self._last_source, one)):
                    is_sent = self.cluster.send(member, Control.FETCH_LOG + msgspec.msgpack.encode((*key, last)))
                    next_s = self.seconds() + (MEMBER_TIMEOUT_S if is_sent else POLL_S)
                    while member not in responses and not any(responses.values()) and self.seconds() < next_s:
                        await self.sleeper.sleep(POLL_S)
                    for source, records in responses.items():
                        if records:
                            self._last_source = source
                            return records
            return b""
        finally:
            del self._responses[key]

    def _on_request(self, member: int, message: bytes) -> None:
        request_id, first, last = msgspec.msgpack.decode(message[KIND_BYTES:], type=tuple[int, int, int])
        records = self._read(first, min(last, self.last_index()))
        self.cluster.send(member, Control.FETCHED_LOG + msgspec.msgpack.encode((request_id, first, records)))

    def _read(self, first: int, last: int) -> bytes:
        if not self.store.first_index() <= first <= last:
            return b""
        try:
            entries = self.store.entries(first, last + 1, FETCH_BYTES)
        except (OSError, RewindError) as error:
            log.error("could not read log entry %d, which a vault lacks: %s", first, error)
            return b""
        return msgspec.msgpack.encode(
            [(FIRST_ENTRY_KIND + one.kind, one.raft_term, one.index, one.data) for one in entries]
        )

    def _on_response(self, member: int, message: bytes) -> None:
        request_id, first, records = msgspec.msgpack.decode(message[KIND_BYTES:], type=tuple[int, int, bytes])
        if (responses := self._responses.get((request_id, first))) is not None:
            responses[member] = records
