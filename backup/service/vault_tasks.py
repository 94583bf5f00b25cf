"""Runs vault tasks (verify, drill, expire, copy and others) in child processes.

Scratch directories are removed when a task ends, and those of an earlier process at startup.
"""

from __future__ import annotations

import logging
import secrets
import shutil
from collections.abc import Callable
from pathlib import Path
from typing import Any

from twisted.internet.defer import Deferred, DeferredList

from rewinddb.backup.service.images.local_capture import POLL_INTERVAL_S
from rewinddb.backup.service.untyped_rows import BACKUPS, RUNNING, SUCCESSFUL, VAULTS, Row, time_at, vault_job_fields
from rewinddb.backup.vaults.access import VaultMissing
from rewinddb.model.errors import RewindError
from rewinddb.server.jobs.documents import SystemDocuments
from rewinddb.server.jobs.launcher import Worker, WorkerFailed, WorkerLauncher, kill_stalled
from rewinddb.server.jobs.sleeper import Sleeper
from rewinddb.server.jobs.untyped_queue import Job

log = logging.getLogger("rewinddb.backup")


class VaultTaskRunner:
    """Runs the jobs of `backup_tasks` and caches vault listings. `retention_ms` is the clock used for retention."""

    def __init__(
        self,
        records: SystemDocuments,
        launcher: WorkerLauncher,
        sleeper: Sleeper,
        in_thread: Callable[..., Deferred[Any]],
        folder: Path,
        cluster_id: str,
        version: str,
        stall_s: float,
        retention_ms: Callable[[], int],
    ) -> None:
        self._records = records
        self._launcher = launcher
        self._sleeper = sleeper
        self._in_thread = in_thread
        self._folder = folder
        self._cluster_id = cluster_id
        self._version = version
        self._stall_s = stall_s
        self._aged_ms = retention_ms
        self.inventories: dict[str, Row] = {}  # vault ID -> latest listing, with its time in `seen`

    def clean_up(self) -> None:
        """Removes the scratch directories of an earlier process. Blocks."""
        shutil.rmtree(self._folder, ignore_errors=True)

    def vault(self, name: str) -> Row:
        """Returns a vault's document by name."""
        for document in self._records.documents(VAULTS).values():
            if document["name"] == name:
                return document
        raise RewindError(f"Vault `{name}` does not exist any more.")

    # -- tasks

    async def run_task(self, job: Job) -> Row:
        """Runs a task on each of its vaults in turn. Failures are reported after all have been tried."""
        results: Row = {}
        failures: list[str] = []
        for name in job.row["vaults"]:
            try:
                results[name] = outcome = await self._on_vault(job, self.vault(name))
            except RewindError as error:
                if job.cancelled:
                    raise
                failures.append(f"in vault {name}: {error}")
                continue
            job.update(result=dict(results))
            if outcome.get("problems"):
                problems = outcome["problems"]
                failures.append(f"in vault {name}: {len(problems)} problems, the first: {problems[0]}")
        if failures:
            raise RewindError("; ".join(failures))
        asked = job.row["images"]
        done = {image for result in results.values() for image in result["images"]} if asked else set()
        if not done.issuperset(asked):
            nowhere = ", ".join(image for image in asked if image not in done)
            raise RewindError(f"There is no image {nowhere} in any of the vaults {', '.join(job.row['vaults'])}.")
        return {
            "phase": None,
            "result": results,
            "rows": sum(int(result.get("rows") or 0) for result in results.values()),
        }

    async def _on_vault(self, job: Job, vault: Row) -> Row:
        """Runs the task on one vault and returns its result. Raises RewindError."""
        task, began_ms = job.row["task"], self._records.now_ms()
        scratch = self._folder / f"scratch-{secrets.token_hex(6)}"
        try:
            outcome = await self._in_child(job, vault, self._task(task, vault, job.row, scratch))
        finally:
            await self._in_thread(shutil.rmtree, scratch, True)
        if isinstance(outcome, RewindError):
            raise outcome
        if task == "look":
            self._note(vault, outcome, began_ms)
        elif not outcome.get("problems"):
            await self.look(vault)
        return outcome

    def _task(self, task: str, vault: Row, row: Row, scratch: Path) -> Row:
        plain: Row = {"job": task, "scratch": str(scratch), "now_ms": self._records.now_ms()}
        if task in ("expire", "delete"):
            plain["now_ms"] = self._aged_ms()
        plain["data_dir"] = str(self._folder.parent)
        running = [job["started"] for job in self._records.documents(BACKUPS).values() if job["state"] == RUNNING]
        plain["running_since_ms"] = min((int(1000 * time["epoch_time"]) for time in running), default=None)
        plain |= {"depth": row["depth"], "part": row["part"], "dry_run": row["dry_run"]}
        plain |= {"images": row["images"], "is_one_of_several": len(row["vaults"]) > 1}
        plain |= {"retention": vault["retention"] or {}, "cluster_id": self._cluster_id, "version": self._version}
        if row["to"]:
            plain["to"] = vault_job_fields(self.vault(row["to"]))
        return plain

    async def look(self, vault: Row) -> None:
        """Lists a vault. The last listing is kept if it is unreachable, and emptied if it is gone from its location."""
        began_ms = self._records.now_ms()
        order = {"job": "look", "cluster_id": self._cluster_id, **vault_job_fields(vault)}
        worker = self._launcher.start(order, lambda event: None)
        outcome = await self._end_of(worker)
        if isinstance(outcome, RewindError):
            log.warning("vault %s cannot be looked at: %s", vault["name"], outcome)
            if isinstance(outcome, WorkerFailed) and outcome.kind == VaultMissing.__name__:
                self._note(vault, {"url": vault["url"], "images": []}, began_ms)
        else:
            self._note(vault, outcome, began_ms)
        self._records.changed()

    def _note(self, vault: Row, found: Row, began_ms: int) -> None:
        """Caches a listing, unless one that started later is already cached."""
        seen, known = time_at(began_ms), self.inventories.get(vault["id"])
        if known is None or known["seen"]["epoch_time"] <= seen["epoch_time"]:
            self.inventories[vault["id"]] = {**found, "seen": seen}

    # -- children

    async def _in_child(self, job: Job, vault: Row, plain: Row) -> Row | RewindError:
        """Runs a child on a vault and returns its result or error."""
        self._folder.mkdir(parents=True, exist_ok=True)

        def on_event(event: Row) -> None:
            if event["event"] == "progress":
                if "phase" in event:
                    job.update(phase=f"{event['phase']} of {vault['name']}")
                job.progress(float(event.get("percent") or 0), event["rows"], event["bytes"])

        worker = self._launcher.start({**plain, **vault_job_fields(vault)}, on_event)
        job.on_cancel = worker.kill
        if job.cancelled:
            worker.kill(job.cancelled)
        outcome = await self._end_of(worker)
        job.on_cancel = None
        return outcome

    async def _end_of(self, worker: Worker) -> Row | RewindError:
        """Waits for a child, killing it if it stalls. Returns its result or error."""
        finished: Any = DeferredList([worker.done], consumeErrors=True)
        while not finished.called:
            await self._sleeper.sleep(POLL_INTERVAL_S)
            kill_stalled([worker], self._launcher.seconds(), self._stall_s)
        [(is_done, value)] = await finished
        return _outcome(is_done, value)


def _outcome(done: bool, value: Any) -> Row | RewindError:
    if done:
        return dict(value)
    error = value.value
    return error if isinstance(error, RewindError) else RewindError(f"{type(error).__name__}: {error}")


def describe_task(row: Row) -> tuple[str, str, Row]:
    """Describes a finished task for `backup_log`."""
    fields = {name: row[name] for name in ("name", "task", "vaults", "seconds", "result", "error")}
    event = f"{row['task']} {'successful' if row['state'] == SUCCESSFUL else 'failed'}"
    why = "" if row["error"] is None else f": {row['error']}"
    return event, f"{event}: {row['name']} in {', '.join(row['vaults'])}, {row['seconds']} s{why}", fields
