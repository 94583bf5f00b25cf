"""The child process of a standby. It follows the vault, and exits with code 0 once it has staged a data directory.

    request ──► target resolved ──► vault quiet ──► promotion.json ──► replay ──► staging/ ──► the server adopts it

Invariant: a promotion that is recorded is completed after a crash, unless its sender was told that it failed.
"""

from __future__ import annotations

import dataclasses
import os
import shlex
import shutil
import sys
import time
from collections.abc import Callable
from contextlib import closing
from functools import partial
from pathlib import Path
from typing import Final

from msgspec.structs import replace

from rewinddb.app.new_cluster.bootstrap import bootstrap_vault_access
from rewinddb.app.new_cluster.bootstrap_job import QUIET_S, receive_request
from rewinddb.app.new_cluster.separation import successor_effects
from rewinddb.app.new_cluster.successor_vault import adopt_vault
from rewinddb.app.standby.control import MAX_LAG_S
from rewinddb.app.standby.files import JobStatus, Promotion, Refusal, Request, StandbyFiles, State
from rewinddb.app.standby.follower import Follower
from rewinddb.app.standby.replayed_rows import ReplayedRows
from rewinddb.app.standby.vault_watch import VaultWatch
from rewinddb.backup.vaults.archiving.writers import OfflineTool
from rewinddb.backup.vaults.format.access import open_vault
from rewinddb.backup.vaults.format.plan import LATEST
from rewinddb.backup.vaults.planning.lineage import ID_DIGITS, cluster_location
from rewinddb.backup.vaults.planning.recovery_target import RecoveryTarget, parse_recovery_target
from rewinddb.conf.settings import Bootstrap
from rewinddb.model.backoff import Backoff
from rewinddb.model.clocks import MonotonicClock, WallClock
from rewinddb.model.errors import BadSetting, RewindError
from rewinddb.model.formatting import format_duration, format_time
from rewinddb.model.table_definition import paused_notices
from rewinddb.os_calls import boot_seconds, locked_directory, sync_path, wall_seconds
from rewinddb.server.cluster.new_log import create_log
from rewinddb.server.host.data_directory import STAGING, DataDirectory
from rewinddb.server.host.event_loop import RECURSION_LIMIT
from rewinddb.server.host.heap import limit_malloc_arenas
from rewinddb.storage.checkpoint_reader import CheckpointReader

REQUEST_POLL_S: Final = 0.05
MAX_RETRY_S: Final = 30.0
PROGRESS_INTERVAL_S: Final = 1.0
FILE_FLAGS: Final = {
    "key_file": "--vault-key",
    "passphrase_file": "--vault-passphrase-file",
    "options_file": "--vault-options",
}


class StandbyJob:
    def __init__(
        self,
        settings: Bootstrap,
        files: StandbyFiles,
        say: Callable[[str], None],
        *,
        seconds: MonotonicClock = boot_seconds,
        now_s: WallClock = wall_seconds,
        sleep: Callable[[float], object] = time.sleep,
    ) -> None:
        self._delay_ms = settings.delay_ms
        self._files = files
        self._say = say
        self._seconds = seconds
        self._now_s = now_s
        self._sleep = sleep
        self._watch = VaultWatch(bootstrap_vault_access(settings), settings.cluster, seconds)
        self._rows = ReplayedRows(files, self._on_progress)
        self._follower = Follower(self._watch, self._rows, settings.delay_ms, say, seconds, now_s)
        self._backoff = Backoff(self._watch.pause_s, MAX_RETRY_S)
        self._report("restoring", "It is reading the vault.")

    def run(self) -> None:
        while (pause_s := self.step()) is not None:
            until_s = self._seconds() + pause_s
            while self._seconds() < until_s and self._files.pending_request() is None:
                self._sleep(REQUEST_POLL_S)

    def step(self) -> float | None:
        """Does one round of work. Returns the time until the next, or None if a data directory is staged."""
        try:
            if (request := self._files.pending_request()) is not None:
                return None if self._answer(request) else 0.0
            if (promotion := self._files.promotion.read()) is not None:
                self._complete(promotion)
                return None
            return self._follow()
        except (RewindError, OSError) as error:
            self._watch.invalidate()
            if (reason := " ".join(str(error).split())) != self._status.detail:
                self._say(f"The standby is not following, and keeps trying: {reason}")
            self._report("failing", reason)
            return self._backoff.next_delay_s()

    def close(self) -> None:
        self._rows.close()

    def _follow(self) -> float:
        has_more, watch = self._follower.advance(), self._watch
        if self._status.state not in ("following", "lagging"):
            self._say(f"Following the cluster {watch.archive.cluster_id} in {watch.archive.url}")
        quiet = f"The vault has not been written for {format_duration(watch.quiet_s)}."
        state: State = "lagging" if watch.quiet_s > MAX_LAG_S else "following"  # which a delay would hide
        self._report(state, quiet if watch.quiet_s >= QUIET_S else "")
        self._backoff.reset()
        return 0.0 if has_more else watch.pause_s

    # -- promotion

    def _answer(self, request: Request) -> bool:
        """Returns whether the request was carried out."""
        files = self._files
        try:
            promotion = files.promotion.read()
            if promotion is None or promotion.request_id != request.id:
                files.promotion.write(promotion := self._accept(request))
            try:
                self._complete(promotion)
            except (RewindError, OSError):
                files.promotion.write(None)
                raise
        except (RewindError, OSError) as error:
            message, hint = (error.message, error.hint) if isinstance(error, RewindError) else (str(error), "")
            self._say(f"The standby is not promoted: {message}")
            files.refusal.write(Refusal(request.id, message, hint, isinstance(error, BadSetting)))
            return False
        return True

    def _accept(self, request: Request) -> Promotion:
        """Nothing is replayed meanwhile, so the standby cannot pass the target."""
        if request.to is None and self._delay_ms:
            raise BadSetting(
                "A delayed standby needs a recovery target.",
                "Give --to with a target before the mistake, or `--to latest` to replay everything.",
            )
        watch, target = self._watch, parse_recovery_target(request.to or LATEST, self._now_ms())
        watch.invalidate()
        watch.poll(self._rows.position)
        log_index, changes = self._follower.resolve(target), watch.changes
        if log_index is None:
            raise self._passed(target)
        while watch.quiet_s < QUIET_S and watch.changes == changes and self._files.pending_request() == request:
            self._report("promoting", f"Checking that the vault stays unchanged for {QUIET_S:.0f} seconds.")
            self._sleep(watch.pause_s)
            watch.poll(self._rows.position)
        if self._files.pending_request() != request:
            raise RewindError("The command was interrupted.")
        self._check_no_writer(watch.changes != changes)
        return Promotion(request.id, watch.archive.cluster_id, log_index)

    def _check_no_writer(self, has_changed: bool) -> None:
        """A successor counts too. The standby follows it only once it has a base backup."""
        archive, since_ms = self._watch.archive, self._now_ms() - 2000 * QUIET_S
        for one in self._watch.archives:
            is_successor = one.predecessor == archive.cluster_id[:ID_DIGITS]
            if (has_changed and one == archive) or (is_successor and max(one.created_ms, one.end_ms) > since_ms):
                raise RewindError(
                    f"The cluster {one.cluster_id} is still writing into {one.url}.",
                    "Stop all its servers first. To copy a running cluster, use `rewinddb restore --data-dir`.",
                )

    def _passed(self, target: RecoveryTarget) -> RewindError:
        access, position = self._watch.access, self._rows.position
        assert position is not None
        url = access.url if len(self._watch.archives) == 1 else f"{access.url}/cluster={position.cluster_id}"
        words = ["rewinddb", "restore", "--to", target.absolute_text, "--vault", url]
        for name, flag in FILE_FLAGS.items():
            words += [flag, file] if (file := getattr(access, name)) else []
        return RewindError(
            f"The standby has passed {target.text}: it is at log index {position.log_index} "
            f"({format_time(position.time_ms)}).",
            f"Restore that state instead: {shlex.join(words)} --data-dir NEW_DIRECTORY",
        )

    def _complete(self, promotion: Promotion) -> None:
        """The last round replays nothing, so it applies the erasure list as it is after the replay."""
        self._report("promoting", f"Replaying the log up to entry {promotion.log_index}.")
        while True:
            before = self._rows.position
            has_more = self._follower.advance(promotion.log_index)
            if (current := self._watch.archive.cluster_id) != promotion.cluster_id:
                self._files.promotion.write(None)
                raise RewindError(f"The cluster {current} has replaced {promotion.cluster_id} during the promotion.")
            if not has_more and self._rows.position == before:
                break
        self._stage(promotion)
        self._report("promoting", "The server is starting.")

    def _stage(self, promotion: Promotion) -> None:
        position, watch, staging = self._rows.position, self._watch, self._files.data_dir / STAGING
        assert position is not None and position.log_index == promotion.log_index
        shutil.rmtree(staging, ignore_errors=True)
        warnings: list[str] = []
        with closing(DataDirectory(staging)) as directory:
            directory.rows.rmdir()
            self._rows.copy_to(directory.rows)
            with CheckpointReader(directory.rows) as reader:
                catalog, cluster_id, now_ms = reader.catalog, directory.identity.cluster_id, self._now_ms()
            adopt_vault(catalog, watch.access, watch.vault.label(), warnings.append)
            effects = successor_effects(catalog, cluster_id, position.log_index, now_ms, position.cluster_id)
            create_log(directory.log, position.log_index, position.raft_term, effects, now_ms)
            sync_path(staging)
        self._announce(cluster_id, position.cluster_id)
        warnings = [*(one.removeprefix("Warning: ") for one in warnings), *paused_notices(catalog)]
        self._files.promotion.write(replace(promotion, time_ms=position.time_ms, warnings=warnings))
        for warning in warnings:
            self._say(f"Warning: {warning}")
        self._say(
            f"Promoted at log index {position.log_index} ({format_time(position.time_ms)}). Later writes of the "
            f"cluster {position.cluster_id}, if any, are lost"
        )

    def _announce(self, cluster_id: str, predecessor: str) -> None:
        """Claims the successor's location, so that other standbys refuse their promotion from now on."""
        access = self._watch.access
        location = dataclasses.replace(access, url=cluster_location(access.url, cluster_id, predecessor))
        try:
            OfflineTool().attach(open_vault(location, retries=False)).claim(cluster_id, self._now_ms())
        except RewindError as error:  # the standby's credentials may be read-only, unlike those of the cluster
            self._say(f"Other standbys will not notice this promotion until the server archives: {error.message}")

    # -- status

    def _on_progress(self, what: str, done: int, total: int) -> None:
        state, detail = self._status.state, self._status.detail
        if self._follower.is_restoring and state != "promoting":
            state, detail = "restoring", f"Restoring {what}: {done} of {total}."
        if state != self._status.state or boot_seconds() - self._status.reported_s >= PROGRESS_INTERVAL_S:
            self._report(state, detail)

    def _report(self, state: State, detail: str) -> None:
        self._status: JobStatus = JobStatus(
            state=state,
            detail=detail,
            vault=self._watch.access.url,
            delay_ms=self._delay_ms,
            reported_s=boot_seconds(),
            position=self._rows.position,
            current_ms=self._follower.current_ms,
            vault_log_index=self._watch.last_index,
        )
        self._files.status.write(self._status)

    def _now_ms(self) -> int:
        return int(1000 * self._now_s())


def main() -> int:
    limit_malloc_arenas()
    request, say = receive_request(), partial(print, flush=True)
    files = StandbyFiles(Path(request.staging).parent)
    sys.setrecursionlimit(RECURSION_LIMIT)
    try:
        files.status.write(None)  # the lock would make that of an earlier job valid again
        with locked_directory(files.path):
            job = StandbyJob(request.settings, files, say)
            job.run()
            os._exit(0)  # the working copy is discarded, so its compactions need not finish
    except (RewindError, OSError) as error:
        say(" ".join(str(error).split()))
        return 1


if __name__ == "__main__":
    sys.exit(main())
