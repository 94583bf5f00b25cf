"""Repairs a damaged member with the rows of a sound one. In such a *refill*, it keeps its log and its votes.

The member stops applying, and repeats its request until a snapshot at or beyond its applied index has arrived. The
snapshot travels like any other, and `Node` swaps the rows. Without a sound member, or without room for a second
copy, nothing is replaced and the member keeps applying.
"""

import logging
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass
from typing import Final

import msgspec

from rewinddb.consensus.messages import REFILL_CONTEXT, Kind, Message
from rewinddb.consensus.raftlog import SnapshotUnavailable
from rewinddb.model.errors import Corrupt
from rewinddb.model.storage_findings import DIVERGENT, UNREADABLE, Finding
from rewinddb.model.text.formatting import format_size
from rewinddb.server.cluster.control_messages import KIND_BYTES, Control
from rewinddb.server.cluster.service import ClusterService
from rewinddb.server.context import ServerContext
from rewinddb.server.host.background_task import BackgroundTask
from rewinddb.server.integrity.history import LocalHistory
from rewinddb.server.integrity.records import repair_command
from rewinddb.server.jobs.sleeper import Sleeper

log = logging.getLogger("rewinddb.storage")

POLL_S: Final = 0.1
RESEND_S: Final = 3.0  # after a transfer, since requests from before its end may still arrive
ADVICE_AFTER_S: Final = 5.0
PROBE_S: Final = 30.0  # between requests for rows that did not fit, since they may have shrunk


@dataclass(eq=False, repr=False)
class Refills:
    """Requests rows while this member is damaged, and supplies them to others while it is sound.

    `stop_readers` ends the reader processes, which would otherwise serve the damaged rows.
    """

    server: ServerContext
    cluster: ClusterService
    history: LocalHistory
    stop_readers: Callable[[], None]
    on_fatal: Callable[[Exception], None]

    def __post_init__(self) -> None:
        self._links, self._snapshots = self.cluster.links, self.cluster.snapshots
        self._source = 0
        self._receiver, self._sent_s = 0, -RESEND_S
        self.server.cluster.add_handler(Control.REFILL_REQUEST, self._on_request)

    # -- the damaged member

    def source(self) -> int | None:
        """A member that can supply the rows: the previous choice, or else preferably the leader."""
        cluster, needed = self.server.cluster, self.server.machine.applied_index
        sound = {
            member: (status.applied_index >= needed or member == cluster.leader_id, not status.is_disk_nearly_full)
            for member in {*self.server.node.core.others, cluster.leader_id or 0}
            if self._links.is_linked(member) and (status := cluster.status_of(member)) and not status.is_damaged
        }
        best = max(sound, key=lambda one: (sound[one], one == self._source, one == cluster.leader_id), default=None)
        return None if cluster.is_sole_voter else best

    @property
    def is_possible(self) -> bool:
        return self.source() is not None and not self._snapshots.missing_bytes()

    @property
    def remedy(self) -> str:
        """What is being done about the damage, or what the operator has to do."""
        server = self.server
        command = f"stop this server and run {repair_command(server.directory.path)}."
        if self.source() is None:
            if server.node.core.others and not server.cluster.is_sole_voter:
                return f"No sound member of this version is reachable. Start one, or {command}"
            return f"To rebuild the rows, {command}"
        if missing := self._snapshots.missing_bytes():
            return (
                f"Taking the rows from a sound member needs {format_size(missing)} more disk space in "
                f"{server.directory.path}. Free that space, or replace this member."
            )
        return "It is taking the rows from a sound member."

    async def run(self, finding: Finding) -> None:
        """Requests rows in place of the damaged ones. It is cancelled when the rows are sound again."""
        server, node, sleep = self.server, self.server.node, Sleeper(self.server.timers).sleep
        retiring: BackgroundTask | None = None
        advice_s = server.launcher.seconds() + (0 if server.cluster.is_sole_voter else ADVICE_AFTER_S)
        while True:
            self._source = source = self.source() or 0
            is_possible = self.is_possible
            self._restrict(finding, is_possible)
            if node.damage is not None and server.cluster.is_sole_voter and not node.can_serve:
                self.on_fatal(Corrupt(f"The log cannot be applied to damaged storage ({finding}).", self.remedy))
                return
            if is_possible and node.is_paused and not node.is_leader:
                if retiring is None:
                    log.warning("requesting the rows from member %d", source)
                    retiring = BackgroundTask("setting damaged checkpoints aside", log)
                    retiring.start(self.history.retire_sharing, finding)
                if not retiring.is_running:
                    self._request(source)
            elif not is_possible:
                if server.launcher.seconds() >= advice_s:
                    advice_s = float("inf")
                    log.error("the storage is damaged (%s). %s", finding, self.remedy)
                if source and server.launcher.seconds() - self._snapshots.refused_s >= PROBE_S:
                    self._request(source)
            await sleep(POLL_S)

    def _request(self, source: int) -> None:
        if not self.server.node.is_refilling:
            self.server.cluster.send(
                source, Control.REFILL_REQUEST + msgspec.msgpack.encode(self.server.machine.applied_index)
            )

    def _restrict(self, finding: Finding, can_refill: bool) -> None:
        """Limits what a damaged member applies and serves.

        Without a refill, it serves what is readable, but no wrong rows.
        """
        server, node = self.server, self.server.node
        is_outvoted = finding.kind == DIVERGENT and not server.cluster.is_sole_voter
        if not node.is_leader and (can_refill or is_outvoted):
            node.pause_applying()
        elif not is_outvoted:
            node.resume_applying()
        reason = f"The storage of the server {server.cluster.name} is damaged ({finding})."
        was_refused = bool(server.machine.checkpoint_refusal)
        server.machine.checkpoint_refusal = reason if node.is_paused or finding.kind != UNREADABLE else ""
        if server.machine.checkpoint_refusal and not was_refused:
            self.stop_readers()
        is_stuck = node.is_paused and not self._source
        server.replica.admission.set_damage(f"{reason} {self.remedy}" if is_stuck else "")

    # -- the sound member

    def _on_request(self, member: int, message: bytes) -> None:
        """Sends a snapshot to a damaged member that requests one, but only to one member at a time."""
        log_index, now_s = msgspec.msgpack.decode(message[KIND_BYTES:], type=int), self.server.launcher.seconds()
        if self._links.snapshot_progress(member) or self._links.snapshot_progress(self._receiver):
            self._sent_s = now_s
        elif now_s - self._sent_s >= RESEND_S and self.server.node.applied_index >= log_index:
            with suppress(SnapshotUnavailable):  # the request is repeated
                snapshot, own_id = self._snapshots.newest(log_index), self.server.cluster.member_id
                self._receiver, self._sent_s = member, now_s
                self._links.send([Message(Kind.SNAPSHOT, member, own_id, context=REFILL_CONTEXT, snapshot=snapshot)])
