"""Holds and releases the clients of all members during a cutover or a rollback.

Each member acts when it applies the document of `ownership`. It reports to the leader once none of its clients writes
any more, and again once all of them run.

No client is held for longer than MOST_S. A member that gives up releases its clients to the side that owns the data.
"""

from __future__ import annotations

import logging
from collections.abc import Callable
from typing import Any, Final

from rewinddb.model.catalog import Catalog
from rewinddb.proxy.upstream.front import Front
from rewinddb.server.following.ownership import attempt_of, is_held, is_owner, ownership
from rewinddb.server.membership.cluster import Cluster
from rewinddb.server.membership.member_status import MARK
from rewinddb.server.membership.members import CONFIRMS_RELEASE

log = logging.getLogger("rewinddb.server")

WAITING: Final = MARK + b"H"  # and the id of the attempt: none of this member's clients writes any more
HOLDING_CLIENTS: Final = "holding the queries of all clients for a change of owner"
LOOK_S: Final = 0.005
TELL_EVERY_S: Final = 0.1  # as messages may be lost
MOST_S: Final = 15.0
STALLED_S: Final = 2.0  # until a connection is closed on which the source has left a response unfinished
CONFIRMATIONS: Final = 20


class HeldClients:
    """One per server. front: None for a server that is not in front of another one. `look` is to be called when the
    document may have changed."""

    def __init__(
        self,
        catalog: Callable[[], Catalog],
        front: Front | None,
        members: Cluster,
        call_later: Callable[[float, Callable[[], None]], Any],
        seconds: Callable[[], float],
    ) -> None:
        self._catalog = catalog
        self._front = front
        self._members = members
        self._call_later = call_later
        self._seconds = seconds
        self._attempt = ""  # for which clients wait
        self._job_id = ""  # of that attempt
        self._since_s = 0.0
        self._told_s = 0.0
        self._waiting: dict[int, str] = {}  # the attempt for which each member's clients wait
        members.add_handler(WAITING, self._heard)

    def missing(self, attempt: str) -> list[int]:
        """On the leader: the members of which it is not known that their clients wait, and none writes any more."""
        present = [member for member, about in self._members.members.items() if not about.is_removed]
        return [member for member in present if self._waiting.get(member) != attempt]

    def unreleased(self, job_id: str) -> list[str]:
        """On the leader: the names of the members that have not confirmed that their clients run again."""
        return [
            about.name
            for member, about in self._members.members.items()
            if not about.is_removed and CONFIRMS_RELEASE in about.features
            if self._waiting.get(member) != _released(job_id)
        ]

    def look(self) -> None:
        """Does what the document says."""
        document = ownership(self._catalog())
        if not is_held(document):
            job_id, self._attempt, self._job_id = self._job_id, "", ""
            self._release()
            if job_id:
                self._confirm_release(job_id, self._seconds(), CONFIRMATIONS)
            return
        assert document is not None
        attempt = attempt_of(document)
        if attempt != self._attempt:
            if document["attempt"] != self._job_id:
                self._job_id, self._since_s = document["attempt"], self._seconds()
            self._attempt, self._told_s = attempt, 0.0
            if self._front is not None and not self._front.is_held:
                log.info(HOLDING_CLIENTS)
                self._front.hold()
            self._wait(attempt)

    def _release(self) -> None:
        front, answers_here = self._front, is_owner(ownership(self._catalog()))
        if front is not None and (front.is_held or front.answers_here is not answers_here):
            front.release(answers_here)

    def _wait(self, attempt: str) -> None:
        """Until clients may go on, looks whether any still writes, and tells the leader if none does."""
        if attempt != self._attempt:
            return
        now_s = self._seconds()
        if now_s - self._since_s > MOST_S:
            log.warning("a cut-over took too long: the clients of this server go on")
            self._release()
            return
        has_writes = self._front is not None and self._front.has_writes
        if not has_writes and now_s - self._told_s >= TELL_EVERY_S:
            self._told_s = now_s
            self._tell(attempt)
        self._call_later(LOOK_S if has_writes else TELL_EVERY_S, lambda: self._wait(attempt))

    def _confirm_release(self, job_id: str, since_s: float, times: int) -> None:
        """Reports that all clients run again, several times since messages may be lost."""
        if self._attempt or not times:
            return
        stalled = [] if self._front is None else self._front.stalled()
        if stalled and self._seconds() - since_s < STALLED_S:
            self._call_later(LOOK_S, lambda: self._confirm_release(job_id, since_s, times))
            return
        for connection in stalled:
            log.warning("closing a client connection on which the source has not finished a response")
            connection.abort()
        self._tell(_released(job_id))
        self._call_later(TELL_EVERY_S, lambda: self._confirm_release(job_id, since_s, times - 1))

    def _tell(self, attempt: str) -> None:
        leader = self._members.leader_id
        if leader == self._members.member_id:
            self._waiting[leader] = attempt
        elif leader is not None:
            self._members.send(leader, WAITING + attempt.encode())

    def _heard(self, member: int, message: bytes) -> None:
        self._waiting[member] = message.removeprefix(WAITING).decode()


def _released(job_id: str) -> str:
    return f"{job_id} released"
