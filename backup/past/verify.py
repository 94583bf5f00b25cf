"""Verifies that a vault's base backups and archived log are complete, intact and consistent.

    manifest   every manifest opens, every block and segment is listed with its size, and the log has no gap
    files      also reads every object (or the k-th of n parts of them) and checks its hash and content
    rows       also rebuilds each base backup, from the previous one and the log where possible, and compares rows

Damage is listed in the report, not raised. An unreachable vault raises an error.
"""

from __future__ import annotations

import hashlib
import shutil
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, field
from itertools import islice
from pathlib import Path
from typing import Any, Final

from rewinddb.backup.images.blocks import read_block
from rewinddb.backup.images.image_loading import Progress
from rewinddb.backup.images.soundness import forget
from rewinddb.backup.past.rebuild import rebuild
from rewinddb.backup.past.sources import source_of
from rewinddb.backup.vaults.history_choice import in_words, only_history
from rewinddb.backup.vaults.manifest import Block, ImageManifest, SliceName, TableImage
from rewinddb.backup.vaults.plan import Plan, Stop, plan_restore
from rewinddb.backup.vaults.plan_expiry import missing_entries
from rewinddb.backup.vaults.sealing import content_hash
from rewinddb.backup.vaults.shipping import covered_slices
from rewinddb.backup.vaults.vault import DamagedLabel, Vault, VaultUnavailable
from rewinddb.backup.vaults.vault_contents import (
    IMAGES,
    LOG,
    VaultContents,
    look,
    missing_blocks,
    read_slice,
    unfinished_images,
)
from rewinddb.model.errors import DiskFull, RewindError, SyncFailed, UnfitArchive
from rewinddb.model.packed_rows import plain_rows
from rewinddb.storage.image import Image
from rewinddb.storage.rows import HASH_MODULUS, sum_of_digests

MANIFEST: Final = "manifest"
FILES: Final = "files"
ROWS: Final = "rows"
DEPTHS: Final = (MANIFEST, FILES, ROWS)
READERS: Final = 3
MAX_PROBLEMS: Final = 1000
SPARE_BYTES: Final = 256 << 20


@dataclass(slots=True)
class Report:
    """What was checked, and the problems found."""

    depth: str
    images: int = 0
    slices: int = 0
    objects: int = 0
    bytes: int = 0
    rows: int = 0
    problems: list[str] = field(default_factory=list)
    notes: list[str] = field(default_factory=list)
    damaged: set[str] = field(default_factory=set)  # names of base backups

    def add(self, problem: str, image: str = "") -> None:
        """Records a problem. `image` is the base backup that it makes unrestorable, if any."""
        if image:
            self.damaged.add(image)
        if len(self.problems) < MAX_PROBLEMS:
            self.problems.append(problem)

    def as_plain(self) -> dict[str, Any]:
        return {
            "depth": self.depth,
            "images": self.images,
            "slices": self.slices,
            "objects": self.objects,
            "bytes": self.bytes,
            "rows": self.rows,
            "problems": self.problems,
            "notes": self.notes,
        }


def verify(
    vault: Vault, depth: str, progress: Progress, scratch: Path | None = None, part: tuple[int, int] | None = None
) -> Report:
    """Verifies a vault to the given depth. Raises VaultUnavailable.

    Args:
        scratch: a directory for the depth `rows`; it is created and removed.
        part: (k, n) to read only the k-th of n parts of the objects.
    """
    report = Report(depth)
    contents = look(vault)
    report.images, report.slices = len(contents.images), len(contents.slices)
    for name, why in contents.damaged:
        report.add(why if name in why else f"{name}: {why}")
    try:
        vault.label()
    except DamagedLabel as error:
        report.add(str(error))
    if contents.histories:
        report.add(in_words(contents.histories))
    _check_listing(vault, contents, report)
    if depth in (FILES, ROWS):
        _check_objects(vault, contents, report, progress, part)
    if depth == ROWS:
        assert scratch is not None, "the depth `rows` needs a scratch folder"
        for one in [only_history(contents, history.history) for history in contents.histories] or [contents]:
            _check_rows(vault, one, report, progress, scratch)
    try:
        forget(vault, report.damaged)
    except VaultUnavailable as error:  # the vault may be read-only
        report.notes.append(f"it cannot be noted that images are damaged, so `expire` may count them: {error}")
    return report


# -- manifest


def _check_listing(vault: Vault, contents: VaultContents, report: Report) -> None:
    for image in contents.images:
        for problem in islice(missing_blocks(vault, contents, image), MAX_PROBLEMS):
            report.add(problem, image.image)
    for name in unfinished_images(contents):
        report.notes.append(f"the image {name} was never finished; `expire` removes it once it is old")
    for log_slice in contents.cut_off:
        report.add(f"{log_slice.name} has {log_slice.stored_bytes} bytes, so it does not hold what its name says")
    known = {log_slice.name for log_slice in (*contents.slices, *contents.cut_off)}
    strange = [name for name, _ in vault.names(LOG) if name not in known]
    report.notes += [f"{name} is no slice of the log" for name in strange]
    report.notes += filter(None, [vault.exposure()])
    _check_chain(contents, report)


def _blocks(image: ImageManifest) -> Iterator[Block]:
    for table in image.tables:
        yield from table.blocks


def _check_chain(contents: VaultContents, report: Report) -> None:
    """Checks that the log has no gap after the oldest full backup."""
    whole = [image for image in contents.images if image.is_whole]
    if not contents.images:
        report.add("there is no image, so that nothing can be restored: take one with `rewinddb backup`")
    elif not whole:
        report.notes.append("there is no image of the whole server: what the images hold can be restored, and no more")
    if not whole:
        return
    for first, last in missing_entries(contents.images, contents.slices, contents.marks, contents.expired_index):
        is_bridged = any(image.log_index >= last for image in whole)
        later = "; later images begin anew after it" if is_bridged else ""
        report.add(f"the log lacks the entries {first} to {last}: moments in between cannot be restored{later}")


# -- files


def _check_objects(
    vault: Vault, contents: VaultContents, report: Report, progress: Progress, part: tuple[int, int] | None
) -> None:
    wanted: list[tuple[str, Callable[[], tuple[int, int]]]] = []
    for image in contents.images:
        for block in _blocks(image):
            if block.name in contents.sizes:  # otherwise already reported as missing
                wanted.append((block.name, lambda block=block: _read_block(vault, block)))  # type: ignore[misc]
    for log_slice in contents.slices:
        wanted.append((log_slice.name, lambda log_slice=log_slice: _read_slice(vault, log_slice)))  # type: ignore[misc]
    chosen = [(name, read) for name, read in wanted if part is None or is_in_part(name, *part)]

    def check(item: tuple[str, Callable[[], tuple[int, int]]]) -> tuple[str, tuple[int, int] | RewindError]:
        name, read = item
        try:
            return name, read()
        except VaultUnavailable as error:
            if vault.exists(name):
                raise
            return name, error
        except UnfitArchive as error:
            return name, error

    with ThreadPoolExecutor(READERS, thread_name_prefix="vault") as pool:
        for name, outcome in pool.map(check, chosen):
            report.objects += 1
            if isinstance(outcome, RewindError):
                of_image = name.split("/")[1] if name.startswith(f"{IMAGES}/") else ""
                report.add(str(outcome) if name in outcome.message else f"{name}: {outcome}", of_image)
            else:
                report.rows += outcome[0]
                report.bytes += outcome[1]
            progress("files", report.objects, len(chosen))


def is_in_part(name: str, number: int, parts: int) -> bool:
    """Whether an object is in the given part. The result depends only on its name, so it is stable across runs."""
    return int.from_bytes(hashlib.blake2b(name.encode(), digest_size=8).digest(), "big") % parts == number - 1


def _read_block(vault: Vault, block: Block) -> tuple[int, int]:
    _, rows = read_block(vault, block)
    return len(rows), block.stored_bytes


def _read_slice(vault: Vault, log_slice: SliceName) -> tuple[int, int]:
    read_slice(vault, log_slice)
    return 0, log_slice.stored_bytes


# -- rows


def _check_rows(vault: Vault, contents: VaultContents, report: Report, progress: Progress, scratch: Path) -> None:
    """Rebuilds every full backup, from the previous one and the log where possible."""
    whole = [image for image in contents.images if image.is_whole]
    inside = covered_slices(contents.slices)
    slices = [log_slice for log_slice in contents.slices if log_slice.name not in inside]
    for at, image in enumerate(whole):
        base = whole[at - 1] if at else image
        try:
            plan = plan_restore([base], slices, Stop(index=image.log_index))
        except RewindError:
            plan = plan_restore([image], [], Stop(index=image.log_index))  # a gap, already reported
        try:
            rebuilt_rows(vault, plan, image, scratch, progress, report)
        except (VaultUnavailable, DiskFull, SyncFailed):
            raise  # not a fault of the backup
        except RewindError as error:
            problem = f"the image {image.image} does not come back from {plan.image.image}: {error}"
            report.add(problem, _alone(plan, image))


def rebuilt_rows(
    vault: Vault, plan: Any, image: ImageManifest, scratch: Path, progress: Progress, report: Report
) -> None:
    """Rebuilds a plan in `scratch` and compares every table with the manifest `image`."""
    need_room(scratch, plan.image.row_bytes)
    scratch.parent.mkdir(parents=True, exist_ok=True)
    shutil.rmtree(scratch, ignore_errors=True)
    try:
        rebuild(source_of(vault, plan), scratch, progress)
        with Image(scratch) as found:
            for problem in compare(found, image):
                report.add(f"the image {image.image} from {plan.image.image}: {problem}", _alone(plan, image))
            report.rows += sum(found.counts.values())
    finally:
        shutil.rmtree(scratch, ignore_errors=True)


def _alone(plan: Plan, image: ImageManifest) -> str:
    """Returns the backup's name if the plan reads nothing else, so that any damage must be in it; otherwise ""."""
    return image.image if plan.image.image == image.image and not plan.replays else ""


def compare(found: Image, image: ImageManifest) -> Iterator[str]:
    """Yields the differences between a rebuilt directory and a manifest."""
    if found.applied_index != image.log_index:
        yield f"it is of log index {found.applied_index}, not {image.log_index}"
    tables = {table.table_id: table for table in image.tables}
    for table_id in sorted({*tables, *found.catalog.tables}):
        table = tables.get(table_id)
        if table is None or table_id not in found.catalog.tables:
            yield f"table number {table_id} is in one and not in the other"
            continue
        count, is_same = _found_as(found, table)
        if count != table.rows or not is_same:
            yield f"table {table.database}.{table.name} has {count} rows for {table.rows}, or other contents"


def _found_as(found: Image, table: TableImage) -> tuple[int, bool]:
    """Returns a rebuilt table's row count, and whether its rows match the manifest's hashes."""
    parts = found.blocks(table.table_id)
    if table.row_hash:
        total = count = 0
        for part in parts:
            total += sum_of_digests(part.keys, part.rows)
            count += len(part.rows)
        return count, f"{total % HASH_MODULUS:064x}" == table.row_hash
    keys: list[bytes] = []
    rows: list[bytes] = []
    count, is_same = 0, True
    for block in table.blocks:
        while len(rows) < block.rows and (following := next(parts, None)) is not None:
            keys += following.keys
            rows += following.rows
        plain = plain_rows(keys[: block.rows], rows[: block.rows])
        is_same = is_same and content_hash(plain) == block.content_hash
        count += min(block.rows, len(rows))
        del keys[: block.rows], rows[: block.rows]
    return count + len(rows) + sum(len(part.rows) for part in parts), is_same


def need_room(folder: Path, row_bytes: int) -> None:
    """Raises DiskFull unless `row_bytes` of rows can be rebuilt in `folder` with space to spare."""
    place = next(parent for parent in (folder, *folder.parents) if parent.exists())
    free = shutil.disk_usage(place).free
    needed = row_bytes + row_bytes // 4 + SPARE_BYTES
    if free < needed:
        raise DiskFull(
            f"{place} has {free >> 20} MiB free; rebuilding a backup there needs about {needed >> 20} MiB.",
            "Make space, or verify on another machine with `rewinddb verify --vault URL`.",
        )
