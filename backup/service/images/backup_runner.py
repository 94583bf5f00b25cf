"""Runs the jobs of the table `backups`: one base backup in each vault, taken by the first server that can.

The leader owns the job. If the server that takes the backup is lost, its work is discarded and the next one starts over
under a new name.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Sequence
from typing import Any, Final, Protocol

from rewinddb.backup.service.images.image_servers import ImageServer, ImageServerLost, LocalImageServer
from rewinddb.backup.service.images.local_capture import POLL_INTERVAL_S, CaptureContext
from rewinddb.backup.service.images.messages import ImageDestination, ImageOutcome, ImageSpec
from rewinddb.backup.service.untyped_rows import SUCCESSFUL, VAULTS, Row
from rewinddb.backup.vaults.access import stored_access
from rewinddb.backup.vaults.manifest import image_name
from rewinddb.model.errors import RewindError
from rewinddb.server.jobs.documents import SystemDocuments
from rewinddb.server.jobs.untyped_queue import Job

log = logging.getLogger("rewinddb.backup")

LABEL_TIMEOUT_S: Final = 5.0  # how long to wait for the label of a new vault


class VaultLabels(Protocol):
    """The vault.json and lease token of each vault, by ID, as far as this server knows them."""

    def label(self, vault_id: str) -> dict[str, Any] | None: ...
    def lease_token(self, vault_id: str) -> str: ...
    def record_label(self, vault_id: str, label: dict[str, Any]) -> None: ...


class BackupRunner:
    """Runs backup jobs. Until `set_servers` is called, all backups are taken locally."""

    def __init__(
        self, taker: CaptureContext, records: SystemDocuments, labels: VaultLabels, vault: Callable[[str], Row]
    ) -> None:
        """`vault` returns a vault's document by name, or raises RewindError."""
        self._taker = taker
        self._records = records
        self._labels = labels
        self._vault = vault
        self._own_name: Callable[[], str] = lambda: ""
        self._others: Callable[[], Sequence[ImageServer]] = list

    def set_servers(self, own_name: Callable[[], str], others: Callable[[], Sequence[ImageServer]]) -> None:
        """`others` returns the members to try before this server, best first."""
        self._own_name, self._others = own_name, others

    async def back_up(self, job: Job) -> Row:
        """Takes a base backup at the same log index into each of the job's vaults."""
        vaults = [self._vault(name) for name in job.row["vaults"]]
        passed: list[str] = []
        for server in await self._servers(vaults):
            job.update(server=server.name, rows=0, bytes=0, percent=0, log_index=None)
            try:
                result = await self._capture(job, server, vaults)
            except ImageServerLost as error:
                passed.append(f"not taken by {server.name}: {error}")
                log.warning("%s: the image is %s", job.row["name"], passed[-1])
            else:
                return {**result, "warnings": [*passed, *result["warnings"]]}
        raise RewindError("No server could take the image: " + "; ".join(passed))

    # -- internals

    async def _servers(self, vaults: Sequence[Row]) -> list[ImageServer]:
        """Returns the servers to try, this one last. Others qualify only if they can verify the vaults' labels."""
        others = list(self._others())
        waited_s = 0.0
        while others and any(self._labels.label(vault["id"]) is None for vault in vaults):
            if waited_s >= LABEL_TIMEOUT_S or any(vault["pause"] for vault in vaults):
                others.clear()
            else:
                await self._taker.sleeper.sleep(POLL_INTERVAL_S)
                waited_s += POLL_INTERVAL_S
        return [*others, LocalImageServer(self._own_name(), self._taker, self._note_label)]

    def _note_label(self, name: str, label: dict[str, Any]) -> None:
        self._labels.record_label(self._vault(name)["id"], label)

    async def _capture(self, job: Job, server: ImageServer, vaults: Sequence[Row]) -> Row:
        asked = self._asked(job.row, server, vaults)
        total = len(vaults) * self._rows_of(asked.selection)

        def progress(rows_in_all: int, rows: int, size: int) -> None:
            job.progress(100 * rows_in_all / total if total else 0, rows, size)

        job.on_cancel = server.cancel
        try:
            if job.cancelled:
                raise RewindError(job.cancelled)
            log_index = await server.prepare(asked)
            # Use the leader's clock, which stamped the entries, so that the backup is not older than any of them.
            time_ms = self._records.now_ms()
            job.update(log_index=log_index)
            image = image_name(time_ms, log_index)
            outcomes = await server.take_image(image, time_ms, progress)
        finally:
            job.on_cancel = None
            await server.end()
        return self._sum_up(job, vaults, outcomes, image, log_index)

    def _asked(self, row: Row, server: ImageServer, vaults: Sequence[Row]) -> ImageSpec:
        is_here = isinstance(server, LocalImageServer)
        return ImageSpec(
            [
                ImageDestination(
                    stored_access(vault).as_plain(),
                    vault["claimed"],
                    None if is_here else self._labels.label(vault["id"]),
                    self._labels.lease_token(vault["id"]),
                )
                for vault in vaults
            ],
            [*row["databases"], *row["tables"]],
            row["max_bytes_per_s"],
            row["hold"],
            self._taker.source.applied_index,
        )

    def _sum_up(self, job: Job, vaults: Sequence[Row], outcomes: Sequence[ImageOutcome], image: str, index: int) -> Row:
        images: list[Row] = []
        errors: list[str] = []
        warnings: list[str] = []
        whole = ImageOutcome()
        for vault, outcome in zip(vaults, outcomes, strict=True):
            if outcome.error:
                text = f"in vault {vault['name']}: {outcome.error}"
                (errors if vault["required"] or len(vaults) == 1 else warnings).append(text)
                continue
            whole = outcome
            images.append(
                {
                    "vault": vault["name"],
                    "url": vault["url"],
                    "image": image,
                    "bytes": outcome.stored_bytes,
                    "manifest_sha256": outcome.manifest_sha256 or None,
                }
            )
            missing = vault["missing"]
            if missing is not None and not outcome.selection and index >= missing[1]:
                self._records.amend(VAULTS, vault["id"], {"missing": None}, {"url": vault["url"], "missing": missing})
        job.update(images=images)  # even if the job fails: these copies are complete and must expire eventually
        if errors or not images:
            good = f" (It is whole in vault {', '.join(image['vault'] for image in images)}.)" if images else ""
            raise RewindError("; ".join(errors or warnings) + good)
        return {
            "rows": whole.rows,
            "bytes": whole.bytes,
            "log_index": index,
            "images": images,
            "warnings": warnings,
            "tables_done": list(whole.tables),
        }

    def _rows_of(self, selection: Sequence[str]) -> int:
        """Estimates the number of rows to read."""
        source = self._taker.source
        total = 0
        for table in source.catalog.tables.values():
            database = source.catalog.databases_by_uuid[table.database].name
            if not selection or database in selection or f"{database}.{table.name}" in selection:
                total += source.count(table.table_id)
        return total


def _describe_selection(row: Row) -> str:
    named = [*(f"database {name}" for name in row["databases"]), *(f"table {name}" for name in row["tables"])]
    return ", ".join(named) or "the whole server"


def _describe_server(row: Row) -> str:
    """Names the server that took a backup. Rows of earlier versions lack it."""
    return f" by server {row['server']}" if row.get("server") else ""


_LOGGED_FIELDS: Final = ("name", "databases", "tables", "rows", "bytes", "log_index", "seconds")


def describe_backup(row: Row) -> tuple[str, str, Row]:
    """Describes a finished backup for `backup_log`."""
    fields = {name: row[name] for name in _LOGGED_FIELDS}
    fields |= {"backup": row["id"], "where": row["images"], "error": row["error"], "server": row.get("server")}
    if row["state"] != SUCCESSFUL:
        return (
            "backup failed",
            f"backup failed: {row['name']} of {_describe_selection(row)}{_describe_server(row)}: {row['error']}",
            fields,
        )
    places = ", ".join(f"{image['vault']} ({image['url']})" for image in row["images"])
    message = (
        f"backup successful: {row['name']} of {_describe_selection(row)}: {row['rows']} rows, {row['bytes']} bytes at log index "
        f"{row['log_index']} in {row['seconds']} s{_describe_server(row)}, in {places}"
    )
    return "backup successful", message, fields
