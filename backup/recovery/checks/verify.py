"""Verifies that a vault's base backups and archived log are complete, intact and consistent.

    manifest   the manifests and the erasure list open, every block is listed with its size, and the log has no gap
    files      also reads every object (or the k-th of n parts of them) and checks its hash and content
    rows       also rebuilds each base backup, from the previous one and the log where possible, and compares rows
               and index entries

Damage is listed in the report, not raised, and marked in the vault. It is a problem if a recovery target needs the
object, and otherwise a note. An unreachable vault raises an error.
"""

import hashlib
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from dataclasses import dataclass, field
from functools import partial
from itertools import chain, islice, zip_longest
from pathlib import Path
from time import sleep
from typing import Final

from rewinddb.backup.images.blocks import read_block
from rewinddb.backup.images.image_loading import Progress
from rewinddb.backup.images.integrity import record_damage, record_segments
from rewinddb.backup.images.table_reader import read_rows, whole_table
from rewinddb.backup.recovery.checks.exposure import ExposureWatch
from rewinddb.backup.recovery.reading.erased_rows import logged_documents
from rewinddb.backup.recovery.restore.raw_source import RawSource
from rewinddb.backup.recovery.restore.rebuild import scratch_directory
from rewinddb.backup.stores.store import PARTIAL_MARKER
from rewinddb.backup.vault_requests import VerifySummary
from rewinddb.backup.vaults.format.chains import dependants
from rewinddb.backup.vaults.format.erasure_list import read_erasures
from rewinddb.backup.vaults.format.manifest import (
    BaseState,
    ImageBlock,
    ImageManifest,
    SliceName,
    TableImage,
    parse_segment_name,
)
from rewinddb.backup.vaults.format.plan import ReplayPlan, StopPoint, missing_entries, plan_between, plan_restore
from rewinddb.backup.vaults.format.sealing import UnknownKey, content_hash
from rewinddb.backup.vaults.format.segment_reader import SegmentReader
from rewinddb.backup.vaults.format.vault import DamagedLabel, NotInVault, Vault, VaultUnavailable
from rewinddb.backup.vaults.format.vault_contents import (
    DAMAGED_FILES,
    DAMAGED_ROWS,
    IMAGES,
    IS_ARCHIVED,
    LOG,
    VaultContents,
    dependency_problem,
    list_contents,
    lost_holds,
    missing_blocks,
    read_manifest,
    read_segment,
    unfinished_images,
    wrong_entries_name,
)
from rewinddb.backup.vaults.format.writable import WritableVault
from rewinddb.backup.vaults.planning.forks import list_inherited, with_predecessors
from rewinddb.backup.vaults.planning.history_choice import describe_fork, select_history
from rewinddb.backup.vaults.planning.lineage import Inherited
from rewinddb.backup.vaults.planning.successors import has_predecessor
from rewinddb.model.erasure import ERASURE_LIST
from rewinddb.model.errors import Corrupt, DiskFull, RewindError, SyncFailed, UnfitArchive
from rewinddb.model.log.effect_types import PutSystem
from rewinddb.model.log.packed_rows import encode_rows
from rewinddb.model.text.formatting import plural
from rewinddb.server.jobs.scratch import require_room, suggesting_cheaper_way
from rewinddb.storage.checkpoint_reader import CheckpointReader
from rewinddb.storage.rows import HASH_MODULUS, sum_of_digests

MANIFEST: Final = "manifest"
FILES: Final = "files"
ROWS: Final = "rows"
READ_THREADS: Final = 3
MAX_PROBLEMS: Final = 1000
REBUILT: Final = "a restore rebuilds the affected indexes, which takes longer"


@dataclass(slots=True)
class VerifyReport:
    """What was checked, and the problems found."""

    depth: str
    images: int = 0
    segments: int = 0
    objects: int = 0
    bytes: int = 0
    rows: int = 0
    problems: list[str] = field(default_factory=list)
    notes: list[str] = field(default_factory=list)
    damaged: set[str] = field(default_factory=set)  # names of base backups
    wrong_entries: set[str] = field(default_factory=set)  # likewise, of those with wrong index entries
    segments_read: dict[str, bool] = field(default_factory=dict)  # name -> whether it is intact
    erasures: set[str] = field(default_factory=set)  # IDs of those that the manifests and the log record
    inherits_backup: bool = False  # so that the log before the first base backup is needed too

    def add(self, problem: str, image: str = "") -> None:
        """Records a problem. `image` is the base backup that it makes unrestorable, if any."""
        if image:
            self.damaged.add(image)
        if len(self.problems) < MAX_PROBLEMS:
            self.problems.append(problem)

    def summary(self) -> VerifySummary:
        return VerifySummary(
            depth=self.depth,
            images=self.images,
            slices=self.segments,
            objects=self.objects,
            bytes=self.bytes,
            rows=self.rows,
            problems=self.problems,
            notes=self.notes,
        )


def verify(
    vault: WritableVault,
    depth: str,
    progress: Progress,
    scratch: Path | None = None,
    part: tuple[int, int] | None = None,
    erasure_wait_s: int = 0,
    inherited: Inherited | None = None,
) -> VerifyReport:
    """Verifies one cluster's location to the given depth. Raises VaultUnavailable.

    Args:
        scratch: a directory for the depth `rows`; it is created and removed.
        part: (k, n) to read only the k-th of n parts of the objects.
        erasure_wait_s: how long to wait for an erasure that is in the log to appear in the list.
        inherited: given if the location is that of a predecessor, which needs no base backup.
    """
    report, exposure = VerifyReport(depth), ExposureWatch(vault)
    vault = exposure if vault.keyring.encrypts else vault
    contents = list_contents(vault) if inherited is None else list_inherited(vault, inherited)
    if has_predecessor(vault):
        with suppress(UnknownKey):  # the check of that predecessor reports it
            report.inherits_backup = len(with_predecessors(vault, contents).images) > len(contents.images)
    report.images, report.segments = len(contents.images), len(contents.segments)
    for name, reason in contents.damaged:
        report.add(reason if name in reason else f"{name}: {reason}")
    try:
        vault.label()
    except DamagedLabel as error:
        report.add(str(error))
    if contents.histories:
        report.add(describe_fork(contents.histories))
    _check_listing(vault, contents, report)
    if contents.images or (inherited is None and not report.inherits_backup):
        _check_chain(contents, report)
    if depth in (FILES, ROWS):
        _check_objects(vault, contents, report, progress, part)
    _check_erasures(vault, contents, report, erasure_wait_s)
    with_bad_files = set(report.damaged)
    if depth == ROWS:
        assert scratch is not None, "the depth `rows` needs a scratch directory"
        for one in [select_history(contents, history.history) for history in contents.histories] or [contents]:
            _check_rows(vault, one, report, progress, scratch)
    outcomes = {DAMAGED_FILES: with_bad_files, DAMAGED_ROWS: report.damaged - with_bad_files}
    is_conclusive = {DAMAGED_FILES: depth != MANIFEST and part is None, DAMAGED_ROWS: depth == ROWS}
    try:
        for mark, damaged in outcomes.items():
            current = [one.image for one in contents.images if one.image in damaged and _is_current(vault, one)]
            record_damage(vault, current, mark)
            for image in contents.images if is_conclusive[mark] else ():
                if image.image not in report.damaged and (name := f"{IMAGES}/{image.image}/{mark}") in contents.sizes:
                    vault.delete(name)
        for wrong in report.wrong_entries:
            vault.put_marker(wrong_entries_name(wrong))
        marked = contents.damaged_segments
        intact = {one.name: report.segments_read.get(one.name, one.name not in marked) for one in contents.segments}
        record_segments(vault, marked, [name for name, is_intact in intact.items() if not is_intact])
    except VaultUnavailable as error:  # the vault may be read-only, or leased to another server
        report.notes.append(f"the outcome could not be recorded, so damaged objects may still count: {error}")
    _report_earlier_findings(contents, report, is_conclusive)
    for name, ancestor in list(dependants(contents.images, report.damaged)):
        report.add(dependency_problem(name, ancestor), name)
    report.notes += exposure.notes()
    return report


def _is_current(vault: Vault, image: ImageManifest) -> bool:
    """False if the base backup was deleted or made full during the check, which removes its blocks."""
    try:
        return read_manifest(vault, image.image) == image
    except NotInVault, UnfitArchive:
        return False


def _report_earlier_findings(contents: VaultContents, report: VerifyReport, is_conclusive: dict[str, bool]) -> None:
    """Reports the marks of deeper checks, which this one could neither confirm nor clear."""
    for mark, depth in ((DAMAGED_FILES, FILES), (DAMAGED_ROWS, ROWS)):
        for name in () if is_conclusive[mark] else (image.image for image in contents.images):
            if f"{IMAGES}/{name}/{mark}" in contents.sizes and name not in report.damaged:
                report.add(f"the base backup {name} failed an earlier check: `rewinddb verify --depth {depth}`", name)
    for segment in contents.segments:
        if segment.name in contents.damaged_segments and segment.name not in report.segments_read:
            _add_segment(contents, report, segment, f"{segment.name} failed an earlier check: `rewinddb verify`")


def _add_segment(contents: VaultContents, report: VerifyReport, segment: SliceName, damage: str) -> None:
    """Reports a damaged segment: as a note if it precedes all base backups, or if others hold its entries."""
    if len(report.problems) >= MAX_PROBLEMS:
        return
    first = max(segment.first_index, min((image.log_index + 1 for image in contents.images), default=0))
    first = segment.first_index if report.inherits_backup and not contents.expired_index else first
    for other in contents.segments:  # in log order
        is_intact = report.segments_read.get(other.name, other.name not in contents.damaged_segments)
        if is_intact and other != segment and other.first_index <= first and not contents.histories:
            first = max(first, other.last_index + 1)
    if first <= segment.last_index:
        report.add(damage)
    else:
        report.notes.append(f"{damage}; no restore needs it")


def _check_erasures(vault: Vault, contents: VaultContents, report: VerifyReport, wait_s: int) -> None:
    """Checks that the erasure list is readable and complete. It is read last, since it follows the log."""
    try:
        listed = {erasure.id for erasure in read_erasures(vault)}
    except UnfitArchive as error:
        report.add(str(error))
        return
    puts = (put for image in contents.images for put in PutSystem.among(image.catalog))
    recorded = report.erasures | {put.key for put in puts if put.collection == ERASURE_LIST.name}
    if (lacking := recorded - listed) and wait_s:
        sleep(1)
        _check_erasures(vault, contents, report, wait_s - 1)
    elif lacking:
        report.add(
            f"the erasure list lacks {plural(len(lacking), 'erasure')}, so a restore would return erased rows; "
            "a running server repairs it"
        )


# -- manifest


def _check_listing(vault: Vault, contents: VaultContents, report: VerifyReport) -> None:
    for image in contents.images:
        for problem in islice(missing_blocks(vault, contents, image), MAX_PROBLEMS):
            report.add(problem, image.image)
        if wrong_entries_name(image.image) in contents.sizes:
            report.notes.append(f"the index entries of {image.image} failed an earlier check; {REBUILT}")
        if lost := [one.name for one in image.index_blocks if contents.sizes.get(one.name) != one.stored_bytes]:
            more = f", like {len(lost) - 1} more" if lost[1:] else ""
            report.notes.append(f"{lost[0]} is missing or has the wrong size{more}; {REBUILT}")
    for _, problem in lost_holds(vault, contents):
        report.add(problem)
    if archived := contents.archived:
        text = f"{min(archived)} {IS_ARCHIVED}{f', like {len(archived) - 1} more' if len(archived) > 1 else ''}"
        (report.add if report.depth == MANIFEST else report.notes.append)(text)  # a read shows whether it has had one
    for name in unfinished_images(contents):
        report.notes.append(f"the base backup {name} was never finished; `expire` removes it once it is old")
    for segment in contents.truncated:
        damage = f"{segment.name} has {segment.stored_bytes} bytes, so it does not hold what its name says"
        _add_segment(contents, report, segment, damage)
    foreign = [name for name in vault.files(LOG) if PARTIAL_MARKER not in name and parse_segment_name(name) is None]
    report.notes += [f"{name} is not an archived segment" for name in foreign]
    report.notes += filter(None, [vault.permissions_warning()])


def _check_chain(contents: VaultContents, report: VerifyReport) -> None:
    """Checks that the log has no gap after the oldest whole-server backup."""
    full = [image for image in contents.images if image.is_whole_server]
    if not contents.images:
        report.add("there is no base backup, so nothing can be restored: take one with `rewinddb backup`")
    elif not full:
        report.notes.append(
            "there is no base backup of the whole server: only the tables in the existing base backups can be restored"
        )
    if not full:
        return
    for first, last in missing_entries(contents.images, contents.segments, contents.marks, contents.expired_index):
        is_bridged = any(image.log_index >= last for image in full)
        later = "; later base backups cover the time after it" if is_bridged else ""
        report.add(f"the log lacks the entries {first} to {last}: points in time in between cannot be restored{later}")


# -- files


def _check_objects(
    vault: Vault, contents: VaultContents, report: VerifyReport, progress: Progress, part: tuple[int, int] | None
) -> None:
    # Any other block has been reported as missing.
    blocks = (block for image in contents.images for block in image.blocks if block.name in contents.sizes)
    objects = [(block.name, partial(_read_block, vault, block)) for block in blocks]
    listed = (one for image in contents.images for one in image.index_blocks)
    entries = {one.name: one for one in listed if contents.sizes.get(one.name) == one.stored_bytes}
    objects += [(name, partial(_read_block, vault, block)) for name, block in entries.items()]
    reader = SegmentReader(vault)
    for segment in contents.segments:
        objects.append((segment.name, partial(_read_slice, vault, reader, segment, report.erasures)))
    chosen = [(name, read) for name, read in objects if part is None or is_in_part(name, *part)]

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

    segments, unreadable = {segment.name: segment for segment in contents.segments}, {}
    with ThreadPoolExecutor(READ_THREADS, thread_name_prefix="vault") as pool:
        for name, outcome in pool.map(check, chosen):
            report.objects += 1
            if isinstance(outcome, RewindError):
                damage = str(outcome) if name in outcome.message else f"{name}: {outcome}"
                if name in segments:
                    unreadable[name] = damage
                elif name in entries:
                    report.notes.append(f"{damage.rstrip('.')}; {REBUILT}")
                else:
                    report.add(damage, name.split("/")[1])
            else:
                report.rows += 0 if name in entries else outcome[0]
                report.bytes += outcome[1]
            if name in segments and not isinstance(outcome, UnknownKey):  # another machine may have that key
                report.segments_read[name] = name not in unreadable
            progress("files", report.objects, len(chosen))
    for name, damage in unreadable.items():
        _add_segment(contents, report, segments[name], damage)


def is_in_part(name: str, number: int, parts: int) -> bool:
    """Whether an object is in the given part. The result depends only on its name, so it is stable across runs."""
    return int.from_bytes(hashlib.blake2b(name.encode(), digest_size=8).digest(), "big") % parts == number - 1


def _read_block(vault: Vault, block: ImageBlock) -> tuple[int, int]:
    _, rows = read_block(vault, block)
    return len(rows), block.stored_bytes


def _read_slice(vault: Vault, reader: SegmentReader, segment: SliceName, erasures: set[str]) -> tuple[int, int]:
    """Reads a segment, and adds the erasures in it to `erasures`."""
    try:
        entries = read_segment(vault, segment).entries
    except NotInVault:
        if (merged := reader.read_elsewhere(segment)) is None:
            raise
        entries = merged.entries
    for log_index, _, _, payload in entries:
        try:
            erasures.update(put.key for put in logged_documents(payload, ERASURE_LIST.name))
        except Corrupt as error:
            raise UnfitArchive(f"Log entry {log_index} in {segment.name} is invalid: {error}") from error
    return 0, segment.stored_bytes


# -- rows


def _check_rows(vault: Vault, contents: VaultContents, report: VerifyReport, progress: Progress, scratch: Path) -> None:
    """Rebuilds every whole-server backup, from the previous one and the log where possible."""
    full = [image for image in contents.images if image.is_whole_server]
    for at, image in enumerate(full):
        plan = plan_between(full[max(at - 1, 0)], contents.segments, image.log_index)
        plan = plan or plan_restore([image], [], StopPoint(index=image.log_index))  # a gap, already reported
        try:
            rebuild_and_compare(vault, plan, image, scratch, progress, report, with_entries=True)
        except VaultUnavailable, DiskFull, SyncFailed:
            raise  # not a fault of the backup
        except RewindError as error:
            problem = f"the base backup {image.image} cannot be rebuilt from {plan.image.image}: {error}"
            report.add(problem, _blamed_image(plan, image))


def rebuild_and_compare(
    vault: Vault,
    plan: ReplayPlan,
    image: BaseState,
    scratch: Path,
    progress: Progress,
    report: VerifyReport,
    with_entries: bool = False,
) -> None:
    """Rebuilds a plan in `scratch` and compares every table with the manifest `image`."""
    check_free_space(scratch, plan.image.row_bytes)
    with scratch_directory(scratch):
        RawSource(vault, plan).rebuild(scratch, progress)
        with CheckpointReader(scratch) as found:
            # An incremental backup that the log contradicts must not become the parent of further ones.
            blamed = image.image if image.ancestors else _blamed_image(plan, image)
            problems = list(compare_with_manifest(found, image, vault))
            for problem in problems:
                report.add(f"the base backup {image.image} from {plan.image.image}: {problem}", blamed)
            report.rows += sum(found.counts.values())
        if with_entries and not problems and any(table.indexes for table in image.tables):
            _check_entries(vault, image, scratch, progress, report)


def _check_entries(vault: Vault, image: BaseState, rows: Path, progress: Progress, report: VerifyReport) -> None:
    """No outcome counts against the backup's rows."""
    from rewinddb.backup.recovery.checks.verify_entries import wrong_indexes  # loads all ReQL terms, in 0.3 s

    try:
        for index in wrong_indexes(vault, image, rows, progress):
            report.wrong_entries.add(image.image)
            report.add(f"{index} in {image.image} does not match the rows: recreate it, and take a full backup")
    except RewindError as error:
        report.add(f"the index entries of {image.image} could not be checked: {error}")


def _blamed_image(plan: ReplayPlan, image: BaseState) -> str:
    """Returns the backup's name if the plan reads nothing else, so that any damage must be in it; otherwise ""."""
    return image.image if plan.image.image == image.image and not plan.replays else ""


def compare_with_manifest(found: CheckpointReader, image: BaseState, vault: Vault | None = None) -> Iterator[str]:
    """Yields the differences between a rebuilt directory and a base backup.

    A full backup's manifest has the hashes for that. The rows of an incremental one are read from `vault`.
    """
    if found.applied_index != image.log_index:
        yield f"it is at log index {found.applied_index}, not {image.log_index}"
    tables = {table.table_id: table for table in image.tables}
    stored = found.catalog.stored_tables
    for table_id in sorted({*tables, *stored}):
        table = tables.get(table_id)
        if table is None or table_id not in stored:
            yield f"table number {table_id} is in one and not in the other"
            continue
        if table.is_incremental:
            assert vault is not None, "an incremental backup can be compared only with its vault"
            count, is_same = _compare_rows(found, table, vault)
        else:
            count, is_same = _compare_table(found, table)
        if count != table.rows or not is_same:
            yield f"table {table.database}.{table.name} has {count} rows for {table.rows}, or other contents"


def _compare_rows(found: CheckpointReader, table: TableImage, vault: Vault) -> tuple[int, bool]:
    """Returns a rebuilt table's row count, and whether its rows equal those in the vault."""
    rebuilt = chain.from_iterable(zip(part.keys, part.rows, strict=True) for part in found.blocks(table.table_id))
    stored = chain.from_iterable(zip(*batch, strict=True) for batch in read_rows(vault, whole_table(table)))
    count, is_same = 0, True
    for one, other in zip_longest(rebuilt, stored):
        count += one is not None
        is_same = is_same and one == other
    return count, is_same


def _compare_table(found: CheckpointReader, table: TableImage) -> tuple[int, bool]:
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
        plain = encode_rows(keys[: block.rows], rows[: block.rows])
        is_same = is_same and content_hash(plain) == block.content_hash
        count += min(block.rows, len(rows))
        del keys[: block.rows], rows[: block.rows]
    return count + len(rows) + sum(len(part.rows) for part in parts), is_same


def check_free_space(directory: Path, row_bytes: int) -> None:
    """Raises NoScratchSpace unless `row_bytes` of rows can be rebuilt in `directory`."""
    with suggesting_cheaper_way("`rewinddb verify --vault URL` can run on another machine."):
        require_room(directory, "Rebuilding a backup", row_bytes + row_bytes // 4)
