"""Holds and releases the clients of all members during a cutover or a rollback.

Each member acts when it applies the ownership document. It reports to the leader once its clients' writes have
finished, and again once they are released. After MAX_HOLD_S a member releases its clients to the current owner.
"""

import logging
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any, Final

from rewinddb.migration.replication.ownership import is_held, is_owner, ownership
from rewinddb.migration.upstream.switch import UpstreamSwitch
from rewinddb.model.catalog import Catalog
from rewinddb.model.clocks import MonotonicClock
from rewinddb.server.cluster.cluster import Cluster
from rewinddb.server.cluster.control_messages import Control

log = logging.getLogger("rewinddb.server")

HOLDING_CLIENTS: Final = "holding the queries of all clients for a change of owner"
POLL_S: Final = 0.005
REPORT_INTERVAL_S: Final = 0.1  # reports are repeated because messages may be lost
MAX_HOLD_S: Final = 15.0
STALL_TIMEOUT_S: Final = 2.0  # until a connection is closed on which the source has left a response unfinished
CONFIRMATIONS: Final = 20


@dataclass(eq=False, repr=False)
class ClientHold:
    """One per server. `switch` is None if the server does not proxy an upstream cluster."""

    catalog: Callable[[], Catalog]
    switch: UpstreamSwitch | None
    members: Cluster
    call_later: Callable[[float, Callable[[], None]], Any]
    seconds: MonotonicClock

    def __post_init__(self) -> None:
        self._attempt = ""  # the current hold
        self._job_id = ""
        self._since_s = 0.0
        self._reported_s = 0.0
        self._reports: dict[int, str] = {}  # the latest report of each member
        self.members.add_handler(Control.HOLD_REPORT, self._on_report)

    def missing(self, attempt: str) -> list[int]:
        """On the leader: the members that have not reported that their clients are held and their writes finished."""
        return [member for member in self.members.members if self._reports.get(member) != attempt]

    def unreleased(self, job_id: str) -> list[str]:
        """On the leader: the names of the members that have not confirmed that their clients run again."""
        return [
            info.name
            for member, info in self.members.members.items()
            if self._reports.get(member) != _release_id(job_id)
        ]

    def sync(self) -> None:
        """Holds or releases clients according to the ownership document. Call it when that may have changed."""
        document = ownership(self.catalog())
        if document is None or not is_held(self.catalog()):
            job_id, self._attempt, self._job_id = self._job_id, "", ""
            self._release()
            if job_id:
                self._confirm_release(job_id, self.seconds(), CONFIRMATIONS)
            return
        attempt = document.hold_id
        if attempt != self._attempt:
            if document.attempt != self._job_id:
                self._job_id, self._since_s = document.attempt, self.seconds()
            self._attempt, self._reported_s = attempt, 0.0
            if self.switch is not None and not self.switch.is_held:
                log.info(HOLDING_CLIENTS)
                self.switch.hold()
            self._poll_writes(attempt)

    def _release(self) -> None:
        switch, is_local = self.switch, is_owner(self.catalog())
        if switch is not None and (switch.is_held or switch.is_local is not is_local):
            switch.release(is_local)

    def _poll_writes(self, attempt: str) -> None:
        """Runs while clients are held, and reports to the leader once their writes have finished."""
        if attempt != self._attempt:
            return
        now_s = self.seconds()
        if now_s - self._since_s > MAX_HOLD_S:
            log.warning("the cutover took too long; releasing this server's clients")
            self._release()
            return
        has_writes = self.switch is not None and self.switch.has_writes
        if not has_writes and now_s - self._reported_s >= REPORT_INTERVAL_S:
            self._reported_s = now_s
            self._report(attempt)
        self.call_later(POLL_S if has_writes else REPORT_INTERVAL_S, lambda: self._poll_writes(attempt))

    def _confirm_release(self, job_id: str, since_s: float, times: int) -> None:
        """Reports that all clients run again, several times since messages may be lost."""
        if self._attempt or not times:
            return
        stalled = [] if self.switch is None else self.switch.stalled()
        if stalled and self.seconds() - since_s < STALL_TIMEOUT_S:
            self.call_later(POLL_S, lambda: self._confirm_release(job_id, since_s, times))
            return
        for connection in stalled:
            log.warning("closing a client connection on which the source has not finished a response")
            connection.abort()
        self._report(_release_id(job_id))
        self.call_later(REPORT_INTERVAL_S, lambda: self._confirm_release(job_id, since_s, times - 1))

    def _report(self, attempt: str) -> None:
        leader = self.members.leader_id
        if leader == self.members.member_id:
            self._reports[leader] = attempt
        elif leader is not None:
            self.members.send(leader, Control.HOLD_REPORT + attempt.encode())

    def _on_report(self, member: int, message: bytes) -> None:
        self._reports[member] = message.removeprefix(Control.HOLD_REPORT).decode()


def _release_id(job_id: str) -> str:
    return f"{job_id} released"
