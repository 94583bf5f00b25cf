"""Takes a base backup of this server's data: one checkpoint, and one child process per vault.

The checkpoint and the children are removed when the work ends.
"""

from __future__ import annotations

import secrets
import shutil
from collections.abc import Callable, Mapping
from pathlib import Path
from typing import Any, Final, Protocol

from twisted.internet.defer import Deferred

from rewinddb.backup.service.images.messages import ImageOutcome, ImageSpec
from rewinddb.backup.service.untyped_rows import Row
from rewinddb.model.catalog import Catalog
from rewinddb.model.errors import Overloaded, RewindError
from rewinddb.server.jobs.launcher import Worker, WorkerLauncher, kill_stalled
from rewinddb.server.jobs.sleeper import Sleeper

CHECKPOINT_ATTEMPTS: Final = 100
POLL_INTERVAL_S: Final = 0.05
OPEN_TIMEOUT_S: Final = 20.0  # timeout for opening the vaults on a follower
CATCH_UP_TIMEOUT_S: Final = 15.0


class CheckpointSource(Protocol):
    """The data that base backups are taken of."""

    @property
    def catalog(self) -> Catalog: ...
    @property
    def applied_index(self) -> int: ...
    def count(self, table_id: int) -> int: ...
    def checkpoint(self, folder: Path) -> Deferred[int]:
        """Writes a checkpoint in a thread and returns its log index."""

    def term(self, log_index: int) -> int: ...


class CaptureContext:
    """The settings and services shared by all backups that this server takes."""

    def __init__(
        self,
        source: CheckpointSource,
        launcher: WorkerLauncher,
        sleeper: Sleeper,
        in_thread: Callable[..., Deferred[Any]],
        folder: Path,
        cluster_id: str,
        version: str,
        stall_s: float,
        max_bytes_per_s: int,
    ) -> None:
        """`folder` holds checkpoints, on the data's disk. `max_bytes_per_s` is the default limit; 0 for none."""
        self.source = source
        self.launcher = launcher
        self.sleeper = sleeper
        self.in_thread = in_thread
        self.folder = folder
        self.cluster_id = cluster_id
        self.version = version
        self.stall_s = stall_s
        self.max_bytes_per_s = max_bytes_per_s

    def begin(self, asked: ImageSpec) -> LocalCapture:
        """Starts the children, which open their vaults and wait."""
        self.folder.mkdir(parents=True, exist_ok=True)
        return LocalCapture(self, asked)


class LocalCapture:
    """A backup in progress. `end` must always be called."""

    def __init__(self, taker: CaptureContext, asked: ImageSpec) -> None:
        self._taker = taker
        self._asked = asked
        self._checkpoint = taker.folder / f"checkpoint-{secrets.token_hex(6)}"
        self._raft_term = 0
        self.log_index = 0
        count = len(asked.vaults)
        self.rows, self.bytes = [0] * count, [0] * count  # per vault
        self.labels: list[dict[str, Any] | None] = [None] * count  # vault.json of each opened vault
        self._entered = [False] * count
        self._outcomes: list[ImageOutcome | None] = [None] * count
        self._children = [self._start(at) for at in range(count)]

    def _start(self, at: int) -> Worker:
        vault, taker = self._asked.vaults[at], self._taker
        job = {"job": "capture", "vault": vault.access, "is_known": vault.is_known, "label": vault.label}
        job |= {"cluster_id": taker.cluster_id, "data_dir": str(taker.folder.parent), "sign": vault.lease_token}

        def on_event(event: Row) -> None:
            if event["event"] == "entered":
                self._entered[at], self.labels[at] = True, event["label"]
            elif event["event"] == "progress":
                self.rows[at], self.bytes[at] = event["rows"], event["bytes"]

        def on_done(result: Any) -> None:
            self._outcomes[at] = outcome_of(result)

        worker = taker.launcher.start(job, on_event)
        worker.done.addBoth(on_done)
        return worker

    # -- steps, in order

    async def entered(self) -> None:
        """Waits until all vaults are open. Raises RewindError on failure or timeout."""
        began_s = self._taker.launcher.seconds()
        while True:
            for vault, outcome in zip(self._asked.vaults, self._outcomes, strict=True):
                if outcome is not None:
                    raise RewindError(f"vault {vault.access.get('name')}: {outcome.error}")
            if all(self._entered):
                return
            if self._taker.launcher.seconds() - began_s > OPEN_TIMEOUT_S:
                raise RewindError(f"A vault did not answer for {OPEN_TIMEOUT_S:.0f} seconds.")
            await self._taker.sleeper.sleep(POLL_INTERVAL_S)

    async def checkpoint(self) -> int:
        """Takes the checkpoint once `from_index` has been applied, and returns its log index."""
        source, sleeper = self._taker.source, self._taker.sleeper
        began_s = self._taker.launcher.seconds()
        while source.applied_index < self._asked.from_index:
            if self._taker.launcher.seconds() - began_s > CATCH_UP_TIMEOUT_S:
                behind = self._asked.from_index - source.applied_index
                raise RewindError(f"It is {behind} entries of the log behind and does not catch up.")
            await sleeper.sleep(POLL_INTERVAL_S)
        for attempt in range(1, CHECKPOINT_ATTEMPTS + 1):
            try:
                self.log_index = await source.checkpoint(self._checkpoint)
                break
            except Overloaded:
                if attempt == CHECKPOINT_ATTEMPTS:
                    raise
                await sleeper.sleep(POLL_INTERVAL_S)
        self._raft_term = source.term(self.log_index)
        return self.log_index

    async def capture(self, image: str, time_ms: int, tell: Callable[[LocalCapture], None]) -> list[ImageOutcome]:
        """Writes the backup to each vault, calling `tell` periodically."""
        order = {
            "image": image,
            "cluster_id": self._taker.cluster_id,
            "raft_term": self._raft_term,
            "time_ms": time_ms,
            "server_version": self._taker.version,
            "selection": list(self._asked.selection),
            "max_bytes_per_s": self._asked.max_bytes_per_s or self._taker.max_bytes_per_s,
        }
        for worker in self._children:
            worker.last_output_s = self._taker.launcher.seconds()
            worker.send({"checkpoint": str(self._checkpoint), "order": order, "hold": self._asked.hold})
        while True:
            known = [outcome for outcome in self._outcomes if outcome is not None]
            if len(known) == len(self._outcomes):
                return known
            await self._taker.sleeper.sleep(POLL_INTERVAL_S)
            kill_stalled(self._children, self._taker.launcher.seconds(), self._taker.stall_s)
            tell(self)

    # -- at any time

    def cancel(self, reason: str) -> None:
        """Kills the children. Unfinished vaults fail with `reason`."""
        for worker in self._children:
            worker.kill(reason)

    async def end(self) -> None:
        """Kills any remaining children and deletes the checkpoint."""
        self.cancel("It is not wanted any more.")
        await self._taker.in_thread(shutil.rmtree, self._checkpoint, True)


def outcome_of(result: Any) -> ImageOutcome:
    """Converts a child's result, a manifest summary or a Failure, to an Outcome."""
    if not isinstance(result, Mapping):
        error = result.value
        return ImageOutcome(str(error) if isinstance(error, RewindError) else f"{type(error).__name__}: {error}")
    return ImageOutcome(
        rows=result["rows"],
        bytes=result["bytes"],
        stored_bytes=result["stored_bytes"],
        tables=[f"{table['db']}.{table['table']}" for table in result["tables"]],
        selection=list(result["selection"]),
        manifest_sha256=result["manifest_sha256"],
    )
