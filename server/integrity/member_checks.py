"""Lets the leader have each member check its own files (a scrub) or hash its tables (a digest).

The leader repeats its request, and each member answers with its progress, so any message may be lost. A member gives
up once the requests stop.
"""

import shutil
from collections.abc import Awaitable, Callable, Collection
from dataclasses import dataclass
from pathlib import Path
from typing import Final

import msgspec
from twisted.internet.threads import deferToThread

from rewinddb.model.errors import Overloaded, RewindError
from rewinddb.model.storage_findings import DIVERGENT
from rewinddb.server import VERSION
from rewinddb.server.cluster.control_messages import KIND_BYTES, Control
from rewinddb.server.context import ServerContext
from rewinddb.server.host.background_task import BackgroundTask
from rewinddb.server.integrity.check import CheckResult, CheckStorage, Damage
from rewinddb.server.integrity.health import ANY_FILE, StorageHealth
from rewinddb.server.integrity.history import Checkpoints
from rewinddb.server.integrity.runner import CheckRunner
from rewinddb.storage.rocks import RocksEngine

POLL_S: Final = 0.05
MAX_POLL_S: Final = 1.0
SILENCE_S: Final = 15.0
ENTRY_TIMEOUT_S: Final = 60.0
MAX_UNFLUSHED_BYTES: Final = 32 << 20  # the checkpoint at the entry flushes them while the server waits


class Request(msgspec.Struct, tag="request", frozen=True, kw_only=True):
    """The leader's request to the members.

    `task` is "scrub", "digest", or "verdict", which notifies a member that its rows differ from the majority's.

    Attributes:
        committed_index: For a digest, once its entry is at or before this index.
        rows, reason: For a verdict, each member's directory that differs, and how.
    """

    id: str
    task: str
    is_paced: bool = False
    committed_index: int = 0
    rows: dict[int, str] = {}
    reason: str = ""


class Outcome(msgspec.Struct, tag="outcome", kw_only=True):
    """A member's answer to a `Request`: its progress, and finally its result.

    `is_ready` says that the member awaits the entry. `problems` has its findings, or why it could not check.
    """

    id: str
    is_ready: bool = False
    is_done: bool = False
    problems: list[str] = []
    read_bytes: int = 0
    version: str = VERSION
    rows: str = ""
    log_index: int = 0
    digests: dict[int, str] = {}


_decoder: Final[msgspec.msgpack.Decoder[Request | Outcome]] = msgspec.msgpack.Decoder(Request | Outcome)


@dataclass(eq=False, repr=False)
class MemberChecks:
    """Sends requests for checks as the leader, and carries them out as a member.

    `scrub` checks all of this server's files at full speed.
    """

    server: ServerContext
    health: StorageHealth
    runner: CheckRunner
    checkpoints: Checkpoints
    scrub: Callable[[], Awaitable[CheckResult]]

    def __post_init__(self) -> None:
        self._seconds = self.server.launcher.seconds
        self._replies: dict[int, tuple[float, Outcome]] = {}
        self._task = BackgroundTask("a check for the leader")
        self._request, self._outcome, self._requested_s = Request(id="", task=""), Outcome(id=""), 0.0
        self.server.cluster.add_handler(Control.STORAGE_CHECK, self._on_message)

    # -- the leader

    async def gather(self, request: Request, members: Collection[int], until_ready: bool = False) -> dict[int, Outcome]:
        """Sends a request until each member has finished or fallen silent, and returns their outcomes."""
        cluster, began_s = self.server.cluster, self._seconds()
        outcomes: dict[int, Outcome] = {}
        while waiting := [member for member in members if member not in outcomes]:
            for member in members if until_ready else waiting:
                if member == cluster.member_id:
                    self._replies[member] = self._seconds(), self._answer(member, request)
                else:
                    cluster.send(member, Control.STORAGE_CHECK + msgspec.msgpack.encode(request))
            await self.runner.sleep(min(POLL_S + (self._seconds() - began_s) / 10, MAX_POLL_S))
            for member in waiting:
                heard_s, reply = self._replies.get(member, (0.0, None))
                if reply and reply.id == request.id and (reply.is_done or (until_ready and reply.is_ready)):
                    outcomes[member] = reply
                elif self._seconds() - max(heard_s, began_s) > SILENCE_S:
                    outcomes[member] = Outcome(
                        id=request.id, is_done=True, problems=["not checked: it does not answer"]
                    )
        return outcomes

    def _on_message(self, member: int, data: bytes) -> None:
        message = _decoder.decode(data[KIND_BYTES:])
        if isinstance(message, Outcome):
            self._replies[member] = self._seconds(), message
        else:
            outcome = self._answer(member, message)
            self.server.cluster.send(member, Control.STORAGE_CHECK + msgspec.msgpack.encode(outcome))

    # -- each member

    def tick(self) -> None:
        if self._seconds() - self._requested_s > 2 * SILENCE_S:
            self.cancel()

    def cancel(self) -> None:
        """Ends this member's work, which frees its links to the storage files."""
        if self._task.is_running:
            self._outcome.problems.append("not checked: the check was interrupted")
            self._task.cancel()

    def _answer(self, member: int, request: Request) -> Outcome:
        """Starts the work for a request if it is new, and returns its progress.

        A former leader may finish its check, but not interrupt that of its successor.
        """
        is_new = request.id != self._request.id
        if is_new and self._task.is_running and member != self.server.cluster.leader_id:
            return Outcome(id=request.id, is_done=True, problems=["not checked: the leader has changed"])
        self._request, self._requested_s = request, self._seconds()
        if is_new:
            self.cancel()
            self._outcome = Outcome(id=request.id)
            self._task.start(self._work, request, self._outcome)
        return self._outcome

    async def _work(self, request: Request, outcome: Outcome) -> None:
        directory, health = self.server.directory, self.health
        try:
            if request.task == "verdict":
                if request.rows.get(self.server.cluster.member_id) == directory.rows.name:
                    health.report(Damage(DIVERGENT, directory.rows, request.reason))
            elif request.task == "digest":
                if health.damage is None:
                    await self._digest(request, outcome)
            elif not self.server.node.is_paused or health.damage is None:
                result = await self.scrub()
                outcome.read_bytes = result.read_bytes
                outcome.problems += [f"damaged: {one.as_finding(directory.path)}" for one in result.history]
            if health.damage is not None:
                outcome.problems.append(f"damaged: {health.damage}")
        except Exception as error:
            outcome.problems = outcome.problems or [f"not checked: {error}"]
            raise
        finally:
            outcome.is_done = True

    async def _digest(self, request: Request, outcome: Outcome) -> None:
        server, scratch, copy = self.server, self.health.scratch, self._copy(outcome)
        self.checkpoints.check_links(scratch)
        await deferToThread(server.machine.flush)
        outcome.is_ready, until_s = True, self._seconds() + ENTRY_TIMEOUT_S
        try:
            while not outcome.log_index:
                has_passed = 0 < self._request.committed_index <= server.node.applied_index
                if outcome.problems or has_passed or self._seconds() > until_s:
                    raise RewindError("it has no copy of the state that is compared")
                await self.runner.sleep(POLL_S)
            rate = server.settings.storage.scrub_bytes_per_second if request.is_paced else 0
            result = await self.runner.run(
                CheckStorage(
                    rows=copy, log_index=outcome.log_index, scratch=scratch, with_digests=True, bytes_per_s=rate
                )
            )
        finally:
            deferToThread(shutil.rmtree, copy, ignore_errors=True)
        if result.rows is not None:
            self.health.suspect(ANY_FILE if result.rows.path == copy else result.rows.path.name)
            raise RewindError(str(result.rows))
        outcome.digests = result.digests

    def on_entry(self, request_id: str) -> None:
        """Takes the checkpoint from which this member computes its digests.

        Must be called while the applied state is exactly that after the entry which names a request.
        """
        outcome, engine = self._outcome, self.server.machine.engine
        if outcome.id != request_id or not outcome.is_ready or outcome.is_done or outcome.log_index:
            return  # also after a snapshot, which has cancelled the check
        assert isinstance(engine, RocksEngine)
        try:
            engine.check_ingest_room()  # or the flush might wait for compactions
            if engine.sizes()["memtable_bytes"] > MAX_UNFLUSHED_BYTES:
                raise Overloaded("it is busy with writes")
            outcome.rows = self.server.directory.rows.name
            outcome.log_index = self.server.machine.checkpoint(self._copy(outcome))
        except (RewindError, OSError) as error:
            outcome.problems.append(f"not checked: {error}")

    def _copy(self, outcome: Outcome) -> Path:
        return self.health.scratch / f"made-digest-{outcome.id.encode().hex()}"
