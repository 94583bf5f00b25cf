"""Records in the log who has changed an object outside the catalog, such as a branch, on any member.

Only the leader can append a note, so a follower sends it there. The change is done by then, and must not depend on a
leader. A note that none accepts is therefore written to the server log, and sent again while this process runs.
"""

import logging
from collections import deque
from collections.abc import Callable, Sequence
from typing import Final
from uuid import uuid4

import msgspec
from twisted.internet.defer import Deferred

from rewinddb.model.errors import ReqlError, RewindError
from rewinddb.model.log.origin import SERVER_USER, WritingQuery
from rewinddb.reql.context.env import Env
from rewinddb.server.cluster.cluster import Cluster
from rewinddb.server.monitoring.member_rpc import MemberRpc

log = logging.getLogger("rewinddb.server")

AUDIT_NOTE: Final = "audit note"
MAX_NOTES: Final = 1000  # that wait for a leader, and that a leader remembers as received
RETRY_INTERVAL_S: Final = 1.0


class _Note(msgspec.Struct, frozen=True):
    id: str
    client: tuple[str, str]
    text: str
    done: Sequence[str]


class AuditNotes:
    """Sends this member's notes and receives those of others. `append` is the leader's `Administration.note`."""

    def __init__(self, cluster: Cluster, rpc: MemberRpc, append: Callable[[WritingQuery, Sequence[str]], None]) -> None:
        self._cluster = cluster
        self._rpc = rpc
        self._append = append
        self._unsent: deque[_Note] = deque()
        self._appended: deque[str] = deque(maxlen=MAX_NOTES)  # a note comes again if the response was late
        self._appending: set[str] = set()
        rpc.publish(AUDIT_NOTE, self._on_note)

    def record(self, env: Env, done: Sequence[str]) -> None:
        """Implements `Audit`."""
        query: WritingQuery = env.query
        if query.client[0] == SERVER_USER:  # the member that has passed the write on records its user
            return
        note, is_recorded = _Note(uuid4().hex, query.client, query.text, done), False
        try:
            is_recorded = not self._unsent and self._deliver(note, query)
        finally:
            if not is_recorded:
                self._postpone(note)

    def _deliver(self, note: _Note, query: WritingQuery | None = None) -> bool:
        cluster = self._cluster
        if cluster.leader_id == cluster.member_id:
            return self._append_once(note, query)
        leader = [one.server_id for member, one in cluster.members.items() if member == cluster.leader_id]
        return any(self._rpc.call(cluster, AUDIT_NOTE, msgspec.json.encode(note).decode(), leader).values())

    def _postpone(self, note: _Note) -> None:
        log.warning("not yet in the audit log: user %r at %s %s the row of `%s` named %r", *note.client, *note.done)
        if len(self._unsent) < MAX_NOTES:
            self._unsent.append(note)
            if len(self._unsent) == 1:
                self._cluster.fibers.run_task(self._deliver_unsent)

    def _deliver_unsent(self) -> None:
        while self._unsent:
            if self._deliver(self._unsent[0]):
                self._unsent.popleft()
            else:
                self._cluster.fibers.sleep(RETRY_INTERVAL_S)

    def _on_note(self, text: str) -> Deferred[bool]:
        note = msgspec.json.decode(text, type=_Note)
        return self._cluster.fibers.run_task(lambda: self._append_once(note))

    def _append_once(self, note: _Note, query: WritingQuery | None = None) -> bool:
        """Returns whether the log has the note."""
        if note.id not in self._appended and note.id not in self._appending:
            self._appending.add(note.id)
            try:
                self._append(query or WritingQuery(*note.client, note.text), note.done)
                self._appended.append(note.id)
            except (ReqlError, RewindError) as error:
                log.debug("could not append an audit note: %s", error)
            finally:
                self._appending.remove(note.id)
        return note.id in self._appended
