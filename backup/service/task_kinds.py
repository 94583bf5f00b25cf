"""Defines each kind of vault task: the request for its worker, and what the worker's result means. It performs no I/O.

`vault_tasks` runs all kinds in the same way. A new one needs a class here, and its name in `documents.TASK_KINDS`.
"""

from abc import ABC, abstractmethod
from collections.abc import Collection, Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Final, Protocol, override

from msgspec import Struct, structs

from rewinddb.backup.service.documents import TaskJob, VaultDocument
from rewinddb.backup.service.vault_inventory import VaultInventory
from rewinddb.backup.vault_requests import (
    ConsolidateImages,
    ConsolidationReport,
    DeleteImages,
    DeletionReport,
    DrillReport,
    ExpireImages,
    HoldReport,
    ListVault,
    RunDrill,
    SetHolds,
    SyncReport,
    SyncVault,
    SynthesiseImage,
    VaultRequest,
    VerifySummary,
    VerifyVault,
)
from rewinddb.backup.vaults.archiving.writers import ServerJob
from rewinddb.backup.vaults.format.access import VaultAccess, VaultRef
from rewinddb.backup.vaults.format.manifest import ImageSummary
from rewinddb.backup.vaults.lifecycle.retention import parse_policy
from rewinddb.backup.vaults.planning.inventory import ImageOutline, VaultListing
from rewinddb.model.errors import RewindError


class RecoveryFile(Protocol):
    """The server's `bootstrap` settings, which a drill has to prove."""

    def access_for(self, vault: VaultDocument) -> VaultAccess | None:
        """Returns how a recovery would open a vault, or None if it would not use that one."""

    async def find_problem(self, drilled: Collection[str]) -> str:
        """Returns why a recovery would fail, or "" if it would not, or if a drill of these vaults does not cover it."""


class TaskInput(Struct, frozen=True, kw_only=True):
    """What a request for one vault is built from.

    Attributes:
        images: the named base backups, without those that an earlier attempt has deleted.
        skip_missing: this vault need not have them all.
        now_ms: the time by which backups age.
        running_since_ms: the start of the oldest running backup, if any.
    """

    task: TaskJob
    vault: VaultDocument
    ref: VaultRef
    destination: VaultRef | None
    writer: ServerJob
    scratch: Path
    images: list[str]
    skip_missing: bool
    now_ms: int
    running_since_ms: int | None
    server_version: str
    recovery_file: RecoveryFile | None


class TaskKind[ResultT](ABC):
    """One kind of task. The defaults describe one whose result is only shown.

    Attributes:
        has_destination: it writes to the vault `to`, which is then listed in place of the source.
        deletes: after an interruption, it finds out what its first attempt has deleted.
        marks_damage: it records its problems in the vault, which is therefore listed even if there are some.
        proves_recovery: it also checks the `RecoveryFile`.
    """

    has_destination = False
    deletes = False
    marks_damage = False
    proves_recovery = False

    @abstractmethod
    def request(self, given: TaskInput) -> VaultRequest[ResultT]: ...

    def gives_up(self, lost: ImageOutline) -> bool:
        """Whether naming a lost backup ends the server's record of it. The vault may have no trace of it."""
        return False

    def with_unreported(self, result: ResultT, deleted: list[str], lost: list[str]) -> ResultT:
        """Adds the backups that no worker can report: those `deleted` by an earlier attempt, and the `lost` ones."""
        return result

    def problems(self, result: ResultT) -> list[str]:
        """Returns the result's own list of problems, if it has one."""
        return []

    def broken_promise(self, vault: VaultDocument, inventory: VaultInventory) -> str:
        """Returns why a check fails although the vault is consistent in itself, or "". That has an issue already."""
        return ""

    def row_count(self, result: ResultT) -> int:
        return 0

    def has_new_image(self, result: ResultT) -> bool:
        return False

    def found_images(self, result: ResultT) -> list[str]:
        """Returns the backups on which the task has acted. Each one that it names must be found in some vault."""
        return []

    def expired_images(self, result: ResultT) -> list[str]:
        return []

    def holds(self, result: ResultT) -> Mapping[str, bool] | None:
        """Returns whether each backup is now held, or None if the task does not concern holds."""
        return None

    def listing(self, result: ResultT) -> VaultListing | None:
        """Returns the vault's listing, if the task has made one."""
        return None


class Look(TaskKind[VaultListing]):
    @override
    def request(self, given: TaskInput) -> ListVault:
        return ListVault(vault=given.ref)

    @override
    def listing(self, result: VaultListing) -> VaultListing:
        return result


class Verify(TaskKind[VerifySummary]):
    marks_damage = True

    @override
    def request(self, given: TaskInput) -> VerifyVault:
        task = given.task
        part = None if task.part is None else (task.part[0], task.part[1])
        return VerifyVault(vault=given.ref, writer=given.writer, depth=task.depth, part=part, scratch=given.scratch)

    @override
    def problems(self, result: VerifySummary) -> list[str]:
        return result.problems

    @override
    def broken_promise(self, vault: VaultDocument, inventory: VaultInventory) -> str:
        lost = {one.image for one in inventory.vanished(vault)}
        return next((one.description for one in inventory.losses(vault) if one.image in lost), "")

    @override
    def row_count(self, result: VerifySummary) -> int:
        return result.rows


class Drill(TaskKind[DrillReport]):
    proves_recovery = True

    @override
    def request(self, given: TaskInput) -> RunDrill:
        bootstrap = None if given.recovery_file is None else given.recovery_file.access_for(given.vault)
        return RunDrill(vault=given.ref, writer=given.writer, scratch=given.scratch, bootstrap=bootstrap)

    @override
    def problems(self, result: DrillReport) -> list[str]:
        return result.problems

    @override
    def broken_promise(self, vault: VaultDocument, inventory: VaultInventory) -> str:
        return vault.place_problem

    @override
    def row_count(self, result: DrillReport) -> int:
        return result.rows


class Synthesise(TaskKind[ImageSummary]):
    @override
    def request(self, given: TaskInput) -> SynthesiseImage:
        return SynthesiseImage(
            vault=given.ref, writer=given.writer, scratch=given.scratch, server_version=given.server_version
        )

    @override
    def row_count(self, result: ImageSummary) -> int:
        return result.rows

    @override
    def has_new_image(self, result: ImageSummary) -> bool:
        return True


class Consolidate(TaskKind[ConsolidationReport]):
    @override
    def request(self, given: TaskInput) -> ConsolidateImages:
        return ConsolidateImages(vault=given.ref, writer=given.writer)

    @override
    def has_new_image(self, result: ConsolidationReport) -> bool:
        return bool(result.images)


class Sync(TaskKind[SyncReport]):
    has_destination = True

    @override
    def request(self, given: TaskInput) -> SyncVault:
        if given.destination is None:
            raise RewindError("The task `sync` lacks a destination.")
        return SyncVault(
            vault=given.ref, writer=given.writer, to=given.destination, running_since_ms=given.running_since_ms
        )

    @override
    def problems(self, result: SyncReport) -> list[str]:
        return result.problems


@dataclass(frozen=True, kw_only=True)
class SetHold(TaskKind[HoldReport]):
    """Holds base backups, or releases them."""

    held: bool

    @override
    def request(self, given: TaskInput) -> SetHolds:
        return SetHolds(
            vault=given.ref, writer=given.writer, images=given.images, skip_missing=given.skip_missing, held=self.held
        )

    @override
    def gives_up(self, lost: ImageOutline) -> bool:
        return not self.held

    @override
    def with_unreported(self, result: HoldReport, deleted: list[str], lost: list[str]) -> HoldReport:
        return result if self.held else structs.replace(result, images=list(dict.fromkeys([*result.images, *lost])))

    @override
    def found_images(self, result: HoldReport) -> list[str]:
        return result.images

    @override
    def holds(self, result: HoldReport) -> Mapping[str, bool]:
        return dict.fromkeys(result.images, result.held)


class Deletion(TaskKind[DeletionReport]):
    """What `Delete` and `Expire` have in common."""

    deletes = True

    @override
    def with_unreported(self, result: DeletionReport, deleted: list[str], lost: list[str]) -> DeletionReport:
        return structs.replace(result, images=list(dict.fromkeys([*deleted, *result.images, *lost])))

    @override
    def found_images(self, result: DeletionReport) -> list[str]:
        return result.images

    @override
    def expired_images(self, result: DeletionReport) -> list[str]:
        return [] if result.dry_run else result.images


class Delete(Deletion):
    @override
    def request(self, given: TaskInput) -> DeleteImages:
        return DeleteImages(
            vault=given.ref,
            writer=given.writer,
            images=given.images,
            skip_missing=given.skip_missing,
            retention=parse_policy(given.vault.retention or {}),
            now_ms=given.now_ms,
            dry_run=given.task.dry_run,
        )

    @override
    def gives_up(self, lost: ImageOutline) -> bool:
        return not lost.held


class Expire(Deletion):
    @override
    def request(self, given: TaskInput) -> ExpireImages:
        return ExpireImages(
            vault=given.ref,
            writer=given.writer,
            retention=parse_policy(given.vault.retention or {}),
            now_ms=given.now_ms,
            dry_run=given.task.dry_run,
            running_since_ms=given.running_since_ms,
        )


KINDS: Final[Mapping[str, TaskKind[Any]]] = {
    "look": Look(),
    "verify": Verify(),
    "drill": Drill(),
    "synthesise": Synthesise(),
    "consolidate": Consolidate(),
    "sync": Sync(),
    "hold": SetHold(held=True),
    "release": SetHold(held=False),
    "delete": Delete(),
    "expire": Expire(),
}
"""By the field `task` of a row of `backup_tasks`."""
